"""Sends a task its warning, its SIGTERM, or a signal of its user, once to each process. Standard library only."""

from __future__ import annotations

import signal

from depalma.agent.monitor import last_filters, process_roles, process_tree
from depalma.agent.monitor.messages import POLLER, SAVERS
from depalma.agent.monitor.process_roles import Role, TaskProcess
from depalma.agent.monitor.save_watch import SaveWatch
from depalma.agent.monitor.spawner import SpawnedProcess

#: Our `srun` sets this variable for the program that it starts.
_STEP = "DEPALMA_STEP"
#: A command on a terminal is the only child of this program.
_TERMINAL_SERVER = b"/depalma/agent/terminals/keeper.py\0"
#: A signal to these processes would disturb a save. They end by themselves when their saver has ended.
_SPARED = (Role.LAUNCHER, Role.READER, Role.DATA_WORKER)
#: A paused script gets this part of the grace time for its exit trap, even if its program has not ended by then.
_CLEANUP_PART, _MOST_CLEANUP_S = 0.2, 5.0


def terminate(task: SpawnedProcess, now: float, grace_s: float) -> str:
    """Asks a task to end, also if it is stopped, and has what is left of it killed after the grace time.

    Returns a warning for its user if a program may save unseen.
    """
    task.kill_at = now + grace_s
    if task.status is not None:
        return ""
    # Here, a warning to `main:` looks like any signal of the user.
    warned = task.save_watch.savers() if task.save_watch is not None else None
    readers = task.save_watch.readers() if task.save_watch is not None else set()
    processes = process_roles.survey(task.pids(), signal.SIGTERM, ends_scripts=True)
    warning = _warning_of_blocked_signal(task, processes, signal.SIGTERM)
    _watch(task, processes, signal.SIGTERM, awaited=processes)
    spared = [process for process in processes if process.role in _SPARED]
    pauses = task.save_watch.pauses if task.save_watch is not None else None
    if pauses is not None:
        spared += pauses.delay_sigterm(processes, task.kill_at - min(grace_s * _CLEANUP_PART, _MOST_CLEANUP_S))
    recipients = [process for process in processes if process not in spared]
    # A save may be over while its reader still holds its output, because a helper has kept their pipe open.
    task.cut_filters |= last_filters.unfinished(readers.intersection(recipients))
    # Without a saver, nothing is committed anyway.
    if task.checkpoint_writers is not None and any(process.role is Role.SAVER for process in processes):
        task.checkpoint_writers.note_sigterm(processes, recipients)
        if warned is not None:
            task.checkpoint_writers.note_end_of_time(recipients, warned)
    if spared:
        # Scripts get it too, or they would go on with their next line as if the program had finished its work.
        _send_each(recipients, signal.SIGTERM)
    else:
        task.signal(signal.SIGTERM)  # A signal to the group also reaches a process that is being forked.
    if pauses:
        _send_each([process for process in processes if not pauses.is_paused(process)], signal.SIGCONT)
    else:
        task.signal(signal.SIGCONT)
    return warning


def send(task: SpawnedProcess, named: str) -> str:
    """Sends a signal such as `USR1` or `main:USR1` (model/signals.py) to a command, or to the task of a worker.

    Returns a warning for its user if the recipients had to be guessed, or a wrapper has got it for a program.
    """
    if task.lingers_since_s:
        return ""  # The command has ended. Its filters would die of the signal, and not be named as killed.
    target, _, name = named.rpartition(":")
    number = signal.Signals[f"SIG{name}"]
    if target.startswith(POLLER):
        _watch_poller(task, int(target.removeprefix(POLLER)))
        return ""
    processes = process_roles.survey(task.pids(), number)
    saving = [process for process in processes if process.role in (Role.SAVER, Role.READER)]
    _watch(task, processes, number, awaited=saving if target == SAVERS else [])
    recipients = _recipients(task, processes, target)
    of_blocked_signal = _warning_of_blocked_signal(task, processes, number) if target in ("", SAVERS) else ""
    _send_each(recipients, number)
    if number == signal.SIGUSR2 and any(process.executable == "rsync" for process in recipients):
        return "SIGUSR2 has ended rsync, which then exits with 0 although its copy may be incomplete"
    if target == "steps":
        return _warning_of_wrapper(processes, recipients, name)
    if target == "main":
        return _warning_of_first_process(processes, recipients, name)
    script = next((process for process in processes if process.is_trap_guessed), None)
    if script is None or target not in ("", SAVERS):
        return of_blocked_signal
    return (
        f"whether the script {script.name!r} has a trap for SIG{name} cannot be known for certain; "
        f"{'one' if script.handles_signal else 'none'} was found in its text, and it was "
        f"{'sent' if script in recipients else 'not sent'} the signal (main:{name} always goes to the first process)"
    )


