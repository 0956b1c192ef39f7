"""What a job with `reuse` keeps about its tasks: the key of each, and whose result it has taken. [pure]

The leader computes keys (leader/reuse/). They stay as long as their job, so there is no cache beside the jobs.
"""

from __future__ import annotations

import struct

from msgspec import Struct

from depalma.master.state.task_states import QUEUED
from depalma.model.submission.reuse import KEY_BYTES

#: A task, by its job and its index.
TaskId = tuple[int, int]
_ORIGIN = struct.Struct("<qq")


class TaskKeysRecord(Struct, frozen=True, array_like=True, gc=False):
    """The columns as they stand in a snapshot."""

    compared: bytes
    keys: bytes
    origins: bytes
    reused: int
    stamps: bytes = b""


class TaskKeys:
    """Columns by the position of a task. They reach up to the last task that has been compared."""

    __slots__ = ("_compared", "_keys", "_origins", "_search_from", "_stamps", "reused")

    def __init__(self) -> None:
        self._compared = bytearray()
        self._keys = bytearray()
        self._origins = bytearray()  #: the task that has really run; job 0 unless the task was reused
        self._stamps = bytearray()  #: of the paths that each task reads in place, if the job has any
        self.reused = 0
        self._search_from = 0  #: no queued task before it lacks a key; this only saves time

    @classmethod
    def of(cls, record: TaskKeysRecord) -> TaskKeys:
        keys = cls()
        keys._compared, keys._keys = bytearray(record.compared), bytearray(record.keys)
        keys._origins, keys.reused = bytearray(record.origins), record.reused
        keys._stamps = bytearray(record.stamps)
        return keys

    def record(self) -> TaskKeysRecord:
        return TaskKeysRecord(
            bytes(self._compared), bytes(self._keys), bytes(self._origins), self.reused, bytes(self._stamps)
        )

    def has_key(self, position: int) -> bool:
        """Returns whether a task has been compared. It may start only then."""
        return position < len(self._compared) and self._compared[position] == 1

    @property
    def not_reused(self) -> int:
        """How many tasks have been compared, and equal no earlier one."""
        return self._compared.count(1) - self.reused

    def key_of(self, position: int) -> bytes:
        """Returns a task's key; no bytes before it has been compared."""
        return bytes(self._keys[position * KEY_BYTES : (position + 1) * KEY_BYTES]) if self.has_key(position) else b""

    def origin_of(self, position: int) -> TaskId | None:
        """Returns the task that has computed the result of a reused one; None for any other."""
        if not self.has_key(position):
            return None
        job, task = _ORIGIN.unpack_from(self._origins, position * _ORIGIN.size)
        return (job, task) if job else None

    def stamps_of(self, position: int, size_bytes: int) -> bytes:
        """Returns the stamps that a task's key was made of, which have this size; zeros if there were none."""
        return bytes(self._stamps[position * size_bytes : (position + 1) * size_bytes]).ljust(size_bytes, b"\0")

    def put(self, position: int, key: bytes, origin: TaskId | None, stamps: bytes = b"") -> None:
        """Records the key of a task that had none, with its stamps, and its origin if it is reused."""
        start = position * len(stamps)
        self._stamps += bytes(max(0, start - len(self._stamps)))
        self._stamps[start : start + len(stamps)] = stamps
        if (missing := position + 1 - len(self._compared)) > 0:
            self._compared += bytes(missing)
            self._keys += bytes(missing * KEY_BYTES)
            self._origins += bytes(missing * _ORIGIN.size)
        self._compared[position] = 1
        self._keys[position * KEY_BYTES : (position + 1) * KEY_BYTES] = key
        if origin is not None:
            _ORIGIN.pack_into(self._origins, position * _ORIGIN.size, *origin)
            self.reused += 1

    def forget_origin(self, position: int) -> None:
        """Lets a task that is to run no longer count as reused."""
        if self.origin_of(position) is not None:
            _ORIGIN.pack_into(self._origins, position * _ORIGIN.size, 0, 0)
            self.reused -= 1

    def note_queued(self, position: int) -> None:
        """Must be called when tasks from this position on have come into the queue."""
        if position < self._search_from:
            self._search_from = position

    def first_due(self, states: bytearray) -> int:
        """Returns the position of the first queued task without a key; -1 if there is none."""
        position = self.next_due(states, self._search_from)
        self._search_from = len(states) if position < 0 else position
        return position

    def next_due(self, states: bytearray, start: int) -> int:
        """Like `first_due`, from `start` on. It jumps over runs of tasks, so that its cost is that of byte searches."""
        position = states.find(QUEUED, start)
        while position >= 0 and self.has_key(position):
            keyless = self._compared.find(0, position)
            position = states.find(QUEUED, len(self._compared) if keyless < 0 else keyless)
        return position
