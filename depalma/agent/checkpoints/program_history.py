"""Judges whether a program of a script has failed after writing to the checkpoint directory.

`python train.py | tee log` exits with 0 even if the program crashes in the middle of a save. But scripts also go on
after failures that do no harm, and a false alarm fails a job that has done its work. So there are three verdicts:

- A *suspect* is any program that has failed or was stopped, if the directory has changed during or after it. The user
  gets a warning, whoever made that change: any later program may copy or convert a half-written file.
- A *crash* is a suspect that ran during a change which no other program explains. It prevents the commit.
- A *late failure* comes after the last change. It gives a warning too, since the program may have been about to save.

A program can hide the crash of its child too. But it may be the real writer, or have dealt with the failure, so a child
is a suspect only if it held a file or ran during a change, and a crash only if it was seen writing and nothing has
changed since.
"""

from __future__ import annotations

import signal
from collections import deque
from collections.abc import Collection

from depalma.agent.checkpoints.directory_changes import DirectoryChanges
from depalma.agent.checkpoints.programs import Program

_MOST_ENDED = 200


class ProgramHistory:
    """What a `CrashWatch` has seen of one attempt. Times are the numbers of its events, and 0 stands for none."""

    def __init__(self, followed: Collection[Program]) -> None:
        self.followed = followed  #: the watch's present programs, whose exit codes are not known yet
        self.ended: list[Program] = []
        self._ended_children: deque[Program] = deque(maxlen=_MOST_ENDED)  #: only suspects
        self.changes = DirectoryChanges()  #: since the last commit
        self.last_change = self.accepted_change = self.main_ended_at = 0
        self.requested_at = 0  #: when the task last asked for a commit
        self.last_in_foreground = 0  #: when a program in the foreground was last known to run

    def add(self, program: Program) -> None:
        """Records a program whose exit code is known, if it can matter to a verdict."""
        if program.is_child:
            self._remember_child(program)
        elif program.last_change or program.has_ended_early():
            self._remember(program)

    def _remember_child(self, child: Program) -> None:
        """Records an ended child if it is a suspect, or a filter that a later change would make one."""
        # A write gives an event only when the file's last holder closes it, and that may be the parent.
        if child.holds_files and child.last_change <= self.requested_at:
            child.first_change = child.last_change = child.ended_at
        if self._is_suspect(child) or (child.is_filter and child.has_failed()):
            self._ended_children.append(child)

    def _remember(self, program: Program) -> None:
        """Records an ended program, in a list of bounded length.

        When the list is full, it drops a program that has not written, or else the one whose last write is oldest. The
        first failure is never dropped.
        """
        self.ended.append(program)
        if len(self.ended) > _MOST_ENDED:
            failures = filter(Program.has_ended_early, self.ended)
            first_failure = min(failures, key=lambda one: (not one.last_change, not one.has_failed()), default=None)
            others = [one for one in self.ended if one is not first_failure]
            self.ended.remove(min(others, key=lambda one: one.last_change))

    def suspects(self) -> list[Program]:
        """Returns the programs whose failure may have damaged the checkpoint.

        Those are the programs that failed or were killed during or before a change of the directory, if that change
        came after the task's last request for a commit.
        """
        return list(filter(self._is_suspect, (*self._ended_children, *self.ended)))

    def late_failures(self) -> list[Program]:
        """Returns the programs that have ended early since the last request, and after all changes."""
        ended = (one for one in (*self._ended_children, *self.ended) if one.ended_at > self.requested_at)
        return [one for one in ended if self._has_left_work_undone(one) and not self._is_suspect(one)]

    def late_crashes(self) -> list[Program]:
        """Returns those of `late_failures` that were neither stopped nor helpers."""
        crashed = filter(Program.has_crashed, self.late_failures())
        return [one for one in crashed if not (one.is_helper or self._has_outlived_script(one))]

    def has_failed_last(self) -> bool:
        """Returns whether a program has ended early, and the directory has not changed since."""
        return any(one.ended_at > self.last_change for one in (*self.suspects(), *self.late_failures()))

    def has_accepted_suspect(self) -> bool:
        """Returns whether a failed program's last write is in a commit that the task did not ask for."""
        return any(self.requested_at < suspect.last_change <= self.accepted_change for suspect in self.suspects())

    def crashes(self) -> list[Program]:
        """Returns the failed programs that have probably left the checkpoint half written, and so prevent a commit.

        A program is left out if another one may be the real writer, or a successful retry.
        """
        suspects = [one for one in self.suspects() if one.has_crashed() and self._has_written(one)]
        # The monitor has killed the others as leftovers or, after a signal, judges their exits itself.
        suspects = [one for one in suspects if not self._has_outlived_script(one)]
        programs = [*self.ended, *(one for one in self.followed if not one.is_child)]
        return [suspect for suspect in suspects if not any(self._excuses(other, suspect) for other in programs)]

    def _excuses(self, other: Program, failed: Program) -> bool:
        """Adds to `Program.excuses` that the log of a later step does not mend an overwritten state."""
        if not other.excuses(failed):
            return False
        # The output of `save >new && mv new state` is no log.
        has_only_logged = other.has_only_printed() and not self.changes.has_removed(other.outputs, after=other.seen_at)
        if other.seen_at < failed.ended_at or not has_only_logged:
            return True
        its_changes = range(failed.first_change, failed.last_change + 1)
        return not self.changes.without(failed.outputs).was_last_overwritten_in(its_changes)

    def overdue_writer(self) -> Program | None:
        """Returns a warned program that has died of SIGTERM, if nothing has changed the directory since it did.

        One in the background is left out, since a trap may save while that is still dying.
        """
        killed = (one for one in self.suspects() if one.is_warned and one.exit_code == -signal.SIGTERM)
        in_foreground = (one for one in killed if not (one.is_in_background or one.is_child))
        writers = (one for one in in_foreground if self.accepted_change < one.last_change and self._wrote_last(one))
        return next(writers, None)

    def cut_files(self) -> dict[str, Program]:
        """Returns the files that a program was writing when a signal killed it, and that nothing has changed since.

        A program with a handler is left out, since that may finish its save and raise the signal again at once.
        """
        killed = (one for one in self.ended if one.fatal_signal and one.fatal_signal not in one.handled_signals)
        return {
            name: program
            for program in killed
            for name in program.files_at_death
            if self.accepted_change < self.changes.changed_at(name) <= program.last_change
        }

    def _is_suspect(self, program: Program) -> bool:
        """Returns whether a program ended early, and the checkpoint directory changed during or after its run.

        Changes before the task's last request for a commit do not count, since the request vouches for them.
        """
        if program.is_child and not program.is_filter:
            has_changed = program.last_change > self.requested_at
        else:
            has_changed = self.last_change > max(program.seen_at, self.requested_at)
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
        return 0 < self.main_ended_at < program.ended_at

    def _wrote_last(self, program: Program) -> bool:
        """Returns whether nothing uncommitted has changed after a program's last change, except its own outputs."""
        return not self.changes.without(program.own_outputs).has_changed_after(program.last_change)

    def _has_written(self, program: Program) -> bool:
        """Returns whether a program has probably written files that no commit has accepted yet."""
        if program.last_change <= self.requested_at:
            return False
        if program.is_child:
            return bool(program.own_files) and self.accepted_change < program.last_change == self.last_change
        if program.is_in_background and not self._wrote_last(program):  # The writing has gone on without it.
            was_awaited = self.last_in_foreground < program.ended_at  # as in `program | tee log & wait`
            its_changes = range(program.first_change, program.last_change + 1)
            return was_awaited and self.changes.was_last_overwritten_in(its_changes)
        return program.last_change > self.accepted_change
