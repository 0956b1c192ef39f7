"""Notices that a program of a script has failed after writing to the checkpoint directory.

`python train.py | tee log` exits with 0 even if the program crashes in the middle of a save. But scripts also go on
after failures that do no harm, and a false alarm fails a job that has done its work. So there are two verdicts:

- A *suspect* is any program that has failed or was stopped, if the directory has changed during or after it. The user
  gets a warning, whoever made that change: any later program may copy or convert a half-written file.
- A *crash* is a suspect that ran during a change which no other program explains. It prevents the commit.

File times are too coarse to tell a program's last write from that of the script's next line. One epoll instance
therefore holds both an inotify descriptor and the pidfds of the programs, and lists them in the order of their events.
"""

from __future__ import annotations

import contextlib
import os
import select
import signal
from collections.abc import Iterable, Set

from depalma.agent.checkpoints.directory_changes import DirectoryChanges
from depalma.agent.checkpoints.directory_watch import DirectoryWatch
from depalma.agent.monitor import process_roles, process_tree
from depalma.agent.monitor.process_roles import TaskProcess

_MOST_RUNNING, _MOST_ENDED = 32, 200
#: The signals by which a program is ended on purpose, as with `kill $!` or `| head`.
_STOP_SIGNALS = (signal.SIGHUP, signal.SIGINT, signal.SIGPIPE, signal.SIGTERM)
_SHELL_SIGNAL_BASE = 128
_TIMEOUT_HAS_EXPIRED = 124
#: These wait, watch, or pass a program's output on. Their exit codes say nothing about a save.
_BYSTANDERS = frozenset(
    [
        "sleep", "tee", "cat", "head", "tail", "grep", "sed", "awk", "gawk", "mawk", "cut", "tr", "sort", "uniq",
        "ts", "logger", "pv", "gzip", "xz", "zstd", "yes", "nvidia-smi", "rocm-smi", "tensorboard", "top", "vmstat",
    ]
)  # fmt: skip


class Program:
    """A process that a script has started, directly or through launchers."""

    def __init__(self, process: TaskProcess) -> None:
        self.process = process
        script = process.python_program()  # A script may run several programs that are all called `python`.
        self._name = script if script.endswith(".py") or script == "srun" else process.name
        self.is_launcher = process_roles.is_launcher(process)
        # A shell starts its background commands with SIGINT and SIGQUIT ignored.
        self.is_in_background = signal.SIGQUIT in process_tree.signals_in(process.pid, b"SigIgn") or any(
            signal.SIGINT in process_tree.signals_in(above.pid, b"SigIgn") for above in process.ancestors()
        )
        # Times are the numbers of the watch's events, and 0 stands for none.
        self.first_change = self.last_change = 0  #: of the directory, while the program ran
        self.seen_at = self.ended_at = 0
        #: The samples that saw it beside a foreground program, minus those that saw it without one.
        self.looks_beside_foreground = 0
        self.exit_code: int | None = None  #: negative for a signal

    @property
    def is_helper(self) -> bool:
        """Whether it has run in the background, and mostly beside a program in the foreground."""
        return self.is_in_background and self.looks_beside_foreground > 0

    @property
    def fatal_signal(self) -> int:
        """The signal that killed the program or, by an exit code of 128 + n, a launcher's child; 0 for none."""
        code = self.exit_code or 0
        return -code if code < 0 else max(code - _SHELL_SIGNAL_BASE, 0)

    def has_failed(self) -> bool:
        """Returns whether the program ended with an error, rather than by a deliberate stop such as `kill $!`."""
        code = self.exit_code
        if not code or (self.process.name, code) == ("timeout", _TIMEOUT_HAS_EXPIRED):
            return False
        number = self.fatal_signal
        return not (number in _STOP_SIGNALS or (number == signal.SIGKILL and self.is_in_background))

    def has_ended_early(self) -> bool:
        """Returns whether the program failed or was killed, and so may have left work unfinished.

        A background helper that the script stops, as in `helper & train; kill $!`, does not count.
        """
        is_stopped_helper = self.is_helper and self.fatal_signal in _STOP_SIGNALS
        return self.has_failed() or (bool(self.fatal_signal) and not is_stopped_helper)

    def end(self) -> str:
        """Returns a phrase such as `train.py exited with 1`, for a message."""
        code = self.exit_code or 0
        return f"{self._name} died of signal {-code}" if code < 0 else f"{self._name} exited with {code}"

    def failure(self) -> str:
        """Returns a phrase that says how the program ended, and what that may have done to the checkpoint files."""
        if not self.last_change:
            return f"{self.end()} before the files were written, and they may be made of its unfinished output"
        return f"{self.end()} and may have left the files half written"

    def problem(self) -> str:
        """Returns the message for a refused commit: the program's failure, and what the user can do."""
        return (
            f"{self.failure()}, although the script went on; "
            "if that failure is expected, run `depalmactl checkpoint` after it"
        )

    def _has_launched(self, other: Program) -> bool:
        """Returns whether this program is a launcher of `other`: an ancestor of it, and not a shell."""
        return any(above == self.process and not above.is_shell for above in other.process.ancestors())

    def excuses(self, failed: Program) -> bool:
        """Returns whether this program clears `failed` of having left the checkpoint half written.

        It does if it has not failed itself, and may be the real writer or a successful retry. A launcher and its child
        count as one program, so neither excuses the other.
        """
        is_same_command = self._has_launched(failed) or failed._has_launched(self)
        if is_same_command or self.has_failed() or (self.is_in_background and self.exit_code):
            return False
        if failed.is_in_background or not self.is_in_background:
            return self.last_change >= failed.first_change
        if self.last_change == failed.last_change:  # A helper such as `nvidia-smi -l &` outlives the writer.
            return 0 < self.ended_at < failed.ended_at
        return self.last_change > failed.last_change


