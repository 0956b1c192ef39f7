"""Sends a task its warning, its SIGTERM, or a signal of its user, once to each process. Standard library only."""

from __future__ import annotations

import signal

from depalma.agent.monitor import process_roles, process_tree
from depalma.agent.monitor.messages import SAVERS
from depalma.agent.monitor.process_roles import Role, TaskProcess
from depalma.agent.monitor.save_watch import SaveWatch
from depalma.agent.monitor.spawner import SpawnedProcess

#: Our `srun` sets this variable for the program that it starts.
_STEP = "DEPALMA_STEP"
#: A command on a terminal is the only child of this program.
_TERMINAL_SERVER = b"/depalma/agent/terminals/keeper.py\0"
#: A signal to these processes would disturb a save. They end by themselves when their saver has ended.
_SPARED = (Role.LAUNCHER, Role.READER, Role.DATA_WORKER)


def terminate(task: SpawnedProcess, kill_at: float) -> None:
    """Asks a task to end, also if it is stopped, and has what is left of it killed at `kill_at`."""
    task.kill_at = kill_at
    if task.status is not None:
        return
    processes = process_roles.survey(task.pids(), signal.SIGTERM)
    _watch(task, processes, signal.SIGTERM, awaited=processes)
    if any(process.role in _SPARED for process in processes):
        # Scripts get it too, or they would go on with their next line as if the program had finished its work.
        _send_each([process for process in processes if process.role not in _SPARED], signal.SIGTERM)
    else:
        task.signal(signal.SIGTERM)  # A signal to the group also reaches a process that is being forked.
    task.signal(signal.SIGCONT)


def send(task: SpawnedProcess, named: str) -> None:
    """Sends a signal such as `USR1` or `main:USR1` (model/signals.py) to a command, or to the task of a worker."""
    target, _, name = named.rpartition(":")
    number = signal.Signals[f"SIG{name}"]
    processes = process_roles.survey(task.pids(), number)
    saving = [process for process in processes if process.role in (Role.SAVER, Role.READER)]
    _watch(task, processes, number, awaited=saving if target == SAVERS else [])
    _send_each(_recipients(task, processes, target), number)


def _recipients(task: SpawnedProcess, processes: list[TaskProcess], target: str) -> list[TaskProcess]:
    if target == "main":
        if _TERMINAL_SERVER in process_tree.read(f"/proc/{task.pid}/cmdline"):
            return [process for process in processes if process.stat.ppid == task.pid]
        return [process for process in processes if process.pid == task.pid]
    if target == "steps":
        in_step = {process for process in processes if process_tree.environment_value(process.pid, _STEP)}
        return [process for process in in_step if process.parent not in in_step]
    if target == "all":
        return processes
    # Most signals kill a process that does not handle them, such as the shell around a program that does.
    return [process for process in processes if process.handles_signal and process.role not in _SPARED] or processes


def _send_each(processes: list[TaskProcess], number: int) -> None:
    for process in processes:
        process_tree.send_same(process.pid, process.stat.start, number)


def _watch(task: SpawnedProcess, processes: list[TaskProcess], number: int, awaited: list[TaskProcess]) -> None:
    if task.slot < 0:
        return  # It is no command. A function tells by its answer that it has saved.
    if task.save_watch is None or not task.save_watch.is_of_ending_command:
        if task.save_watch is not None:
            task.save_watch.close()  # The signal before this one may be days old.
        task.save_watch = SaveWatch(task.pid)
    elif not awaited:
        return  # A signal of the user does not change who is saving.
    task.save_watch.add(processes, number, awaited)