def _warning_of_blocked_signal(task: SpawnedProcess, processes: list[TaskProcess], number: signal.Signals) -> str:
    """Returns a warning if a program may take the signal without a handler, and so save unseen.

    The signal then ends a process above it or the reader of its output. It is not made a saver: a program may also
    have inherited its mask, and would then be waited for in vain.
    """
    if task.checkpoint_writers is None:
        return ""
    parents = {process.parent for process in processes}
    for program in processes:
        if program.is_shell or program.role is not Role.OTHER or program.catches_signal:
            continue
        # A wrapper such as `tini` waits in the same way, but only to pass the signal on.
        waits_for_signal = program not in parents and process_tree.is_in_sigwait(program.pid)
        if not (waits_for_signal or process_tree.blocks(program.pid, number)):
            continue
        above = program.ancestors()
        loses_parent = any(not (one.catches_signal or process_tree.blocks(one.pid, number)) for one in above)
        if loses_parent or process_roles.is_run_by_script(program) or process_roles.readers_of([program], processes):
            return (
                f"{program.name!r} blocks {number.name} instead of handling it, so a save that it makes on this signal "
                "may not be committed; give it a handler, or start it with `exec`, without a wrapper or pipe"
            )
    return ""


def _warning_of_wrapper(processes: list[TaskProcess], recipients: list[TaskProcess], name: str) -> str:
    """Returns a warning if a step's program handles a signal that only the wrapper above it has got.

    Slurm does the same by default, but some of its sites signal all processes of a step.
    """
    wrappers = [one for one in recipients if one.is_shell or not one.handles_signal]
    for program in processes:
        wrapper = next((above for above in program.ancestors() if above in wrappers), None)
        if program.role is Role.SAVER and wrapper is not None:
            return (
                f"SIG{name} went to {wrapper.name!r}, which srun has started, and not to {program.name!r} below it; "
                "unless the wrapper passes the signal on, let it start the program with `exec`"
            )
    return ""


def _warning_of_first_process(processes: list[TaskProcess], recipients: list[TaskProcess], name: str) -> str:
    """Returns a warning if a program handles a signal that only the first process has got, which does not."""
    first = next((one for one in recipients if not (one.handles_signal or one.is_trap_guessed)), None)
    program = next((one for one in processes if one.role is Role.SAVER), None)
    if first is None or program is None:
        return ""
    return (
        f"SIG{name} went to the first process, {first.name!r}, which does not handle it, and not to {program.name!r}; "
        "let that script or entry point start the program with `exec`, or name the signal without main: or B:"
    )


def _recipients(task: SpawnedProcess, processes: list[TaskProcess], target: str) -> list[TaskProcess]:
    """Returns the processes that get a signal for the target `main`, `steps` or `all`, or for the default target."""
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
    handlers = [process for process in processes if process.handles_signal and process.role not in _SPARED]
    if target == SAVERS:
        return handlers or [process for process in processes if not process.has_own_use]
    # `rsync` exits with 0 on USR2. Its script must get the signal too, or would go on as if the copy were complete.
    tools = [process for process in processes if process.has_own_use and process.executable != "rsync"]
    return handlers or tools or processes


def _send_each(processes: list[TaskProcess], number: int) -> None:
    for process in processes:
        process.send(number)


def _watch_poller(task: SpawnedProcess, inner_pid: int) -> None:
    """Watches the save of a process that is warned through `should_stop()`, which involves no signal."""
    processes, watch = process_roles.survey_poller(task.pids(), inner_pid), task.save_watch
    if watch is not None and watch.is_of_ending_command:
        processes = [process for process in processes if not watch.has_role(process)]
    if savers := [process for process in processes if process.role is Role.SAVER]:
        _watch(task, processes, signal.SIGCONT, awaited=savers)


def _watch(task: SpawnedProcess, processes: list[TaskProcess], number: int, awaited: list[TaskProcess]) -> None:
    """Records a signal in the command's `SaveWatch`, so that the exit codes of its savers can be collected."""
    if task.slot < 0:
        return  # It is no command. A function tells by its answer that it has saved.
    if task.save_watch is None or not task.save_watch.is_of_ending_command:
        if task.save_watch is not None:
            task.save_watch.close()  # The signal before this one may be days old.
        task.save_watch = SaveWatch(task.pid, task.checkpoint_writers.mark if task.checkpoint_writers else "")
    elif not awaited:
        return  # A signal of the user does not change who is saving.
    # Beside a script, the step daemon ignores signals and is always killed in the end. That says nothing about a save.
    daemons = {one for one in processes if one.pid != task.pid and process_roles.is_step_daemon(one)}
    awaited = [one for one in awaited if one not in daemons]
    task.save_watch.add([one for one in processes if one not in daemons], number, awaited)
    task.save_watch.pauses.keep_exit_codes([process for process in awaited if process.role is Role.SAVER])
