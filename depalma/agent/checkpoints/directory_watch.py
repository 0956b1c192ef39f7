"""Reports the changes below a directory, by inotify(7)."""

from __future__ import annotations

import contextlib
import os
import struct
import threading
from collections.abc import Iterable, Iterator
from itertools import islice

from depalma.agent.checkpoints.directory_changes import TOP, Change
from depalma.agent.monitor.namespaces import call

# IN_MODIFY would wake the agent at every write, and a program that dies closes its files anyway.
_IN_CLOSE_WRITE, _IN_MOVED_FROM, _IN_MOVED_TO, _IN_CREATE, _IN_DELETE = 0x8, 0x40, 0x80, 0x100, 0x200
_IN_MOVE_SELF, _IN_IGNORED = 0x800, 0x8000
_IN_ONLYDIR, _IN_DONT_FOLLOW, _IN_ISDIR = 0x1000000, 0x2000000, 0x40000000
_WATCHED = _IN_CLOSE_WRITE | _IN_MOVED_FROM | _IN_MOVED_TO | _IN_CREATE | _IN_DELETE | _IN_ONLYDIR | _IN_DONT_FOLLOW
#: The number of the directory's watch, the mask, and the length of the name that follows.
_EVENT = struct.Struct("=iI4xI")
#: Enough for the 16,384 events that the kernel queues, with the longest names.
_QUEUE_BYTES = 5 << 20
_MOST_DIRECTORIES = 1000


class DirectoryWatch:
    """One inotify instance. Errors of the constructor: OSError."""

    def __init__(self) -> None:
        self.descriptor = call("inotify_init1", os.O_NONBLOCK | os.O_CLOEXEC)
        self.has_new_directories = True  #: `watch` has to be called
        self._directories: dict[int, str] = {}  #: the relative paths, by the number of their watch
        self._adding = threading.Lock()  #: The first event of a watch may come before a thread has noted its number.

    def watch(self, directories: Iterable[tuple[str, str]]) -> None:
        """Watches directories, each given by its relative path and by one that leads to it. Blocks."""
        self.has_new_directories = False
        for name, path in islice(directories, _MOST_DIRECTORIES):
            mask = _WATCHED | (_IN_MOVE_SELF if name == TOP else 0)  # The other moves are reported by the parents.
            with self._adding, contextlib.suppress(OSError):  # It is gone, or the account has no watches left.
                self._directories[call("inotify_add_watch", self.descriptor, os.fsencode(path), mask)] = name

    def read(self) -> Iterator[tuple[str, Change]]:
        """Yields the paths that have changed since the last call. The inotify descriptor has to be readable."""
        events, offset = os.read(self.descriptor, _QUEUE_BYTES), 0
        while offset < len(events):
            watch, mask, name_bytes = _EVENT.unpack_from(events, offset)
            offset += _EVENT.size + name_bytes
            name = os.fsdecode(events[offset - name_bytes : offset].rstrip(b"\0"))
            with self._adding:
                directory = self._directories.pop(watch) if mask & _IN_IGNORED else self._directories.get(watch, TOP)
            # An event without a name concerns a watched directory itself, or says that the queue has overflowed.
            if mask & _IN_ISDIR or not name:
                self.has_new_directories = True
            if name:
                yield os.path.normpath(f"{directory}/{name}"), _change_of(mask)
            elif directory == TOP:
                yield TOP, "removed"


def _change_of(mask: int) -> Change:
    if mask & _IN_CREATE:
        return "made directory" if mask & _IN_ISDIR else "made file"
    return "removed" if mask & (_IN_DELETE | _IN_MOVED_FROM) else "written"
