"""A worker's copy of a project snapshot, in which its functions run.

A copy for each call would cost far more than a short call does. So calls share one, and what a call has written there
is moved to its scratch directory afterwards, where it is treated like the files of any other task. Modules have
their place in it even if a call has a copy of its own, with its inputs; it then shows those by links.
"""

from __future__ import annotations

import os
from collections.abc import Container, Mapping
from time import process_time
from typing import TYPE_CHECKING

from depalma.model.attempts.in_task import COPY_SUFFIX, JOB_PROJECT

if TYPE_CHECKING:
    from depalma.common.files.walker import Found

#: The variable that names the host's copy of a project snapshot.
SOURCE_TREE = "DEPALMA_SOURCE_TREE"
#: All files are checked only after a call that took this many times as long as the check does.
_LOOK_FACTOR = 50
#: The working directory gets a time in the past, so that a new entry shows even within the same tick of the clock.
PAST_NS = 10**18

#: The size, time and inode of a file.
Version = tuple[int, int, int]


class ProjectCopy:
    """Makes the copy for a job with these variables. Errors: OSError."""

    def __init__(self, scratch: str, variables: Mapping[str, str]) -> None:
        import json  # Only workers of projects pay for these.
        import shutil

        project = json.loads(variables[JOB_PROJECT])
        directory = project.get("directory", "")
        self.top = scratch + COPY_SUFFIX
        self.start = os.path.normpath(f"{self.top}/{directory}")
        self._scratch = scratch
        self._tree = variables[SOURCE_TREE]
        began_s = process_time()
        self._originals = entries_of(self._tree)
        self._copied: dict[str, Version] = {}
        self.spared: Container[str] = ()  #: the files that stay, whatever is written to them
        self._links: list[str] | None = None  #: to the files of the running call, if it has a copy of its own
        self._look_s = process_time() - began_s
        shutil.rmtree(self.top, ignore_errors=True)  # of a worker with this number that ended with its lease
        self._restore(self._originals)

    def show_scratch(self, checkpoint: str) -> None:
        """Makes the copy equal to a call's prepared scratch directory, until `clean`. Errors: OSError.

        Otherwise a path that is made from `__file__` would find the project's old file in place of an input.
        """
        given, self._links = entries_of(self._scratch), []
        for name in sorted(self._originals.keys() - given.keys()):  # They lie in a directory that an output replaces.
            _remove(f"{self.top}/{name}")
        own, linked = entries_of(self.top), "/"
        for name, found in given.items():  # A directory comes right before its contents.
            is_equal = name in own and _looks(own[name]) == _looks(found) and found.path != checkpoint
            if not (is_equal or name.startswith(linked) or name in self.spared):
                _remove(path := f"{self.top}/{name}")
                os.symlink(found.path, path)
                self._links.append(path)
                linked = f"{name}/"

    def clean(self, took_s: float) -> None:
        """Moves new and changed files to the scratch directory, and puts the originals back. Errors: OSError.

        After a very short call, this happens only if its working directory has got or lost an entry.
        """
        links, self._links = self._links, None
        if links is None and took_s < _LOOK_FACTOR * self._look_s and os.lstat(self.start).st_mtime_ns == PAST_NS:
            return
        for path in filter(os.path.islink, links or ()):
            os.unlink(path)
        missing = dict(self._originals)
        for name, found in entries_of(self.top).items():
            # New directories stay, since a module may have made them when it was imported.
            if found.is_directory or name in self.spared or self._copied.get(name) == version_of(found.status):
                missing.pop(name, None)
            else:
                os.makedirs(os.path.dirname(f"{self._scratch}/{name}"), exist_ok=True)
                os.rename(f"{self.top}/{name}", f"{self._scratch}/{name}")
        self._restore(missing)

    def _restore(self, entries: Mapping[str, Found]) -> None:
        """Copies entries from the project snapshot again, and resets the time by which `clean` notices new files."""
        from depalma.common.files.writer import copy_project

        if entries:
            # The directories are listed too, so that they get their modes and times back.
            copied = (found for name, found in self._originals.items() if found.is_directory or name in entries)
            copy_project(self._tree, copied, self.top)
            self._copied.update((name, version_of(os.lstat(f"{self.top}/{name}"))) for name in entries)
        os.makedirs(self.start, exist_ok=True)
        os.utime(self.start, ns=(PAST_NS, PAST_NS))


def entries_of(directory: str) -> dict[str, Found]:
    """Returns all that is below a directory, by name, except compiled modules."""
    from depalma.common.files.walker import walk

    return {found.name: found for found in walk(directory, lambda name, _: os.path.basename(name) == "__pycache__")}


def _looks(found: Found) -> tuple[int, int] | None:
    """Returns the size and the time of a file, by which rsync too tells copies apart; None for a directory."""
    return None if found.is_directory else (found.status.st_size, found.status.st_mtime_ns)


def _remove(path: str) -> None:
    import shutil

    if os.path.isdir(path) and not os.path.islink(path):
        shutil.rmtree(path)
    elif os.path.lexists(path):
        os.unlink(path)


def version_of(status: os.stat_result) -> Version:
    """Returns what changes when a file is written or replaced."""
    return status.st_size, status.st_mtime_ns, status.st_ino
