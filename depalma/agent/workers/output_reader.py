"""The agent's end of a worker's stdout or stderr. See `output_pipes.py`."""

from __future__ import annotations

import asyncio
import fcntl
import os
import stat
from contextlib import suppress

from depalma.agent.monitor.channel import keep_descriptors_available
from depalma.agent.workers.output_pipes import copy_to_spool, reopen

#: After a small piece of output the pipe may fill for this long, so that not every `print` wakes the agent.
_SMALL_BYTES, _PAUSE_S = 4096, 0.005


class OutputReader:
    """Copies from a pipe to a spool file until it is closed. Errors: OSError, ValueError."""

    def __init__(self, pipe: int, spool: str, loss_pipe: int) -> None:
        if not all(stat.S_ISFIFO(os.fstat(fd).st_mode) for fd in (pipe, loss_pipe)):
            raise ValueError("its output is no pipe")
        self._pipe = reopen(pipe)
        self._loss_pipe = reopen(loss_pipe)
        keep_descriptors_available(self._loss_pipe)
        self._spool = spool
        self._loop = asyncio.get_running_loop()
        self._pause: asyncio.TimerHandle | None = None
        self.other: OutputReader | None = None  #: the reader of the worker's other stream
        self._listen()

    def _listen(self) -> None:
        self._pause = None
        self._loop.add_reader(self._pipe, self._readable)

    def catch_up(self) -> None:
        """Copies what has come during a pause, so that later output of the other stream is not saved before it."""
        if self._pause is not None:
            self._copy_unless_locked()

    def insert(self, line: bytes) -> None:
        """Writes a line into the pipe, so that it is saved like the worker's own output."""
        self._copy_unless_locked()
        with suppress(BlockingIOError):  # The task has filled the pipe again, and the agent must not wait.
            os.write(self._pipe, line)

    def _readable(self) -> None:
        """Copies the worker's output. After a small piece it stops polling for a moment, to batch further writes."""
        if self.other is not None:
            self.other.catch_up()
        if self._copy_unless_locked() < _SMALL_BYTES:
            self._loop.remove_reader(self._pipe)
            self._pause = self._loop.call_later(_PAUSE_S, self._listen)

    def _copy_unless_locked(self) -> int:
        try:
            fcntl.flock(self._pipe, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return 0  # The worker is copying. The agent never waits for it, since it may be suspended.
        try:
            return copy_to_spool(self._pipe, self._spool, self._loss_pipe)
        finally:
            fcntl.flock(self._pipe, fcntl.LOCK_UN)

    def close(self) -> None:
        """Copies the worker's last output, and closes the pipes."""
        if self._pause is not None:
            self._pause.cancel()
            self._pause = None
        self._loop.remove_reader(self._pipe)
        copy_to_spool(self._pipe, self._spool, self._loss_pipe)
        os.close(self._pipe)
        os.close(self._loss_pipe)
