"""Finds processes that were killed and do not die, because they wait in the kernel. Standard library only.

Nobody can end such a process, and nobody needs to: it never runs an instruction of its own again
(`process_tree.is_stuck`). So its task counts as ended, the slot is free, and the error says what hangs where. The
process is gone when its file system answers, or with the machine.
"""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Mapping

from depalma.agent.monitor import process_tree
from depalma.agent.monitor.spawner import SpawnedProcess


class UnkillableProcesses:
    """The unkillable processes of one monitor."""

    def __init__(self) -> None:
        self.pids: set[int] = set()  #: they belong to no task any more
        self._since_s: dict[int, float] = {}  #: since when each key should be dead

    def look(self, living: Mapping[int, SpawnedProcess], now: float) -> list[SpawnedProcess]:
        """Marks as ended the killed tasks whose remaining processes hang in the kernel, and returns those tasks.

        A task is examined only after it has had `PATIENCE_S` to die.
        """
        dying = {
            key: self._since_s.get(key, now)
            for key, process in living.items()
            if process.status is not None or (process.kill_at is not None and now >= process.kill_at)
        }
        self._since_s = dying
        late = [living[key] for key, since_s in dying.items() if now - since_s >= process_tree.PATIENCE_S]
        return [process for process in late if self._give_up(process)]

    def _give_up(self, process: SpawnedProcess) -> bool:
        """Counts a task as ended if all its remaining processes hang in the kernel for good. Returns whether it did."""
        pids = {pid for pid in process.pids() if pid != process.pid or process.status is None}
        if not pids or not all(process_tree.is_stuck(pid) for pid in pids):
            return False
        if any(now is not None and now.state == "R" for now in map(process_tree.stat, pids)):
            return False  # It only waits for a processor on which to exit.
        process.stuck = "; ".join(_describe(pid, process) for pid in sorted(pids) if not _is_dead(pid))
        process.orphans.clear()
        if process.status is None:
            process.status, process.ended_at = int(signal.SIGKILL), time.time()
        self.pids |= pids
        return True


def _is_dead(pid: int) -> bool:
    found = process_tree.stat(pid)
    return found is None or found.state == "Z"


def _describe(pid: int, process: SpawnedProcess) -> str:
    doing = process.messages.doing(pid) if process.messages is not None and pid == process.pid else ""
    name = process_tree.name(pid)
    if not doing:
        try:
            doing = f"{name} in {os.readlink(f'/proc/{pid}/cwd')}"  # the kernel knows this, and asks nobody
        except OSError:
            doing = name
    return f"killed, but process {pid} hangs in the kernel ({doing})"
