"""Chooses the files and directories of a tree for which a job gets a task each. [pure]"""

from __future__ import annotations

from itertools import islice

from depalma.common.files import names
from depalma.common.files.trees import TreeIndex
from depalma.model.data.each_file import MAX_FILES

_NAMED_FILES = 3


class NoFiles(Exception):
    """A job can get no tasks, and a later try cannot help."""


def task_paths(index: TreeIndex, pattern: str, *, all_files: bool = False) -> list[str]:
    """Returns the paths that match, in order. It may take a second. Errors: NoFiles."""
    paths = list(islice(index.matching(pattern, all_files=all_files), MAX_FILES + 1))
    if len(paths) > MAX_FILES:
        raise NoFiles(f"more than {MAX_FILES:,} files match; choose fewer with each job, or match their directories")
    if not paths:
        files = (member.entry.path for _, member in index.members() if member.entry.is_file)
        some = list(islice(files, _NAMED_FILES))
        if not some:
            raise NoFiles("there is no file at all")
        note = ", and a wildcard matches no leading dot" if any("/." in f"/{path}" for path in some) else ""
        raise NoFiles(f"no file matches; there are files such as {', '.join(map(repr, some))}{note}")
    matched = set(paths)
    for path in paths:
        for parent in matched.intersection(names.parents_of(path)):
            raise NoFiles(f"{parent!r} matches, and so does {path!r} within it; choose a pattern for one of the two")
    return paths
