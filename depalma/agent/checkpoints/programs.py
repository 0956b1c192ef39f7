"""The processes of a task whose failures `crash_watch.py` follows, and what their ends mean."""

from __future__ import annotations

import signal
from collections.abc import Sequence, Set
from contextlib import suppress

from depalma.agent.checkpoints.directory_changes import Change
from depalma.agent.monitor import process_roles, process_tree
from depalma.agent.monitor.process_roles import TaskProcess

ADVICE_ON_FAILURE = "if that failure is expected, run `depalmactl checkpoint` after it"
#: Reading the open files of more children at each sample would take too long.
_MOST_CHILDREN = 32
#: The signals by which a program is ended on purpose, as with `kill $!` or `| head`.
_STOP_SIGNALS = (signal.SIGHUP, signal.SIGINT, signal.SIGPIPE, signal.SIGTERM)
_STDOUT, _STDERR = 1, 2
_OUTPUTS = (_STDOUT, _STDERR)
_MOST_OUTPUTS = 8
_TIMEOUT_HAS_EXPIRED = 124
#: These wait, watch or send signals. Their exit codes say nothing about a save.
_BYSTANDERS = frozenset(
    ["sleep", "head", "tail", "grep", "ts", "logger", "yes", "nvidia-smi", "rocm-smi", "tensorboard", "top", "vmstat"]
) | {"ps", "pgrep", "pidof", "pkill", "killall"}
#: The exit codes for a source that is missing or changes, while all the rest is copied.
#: Only `rsync` has other codes for a copy that breaks off.
_CODES_OF_SKIPPING = {"cp": (1,), "mv": (1,), "rsync": (23, 24), "tar": (1, 2)}
#: The bystanders that pass a program's output on.
_LINE_PICKERS = frozenset(["head", "tail", "grep", "ts"])
#: These pass a program's output on, which may be a log or a save. They count as children, and only if they fail.
_FILTERS = frozenset(
    ["tee", "cat", "sed", "awk", "gawk", "mawk", "cut", "tr", "sort", "uniq", "pv", "gzip", "xz", "zstd"]
)


