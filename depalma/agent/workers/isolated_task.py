"""Runs a task in a process of its own, which a warm worker forks, watches, and kills with everything that it started.

A fork costs some milliseconds, and the process has what the job has asked to preload. It ends as a Python program does,
and programs that it has started may finish too, before its outcome counts. Standard library only.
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
import time
from collections.abc import Callable
from typing import Any, NoReturn

from depalma.agent.monitor import process_tree
from depalma.agent.monitor.cgroups import ControlGroups
from depalma.agent.monitor.task_limits import (
    LOOK_S,
    LimitExceeded,
    LimitWatch,
    TaskLimits,
    rlimits,
    watched,
)
from depalma.agent.workers.messages import Outcome

_HEAD = struct.Struct("<Q")
_RECORD_BYTES = 64 * 1024 * 1024
#: Python seeds `random` anew in a fork. The global generators of these modules would give each task the same numbers.
_SEEDED_AT_IMPORT = ("numpy.random", "torch.random")
_PROGRAMS_LOOK_S = 0.005


class IsolatedTasks:
    """Runs tasks one after the other, each in its own process."""

    def __init__(self, groups: str) -> None:
        self._groups = ControlGroups.borrowed(groups)
        self._count = 0
        self.usage = (0.0, 0)  #: of the last task: processor seconds, peak of resident bytes
        self.is_told_to_end = False  #: the worker has got SIGTERM during the last task
        process_tree.become_subreaper()  # what a task leaves behind becomes a child of this process, which kills it

    def run(
        self, work: Callable[[], Outcome], isolation: tuple[Any, ...], scratch: str, outputs: tuple[str, ...]
    ) -> Outcome:
        """Runs `work` in a forked process. Returns its outcome, or how the process died.

        `isolation` has the task's limits, and the seconds that its exit may take. The fork leaves by SystemExit.
        """
        numbers, exit_limit_s = isolation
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
            outcome = self._attend(pid, reading, watch, exit_limit_s)
        finally:
            os.close(reading)
            process_tree.kill_descendants()
            self._groups.discard(watch.group)
        # A task that has outlived SIGTERM may have saved its work, so the worker has to answer before it ends.
        if outcome.signal != signal.SIGTERM:
            self.is_told_to_end = signal.sigtimedwait([signal.SIGTERM], 0) is not None
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        return outcome

    def _attend(self, pid: int, reading: int, watch: LimitWatch, exit_limit_s: float) -> Outcome:
        """Waits for a task's process, reading its answer and enforcing its limits meanwhile. Returns the outcome."""
        handle = process_tree.open_pidfd(pid)
        os.set_blocking(reading, False)
        data = bytearray()
        over: LimitExceeded | None = None
        left_s = exit_limit_s  # It is counted down, and not read from a clock, since the task may be suspended.
        poller = select.poll()
        poller.register(reading, select.POLLIN)
        poller.register(handle, select.POLLIN)
        ended = False
        try:
            while not ended:
                ready = {fd for fd, _ in poller.poll(LOOK_S * 1000)}
                ended = handle in ready
                if reading in ready and not _drain(reading, data):
                    poller.unregister(reading)
                if data and not ready:
                    left_s -= LOOK_S
                if over is None and not ended:
                    over = watch.look(_processes) if left_s > 0 else _too_slow(exit_limit_s)
                    if over is not None:
                        watch.group.kill()
                        os.kill(pid, signal.SIGKILL)  # it is not reaped yet
        finally:
            os.close(handle)
        _, status, usage = os.wait4(pid, 0)
        self.usage = usage.ru_utime + usage.ru_stime, usage.ru_maxrss * 1024
        _drain(reading, data)
        over = over or watch.at_end(status, usage.ru_maxrss * 1024)
        outcome = self._outcome(status, data, over)
        if not outcome.error and (over := _wait_for_programs(watch, left_s, exit_limit_s)):
            return Outcome(error=over.words, error_code=over.code)
        return outcome

    def _outcome(self, status: int, data: bytearray, over: LimitExceeded | None) -> Outcome:
        """Returns the outcome that a task's process has sent, or else a failure that says how it died.

        `over` is the limit that the task has exceeded, if any.
        """
        code = os.waitstatus_to_exitcode(status)
        record = _decoded(data)
        # The exception of a task says more than whatever has gone wrong in its exit.
        if record is not None and (code == 0 or Outcome(*record).error):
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


def _processes() -> list[int]:
    return [child for child, _ in process_tree.descendants(os.getpid())]


def _too_slow(limit_s: float) -> LimitExceeded:
    parts = "its threads, exit handlers or child processes"
    return LimitExceeded("", f"the function has returned, but {parts} were killed after {limit_s:g} s (grace_s)")


def _wait_for_programs(watch: LimitWatch, left_s: float, limit_s: float) -> LimitExceeded | None:
    """Waits for the programs that an ended task has left running. Returns why they have to be killed, if they do."""
    with contextlib.suppress(ChildProcessError):  # None is left.
        while True:
            if os.waitpid(-1, os.WNOHANG)[0]:
                continue
            if over := watch.look(_processes) if left_s > 0 else _too_slow(limit_s):
                return over
            time.sleep(_PROGRAMS_LOOK_S)
            left_s -= _PROGRAMS_LOOK_S
    return None


def _become(work: Callable[[], Outcome], limits: TaskLimits, watch: LimitWatch, writing: int) -> NoReturn:
    """Runs the task in the forked process, sends its outcome, and lets the interpreter exit."""
    try:
        gc.freeze()
        os.setsid()
        for path in watch.group.procs:
            with contextlib.suppress(OSError), open(path, "w") as file:
                file.write("0")
        for number, pair in rlimits(limits, watch.group):
            resource.setrlimit(number, pair)
        for module in filter(None, map(sys.modules.get, _SEEDED_AT_IMPORT)):
            module.seed()
        pid = os.getpid()
        outcome = work()
        if os.getpid() != pid:
            os._exit(0)  # the function forked, and its child came back here
        data = marshal.dumps(tuple(outcome))
        os.write(writing, _HEAD.pack(len(data)))
        while data:
            data = data[os.write(writing, data) :]
    except BaseException:
        os._exit(1)
    raise SystemExit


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
