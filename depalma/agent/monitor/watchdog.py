"""The watchdog: a third process that kills an agent's tasks when neither agent nor monitor can.

What it guarantees:
- When agent and monitor are both dead, everything that they started for tasks is killed at once.
- When something is left a moment after the lease has expired (both are stopped, or one is and the other is dead), that
  is killed too.
- While tasks with longer leases go on, a monitor that does not confirm a deadline in time is killed with all its
  tasks (`deadlines.py`).

It finds the processes by their marks (`process_tree.strays`), as the next agent of the directory would, and
everything below those and below the monitor. It decides nothing else and reports nothing. `agent/watchdog_link.py`
starts it so that it does not look like the other two: whoever kills those by name does not match it. Standard library
only.
"""

from __future__ import annotations

import ctypes
import fcntl
import json
import math
import os
import select
import signal
import struct
import sys
import time
from collections.abc import Callable

#: A message of the agent: until when tasks may live (CLOCK_BOOTTIME; 0 = there are none; NaN = the agent ends in
#: order), and process id and start time of the monitor (0 = there is none); the end of the host's lease if tasks may
#: outlive it (else 0), and when that was issued.
MESSAGE = struct.Struct("<dqqdd")
#: How often it checks whether the monitor is dead too, once the agent is.
_LOOK_S = 0.02
_MESSAGES = 1 << 16  #: more than a pipe holds: after a pause it must not act on an old message
#: The clock may jump over a deadline while the machine sleeps; this is how soon it is looked at again.
_WAIT_S = 1.0
_KILL_AGAIN_S = 0.05
_PR_SET_NAME = 15


