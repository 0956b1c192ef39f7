"""Sends a task its warning, its SIGTERM, or a signal of its user (docs/adr/0073). Standard library only.

Most signals kill a process that does not handle them, such as the `tee` behind a program or the script around it. So a
warning goes only to the topmost processes that have a handler for it, and all others go on.
"""

from __future__ import annotations

import signal

from depalma.agent.monitor import process_tree
from depalma.agent.monitor.messages import WARNING
from depalma.agent.monitor.spawner import SpawnedProcess
from depalma.agent.monitor.task_processes import TaskProcess, look_at

#: Our `srun` sets this variable for the program that it starts.
_STEP = "DEPALMA_STEP"
#: A command on a terminal is the only child of this program.
_TERMINAL_SERVER = b"/depalma/agent/terminals/keeper.py\0"
#: Who catches even these catches every fatal signal, mostly to clean up and die. A compressor does so, and so does
#: Bash after `trap … EXIT`.
_RARELY_HANDLED = {signal.SIGXCPU, signal.SIGXFSZ}


def send(task: SpawnedProcess, named: str) -> None:
    """Sends a signal such as `USR1` or `main:USR1` (model/attempts/signals.py) to a command, or to a worker's task."""
    target, _, name = named.rpartition(":")
    number, processes = signal.Signals[f"SIG{name}"], look_at(task.pids())
    if target == WARNING:
        _warn(task, processes, number)
        return
    for process in _chosen(task, processes, target) if target else _handlers(processes, number) or processes:
        process.send(number)


def terminate(task: SpawnedProcess, *, is_warning: bool) -> None:
    """Sends a task SIGTERM, also if it is stopped. Unless that is its warning, scripts and pipes get it too."""
    processes = look_at(task.pids())
    if is_warning:
        _warn(task, processes, signal.SIGTERM)
    else:
        _terminate_all(task, processes)
    task.signal(signal.SIGCONT)


def _warn(task: SpawnedProcess, processes: list[TaskProcess], number: int) -> None:
    """Sends a signal to those who handle it, or else SIGTERM to those who handle that, or else SIGTERM to all."""
    for candidate in (number, signal.SIGTERM):
        if handlers := _handlers(processes, candidate):
            task.awaited += handlers
            task.was_terminated |= all(map(_catches_all, handlers))
            for process in handlers:
                process.send(candidate)
            return
    _terminate_all(task, processes)


def _terminate_all(task: SpawnedProcess, processes: list[TaskProcess]) -> None:
    """Sends SIGTERM to all processes, except launchers that would pass it on to a handler."""
    handlers = _handlers(processes, signal.SIGTERM)
    task.awaited += handlers
    task.was_terminated = True
    if launchers := {above for one in handlers for above in one.ancestors() if above.is_launcher()}:
        for process in processes:
            if process not in launchers:
                process.send(signal.SIGTERM)
    else:
        task.signal(signal.SIGTERM)  # A signal to the group also reaches a process that is being forked.


def _handlers(processes: list[TaskProcess], number: int) -> list[TaskProcess]:
    """Returns the topmost programs that have a handler for a signal, and the shells above or beside them with a trap.

    Processes that catch every fatal signal count only if nobody else has a handler.
    """
    catching = [one for one in processes if number in process_tree.caught_signals(one.pid)]
    catching = [one for one in catching if not (one.is_launcher() or _is_step_daemon(one))]
    if handlers := [one for one in catching if not _catches_all(one)]:
        programs = {one for one in handlers if not one.is_shell}
        return [one for one in handlers if programs.isdisjoint(one.ancestors())]
    above = set(catching)
    return [one for one in catching if above.isdisjoint(one.ancestors())]


def _catches_all(process: TaskProcess) -> bool:
    return process_tree.caught_signals(process.pid) >= _RARELY_HANDLED


def _is_step_daemon(process: TaskProcess) -> bool:
    """Returns whether a process is Depalma's own daemon in a Slurm job with several nodes, which saves nothing."""
    return process.python_program() == "stepd"


def _chosen(task: SpawnedProcess, processes: list[TaskProcess], target: str) -> list[TaskProcess]:
    """Returns the processes that `main`, `steps` or `all` stands for, as under Slurm."""
    if target == "main":
        if _TERMINAL_SERVER in process_tree.read(f"/proc/{task.pid}/cmdline"):
            return [process for process in processes if process.stat.ppid == task.pid]
        return [process for process in processes if process.pid == task.pid]
    if target == "steps":
        in_step = {process for process in processes if process_tree.environment_value(process.pid, _STEP)}
        return [process for process in in_step if process.parent not in in_step]
    return processes
