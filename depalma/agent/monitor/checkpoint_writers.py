"""Follows the processes that write a command's checkpoint files while the command ends. Standard library only.

Nobody looks at the exit code of the `xz` in `save > >(xz >ckpt/state)`, so the command's own says nothing about its
file. The monitor knows more, since it is mostly the one that ends such a process.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Collection, Iterable, Sequence

from depalma.agent.monitor import last_filters, process_roles, process_tree, script_moves, shell_traps
from depalma.agent.monitor.process_roles import Role, TaskProcess

_SCRIPT_WAS_ENDED = (
    "SIGTERM has ended the script around the program, so a later line such as `mv` may not have run; "
    "if a save needs one, use --signal USR1"
)
_EXIT_TRAP_IS_UNCHECKED = (
    "after SIGTERM the shell does not tell whether its exit trap has succeeded; "
    "if that trap has a part in the save, use --signal USR1"
)
_SCRIPT_WAS_INTERRUPTED = (
    "a script has ended early after the signal, and may have skipped lines or run its exit trap too soon; "
    "if the script has a part in the save, let it wait for its program and exit with 0"
)
_SCRIPT_WAS_LATE = (
    "the script still ran when SIGTERM followed its warning, and its trap may have hidden an unfinished save; "
    "if the script has a part in the save, give it more time with --signal"
)
#: Searching the text of more scripts would hold up the monitor.
_MOST_SCRIPTS = 4


class CheckpointWriters:
    """The writers of one command.

    A compressor whose input has ended is *saving*: it ends by itself, and until then the save is incomplete. To kill it
    prevents the commit. Any other writer may be a helper with a log, so its death only gives a warning.
    """

    def __init__(self, mark: str) -> None:
        self.mark = mark  #: the `directory_mark` of the checkpoint
        self._awaited: set[TaskProcess] = set()
        self._last_awaited_s = 0.0  #: how long after the command's end one of these was last seen alive
        self._doubtful: set[str] = set()
        self._scripts: list[TaskProcess] = []  #: those that have got SIGTERM, and may have a part in the save
        self._with_exit_trap: list[TaskProcess] = []  #: scripts whose death by SIGTERM would not prevent a commit
        self._has_got_sigterm = False
        self._has_late_script = False  #: A script's trap has taken the SIGTERM that ends its time to save.
        self.deciding_exits: tuple[tuple[str, int], ...] = ()  #: see `SaveWatch.deciding_exits`

    def warning(self, main_status: int, interrupted_scripts: Iterable[TaskProcess]) -> str:
        """Returns what the user has to know of writers that have ended early; empty if there are none."""
        names = ", ".join(sorted(self._doubtful))
        parts = [f"files in the checkpoint directory may be half written: {names} could not finish"] if names else []
        code = os.waitstatus_to_exitcode(main_status)
        has_passed_sigterm_on = process_roles.signal_behind(code) == signal.SIGTERM  # as by `kill $$` or `exit 143`
        if any(has_passed_sigterm_on or not script.handles_signal for script in self._scripts):
            parts.append(_SCRIPT_WAS_ENDED)
        if any(code == -signal.SIGTERM or not script.handles_signal for script in self._with_exit_trap):
            parts.append(_EXIT_TRAP_IS_UNCHECKED)
        # A trapped signal makes `wait` fail, and `set -e` then ends the script. A plain death by SIGTERM is usual.
        elif any(script.handles_signal or not self._has_got_sigterm for script in interrupted_scripts):
            parts.append(_SCRIPT_WAS_INTERRUPTED)
        if self._has_late_script:
            parts.append(_SCRIPT_WAS_LATE)
        return "; ".join(parts)

    def note_sigterm(self, processes: Sequence[TaskProcess], recipients: Iterable[TaskProcess]) -> None:
        """Notes the writers that a SIGTERM is about to end. A file that one has inherited is taken for a common log.

        The first of `processes` is the main one. It stands in for the parent of an orphan.
        """
        self._has_got_sigterm = True
        spared = [one for one in processes if one.is_compressor and one.role is Role.READER]
        shells = [above for one in spared for above in one.ancestors() if above.is_shell]
        scripts = [one for one in processes if one.role is Role.SCRIPT]
        if any(map(self._moves_files_in, scripts[:_MOST_SCRIPTS])):
            shells += scripts  # Only the outer shell has the text of a subshell.
        self._scripts = [one for one in shells if one.role is not Role.READER and not _ignores_sigterm(one)]
        self._with_exit_trap = list(filter(_has_unchecked_exit_trap, processes))
        for process in recipients:
            files = self._files_of(process)
            if not files or _ignores_sigterm(process):
                continue
            is_inherited = files.items() <= self._files_of(process.parent or processes[0]).items()
            if process.dies_of_sigterm or not (process.handles_signal or is_inherited):
                self._doubtful.add(process.name)

    def note_end_of_time(self, recipients: Sequence[TaskProcess], warned: Collection[TaskProcess]) -> None:
        """Notes what a SIGTERM does to a command whose processes `warned` have handled an earlier signal.

        After `trap cleanup TERM`, a script goes on behind the step that the signal has killed, and may exit with 0.
        """
        killed = [one for one in recipients if one.role is Role.OTHER and not _ignores_sigterm(one)]
        trapping = [one for one in recipients if one.is_shell and one.handles_signal]
        self._has_late_script = any(killed or one.role is Role.SAVER for one in trapping)
        for program in killed:
            has_saving_parent = any(above.role is Role.SAVER and not above.is_shell for above in program.ancestors())
            if program in warned and not has_saving_parent and self._overwrites_own_file(program):
                self.deciding_exits += ((program.name, -int(signal.SIGTERM)),)

    def _overwrites_own_file(self, process: TaskProcess) -> bool:
        """Returns whether a process writes a file that is no log: it has not inherited it, and does not append."""
        inherited = self._files_of(process.parent) if process.parent is not None else {}
        own = (fd for fd, path in self._files_of(process).items() if inherited.get(fd) != path)
        return any(not process_tree.is_appending(process.pid, fd) for fd in own)

    def are_finishing(self, pids: Collection[int], orphans: Collection[int], waited_s: float) -> bool:
        """Returns whether to wait for filters. Their time begins anew when a saving compressor has ended.

        That serves `>(xz >new && mv new state)`. `pids` are all processes of the command, which ended `waited_s` ago.
        """
        saving = self._saving(_with_ended_input(process_roles.look_at(pids)))
        if waited_s < last_filters.FINISH_S:  # Later ones may come from a loop, which must not gain time for ever.
            self._awaited.update(saving)
        if any(process.is_alive() for process in self._awaited):
            self._last_awaited_s = waited_s
            return True
        return bool(saving) or last_filters.are_finishing(orphans, waited_s - self._last_awaited_s)

    def note_reaped(self, pid: int, status: int) -> None:
        """Notes the failure of an awaited compressor, or of the shell around it."""
        for compressor in self._awaited if status else ():
            self._doubtful.update(one.name for one in (compressor, *compressor.ancestors()) if one.pid == pid)

    def note_leftovers(self, pids: Collection[int]) -> None:
        """Notes the unfinished filters among the processes of an ended command, before they are killed."""
        processes = process_roles.look_at(pids)
        draining = _with_ended_input(processes)
        self.deciding_exits += tuple((one.name, -int(signal.SIGKILL)) for one in self._saving(draining))
        compressors = [one for one in processes if one.is_compressor]
        unfinished = *draining, *process_roles.readers_of(draining, processes), *compressors
        self._doubtful.update(one.name for one in unfinished if self._files_of(one))

    def note_exec_processes(self, pids: Collection[int]) -> None:
        """Notes the writers among what users run inside an ended command, before that is killed."""
        self._doubtful.update(one.name for one in process_roles.look_at(pids) if self._files_of(one))

    def _moves_files_in(self, script: TaskProcess) -> bool:
        if script.stat.state == "D":  # Reading from a process that waits for a file server might hang.
            return False
        text = shell_traps.script_text(script.pid)
        name = os.path.basename(self.mark.rstrip("/"))
        return script_moves.moves_into(text, name, runs_traps=script.catches_signal)

    def _saving(self, draining: list[TaskProcess]) -> list[TaskProcess]:
        return [one for one in draining if one.is_compressor and self._files_of(one)]

    def _files_of(self, process: TaskProcess) -> dict[int, str]:
        try:
            return process_tree.open_for_writing(process.pid, self.mark)
        except OSError:  # It has ended, or belongs to another account.
            return {}


def _ignores_sigterm(process: TaskProcess) -> bool:
    return signal.SIGTERM in process_tree.signals_in(process.pid, b"SigIgn")


def _has_unchecked_exit_trap(process: TaskProcess) -> bool:
    """Returns whether a shell runs an exit trap on SIGTERM, while another process decides on the commit.

    After the trap, the shell raises the signal again. So neither `set -e` nor `exit 1` in the trap has any effect on
    how the shell ends.
    """
    if not (process.is_shell and process.catches_signal and shell_traps.runs_exit_trap_on_signals(process.pid)):
        return False
    is_answered_for = any(above.handles_signal for above in process.ancestors())
    return process.role is Role.SCRIPT or (process.role is Role.SAVER and is_answered_for)


def _with_ended_input(processes: list[TaskProcess]) -> list[TaskProcess]:
    """Returns the processes that read from a pipe which none of them writes, and compressors that have closed it."""
    open_pipes = {pipe for process in processes for pipe in process.output_pipes()}
    reading = [one for one in processes if (pipe := one.input_pipe()) and pipe not in open_pipes]
    return reading + [one for one in processes if one.is_compressor and not process_tree.link(one.pid, "fd/0")]
