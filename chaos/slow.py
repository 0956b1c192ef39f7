"""Slows a process down to a part of a core: by a CPU quota, or by stopping it most of the time."""

from __future__ import annotations

import errno
import os
import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from chaos.marks import PREFIX, is_left_over, mark
from chaos.waiting import wait_until

_CGROUP = Path("/sys/fs/cgroup/cpu")
_PERIOD_US = 100_000
_DISSOLVED_S = 30.0


@contextmanager
def slowed(pid: int, share: float) -> Iterator[str]:
    """Limits the process, with all its threads, to this share of one core. Yields the method."""
    group = _CGROUP / f"{mark()}{pid}"
    try:
        group.mkdir()
        (group / "cpu.cfs_quota_us").write_text(str(int(share * _PERIOD_US)))
        (group / "cgroup.procs").write_text(str(pid))
    except OSError:
        if group.exists():
            group.rmdir()
        with _stopped_mostly(pid, share):
            yield "stopping"
        return
    try:
        yield "quota"
    finally:
        _dissolve(group)


def sweep() -> None:
    """Removes the control groups of killed runs."""
    for group in _CGROUP.glob(f"{PREFIX}*"):
        if is_left_over(group.name):
            with suppress(OSError):  # another run sweeps too
                _dissolve(group)


def _dissolve(group: Path) -> None:
    wait_until(lambda: _try_to_dissolve(group), within_s=_DISSOLVED_S, what=f"the end of {group}")


def _try_to_dissolve(group: Path) -> bool:
    """Returns False if the group is still in use: a member has forked meanwhile, or is exiting and cannot be moved."""
    for member in (group / "cgroup.procs").read_text().split():
        with suppress(ProcessLookupError):
            (_CGROUP / "cgroup.procs").write_text(member)
    try:
        group.rmdir()
    except OSError as error:
        if error.errno != errno.EBUSY:
            raise
        return False
    return True


@contextmanager
def _stopped_mostly(pid: int, share: float) -> Iterator[None]:
    period_s = _PERIOD_US / 1e6
    done = threading.Event()

    def work() -> None:
        while not done.is_set():
            os.kill(pid, signal.SIGSTOP)
            done.wait(period_s * (1 - share))
            os.kill(pid, signal.SIGCONT)
            done.wait(period_s * share)

    thread = threading.Thread(target=work, name="chaos-slow")
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()
