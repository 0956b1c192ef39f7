"""In a worker: the files that an initializer or `setup` has written, which stay in place for all its calls.

All other files leave with the call that has written them.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Sequence
from contextlib import suppress
from pathlib import PurePath

from depalma.agent.workers.project_copy import PAST_NS, Version, entries_of, version_of
from depalma.common.files.globs import matches

#: SQLite makes these beside a database when that is first used, and needs them as long as it is open.
_COMPANIONS = ("-wal", "-shm")


class PreparedFiles:
    """The prepared files below one directory. Make it before the preparation runs. Errors: OSError.

    Those of a `setup` include the `earlier` ones of the worker's initializer.
    """

    def __init__(self, top: str, earlier: PreparedFiles | None) -> None:
        self._top = top
        self._earlier = earlier
        self._before = self._versions()
        self._created: list[str] = []
        self.files: set[str] = set()
        self._directories: set[str] = set()  #: the new ones, and those that lead to something new
        self._output_directories: list[str] = []  #: these leave with each call, and are made anew
        self._unshared: list[str] = []
        if earlier is not None:
            self.files |= earlier.files
            self._directories |= earlier._directories
            self._output_directories += earlier._output_directories
            self._unshared, earlier._unshared = earlier._unshared, []

    def __bool__(self) -> bool:
        return bool(self._directories)

    def note(self, outputs: Sequence[str], checkpoint: str = "") -> None:
        """Records the files that the initializer has written, except `outputs` and `checkpoint`, which leave with the
        call.
        """
        for name, version in self._versions().items():
            is_new = name not in self._before or version != self._before[name]
            if not is_new or (checkpoint and PurePath(self._top, name).is_relative_to(checkpoint)):
                continue
            path = PurePath(name)
            if name not in self._before:
                self._created.append(name)
            self._directories.update(str(above) for above in path.parents if not _is_output(above, outputs))
            if _is_output(path, outputs):
                self._output_directories += [name] if version is None else []
            elif version is None:
                self._directories.add(name)
            else:
                self.files.update([name, *(name + suffix for suffix in _COMPANIONS)])
                self._unshared.append(name)
        self._before.clear()

    def discard(self) -> PreparedFiles | None:
        """Deletes what this preparation has created, and returns the record of the one before it."""
        for name in sorted(self._created, reverse=True):  # A directory comes after its entries.
            path = f"{self._top}/{name}"
            with suppress(OSError):  # It has left with a call, or the running call has inputs in it.
                if name in self.files:
                    os.unlink(path)
                else:
                    os.rmdir(path)
        return self._earlier

    def share_with_first_call(self, target: str) -> bool:
        """Hard-links the prepared files into `target`, so that the user sees them among the first call's files.

        Returns whether any were linked. Later calls do nothing.
        """
        names, self._unshared = self._unshared, []
        for name in names:
            with suppress(OSError):  # The call has removed or replaced it.
                os.makedirs(os.path.dirname(f"{target}/{name}"), exist_ok=True)
                os.link(f"{self._top}/{name}", f"{target}/{name}", follow_symlinks=False)
        return bool(names) and os.path.isdir(target)

    def move_others(self, target: str) -> bool:
        """Moves all entries but the prepared ones below `target`. Returns whether there were any."""
        has_moved = False
        for directory in self._directories:
            path = f"{self._top}/{directory}"
            with suppress(OSError):  # A call has removed it, or taken the permissions away.
                if os.path.islink(path) or os.stat(path).st_mtime_ns == PAST_NS:
                    continue
                for entry in os.listdir(path):
                    name = os.path.normpath(f"{directory}/{entry}")
                    if name not in self.files and name not in self._directories:
                        _move(f"{path}/{entry}", f"{target}/{name}")
                        has_moved = True
                os.utime(path, ns=(PAST_NS, PAST_NS))
        return has_moved

    def make_output_directories(self) -> None:
        """Gives the next call the directories that the preparation has made for its outputs."""
        for name in self._output_directories:
            with suppress(OSError):  # An input has that name.
                os.makedirs(f"{self._top}/{name}", exist_ok=True)

    def add_inputs(self, inputs: str, directory: str = ".") -> None:
        """Moves a call's inputs in among the prepared files, and removes their directory.

        A prepared file is not replaced.
        """
        for entry in os.scandir(f"{inputs}/{directory}"):
            name = os.path.normpath(f"{directory}/{entry.name}")
            if not os.path.lexists(f"{self._top}/{name}"):
                os.rename(entry.path, f"{self._top}/{name}")
            elif entry.is_dir(follow_symlinks=False):
                self.add_inputs(inputs, name)
        if directory == ".":
            shutil.rmtree(inputs, ignore_errors=True)

    def _versions(self) -> dict[str, Version | None]:
        """Returns all entries; a directory has no version."""
        entries = entries_of(self._top).items()
        return {name: None if found.is_directory else version_of(found.status) for name, found in entries}


def _is_output(path: PurePath, outputs: Sequence[str]) -> bool:
    """Returns whether a glob matches a path, or a directory above it."""
    names = [str(each) for each in (path, *path.parents) if each.name]
    return any(matches(name, glob) for glob in outputs for name in names)


def _move(source: str, target: str) -> None:
    os.makedirs(os.path.dirname(target), exist_ok=True)
    try:
        os.rename(source, target)
    except PermissionError:  # What must not be written cannot be moved either.
        os.chmod(os.path.dirname(source), 0o700)
        if os.path.isdir(source) and not os.path.islink(source):
            os.chmod(source, 0o700)
        os.rename(source, target)
