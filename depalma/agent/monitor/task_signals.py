"""Chooses the processes of a task that get a warning or a user's signal. Standard library only."""

from __future__ import annotations

import signal

from depalma.agent.monitor import process_tree
from depalma.agent.monitor.spawner import SpawnedProcess

#: Our `srun` sets it for the program that it starts.
_STEP = "DEPALMA_STEP"
#: A command on a terminal is the only child of this program.
_KEEPER = b"/depalma/agent/terminals/keeper.py\0"


def send(task: SpawnedProcess, named: str) -> None:
    """Sends a signal such as `USR1` or `main:USR1` (model/signals.py) to a command, or to the task of a worker."""
    target, _, name = named.rpartition(":")
    number = task.last_signal = signal.Signals[f"SIG{name}"]
    found = {pid: stat for pid in task.pids() if (stat := process_tree.stat(pid))}
    if target == "main":
        chosen = process_tree.children(task.pid) if _keeps_terminal(task.pid) else [task.pid]
    elif target == "steps":
        in_step = {pid for pid in found if process_tree.environment_value(pid, _STEP)}
        chosen = [pid for pid in in_step if found[pid].ppid not in in_step]
    elif target == "all":
        chosen = list(found)
    else:
        # Most signals kill a process that does not handle them, such as the shell around a program that does.
        chosen = [pid for pid in found if _handles(pid, number)] or list(found)
    for pid in found.keys() & chosen:
        process_tree.send_same(pid, found[pid].start, number)


def may_be_saving(task: SpawnedProcess) -> bool:
    """Returns whether a process that handles the last signal has outlived the main one."""
    others = [pid for pid in task.pids() if pid != task.pid] if task.last_signal else []
    return any(_handles(pid, task.last_signal) and not process_tree.is_stuck(pid) for pid in others)


def _keeps_terminal(pid: int) -> bool:
    return _KEEPER in process_tree.read(f"/proc/{pid}/cmdline")


def _handles(pid: int, number: int) -> bool:
    mask = process_tree.read(f"/proc/{pid}/status").partition(b"\nSigCgt:")[2].partition(b"\n")[0]
    return bool(int(mask or b"0", 16) >> (number - 1) & 1)
