"""Writes snapshots in a forked child, so that the event loop is not blocked, or (in simulation) in place."""

from __future__ import annotations

import ctypes
import gc
import logging
import os
import signal
import time
import warnings
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Protocol

from depalma.consensus.snapshot import SnapshotStore
from depalma.consensus.snapshot_format import Header

logger = logging.getLogger(__name__)

_PR_SET_PDEATHSIG = 1
#: niceness of the child: if parent and child compete for a core, the child gets a quarter of it
_NICE = 5
_libc = ctypes.CDLL(None, use_errno=True)


class SnapshotWriter(Protocol):
    """Writes one snapshot at a time."""

    def begin(self, store: SnapshotStore, header: Header, pieces: Callable[[], Iterable[bytes]]) -> None:
        """Start to write the current state."""
        ...

    def poll(self) -> bool | None:
        """True once it is written and synced, False if it failed, None while it is being written."""
        ...

    def cancel(self) -> None:
        """Abandon the snapshot that is being written."""
        ...


@contextmanager
def uncollected() -> Iterator[None]:
    """Disable garbage collection, which would scan a large state again and again while it is built."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


class InlineSnapshots:
    """Writes a snapshot at once, in the caller's process."""

    def __init__(self) -> None:
        self._written: bool | None = None

    def begin(self, store: SnapshotStore, header: Header, pieces: Callable[[], Iterable[bytes]]) -> None:
        """Write the whole snapshot before returning; `poll` then reports whether that succeeded."""
        try:
            store.write(header, pieces())
            self._written = True
        except OSError as error:
            logger.error("writing a snapshot failed: %s", error)
            self._written = False

    def poll(self) -> bool | None:
        """Report once whether the last snapshot was written; None if there is no new outcome."""
        written, self._written = self._written, None
        return written

    def cancel(self) -> None:
        """Forget the outcome of the last snapshot, so that it is not published. No writing is left to stop."""
        self._written = None


class ForkedSnapshots:
    """Writes a snapshot in a forked child, which has a copy of the state and only encodes, writes, syncs and exits.

    The child takes no lock that another thread may have held at the fork (no logging, no OpenSSL), closes the inherited
    sockets (peers must see their connection close when the parent dies), and dies with its parent.
    """

    #: a child that takes longer is killed
    TIMEOUT_S = 600.0

    def __init__(self) -> None:
        self._pid = 0
        self._started_at = 0.0

    def begin(self, store: SnapshotStore, header: Header, pieces: Callable[[], Iterable[bytes]]) -> None:
        """Fork the child that writes the snapshot. If the fork fails, `poll` reports that."""
        parent = os.getpid()
        try:
            with warnings.catch_warnings():
                warnings.simplefilter("ignore", DeprecationWarning)  # forking with threads: see the class
                pid = os.fork()
        except OSError as error:
            logger.error("cannot fork to write a snapshot: %s", error)
            pid = -1
        if pid == 0:
            _child(parent, lambda: store.write(header, pieces()))
        self._pid = pid
        self._started_at = time.monotonic()

    def poll(self) -> bool | None:
        """True once the child has written the snapshot, False if it failed or is stuck, None while it runs."""
        # -1 means that the fork failed, 0 that no child runs.
        if self._pid <= 0:
            failed, self._pid = self._pid < 0, 0
            return False if failed else None
        pid, status = os.waitpid(self._pid, os.WNOHANG)
        if pid:
            self._pid = 0
            if status:
                logger.error("the child that writes a snapshot ended with status %d", status)
            return status == 0
        if time.monotonic() - self._started_at > self.TIMEOUT_S:
            logger.error("the child that writes a snapshot is stuck; killing it")
            self.cancel()
            return False
        return None

    def cancel(self) -> None:
        if self._pid > 0:
            os.kill(self._pid, signal.SIGKILL)
            os.waitpid(self._pid, 0)
            self._pid = 0


def _child(parent: int, work: Callable[[], None]) -> None:
    """Do the work and exit in any case: nothing of the parent's event loop may run in the child."""
    status = 1
    try:
        # Signals to the child must not reach the parent's event loop through the inherited descriptor.
        signal.set_wakeup_fd(-1)
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, signal.SIG_DFL)
        _libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
        # If the parent died before `prctl`, no signal will come, so the child exits by itself.
        if os.getppid() == parent:
            gc.disable()
            os.nice(_NICE)
            os.closerange(3, os.sysconf("SC_OPEN_MAX"))
            work()
            status = 0
    except BaseException as error:
        os.write(2, f"writing a snapshot failed: {type(error).__name__}: {error}\n".encode())
    finally:
        os._exit(status)
