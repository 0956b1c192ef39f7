"""Notices that a program of a script has failed after writing to the checkpoint directory.

`python train.py | tee log` exits with 0 even if the program crashes in the middle of a save. But scripts also go on
after failures that do no harm, and a false alarm fails a job that has done its work. So there are three verdicts:

- A *suspect* is any program that has failed or was stopped, if the directory has changed during or after it. The user
  gets a warning, whoever made that change: any later program may copy or convert a half-written file.
- A *crash* is a suspect that ran during a change which no other program explains. It prevents the commit.
- A *late failure* comes after the last change. It gives a warning too, since the program may have been about to save.

A program can hide the crash of its child too. But it may be the real writer, or have dealt with the failure, so a child
is a suspect only if it held a file or ran during a change, and a crash only if it was seen writing and nothing has
changed since.

File times are too coarse to tell a program's last write from that of the script's next line. One epoll instance
therefore holds both an inotify descriptor and the pidfds of the programs, and lists them in the order of their events.
If the agent reads them late, the close of a program's output still marks its exit among the changes.
"""

from __future__ import annotations

import contextlib
import os
import select
import signal
from collections import deque
from collections.abc import Iterable, Set

from depalma.agent.checkpoints.directory_changes import Change, DirectoryChanges
from depalma.agent.checkpoints.directory_watch import DirectoryWatch
from depalma.agent.checkpoints.programs import Program
from depalma.agent.monitor import process_tree
from depalma.agent.monitor.process_roles import TaskProcess