class Program:
    """A process that a script has started, directly or through launchers, or a child of another program."""

    def __init__(self, process: TaskProcess, *, is_child: bool = False) -> None:
        self.process = process
        self.is_child = is_child
        self.is_filter = _is_among(process, _FILTERS)
        self.is_warned = False  #: It handles the job's warning signal, or asks `should_stop()`.
        self.was_ever_warned = False  #: `is_warned` at any sample; a program that exits removes its handlers
        self.follows_warning = False  #: It was first seen after the task had been warned.
        #: The files of the checkpoint that its output goes to, as by `>` or `| xz`, and those that it is appended to.
        self.outputs: set[str] = set()
        self.logs: set[str] = set()
        self.own_outputs: set[str] = set()  #: those of its outputs that its script does not share
        self.changed_paths: set[str] | None = set()  #: while it ran; None if they are more than it can have outputs
        #: The files that it had opened itself at the last sample, not to append, and has not been seen to close since.
        self.unclosed_files: set[str] = set()
        self.updated_files: set[str] = set()  #: those of them that it can read too, such as a database or a map
        self._lasting_files: set[str] = set()  #: those that have stayed open while others changed, as logs do
        self.files_at_death: set[str] = set()  #: those of the others that were closed when it was dying
        self.handled_signals = process_tree.signals_in(process.pid, b"SigCgt")  #: at any sample
        self.holds_files = False  #: At the last sample, this child had files of the checkpoint open for writing.
        self.own_files: set[str] = set()  #: those of them that it has not merely inherited, as it would a log
        self.overwritten_files: set[str] = set()  #: those of its own that it does not merely append to
        script = process.python_program()  # A script may run several programs that are all called `python`.
        self.name = script if script.endswith(".py") or script == "srun" else process.name
        self._words = [] if is_child else process.command_line()
        self.is_launcher = process_roles.is_launcher(process)
        # A shell starts its background commands with SIGINT and SIGQUIT ignored.
        self.is_in_background = signal.SIGQUIT in process_tree.signals_in(process.pid, b"SigIgn") or any(
            signal.SIGINT in process_tree.signals_in(above.pid, b"SigIgn") for above in process.ancestors()
        )
        # Times are the numbers of the watch's events, and 0 stands for none.
        self.first_change = self.last_change = 0  #: of the directory, while the program ran
        self.seen_at = self.ended_at = 0
        #: The time for which it was seen beside a foreground program, minus that for which it was seen without one.
        self.beside_foreground_s = 0.0
        self.exit_code: int | None = None  #: negative for a signal

    @property
    def is_helper(self) -> bool:
        """Whether it has run in the background, and mostly beside a program in the foreground."""
        return self.is_in_background and self.beside_foreground_s > 0

    @property
    def fatal_signal(self) -> int:
        """The signal that killed the program or, by its exit code, a launcher's child; 0 for none."""
        return process_roles.signal_behind(self.exit_code or 0, may_be_launcher=self.is_launcher)

    def has_failed(self) -> bool:
        """Returns whether the program ended with an error, rather than by a deliberate stop such as `kill $!`."""
        code = self.exit_code
        if not code or (self.is_launcher and code == _TIMEOUT_HAS_EXPIRED):  # `srun timeout` passes it on.
            return False
        number = self.fatal_signal
        may_be_killed_by_script = self.is_in_background and not self.is_child
        return not (number in _STOP_SIGNALS or (number == signal.SIGKILL and may_be_killed_by_script))

    def has_crashed(self) -> bool:
        """Returns whether it has failed in a way that speaks against its files.

        `cat` and `tee` exit with 1 if they cannot open one file, although they have written all the rest.
        """
        may_have_finished = self.is_filter and not (self.fatal_signal or self.process.is_compressor)
        return self.has_failed() and not may_have_finished

    def may_have_skipped_sources(self) -> bool:
        """Returns whether it is a copy whose exit code may only mean that it has left out some sources."""
        return self.exit_code in _CODES_OF_SKIPPING.get(self.process.name, ())

    def has_ended_early(self) -> bool:
        """Returns whether the program failed or was killed, and so may have left work unfinished.

        A background helper that the script stops, as in `helper & train; kill $!`, does not count. Nor does a child
        that is stopped while it writes nothing, as the workers of a pool are.
        """
        if self.is_child:
            return self.has_failed() or bool(self.fatal_signal and self.own_files)
        is_stopped_helper = self.is_helper and self.fatal_signal in _STOP_SIGNALS
        return self.has_failed() or (bool(self.fatal_signal) and not is_stopped_helper)

    def take_outputs(self, sample: Program) -> None:
        """Adds the outputs that a later sample has found. At the first, the program's filter may not have started."""
        self.outputs |= sample.outputs
        self.logs |= sample.logs
        self.own_outputs |= sample.own_outputs

    def take_open_files(self, sample: Program) -> None:
        """Takes over what a later sample has found of the files that the program is writing."""
        self.holds_files, self.own_files = sample.holds_files, sample.own_files
        self.overwritten_files = sample.overwritten_files
        self.unclosed_files, self.updated_files = sample.unclosed_files, sample.updated_files

    def note_changes(self, paths: Set[str]) -> None:
        """Notes paths of the checkpoint directory that have changed while the program runs."""
        closed = (self.unclosed_files & paths) - self.updated_files - self._lasting_files - self.outputs
        self.unclosed_files -= paths
        if closed and not self.process.is_alive():
            self.files_at_death |= closed
        elif not self.files_at_death:
            self._lasting_files = set(self.unclosed_files)
        if self.changed_paths is not None:
            self.changed_paths |= paths
            if len(self.changed_paths) > _MOST_OUTPUTS:
                self.changed_paths = None

    def note_late_changes(self, paths: Set[str]) -> None:
        """Counts files as changed at the program's end, although other processes close them later."""
        self.first_change, self.last_change = self.first_change or self.ended_at, self.ended_at
        self.note_changes(paths)

    def has_only_changed(self, names: Set[str]) -> bool:
        """Returns whether nothing but these files of the checkpoint has changed while the program ran."""
        return self.changed_paths is not None and self.changed_paths <= names

    def has_only_printed(self) -> bool:
        """Returns whether nothing but the files that get its output has changed while the program ran."""
        return self.has_only_changed(self.outputs)

    def changes_until_exit(self, changes: Sequence[tuple[str, Change]]) -> int:
        """Returns how many of these changes may have come before the program's exit, which is known to have happened.

        Its outputs are closed when it exits. From then on it may close other files, but makes or removes none.
        """
        own_closes = {(path, "written") for path in self.own_outputs}
        closes = [place for place, change in enumerate(changes) if change in own_closes]
        later = range(closes[-1], len(changes)) if closes else ()
        return next((place for place in later if changes[place][1] != "written"), len(changes))

    def has_only_appended(self) -> bool:
        """Returns whether it has only added its output to logs. `save 2>>log | xz >state` has done more."""
        return self.outputs == self.logs and self.has_only_changed(self.logs)

    def end(self) -> str:
        """Returns a phrase such as `train.py exited with 1`, for a message."""
        code = self.exit_code or 0
        name = f"the child process {self.name}" if self.is_child else self.name
        return f"{name} died of signal {-code}" if code < 0 else f"{name} exited with {code}"

    def failure(self) -> str:
        """Returns a phrase that says how the program ended, and what that may have done to the checkpoint files."""
        if not self.last_change:
            return f"{self.end()} before the last files were written, and they may be made of its unfinished output"
        return f"{self.end()} and may have left the files half written"

    def problem(self) -> str:
        """Returns the message for a refused commit: the program's failure, and what the user can do."""
        starter = "its parent" if self.is_child else "the script"
        return f"{self.failure()}, although {starter} went on; {ADVICE_ON_FAILURE}"

    def repeats(self, other: Program) -> bool:
        """Returns whether it is a later run of the same command."""
        return self._words == other._words and self.seen_at >= other.ended_at

    def _has_launched(self, other: Program) -> bool:
        """Returns whether this program is a launcher of `other`: an ancestor of it, and not a shell."""
        return any(above == self.process and not above.is_shell for above in other.process.ancestors())

    def excuses(self, failed: Program) -> bool:
        """Returns whether this program clears `failed` of having left the checkpoint half written.

        It does if it has not failed itself, and may be the real writer or a successful retry. A launcher and its child
        count as one program, so neither excuses the other.
        """
        is_same_command = self._has_launched(failed) or failed._has_launched(self)
        if is_same_command or failed.is_filter or self.has_failed() or (self.is_in_background and self.exit_code):
            return False
        if self.fatal_signal and not failed.is_in_background and self.seen_at < failed.ended_at:
            return False  # It was stopped beside the other one, as by `srun --kill-on-bad-exit`.
        if failed.is_in_background or not self.is_in_background:
            return self.last_change >= failed.first_change
        if self.last_change == failed.last_change:  # A helper such as `nvidia-smi -l &` outlives the writer.
            return 0 < self.ended_at < failed.ended_at
        return self.last_change > failed.last_change