class Watchdog:
    """Guards the tasks of one agent process. `pipe`: from the agent; `root`: its directory."""

    def __init__(self, pipe: int, root: str, agent: int, confirmations: int, patience_s: float) -> None:
        from depalma.agent.monitor.deadlines import Lateness

        self._confirmations = confirmations  #: the descriptor of the file that the monitor writes them to
        self._patience_s = patience_s
        self._lateness = Lateness()
        self._lease_until_s = self._issued_s = 0.0
        self._pipe = pipe
        self._root = root
        self._agent = agent
        self._until_s = 0.0
        self._monitor, self._monitor_start = 0, 0
        self._agent_lives = True

    def watch(self) -> None:
        """Runs until there is nothing left to guard."""
        while self._agent_lives and not math.isnan(self._until_s):
            self._receive(min(_WAIT_S, max(_LOOK_S, self._unconfirmed_s() - _boottime())))
            self._kill_if_expired()
        while not math.isnan(self._until_s):
            lock = self._lock()
            if lock >= 0:
                self._kill_strays(lambda: True)
                return  # the end of this process releases the lock
            if self._is_followed():
                return  # the next agent of the directory has the lock, and has killed or taken over what was left
            self._kill_if_expired()  # the monitor may be stopped
            time.sleep(_LOOK_S)

    def _receive(self, most_s: float) -> None:
        """Reads the newest message of the agent; waits for one, but not beyond the deadline."""
        left_s = max(0.0, self._until_s - _boottime()) if self._until_s else most_s
        if not self._agent_lives or not select.select([self._pipe], [], [], min(left_s, most_s))[0]:
            return
        # Messages are written to the pipe as a whole.
        data = os.read(self._pipe, _MESSAGES * MESSAGE.size)
        if data:
            newest = MESSAGE.unpack(data[-MESSAGE.size :])
            self._until_s, self._monitor, self._monitor_start, self._lease_until_s, self._issued_s = newest
        else:
            self._agent_lives = False

    def _unconfirmed_s(self) -> float:
        """Returns the first deadline that the monitor has yet to confirm."""
        from depalma.agent.monitor.deadlines import Confirmation, Deadlines

        if not self._lease_until_s:
            return math.inf
        return Confirmation.read(self._confirmations).due_s(Deadlines(self._lease_until_s, issued_s=self._issued_s))

    def _kill_monitor_if_late(self) -> None:
        """Kills the monitor and all tasks if the monitor is late in confirming a deadline.

        The monitor is killed first, or it would report its tasks as failed.
        """
        from depalma.agent.monitor import process_tree

        self._receive(0.0)
        if self._lateness.late_s(self._unconfirmed_s(), _boottime()) < self._patience_s:
            return
        tasks = self._strays()
        if self._agent_lives or not self._is_followed():
            for pid, start in [(self._monitor, self._monitor_start), *tasks]:
                process_tree.send_same(pid, start, signal.SIGKILL)
            self._until_s, self._lease_until_s = _boottime(), 0.0

    def _kill_if_expired(self) -> None:
        """Kills all tasks if the last lease is over, or if the monitor has failed to confirm an earlier deadline."""
        self._kill_monitor_if_late()
        if self._is_expired():
            self._kill_strays(self._is_expired)
            if self._is_expired():
                # Nothing lives, and nothing starts before the agent has told a new deadline.
                self._until_s = self._lease_until_s = 0.0

    def _is_expired(self) -> bool:
        """Returns whether the newest lease is over, and no later agent has taken over the directory."""
        self._receive(0.0)
        # Written with `not`, so that NaN (an orderly end) never counts as expired.
        if self._until_s == 0.0 or not _boottime() >= self._until_s:
            return False
        return self._agent_lives or not self._is_followed()

    def _kill_strays(self, may: Callable[[], bool]) -> None:
        """Kills until nothing is left, as long as `may` allows it.

        `may` is asked after the processes were listed. So a process that started under a newer lease is never killed:
        the agent had told that lease before the process started, and so before it could be on the list.
        """
        from depalma.agent.monitor import process_tree

        while True:
            seen = self._strays()
            if not seen or not may():
                return
            for pid, start in seen:
                process_tree.send_same(pid, start, signal.SIGKILL)
            time.sleep(_KILL_AGAIN_S)

    def _strays(self) -> list[tuple[int, int]]:
        """Returns the processes to kill, and when each started."""
        from depalma.agent.monitor import process_tree

        tops = marked = process_tree.strays(self._root)
        monitor = process_tree.stat(self._monitor) if self._monitor else None
        if monitor is not None and monitor.start == self._monitor_start:
            marked = [pid for pid in marked if pid != self._monitor]
            tops = [*marked, self._monitor]  # the monitor itself may live: it holds the lock
        below = {child for pid in tops for child, _ in process_tree.descendants(pid)}
        # Without dead ones that a stopped monitor has not reaped, and those that hang in the kernel for ever.
        able = [pid for pid in below.union(marked) if not process_tree.is_stuck(pid)]
        return [(pid, now.start) for pid in able if (now := process_tree.stat(pid)) is not None]

    # ------------------------------------------------------------ the lock that agent and monitor share

    def _lock(self) -> int:
        """Takes the directory's lock and returns its descriptor; -1 if it is held. A missing file is a success."""
        try:
            handle = os.open(os.path.join(self._root, "lock"), os.O_RDONLY | os.O_CLOEXEC)
        except FileNotFoundError:
            return sys.maxsize
        try:
            # A shared lock keeps agents out too, and NFS grants no other on a file that is open only for reading.
            fcntl.flock(handle, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except OSError:
            os.close(handle)
            return -1
        return handle

    def _is_followed(self) -> bool:
        """Returns whether another agent has the lock. It writes its process id there before it starts anything."""
        return self._holder() not in ("", str(self._agent))

    def _holder(self) -> str:
        """Returns the process id of the last agent that took the lock; empty while it is being written."""
        try:
            with open(os.path.join(self._root, "lock")) as file:
                return file.read(100).strip()
        except OSError:
            return ""


def _boottime() -> float:
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def _first_line(handle: int) -> bytes:
    """Reads one line byte by byte, so that the binary messages behind it stay in the pipe."""
    line = b""
    while not line.endswith(b"\n"):
        byte = os.read(handle, 1)
        if not byte:
            sys.exit(0)  # the agent died before it has started anything
        line += byte
    return line


def main() -> None:
    """Entry: the pipe is standard input; its first line says where the package is, the directory and the agent."""
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    ctypes.CDLL(None).prctl(_PR_SET_NAME, b"task-watchdog", 0, 0, 0)
    where = json.loads(_first_line(0))
    sys.path.insert(0, where["package"])
    # Imported now, since an upgrade may replace the package's files later.
    import depalma.agent.monitor.process_tree  # noqa: F401

    Watchdog(0, where["root"], where["agent"], where["confirmations"], where["patience_s"]).watch()


if __name__ == "__main__":
    main()
