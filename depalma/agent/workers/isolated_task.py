"""Runs a task in a process of its own, which a warm worker forks, watches, and kills with everything that it started.

A fork costs some milliseconds, and the process has all that the worker has imported. Standard library only.
"""

from __future__ import annotations

import contextlib
import gc
import marshal
import os
import resource
import select
import signal
import struct
import sys
from collections.abc import Callable
from typing import Any

from depalma.agent.monitor import process_tree
from depalma.agent.monitor.cgroups import ControlGroups
from depalma.agent.monitor.task_limits import (
    LOOK_S,
    NOTHING,
    LimitExceeded,
    LimitWatch,
    TaskLimits,
    rlimits,
    watched,
)
from depalma.agent.workers.messages import Outcome

_HEAD = struct.Struct("<Q")
_RECORD_BYTES = 64 * 1024 * 1024


class IsolatedTasks:
    """Runs tasks one after the other, each in its own process."""

    def __init__(self, groups: str) -> None:
        self._groups = ControlGroups.borrowed(groups)
        self._count = 0
        self.usage = (0.0, 0)  #: of the last task: processor seconds, peak of resident bytes
        self.is_told_to_end = False  #: the worker has got SIGTERM during the last task
        process_tree.become_subreaper()  # what a task leaves behind becomes a child of this process, which kills it

    def run(
        self, work: Callable[[], Outcome], numbers: tuple[Any, ...], scratch: str, outputs: tuple[str, ...]
    ) -> Outcome:
        """Runs `work` in a forked process under the limits `numbers`. Returns its outcome, or how the process died."""
        limits = TaskLimits(*numbers)
        self._count += 1
        files = [(path, 0) for path in outputs]
        watch = watched(self._groups, f"{os.getpid()}.{self._count}", limits, scratch, files)
        reading, writing = os.pipe()
        sys.stdout.flush()
        sys.stderr.flush()
        # If the worker died of SIGTERM at once, the monitor would kill the task before its grace time is over.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
        pid = os.fork()
        if pid == 0:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)
            os.close(reading)
            _become(work, limits, watch, writing)
        os.close(writing)
        try:
            outcome = self._attend(pid, reading, watch)
        finally:
            os.close(reading)
            process_tree.kill_descendants()
            self._groups.discard(watch.group)
        # A task that has outlived SIGTERM may have saved its work, so the worker has to answer before it ends.
        if outcome.signal != signal.SIGTERM:
            self.is_told_to_end = signal.sigtimedwait([signal.SIGTERM], 0) is not None
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        return outcome

    def _attend(self, pid: int, reading: int, watch: LimitWatch) -> Outcome:
        """Waits for a task's process, reading its answer and enforcing its limits meanwhile. Returns the outcome."""
        handle = process_tree.open_pidfd(pid)
        os.set_blocking(reading, False)
        data = bytearray()
        over: LimitExceeded | None = None
        timeout_s = LOOK_S if watch.limits != NOTHING else None
        poller = select.poll()
        poller.register(reading, select.POLLIN)
        poller.register(handle, select.POLLIN)
        ended = False
        try:
            while not ended:
                ready = {fd for fd, _ in poller.poll(None if timeout_s is None else timeout_s * 1000)}
                ended = handle in ready
                if reading in ready and not _drain(reading, data):
                    poller.unregister(reading)
                if over is None and not ended and timeout_s is not None:
                    over = watch.look(lambda: [pid, *(child for child, _ in process_tree.descendants(os.getpid()))])
                    if over is not None:
                        watch.group.kill()
                        os.kill(pid, signal.SIGKILL)  # it is not reaped yet
        finally:
            os.close(handle)
        _, status, usage = os.wait4(pid, 0)
        self.usage = usage.ru_utime + usage.ru_stime, usage.ru_maxrss * 1024
        _drain(reading, data)
        over = over or watch.at_end(status, usage.ru_maxrss * 1024)
        return self._outcome(status, data, over)

    def _outcome(self, status: int, data: bytearray, over: LimitExceeded | None) -> Outcome:
        """Returns the outcome that a task's process has sent, or else a failure that says how it died.

        `over` is the limit that the task has exceeded, if any.
        """
        code = os.waitstatus_to_exitcode(status)
        record = _decoded(data)
        if record is not None and code == 0:
            return Outcome(*record)
        if code < 0:
            # Real-time signals have no names.
            name = next((f" ({known.name})" for known in signal.Signals if known == -code), "")
            died = Outcome(error=f"the task's process died: signal {-code}{name}", signal=-code)
        else:
            died = Outcome(error=f"the task's process died: exit code {code}", exit_code=code)
        if over is not None:
            return died._replace(error=over.words, error_code=over.code)
        return died


def _become(work: Callable[[], Outcome], limits: TaskLimits, watch: LimitWatch, writing: int) -> None:
    """Runs the task in the forked process; never returns."""
    code = 1
    try:
        gc.freeze()
        os.setsid()
        for path in watch.group.procs:
            with contextlib.suppress(OSError), open(path, "w") as file:
                file.write("0")
        for number, pair in rlimits(limits, watch.group):
            resource.setrlimit(number, pair)
        pid, streams = os.getpid(), (sys.stdout, sys.stderr)
        outcome = work()
        for stream in (sys.stdout, sys.stderr, *streams):
            with contextlib.suppress(OSError, ValueError, AttributeError):  # the task has closed or replaced it
                stream.flush()
        if os.getpid() != pid:
            os._exit(0)  # the function forked, and its child came back here
        data = marshal.dumps(tuple(outcome))
        os.write(writing, _HEAD.pack(len(data)))
        while data:
            data = data[os.write(writing, data) :]
        code = 0
    finally:
        os._exit(code)


def _drain(fd: int, data: bytearray) -> bool:
    """Appends what a non-blocking pipe holds to `data`. Returns False at its end of file."""
    with contextlib.suppress(BlockingIOError):
        while len(data) < _RECORD_BYTES:
            part = os.read(fd, 65536)
            if not part:
                return False
            data += part
    return True


def _decoded(data: bytearray) -> tuple[Any, ...] | None:
    """Decodes a task's outcome; None if it is incomplete."""
    if len(data) < _HEAD.size:
        return None
    (size,) = _HEAD.unpack_from(data)
    if len(data) != _HEAD.size + size:
        return None
    try:
        record: tuple[Any, ...] = marshal.loads(bytes(data[_HEAD.size :]))
    except (ValueError, EOFError, TypeError):
        return None
    return record
