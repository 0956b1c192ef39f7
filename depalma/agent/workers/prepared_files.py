"""In a worker: the files that an initializer or `setup` has written, which stay in place for all its calls.

All other files leave with the call that has written them.
"""

from __future__ import annotations

import os
import shutil
from contextlib import suppress
from pathlib import PurePath

from depalma.agent.workers.project_copy import PAST_NS, Version, entries_of, version_of


class PreparedFiles:
    """Those below one directory. It is made before the preparation. Errors: OSError."""

    def __init__(self, top: str) -> None:
        self._top = top
        self._before = self._versions()
        #: By name, each as the last call has left it; None before the first one has ended.
        self.files: dict[str, Version | None] = {}
        self._directories: set[str] = set()  #: the new ones, and those that lead to something new

    def __bool__(self) -> bool:
        return bool(self._directories)

    def note(self, checkpoint: str = "") -> None:
        """Finds what is new. The `checkpoint` belongs to the running call, whoever writes there."""
        for name, version in self._versions().items():
            path = PurePath(self._top, name)
            is_new = name not in self._before or version != self._before[name]
            if is_new and not (checkpoint and path.is_relative_to(checkpoint)):
                self._directories.update(map(str, PurePath(name).parents))
                if version is None:
                    self._directories.add(name)
                else:
                    self.files[name] = None
        self._before.clear()

    def share_with_call(self, target: str, *, has_outputs: bool) -> bool:
        """Puts the files among those that the first call leaves, too. Returns whether there were any.

        A call with outputs also gets those that it has changed, and as copies, since the next call may change them.
        """
        has_shared = False
        for name, last in self.files.items():
            if last is None or has_outputs:
                source = f"{self._top}/{name}"
                try:
                    version = self.files[name] = version_of(os.lstat(source))
                except FileNotFoundError:
                    continue
                if version != last:
                    os.makedirs(os.path.dirname(f"{target}/{name}"), exist_ok=True)
                    with suppress(shutil.SpecialFileError):
                        (shutil.copy2 if has_outputs else os.link)(source, f"{target}/{name}", follow_symlinks=False)
                    has_shared = True
        return has_shared

    def move_others(self, target: str) -> bool:
        """Moves all other entries below `target`. Returns whether there were any."""
        has_moved = False
        for directory in self._directories:
            path = f"{self._top}/{directory}"
            with suppress(FileNotFoundError, NotADirectoryError):  # A call has removed it.
                if os.path.islink(path) or os.stat(path).st_mtime_ns == PAST_NS:
                    continue
                for entry in os.listdir(path):
                    name = os.path.normpath(f"{directory}/{entry}")
                    if name not in self.files and name not in self._directories:
                        os.makedirs(os.path.dirname(f"{target}/{name}"), exist_ok=True)
                        os.rename(f"{path}/{entry}", f"{target}/{name}")
                        has_moved = True
                os.utime(path, ns=(PAST_NS, PAST_NS))
        return has_moved

    def add_inputs(self, inputs: str, directory: str = ".") -> None:
        """Moves the inputs of a call among the files, and removes their directory. A prepared file wins."""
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