_MOST_RUNNING, _MOST_ENDED = 32, 200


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
        self._ended_children: deque[Program] = deque(maxlen=_MOST_ENDED)  #: only suspects
        #: A sample takes time, so it may still list one of these, whose exits have been noted.
        self._gone: deque[TaskProcess] = deque(maxlen=_MOST_ENDED)
        self.script: TaskProcess | None = None  #: the outermost one
        #: One that has exited with the checkpoint exit code, unless the same command has succeeded since.
        self.unfinished_program: Program | None = None
        self._changes = DirectoryChanges()
        self._events = 0
        self._last_change = self._accepted_change = self._main_ended_at = 0  #: numbers of events
        self._requested_at = 0  #: when the task last asked for a commit
        self._last_in_foreground = 0  #: when a program in the foreground was last known to run

    def fileno(self) -> int:
        """Returns a descriptor that is readable when `take_events` has to be called."""
        return self._epoll.fileno()

    def add(self, programs: Iterable[Program]) -> None:
        """Starts to watch for the exits of those programs that are not followed yet, as far as there is room."""
        self.take_events()  # Earlier changes are not theirs.
        known = {program.process: program for program in self._by_pidfd.values()}
        for program in programs:
            shells = [above for above in program.process.ancestors() if above.is_shell]
            if shells and not program.is_child:
                self.script = shells[-1]
            if followed := known.get(program.process):
                followed.holds_files, followed.own_files = program.holds_files, program.own_files
                followed.overwritten_files, followed.is_warned = program.overwritten_files, program.is_warned
                followed.was_ever_warned |= program.was_ever_warned
                followed.unclosed_files = program.unclosed_files
                followed.take_outputs(program)
                followed.is_child &= program.is_child  # A launcher is not recognised while it waits for a disk.
            elif program.process not in self._gone and self._has_room_for(program):
                with contextlib.suppress(OSError):  # It has ended meanwhile.
                    pidfd = process_tree.open_pidfd(program.process.pid)
                    self._by_pidfd[pidfd], program.seen_at = program, self._events
                    self._epoll.register(pidfd, select.EPOLLIN | select.EPOLLET)
        step = 1 if self._runs_in_foreground() else -1
        for program in self._by_pidfd.values():
            program.looks_beside_foreground += step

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
                self._last_in_foreground = self._events
            if fd == self.directories.descriptor:
                self._take_changes()
            elif fd == self._main_pidfd:
                self._main_ended_at = self._main_ended_at or self._events
            elif not self._by_pidfd[fd].ended_at:  # A second event comes when the process is reaped.
                self._by_pidfd[fd].ended_at = self._events
        for pidfd, program in list(self._by_pidfd.items()):
            if program.ended_at and (status := program.process.wait_status(pidfd)) is not None:
                self._note_exit(program, os.waitstatus_to_exitcode(status))
                self._epoll.unregister(pidfd)
                os.close(pidfd)
                del self._by_pidfd[pidfd]
                self._gone.append(program.process)
                if program.is_child:
                    self._remember_child(program)
                elif program.last_change or program.has_ended_early():
                    self._remember(program)

    def _note_exit(self, program: Program, code: int) -> None:
        program.exit_code = 0 if code == self._checkpoint_exit_code else code
        # Otherwise chance would decide whether the filter of `program | tee ckpt/log` has closed its file in time.
        if program.own_outputs:
            program.note_late_changes(program.own_outputs)
        if code and code == self._checkpoint_exit_code and not (program.is_child or program.is_launcher):
            self.unfinished_program = program
        elif not code and self.unfinished_program and program.repeats(self.unfinished_program):
            self.unfinished_program = None

    def _remember_child(self, child: Program) -> None:
        """Records an ended child if it is a suspect, or a filter that a later change would make one."""
        # A write gives an event only when the file's last holder closes it, and that may be the parent.
        if child.holds_files and child.last_change <= self._requested_at:
            child.first_change = child.last_change = child.ended_at
        if self._is_suspect(child) or (child.is_filter and child.has_failed()):
            self._ended_children.append(child)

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
            self._changes.note(path, change, self._events)
            paths.add(path)
        running = [program for program in self._by_pidfd.values() if not program.ended_at]
        self._last_change = self._events
        for program in running:
            program.first_change = program.first_change or self._events
            program.last_change = self._events
            program.note_changes(paths)
        # A write gives an event only when the file's last holder closes it, and forked workers may outlive a crash.
        for program in (*self._ended, *self._by_pidfd.values()):
            if program.ended_at and (closed := program.unclosed_files & paths):
                program.note_late_changes(closed)

    def accept_changes(self, *, is_requested: bool) -> None:
        """Notes that the checkpoint directory is committed as it is, so that earlier writes count as saved.

        `is_requested` says that the task asked for the commit. Only that proves the files complete, and clears the
        programs that failed before.
        """
        self.take_events()
        self._accepted_change = self._events  # It also covers the changes that are dated to an exit.
        if is_requested:
            self._requested_at = self._events
        self._changes = DirectoryChanges()

    def suspects(self) -> list[Program]:
        """Reads pending events, and returns the programs whose failure may have damaged the checkpoint.

        Those are the programs that failed or were killed during or before a change of the directory, if that change
        came after the task's last request for a commit.
        """
        self.take_events()
        return list(filter(self._is_suspect, (*self._ended_children, *self._ended)))

    def late_failures(self) -> list[Program]:
        """Returns the programs that have ended early since the last request, and after all changes."""
        self.take_events()
        ended = (one for one in (*self._ended_children, *self._ended) if one.ended_at > self._requested_at)
        return [one for one in ended if self._has_left_work_undone(one) and not self._is_suspect(one)]

    def late_crashes(self) -> list[Program]:
        """Returns those of `late_failures` that were neither stopped nor helpers."""
        crashed = filter(Program.has_crashed, self.late_failures())
        return [one for one in crashed if not (one.is_helper or self._has_outlived_script(one))]

    def has_failed_last(self) -> bool:
        """Returns whether a program has ended early, and the directory has not changed since."""
        return any(one.ended_at > self._last_change for one in (*self.suspects(), *self.late_failures()))

    def has_accepted_suspect(self) -> bool:
        """Returns whether a failed program's last write is in a commit that the task did not ask for."""
        return any(self._requested_at < suspect.last_change <= self._accepted_change for suspect in self.suspects())

    def crashes(self) -> list[Program]:
        """Returns the failed programs that have probably left the checkpoint half written, and so prevent a commit.

        A program is left out if another one may be the real writer, or a successful retry.
        """
        suspects = [one for one in self.suspects() if one.has_crashed() and self._has_written(one)]
        # The monitor has killed the others as leftovers or, after a signal, judges their exits itself.
        suspects = [one for one in suspects if not self._has_outlived_script(one)]
        programs = [*self._ended, *(one for one in self._by_pidfd.values() if not one.is_child)]
        return [suspect for suspect in suspects if not any(self._excuses(other, suspect) for other in programs)]

    def _excuses(self, other: Program, failed: Program) -> bool:
        """Adds to `Program.excuses` that the log of a later step does not mend an overwritten state."""
        if not other.excuses(failed):
            return False
        # The output of `save >new && mv new state` is no log.
        has_only_logged = other.has_only_printed() and not self._changes.has_removed(other.outputs)
        if other.seen_at < failed.ended_at or not has_only_logged:
            return True
        its_changes = range(failed.first_change, failed.last_change + 1)
        return not self._changes.without(failed.outputs).was_last_overwritten_in(its_changes)

    def overdue_writer(self) -> Program | None:
        """Returns a warned program that has died of SIGTERM, if nothing has changed the directory since it did.

        One in the background is left out, since a trap may save while that is still dying.
        """
        killed = (one for one in self.suspects() if one.is_warned and one.exit_code == -signal.SIGTERM)
        in_foreground = (one for one in killed if not (one.is_in_background or one.is_child))
        writers = (one for one in in_foreground if self._accepted_change < one.last_change and self._wrote_last(one))
        return next(writers, None)

    def has_spared_state(self, crash: Program, committed: Set[str], present: Set[str]) -> bool:
        """Returns whether a complete saved state exists besides the files that `crash` may have left half written.

        `committed` has the file names of the last version, and `present` those in the directory.
        """
        changes, logs = self._changes.without(crash.logs), crash.logs
        return changes.has_whole_state(committed - logs, present - logs, self._saves_before(crash), crash.first_change)

    def has_only_logged(self, crash: Program, committed: Set[str], present: Set[str]) -> bool:
        """Returns whether `crash` has only appended to its logs, and no state has gone, as in `rm state; save >>log`.

        A script may remove older states once a program has saved a new one.
        """
        if not crash.has_only_appended():
            return False
        if not self._changes.has_lost_files(committed, present):
            return True
        savers = self._savers_before(crash)
        if not savers:
            return False
        saver = max(savers, key=lambda one: (one.was_ever_warned, not one.has_only_printed(), one.last_change))
        return self._has_kept_save(saver, crash, present)

    def _has_kept_save(self, saver: Program, crash: Program, present: Set[str]) -> bool:
        """Returns whether the files of `saver` are as it has left them. Output and logs do not count."""
        save = range(saver.first_change, saver.last_change + 1)
        return self._changes.without(crash.logs | saver.outputs).has_kept(save, present - saver.outputs)

    def _savers_before(self, crash: Program) -> list[Program]:
        """Returns the programs that wrote and succeeded before `crash`, and after the last commit."""
        earlier = (one for one in self._ended if self._accepted_change < one.last_change < crash.first_change)
        return [one for one in earlier if not one.has_failed() and one.process.name != "rm"]

    def _saves_before(self, crash: Program) -> list[range]:
        """Returns the times in which `_savers_before` wrote."""
        return [
            # If it wrote before the last commit too, the unchanged files are its own.
            range(one.first_change if one.first_change > self._accepted_change else 0, one.last_change + 1)
            for one in self._savers_before(crash)
        ]

    def has_spared_warned_save(self, crash: Program, committed: Set[str], present: Set[str]) -> bool:
        """Returns whether `crash` is a step behind the save of a warned program, and has only printed into files.

        A script goes on after that save, often to an evaluation that fails for lack of a final model.
        """
        # A launcher catches the warning only to pass it on.
        if not crash.follows_warning or (crash.was_ever_warned and not crash.is_launcher):
            return False
        savers = [one for one in self._savers_before(crash) if one.was_ever_warned and one.exit_code == 0]
        if not savers:
            return False
        if self.has_only_logged(crash, committed, present):
            return True
        # Steps may run side by side, and a launcher may open the output of its program.
        printed = {name for one in self._ended if one.seen_at >= savers[-1].ended_at for name in one.outputs}
        if not crash.has_only_changed(crash.outputs | printed):
            return False
        if self._has_kept_save(savers[-1], crash, present):
            return True
        # A further program has changed that save. Without the committed files, only a new one can count as the state.
        return self.has_spared_state(crash, committed=set(), present=present)

    def _is_suspect(self, program: Program) -> bool:
        """Returns whether a program ended early, and the checkpoint directory changed during or after its run.

        Changes before the task's last request for a commit do not count, since the request vouches for them.
        """
        if program.is_child and not program.is_filter:
            has_changed = program.last_change > self._requested_at
        else:
            has_changed = self._last_change > max(program.seen_at, self._requested_at)
        return has_changed and self._has_left_work_undone(program)

    def _has_left_work_undone(self, program: Program) -> bool:
        """Returns whether a program ended early, and was not merely left over when its script ended."""
        if program.is_filter:  # The monitor answers for one that it kills: see `CheckpointWriters`.
            is_killed_leftover = self._has_outlived_script(program) and program.fatal_signal == signal.SIGKILL
            return program.has_failed() and not is_killed_leftover
        if program.is_child:
            is_idle_leftover = self._has_outlived_script(program) and not program.own_files
            return program.has_ended_early() and not is_idle_leftover
        # A script may leave its program to be killed, as with `trap 'exit 0' USR1; train & wait`.
        if self._has_outlived_script(program) and (program.is_launcher or program.is_helper):
            return False
        return program.has_ended_early()

    def _has_outlived_script(self, program: Program) -> bool:
        return 0 < self._main_ended_at < program.ended_at

    def _wrote_last(self, program: Program) -> bool:
        """Returns whether nothing uncommitted has changed after a program's last change, except its own outputs."""
        return not self._changes.without(program.own_outputs).has_changed_after(program.last_change)

    def _has_written(self, program: Program) -> bool:
        """Returns whether a program has probably written files that no commit has accepted yet."""
        if program.last_change <= self._requested_at:
            return False
        if program.is_child:
            return bool(program.own_files) and self._accepted_change < program.last_change == self._last_change
        if program.is_in_background and not self._wrote_last(program):  # The writing has gone on without it.
            was_awaited = self._last_in_foreground < program.ended_at  # as in `program | tee log & wait`
            its_changes = range(program.first_change, program.last_change + 1)
            return was_awaited and self._changes.was_last_overwritten_in(its_changes)
        return program.last_change > self._accepted_change

    def close(self) -> None:
        """Closes the watch's file descriptors. Blocks for some milliseconds."""
        self._epoll.close()
        for fd in (self.directories.descriptor, self._main_pidfd, *self._by_pidfd):
            os.close(fd)


def _has_exited(pidfd: int) -> bool:
    poll = select.poll()
    poll.register(pidfd, select.POLLIN)
    return bool(poll.poll(0))
