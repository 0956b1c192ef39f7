"""The values that programs have on this host: in memory while there is room, and otherwise in files without a sync.

A large value in memory is a file without a name, which a worker has filled or maps. So it passes between the agent and
any sandbox without a copy, and nothing is left of it when the agent dies.
"""

from __future__ import annotations

import asyncio
import os
import resource
import secrets
from contextlib import suppress
from pathlib import Path

import psutil

from depalma.agent.monitor.channel import keep_descriptors_available
from depalma.agent.workers.pilot import in_memory


class Value:
    """A pickle or an attachment. `place` is its bytes, the descriptor of a file in memory, or the path of a file."""

    __slots__ = ("arrival", "place", "secret", "size_bytes")

    def __init__(self, place: bytes | int | Path, size_bytes: int) -> None:
        self.place = place
        self.size_bytes = size_bytes
        self.secret = "" if isinstance(place, bytes) else secrets.token_hex(16)  #: by which others may read it
        self.arrival: asyncio.Event | None = None  #: while it arrives: is set after each piece, and at the end

    def open(self) -> int:
        """Returns a new descriptor of its bytes. Errors: OSError."""
        if isinstance(self.place, bytes):
            return in_memory(self.place)
        return os.dup(self.place) if isinstance(self.place, int) else os.open(self.place, os.O_RDONLY | os.O_NOFOLLOW)


class HostValues:
    """The values of all programs. They may take a quarter of the machine's memory, and half of what is free."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.by_secret: dict[str, Value] = {}
        self._unreleased: list[int | Path] = []
        self._used_bytes = self._limit_bytes = 0
        self._free_descriptors = resource.getrlimit(resource.RLIMIT_NOFILE)[1] // 4

    def measure(self) -> None:
        """Finds out anew how much memory there is."""
        memory = psutil.virtual_memory()
        self._limit_bytes = min(memory.total // 4, (self._used_bytes + memory.available) // 2)

    @property
    def room_bytes(self) -> int:
        """The size up to which the next value may stay in memory."""
        return max(0, self._limit_bytes - self._used_bytes) if self._free_descriptors > 0 else 0

    def keep(self, place: bytes | int | Path, size_bytes: int) -> Value:
        """Takes over the bytes, the descriptor or the file of a value, until `free`."""
        value = Value(place, size_bytes)
        if value.secret:
            self.by_secret[value.secret] = value
        if isinstance(place, int):
            keep_descriptors_available(place)
        self._count(value, 1)
        return value

    def keep_small(self, data: bytes) -> Value:
        """Keeps a value that has come in a message. Errors: OSError."""
        if len(data) <= self.room_bytes:
            return self.keep(data, len(data))
        path = self._new_path()
        path.write_bytes(data)
        return self.keep(path, len(data))

    def new(self, size_bytes: int) -> tuple[Value, int]:
        """Returns a value that is still to be filled, and a descriptor to write it to. Errors: OSError."""
        if size_bytes <= self.room_bytes:
            descriptor = in_memory()
            return self.keep(os.dup(descriptor), size_bytes), descriptor
        path = self._new_path()
        descriptor = os.open(path, os.O_WRONLY)
        return self.keep(path, size_bytes), descriptor

    def free(self, value: Value) -> None:
        """Gives up a value. Whoever reads it just now can finish."""
        self.by_secret.pop(value.secret, None)
        self._count(value, -1)
        if not isinstance(value.place, bytes):
            self._unreleased.append(value.place)
            if len(self._unreleased) == 1:
                asyncio.get_running_loop().call_soon(self._release_in_thread)

    def _release_in_thread(self) -> None:
        """Closes and deletes what was freed. For large values or many, that takes longer than a lease may wait."""
        places, self._unreleased = self._unreleased, []
        asyncio.get_running_loop().run_in_executor(None, _release, places)

    def _count(self, value: Value, sign: int) -> None:
        if not isinstance(value.place, Path):
            self._used_bytes += sign * value.size_bytes
            self._free_descriptors -= sign * isinstance(value.place, int)

    def _new_path(self) -> Path:
        path = self.directory / secrets.token_hex(32)
        path.touch()
        path.chmod(0o644)  # A worker of another account opens it by its descriptor. The directory is the agent's alone.
        return path


def _release(places: list[int | Path]) -> None:
    for place in places:
        with suppress(OSError):  # The directory is emptied when an incarnation ends.
            (os.close if isinstance(place, int) else os.unlink)(place)  # type: ignore[arg-type]
