"""In a worker: its copy of a project's snapshot, in which its functions run.

A copy for each call would cost far more than a short call does. So calls share one, and what a call has written there
is moved to its scratch directory afterwards, where it is treated like the files of any other task.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator, Mapping, Sequence
from time import process_time

from depalma.model.nesting import JOB_PROJECT

#: Of a task: the host's read-only copy of its project's snapshot.
SOURCE_TREE = "DEPALMA_SOURCE_TREE"
#: A worker's copy has the name of its scratch directory, and this.
COPY_SUFFIX = ".project"
_OWN_PROGRAMS = ".depalma-packages/bin"  # below model.projects.OWN_PACKAGES, which would cost an import of msgspec
#: All files are looked at after a call that took so many times longer than that does.
_LOOK_FACTOR = 50
#: Copies get a time in the past, so that a change shows even within the same tick of the clock. ZIP files accept it.
_PAST_NS = 10**18


def search_paths(top: str, import_paths: Sequence[str], variables: Mapping[str, str]) -> dict[str, str]:
    """Returns PYTHONPATH and PATH with the project's own packages and programs, for a snapshot at `top`."""
    if not import_paths:
        return {}
    directories = [variables.get("PYTHONPATH", ""), *(os.path.normpath(f"{top}/{path}") for path in import_paths)]
    programs = [f"{top}/{_OWN_PROGRAMS}", variables.get("PATH", os.defpath)]
    return {"PYTHONPATH": os.pathsep.join(filter(None, directories)), "PATH": os.pathsep.join(programs)}


class ProjectCopy:
    """Makes the copy for a job with these variables. Errors: OSError."""

    def __init__(self, scratch: str, variables: Mapping[str, str]) -> None:
        import json  # Only workers of projects pay for these.
        import shutil

        project = json.loads(variables[JOB_PROJECT])
        directory = project.get("directory", "")
        self.top = scratch + COPY_SUFFIX
        self.start = os.path.normpath(f"{self.top}/{directory}")
        self.start_in_scratch = os.path.normpath(f"{scratch}/{directory}")  #: for a task that has a copy of its own
        # The caller's directory is on its path too.
        self.variables = search_paths(self.top, [directory, *project.get("import_paths", ())], variables)
        self._scratch = scratch
        self._tree = variables[SOURCE_TREE]
        began_s = process_time()
        self._originals = dict(_entries(self._tree))
        self._look_s = process_time() - began_s
        shutil.rmtree(self.top, ignore_errors=True)  # of a worker with this number that ended with its lease
        self._restore(self._originals)

    def clean(self, took_s: float) -> None:
        """Moves new and changed files to the scratch directory, and puts the originals back. Errors: OSError.

        After a very short call, this happens only if its working directory has got or lost an entry.
        """
        if took_s < _LOOK_FACTOR * self._look_s and os.lstat(self.start).st_mtime_ns == _PAST_NS:
            return
        missing = dict(self._originals)
        for name, status in list(_entries(self.top)):
            # New directories stay, since a module may have made them when it was imported.
            if stat.S_ISDIR(status.st_mode) or (name in missing and status.st_mtime_ns == _PAST_NS):
                missing.pop(name, None)
            else:
                os.makedirs(os.path.dirname(f"{self._scratch}/{name}"), exist_ok=True)
                os.rename(f"{self.top}/{name}", f"{self._scratch}/{name}")
        self._restore(missing)

    def _restore(self, entries: Mapping[str, os.stat_result]) -> None:
        import shutil

        os.makedirs(self.start, exist_ok=True)
        for name, status in entries.items():
            target = f"{self.top}/{name}"
            if stat.S_ISDIR(status.st_mode):
                os.makedirs(target, exist_ok=True)
                continue
            shutil.copyfile(f"{self._tree}/{name}", target, follow_symlinks=False)
            if stat.S_ISREG(status.st_mode) and status.st_mode & stat.S_IXUSR:
                os.chmod(target, 0o755)
            os.utime(target, ns=(_PAST_NS, _PAST_NS), follow_symlinks=False)
        os.utime(self.start, ns=(_PAST_NS, _PAST_NS))


def _entries(directory: str, prefix: str = "") -> Iterator[tuple[str, os.stat_result]]:
    """Yields everything below a directory, each directory before what is in it."""
    with os.scandir(directory) as entries:
        for entry in entries:
            if entry.name != "__pycache__":
                yield prefix + entry.name, entry.stat(follow_symlinks=False)
                if entry.is_dir(follow_symlinks=False):
                    yield from _entries(entry.path, f"{prefix}{entry.name}/")
