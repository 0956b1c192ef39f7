"""Notes the order in which the programs of a script end, and its checkpoint directory changes.

File times are too coarse to tell a program's last write from that of the script's next line. One epoll instance
therefore holds both an inotify descriptor and the pidfds of the programs, and lists them in the order of their events.
If the agent reads them late, the close of a program's output still marks its exit among the changes.
"""

from __future__ import annotations

import contextlib
import os
import select
from collections import deque
from collections.abc import Iterable

from depalma.agent.checkpoints.directory_changes import Change, DirectoryChanges
from depalma.agent.checkpoints.directory_watch import DirectoryWatch
from depalma.agent.checkpoints.program_history import ProgramHistory
from depalma.agent.checkpoints.programs import Program
from depalma.agent.monitor import process_tree
from depalma.agent.monitor.process_roles import TaskProcess

_MOST_RUNNING, _MOST_GONE = 32, 200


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
        self._history = ProgramHistory(self._by_pidfd.values())
        #: A sample takes time, so it may still list one of these, whose exits have been noted.
        self._gone: deque[TaskProcess] = deque(maxlen=_MOST_GONE)
        self.script: TaskProcess | None = None  #: the outermost one
        #: One that has exited with the checkpoint exit code, unless the same command has succeeded since.
        self.unfinished_program: Program | None = None
        self._events = 0

    def history(self) -> ProgramHistory:
        """Reads pending events, and returns all that has been seen."""
        self.take_events()
        return self._history

    def fileno(self) -> int:
        """Returns a descriptor that is readable when `take_events` has to be called."""
        return self._epoll.fileno()

    def add(self, programs: Iterable[Program], stands_for_s: float = 1.0) -> None:
        """Starts to watch for the exits of those programs that are not followed yet, as far as there is room.

        `stands_for_s` is the time between such samples.
        """
        self.take_events()  # Earlier changes are not theirs.
        known = {program.process: program for program in self._by_pidfd.values()}
        for program in programs:
            shells = [above for above in program.process.ancestors() if above.is_shell]
            if shells and not program.is_child:
                self.script = shells[-1]
            if followed := known.get(program.process):
                followed.is_warned = program.is_warned
                followed.was_ever_warned |= program.was_ever_warned
                followed.handled_signals |= program.handled_signals
                followed.take_open_files(program)
                followed.take_outputs(program)
                followed.is_child &= program.is_child  # A launcher is not recognised while it waits for a disk.
            elif program.process not in self._gone and self._has_room_for(program):
                with contextlib.suppress(OSError):  # It has ended meanwhile.
                    pidfd = process_tree.open_pidfd(program.process.pid)
                    self._by_pidfd[pidfd], program.seen_at = program, self._events
                    self._epoll.register(pidfd, select.EPOLLIN | select.EPOLLET)
        step_s = stands_for_s if self._runs_in_foreground() else -stands_for_s
        for program in self._by_pidfd.values():
            program.beside_foreground_s += step_s

    def _has_room_for(self, program: Program) -> bool:
        """Children do not crowd out the programs of scripts, nor the workers of a pool a child that writes."""
        of_its_kind = sum(one.is_child == program.is_child for one in self._by_pidfd.values())
        return of_its_kind < (2 * _MOST_RUNNING if program.own_files else _MOST_RUNNING)

    def _runs_in_foreground(self) -> bool:
        return any(not (one.ended_at or one.is_in_background or one.is_child) for one in self._by_pidfd.values())

    def take_events(self) -> None:
        """Numbers the directory changes and program exits since the last call in their order, and records them."""
        for fd, _ in self._epoll.poll(0):
            self._events += 1
            if self._runs_in_foreground():
                self._history.last_in_foreground = self._events
            if fd == self.directories.descriptor:
                self._take_changes()
            elif fd == self._main_pidfd:
                self._history.main_ended_at = self._history.main_ended_at or self._events
            elif not self._by_pidfd[fd].ended_at:  # A second event comes when the process is reaped.
                self._by_pidfd[fd].ended_at = self._events
        for pidfd, program in list(self._by_pidfd.items()):
            if program.ended_at and (status := program.process.wait_status(pidfd)) is not None:
                self._note_exit(program, os.waitstatus_to_exitcode(status))
                self._epoll.unregister(pidfd)
                os.close(pidfd)
                del self._by_pidfd[pidfd]
                self._gone.append(program.process)
                self._history.add(program)

    def _note_exit(self, program: Program, code: int) -> None:
        program.exit_code = 0 if code == self._checkpoint_exit_code else code
        # Otherwise chance would decide whether the filter of `program | tee ckpt/log` has closed its file in time.
        if program.own_outputs:
            program.note_late_changes(program.own_outputs)
        if code and code == self._checkpoint_exit_code and not (program.is_child or program.is_launcher):
            self.unfinished_program = program
        elif not code and self.unfinished_program and program.repeats(self.unfinished_program):
            self.unfinished_program = None

    def _take_changes(self) -> None:
        """Records the pending inotify events. On a busy host, they may reach beyond the exits of programs."""
        changes, taken = list(self.directories.read()), 0
        counts = {
            program: program.changes_until_exit(changes)
            for pidfd, program in self._by_pidfd.items()
            if program.own_outputs and not program.ended_at and _has_exited(pidfd)
        }
        for count in sorted(set(counts.values()) - {len(changes)}):
            self._attribute(changes[taken:count])
            for program in counts:  # Their exits get a number between the two parts.
                if counts[program] == count:
                    program.ended_at = self._events + 1
            self._events, taken = self._events + 2, count
        self._attribute(changes[taken:])

    def _attribute(self, changes: Iterable[tuple[str, Change]]) -> None:
        """Records changes under the present number, and attributes them to every program that is running."""
        paths = set()
        for path, change in changes:
            self._history.changes.note(path, change, self._events)
            paths.add(path)
        running = [program for program in self._by_pidfd.values() if not program.ended_at]
        self._history.last_change = self._events
        for program in running:
            program.first_change = program.first_change or self._events
            program.last_change = self._events
            program.note_changes(paths)
        # A write gives an event only when the file's last holder closes it, and forked workers may outlive a crash.
        for program in (*self._history.ended, *self._by_pidfd.values()):
            if program.ended_at and (closed := program.unclosed_files & paths):
                program.note_late_changes(closed)

    def accept_changes(self, *, is_requested: bool) -> None:
        """Notes that the checkpoint directory is committed as it is, so that earlier writes count as saved.

        `is_requested` says that the task asked for the commit. Only that proves the files complete, and clears the
        programs that failed before.
        """
        self.take_events()
        self._history.accepted_change = self._events  # It also covers the changes that are dated to an exit.
        if is_requested:
            self._history.requested_at = self._events
        self._history.changes = DirectoryChanges()

    def close(self) -> None:
        """Closes the watch's file descriptors. Blocks for some milliseconds."""
        self._epoll.close()
        for fd in (self.directories.descriptor, self._main_pidfd, *self._by_pidfd):
            os.close(fd)


def _has_exited(pidfd: int) -> bool:
    poll = select.poll()
    poll.register(pidfd, select.POLLIN)
    return bool(poll.poll(0))