def programs_among(pids: Sequence[int], mark: str, script: TaskProcess | None = None) -> list[Program]:
    """Returns the programs of a task's scripts, and the newest children of its programs, except bystanders. Blocks.

    The main process is the first of `pids`. The outermost `script` counts once it has become a program, as `bash -c`
    does for its last command. `mark` is the `directory_mark` of the checkpoint.
    """
    programs, children = [], []
    processes = process_roles.look_at(pids)
    for one in processes:
        if one.is_shell or _is_among(one, _BYSTANDERS):
            continue
        if not _is_among(one, _FILTERS) and (process_roles.is_run_by_script(one) or one == script):
            programs.append(Program(one))
        elif one.pid != pids[0] and one.name != process_roles.DATA_WORKER_NAME:
            children.append(one)
    newest = sorted(children, key=lambda one: one.stat.start, reverse=True)[:_MOST_CHILDREN]
    filters = [one for one in newest if _is_among(one, _FILTERS)]
    filters += [one for one in processes if _is_among(one, _LINE_PICKERS)][-_MOST_CHILDREN:]
    for program in programs:
        _find_outputs(program, filters, mark)
        _find_unclosed_files(program, mark)
    return programs + [_child(one, pids[0], mark) for one in newest]


def _find_outputs(program: Program, filters: Sequence[TaskProcess], mark: str) -> None:
    """Notes the files of the checkpoint that get a program's stdout or stderr, directly or through `filters`."""
    readers = {one.input_pipe(): one for one in filters if one.input_pipe()}
    shells = [above for above in program.process.ancestors() if above.is_shell]
    of_shells = {process_tree.link(shell.pid, f"fd/{fd}") for shell in shells for fd in _OUTPUTS}
    pid = program.process.pid
    descriptors = [(pid, fd, process_tree.link(pid, f"fd/{fd}") not in of_shells) for fd in _OUTPUTS]
    while descriptors:
        pid, fd, is_own = descriptors.pop()
        path = process_tree.link(pid, f"fd/{fd}")
        if reader := readers.pop(path, None):
            with suppress(OSError):  # It has ended, or belongs to another account.
                written = {_STDOUT, *process_tree.open_for_writing(reader.pid, mark)}
                descriptors += [(reader.pid, number, is_own) for number in written]
        elif name := _name_in(mark, path):
            program.outputs.add(name)
            if is_own:
                program.own_outputs.add(name)
            if process_tree.is_appending(pid, fd):
                program.logs.add(name)


