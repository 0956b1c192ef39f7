"""Follows the processes of a command from a signal to their ends. Standard library only.

After a signal, the exit code of the main process does not say whether the command has saved. A script dies of SIGTERM
while its program saves, and `python train.py | tee log` exits with 0 although the program has crashed.

So when a signal is sent, the watch notes each process with its role (`process_roles.py`), and afterwards collects the
exit codes of those that decide whether the checkpoint is complete. The monitor is seldom their parent. It gets a code
by reaping an orphan, from a pidfd, or from the zombie below a paused script (`script_pauses.py`). Only where all three
fail does the parent's code stand in.
"""

from __future__ import annotations

import contextlib
import os
import signal

from depalma.agent.monitor import process_tree
from depalma.agent.monitor.messages import OWN_REQUEUE
from depalma.agent.monitor.process_roles import Role, TaskProcess, is_launcher, requeuers, signal_behind
from depalma.agent.monitor.script_pauses import ScriptPauses

#: The monitor needs its descriptors for other tasks too.
_MOST_PIDFDS = 32


class SaveWatch:
    """The processes that one command had at its warning and at its SIGTERM, or else at the last signal of its user."""

    def __init__(self, main_pid: int, checkpoint_mark: str) -> None:
        self._main_pid = main_pid
        self._checkpoint_mark = checkpoint_mark
        self._processes: dict[int, TaskProcess] = {}
        self._awaited: list[TaskProcess] = []
        self._requeuers: dict[TaskProcess, bool] = {}  #: those that have asked for the signal; True if they write
        self._beside_requeue: set[TaskProcess] = set()  #: others that its signal has found not to be saving
        self._signals: set[int] = set()
        self._pidfds: dict[int, int] = {}
        #: These serve only a warning: a script may pass over the failure of an inner one, and still have a good save.
        self._script_pidfds: dict[int, int] = {}
        self._reaped: dict[int, int] = {}  #: wait statuses of the main process, and of those that outlived their parent
        self._seen_dead: dict[int, int] = {}  #: wait statuses of the children of paused scripts
        self.pauses = ScriptPauses()

    def add(self, processes: list[TaskProcess], number: int, awaited: list[TaskProcess]) -> None:
        """Notes the processes that live when a signal is sent. The command lasts until the `awaited` have ended."""
        self._signals.add(number)
        self._awaited += awaited
        for process in processes:
            self._processes[process.pid] = process
            self._requeuers.update(requeuers(process, self._checkpoint_mark))
        if self._requeuers and (mark := self._checkpoint_mark):
            others = (one for one in processes if one.role is Role.OTHER)
            self._beside_requeue = {one for one in others if not _may_be_saving(one, mark)}
        savers = [one for one in processes if one.role is Role.SAVER]
        readers = [one for one in awaited if one.role is Role.READER]
        inner_scripts = [one for one in processes if one.role is Role.SCRIPT and one.pid != self._main_pid]
        _open_pidfds(savers + readers, self._pidfds)
        _open_pidfds(inner_scripts, self._script_pidfds)

    def savers(self) -> set[TaskProcess]:
        """Returns the processes that have handled the latest signal."""
        return {one for one in self._processes.values() if one.role is Role.SAVER}

    def readers(self) -> set[TaskProcess]:
        """Returns the processes that have read the output of a save after the warning."""
        return {one for one in self._awaited if one.role is Role.READER}

    def has_role(self, process: TaskProcess) -> bool:
        """Returns whether an earlier signal found a process involved in saving, as the saver or its script is."""
        return process.pid in self._processes and self._processes[process.pid].role is not Role.OTHER

    def tick(self, now: float) -> None:
        """Pauses and continues scripts. The exit codes of a script's children are read before it can reap them."""
        due = self.pauses.due(now)
        for process in self._processes.values() if due else ():
            if (status := process_tree.wait_status_of_zombie(process.pid, process.stat.start)) is not None:
                self._seen_dead[process.pid] = status
        self.pauses.advance(due)

    @property
    def is_of_ending_command(self) -> bool:
        """Whether a warning or SIGTERM has reached the command, and not only a signal of its user."""
        return bool(self._awaited)

    def awaits_process(self) -> bool:
        """Returns whether a process still runs that has been given time to end."""
        return any(process.is_alive() for process in self._awaited)

    def note_reaped(self, pid: int, status: int) -> None:
        """Records the wait status of a child that the monitor has reaped, if it is a watched process."""
        if pid in self._processes:
            self._reaped.setdefault(pid, status)

    def deciding_exits(self, main_status: int) -> tuple[tuple[str, int], ...]:
        """Returns name and exit code of the processes that must have ended cleanly for the files to be complete.

        A negative code is a signal. Nothing is returned if no process handled the signal. Call this after the end.
        """
        if not any(process.role is Role.SAVER for process in self._processes.values()):
            return ()
        self._reaped[self._main_pid] = main_status
        innermost_first = reversed(self._processes.values())  # The failure of a program explains that of its script.
        deciding = list(filter(self._decides, innermost_first))
        if any(self._was_killed(one, Role.SAVER) for one in deciding):  # Its readers have only waited for it.
            deciding.sort(key=lambda one: self._was_killed(one, Role.READER))
        exits = [(one.name, self._code(one)) for one in deciding]
        if self._has_died_of_own_requeue():
            exits.append(OWN_REQUEUE)
        return tuple(dict.fromkeys(exits))

    def interrupted_scripts(self) -> list[TaskProcess]:
        """Returns the scripts around savers that have ended early after a signal. Call this after `deciding_exits`."""
        scripts = [one for one in self._processes.values() if one.role is Role.SCRIPT]
        return [one for one in scripts if self._was_interrupted(one) or self._has_hidden_failure(one)]

    def close(self) -> None:
        """Closes the pidfds."""
        for pidfds in (self._pidfds, self._script_pidfds):
            while pidfds:
                os.close(pidfds.popitem()[1])

    def _has_hidden_failure(self, script: TaskProcess) -> bool:
        """Returns whether an inner script has failed with another exit code than the one that stands in for it."""
        pidfd = self._script_pidfds.get(script.pid)
        status = None if pidfd is None else process_tree.wait_status_of(pidfd)
        return status is not None and os.waitstatus_to_exitcode(status) not in (0, self._code(script))

    def _decides(self, process: TaskProcess) -> bool:
        """Returns whether the exit code of a process counts in judging if the checkpoint is complete."""
        if process.role is Role.READER:
            # After a mere signal of its user, it has been given no time to finish.
            return self.is_of_ending_command and not self._is_end_accepted(process)
        if process.role in (Role.LAUNCHER, Role.DATA_WORKER) or self._is_answered_for(process):
            return False
        if self._had_to_save_first(process):
            is_writing = self._requeuers[process]
            return is_writing or not self._was_interrupted(process)
        if process.role is Role.SCRIPT:
            return not self._was_interrupted(process)
        # In `trap 'save; scontrol requeue ...' USR1; program & wait`, the script has chosen to end its program.
        if process in self._beside_requeue and self._was_interrupted(process) and self._has_died_of_own_requeue():
            return False
        # A process that the signal has killed may be the one that wrote the files, and the saver a mere logger beside
        # it. Only a command that exits with 0 all the same shows that the death was expected.
        return process.role is Role.SAVER or self._reaped[self._main_pid] != 0

    def _was_killed(self, process: TaskProcess, role: Role) -> bool:
        """Returns whether a process has this role, and has died of SIGKILL, as it does when its time is up."""
        return process.role is role and self._code(process) == -signal.SIGKILL

    def _is_end_accepted(self, reader: TaskProcess) -> bool:
        """Returns whether the command has reaped a reader and then chosen its own exit code, which counts instead.

        So a script may pass over a `grep` that has found nothing.
        """
        if reader.is_alive() or reader.pid in self._reaped or reader.pid in self._seen_dead:
            return False
        return any(not self._was_interrupted(above) for above in reader.ancestors())

    def _has_died_of_own_requeue(self) -> bool:
        """Returns whether the signal has ended a process that had asked for it."""
        asking = (self._processes[one.pid] for one in self._requeuers if one.pid in self._processes)
        return any(self._had_to_save_first(one) and self._was_interrupted(one) for one in asking)

    def _had_to_save_first(self, process: TaskProcess) -> bool:
        """Returns whether a process has asked for the signal, and so had to save before it came."""
        if process not in self._requeuers:
            return False
        is_scontrol_only_saver = sum(one.role is Role.SAVER for one in self._processes.values()) == 1
        return process.role is Role.OTHER or (process.role is Role.SCRIPT and is_scontrol_only_saver)

    def _is_answered_for(self, process: TaskProcess) -> bool:
        """Returns whether an ancestor has handled the signal, so that the ancestor's exit code counts instead."""
        is_ended_by_signal = process.role is not Role.SAVER or -self._code(process) in self._signals
        for above in process.ancestors():
            if above.role is Role.SAVER and (is_ended_by_signal or process.pid not in self._reaped):
                return True
            # A script does not speak for a saver that has failed, since `wait` and pipes drop exit codes.
            has_run_trap = above.role is Role.SCRIPT and above.handles_signal and not self._was_interrupted(above)
            if has_run_trap and is_ended_by_signal:
                return True
        return False

    def _was_interrupted(self, process: TaskProcess) -> bool:
        """Returns whether a process died of a signal that was sent, or has passed it on by its exit code."""
        return signal_behind(self._code(process)) in self._signals

    def _code(self, process: TaskProcess) -> int:
        """Returns the exit code of a process or, if only its parent was told that, the exit code of its parent."""
        if not process.is_alive():
            for one in (process, *process.ancestors()):
                status = self._reaped.get(one.pid)
                if status is None and one.pid in self._pidfds:
                    status = process_tree.wait_status_of(self._pidfds[one.pid])
                if status is None:
                    status = self._seen_dead.get(one.pid)
                if status is not None:
                    return os.waitstatus_to_exitcode(status)
        return -signal.SIGKILL  # It hangs in the kernel, or has hidden its origin and is about to be killed.


def _may_be_saving(process: TaskProcess, mark: str) -> bool:
    """Returns whether a process writes the checkpoint, or takes warnings and so may be between two files of a save."""
    takes_warnings = any(process_tree.handles(process.pid, number) for number in (signal.SIGUSR1, signal.SIGUSR2))
    only_passes_them_on = process.is_shell or is_launcher(process)
    return (takes_warnings and not only_passes_them_on) or process_tree.may_write_in(process.pid, mark)


def _open_pidfds(processes: list[TaskProcess], pidfds: dict[int, int]) -> None:
    """Adds a pidfd for each process that has none and still exists, up to a limit."""
    for process in processes:
        if process.pid not in pidfds and len(pidfds) < _MOST_PIDFDS:
            with contextlib.suppress(OSError):
                pidfds[process.pid] = process_tree.open_pidfd(process.pid)