def programs_among(pids: Iterable[int], script: TaskProcess | None = None) -> list[Program]:
    """Returns the programs of the scripts among the processes of a task, except the bystanders. Blocks.

    The outermost `script` counts once it has become a program, as `bash -c` does for its last command.
    """
    processes = process_roles.look_at(pids)
    programs = (one for one in processes if process_roles.is_run_by_script(one) or (one == script and not one.is_shell))
    return [Program(one) for one in programs if _BYSTANDERS.isdisjoint((one.name, one.executable))]


class CrashWatch:
    """The programs of one attempt, and the changes of its checkpoint directory. Errors of the constructor: OSError."""

    def __init__(self, main_pid: int, checkpoint_exit_code: int) -> None:
        self._checkpoint_exit_code = checkpoint_exit_code
        self._epoll = select.epoll()
        self._main_pidfd = process_tree.open_pidfd(main_pid)
        try:
            self.directories = DirectoryWatch()
        except OSError:
            os.close(self._main_pidfd)
            raise
        # A level-triggered descriptor would keep its place in the list after it has been read.
        for fd in (self.directories.descriptor, self._main_pidfd):
            self._epoll.register(fd, select.EPOLLIN | select.EPOLLET)
        self._by_pidfd: dict[int, Program] = {}  #: those whose exit code is not known yet
        self._ended: list[Program] = []
        self.script: TaskProcess | None = None  #: the outermost one
        self._changes = DirectoryChanges()
        self._events = 0
        self._last_change = self._accepted_change = self._main_ended_at = 0  #: numbers of events
        self._requested_at = 0  #: when the task last asked for a commit
        self._last_in_foreground = 0  #: when a program in the foreground was last known to run

    def fileno(self) -> int:
        """Returns a descriptor that is readable when `take_events` has to be called."""
        return self._epoll.fileno()

    def add(self, programs: Iterable[Program]) -> None:
        """Starts to watch for the exits of those programs that are not followed yet, up to `_MOST_RUNNING`."""
        self.take_events()  # Earlier changes are not theirs.
        known = {program.process for program in self._by_pidfd.values()}
        for program in programs:
            if shells := [above for above in program.process.ancestors() if above.is_shell]:
                self.script = shells[-1]
            if program.process not in known and len(self._by_pidfd) < _MOST_RUNNING:
                with contextlib.suppress(OSError):  # It has ended meanwhile.
                    pidfd = process_tree.open_pidfd(program.process.pid)
                    self._by_pidfd[pidfd], program.seen_at = program, self._events
                    self._epoll.register(pidfd, select.EPOLLIN | select.EPOLLET)
        step = 1 if self._runs_in_foreground() else -1
        for program in self._by_pidfd.values():
            program.looks_beside_foreground += step

    def _runs_in_foreground(self) -> bool:
        return any(not (one.ended_at or one.is_in_background) for one in self._by_pidfd.values())

    def take_events(self) -> None:
        """Numbers the directory changes and program exits since the last call in their order, and records them."""
        for fd, _ in self._epoll.poll(0):
            self._events += 1
            if self._runs_in_foreground():
                self._last_in_foreground = self._events
            if fd == self.directories.descriptor:
                self._take_changes()
            elif fd == self._main_pidfd:
                self._main_ended_at = self._main_ended_at or self._events
            elif not self._by_pidfd[fd].ended_at:  # A second event comes when the process is reaped.
                self._by_pidfd[fd].ended_at = self._events
        for pidfd, program in list(self._by_pidfd.items()):
            if program.ended_at and (status := program.process.wait_status(pidfd)) is not None:
                code = os.waitstatus_to_exitcode(status)
                program.exit_code = 0 if code == self._checkpoint_exit_code else code
                self._epoll.unregister(pidfd)
                os.close(pidfd)
                del self._by_pidfd[pidfd]
                if program.last_change or program.has_ended_early():
                    self._remember(program)

    def _remember(self, program: Program) -> None:
        """Records an ended program, in a list of bounded length.

        When the list is full, it drops a program that has not written, or else the one whose last write is oldest. The
        first failure is never dropped.
        """
        self._ended.append(program)
        if len(self._ended) > _MOST_ENDED:
            failures = filter(Program.has_ended_early, self._ended)
            first_failure = min(failures, key=lambda one: (not one.last_change, not one.has_failed()), default=None)
            others = [one for one in self._ended if one is not first_failure]
            self._ended.remove(min(others, key=lambda one: one.last_change))

    def _take_changes(self) -> None:
        """Records the pending inotify events, and attributes them to every program that is running."""
        for path, change in self.directories.read():
            self._changes.note(path, change, self._events)
        running = [program for program in self._by_pidfd.values() if not program.ended_at]
        self._last_change = self._events
        for program in running:
            program.first_change = program.first_change or self._events
            program.last_change = self._events

    def accept_changes(self, *, is_requested: bool) -> None:
        """Notes that the checkpoint directory is committed as it is, so that earlier writes count as saved.

        `is_requested` says that the task asked for the commit. Only that proves the files complete, and clears the
        programs that failed before.
        """
        self.take_events()
        self._accepted_change = self._last_change
        if is_requested:
            self._requested_at = self._events
        self._changes = DirectoryChanges()

    def suspects(self) -> list[Program]:
        """Reads pending events, and returns the programs whose failure may have damaged the checkpoint.

        Those are the programs that failed or were killed during or before a change of the directory, if that change
        came after the task's last request for a commit.
        """
        self.take_events()
        return list(filter(self._is_suspect, self._ended))

    def has_accepted_suspect(self) -> bool:
        """Returns whether a failed program's last write is in a commit that the task did not ask for."""
        return any(self._requested_at < suspect.last_change <= self._accepted_change for suspect in self.suspects())

    def crashes(self) -> list[Program]:
        """Returns the failed programs that have probably left the checkpoint half written, and so prevent a commit.

        A program is left out if another one may be the real writer, or a successful retry.
        """
        suspects = [one for one in self.suspects() if one.has_failed() and self._has_written(one)]
        # The monitor has killed the others as leftovers or, after a signal, judges their exits itself.
        suspects = [one for one in suspects if not self._has_outlived_script(one)]
        programs = [*self._ended, *self._by_pidfd.values()]
        return [suspect for suspect in suspects if not any(other.excuses(suspect) for other in programs)]

    def has_spared_state(self, crash: Program, committed: Set[str], present: Set[str]) -> bool:
        """Returns whether a complete saved state exists besides the files that `crash` may have left half written.

        `committed` has the file names of the last version, and `present` those in the directory.
        """
        earlier = (one for one in self._ended if self._accepted_change < one.last_change < crash.first_change)
        saves = [
            # If it wrote before the last commit too, the unchanged files are its own.
            range(one.first_change if one.first_change > self._accepted_change else 0, one.last_change + 1)
            for one in earlier
            if not one.has_failed() and one.process.name != "rm"
        ]
        return self._changes.has_whole_state(committed, present, saves, crash.first_change)

    def _is_suspect(self, program: Program) -> bool:
        """Returns whether a program ended early, and the checkpoint directory changed during or after its run.

        Changes before the task's last request for a commit do not count, since the request vouches for them.
        """
        # A script may leave its program to be killed, as with `trap 'exit 0' USR1; train & wait`.
        if self._has_outlived_script(program) and (program.is_launcher or program.is_helper):
            return False
        return program.has_ended_early() and self._last_change > max(program.seen_at, self._requested_at)

    def _has_outlived_script(self, program: Program) -> bool:
        return 0 < self._main_ended_at < program.ended_at

    def _has_written(self, program: Program) -> bool:
        """Returns whether a program has probably written files that no commit has accepted yet."""
        if program.last_change <= self._requested_at:
            return False
        if program.is_in_background and program.last_change < self._last_change:  # The writing has gone on without it.
            was_awaited = self._last_in_foreground < program.ended_at  # as in `program | tee log & wait`
            its_changes = range(program.first_change, program.last_change + 1)
            return was_awaited and self._changes.was_last_overwritten_in(its_changes)
        return program.last_change > self._accepted_change

    def close(self) -> None:
        """Closes the watch's file descriptors. Blocks for some milliseconds."""
        self._epoll.close()
        for fd in (self.directories.descriptor, self._main_pidfd, *self._by_pidfd):
            os.close(fd)