def _find_unclosed_files(program: Program, mark: str) -> None:
    """Notes the files of the checkpoint that a program is overwriting, except those that were opened for it."""
    pid = program.process.pid
    with suppress(OSError):  # It has ended, or belongs to another account.
        for fd, path in process_tree.open_for_writing(pid, mark).items():
            of_ancestors = (process_tree.link(above.pid, f"fd/{fd}") for above in program.process.ancestors())
            if not (fd in _OUTPUTS or path in of_ancestors or process_tree.is_appending(pid, fd)):
                program.unclosed_files.add(_name_in(mark, path))
                if not process_tree.is_write_only(pid, fd):
                    program.updated_files.add(_name_in(mark, path))


def _name_in(mark: str, path: str) -> str:
    """Returns the part of a path below the checkpoint directory; empty if it lies elsewhere."""
    return path.partition(mark)[2]


def _is_among(process: TaskProcess, names: frozenset[str]) -> bool:
    return process.name in names or process.executable in names


def _child(process: TaskProcess, main_pid: int, mark: str) -> Program:
    """Returns a child with the files of the checkpoint that it has open for writing."""
    child = Program(process, is_child=True)
    # A shell does not count as the parent, since dash opens the file of `program >state` itself.
    parent = next((above.pid for above in process.ancestors() if not above.is_shell), main_pid)
    with suppress(OSError):  # One of them has ended, or belongs to another account.
        if files := process_tree.open_for_writing(process.pid, mark):
            child.holds_files = True
            inherited = process_tree.open_for_writing(parent, mark)
            own = {fd: _name_in(mark, path) for fd, path in files.items() if inherited.get(fd) != path}
            child.own_files = set(own.values())
            child.overwritten_files = {own[fd] for fd in own if not process_tree.is_appending(process.pid, fd)}
    return child
