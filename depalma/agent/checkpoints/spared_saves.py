"""Decides whether a whole save lies beside the files of a program that has crashed or was stopped."""

from __future__ import annotations

from collections.abc import Set
from dataclasses import dataclass, replace

from depalma.agent.checkpoints.directory import Sizes
from depalma.agent.checkpoints.program_history import ProgramHistory
from depalma.agent.checkpoints.programs import Program

#: A smaller file that a program leaves unfinished is more likely a log than a saved state.
_LARGE_FILE_BYTES = 1024 * 1024


def cut_state_file(history: ProgramHistory, committed: Sizes, present: Sizes) -> str:
    """Returns a main file of the last version that a signal has left cut short; empty if there is none.

    A stop, as by `timeout`, is mostly harmless, and a refusal costs all saves of the attempt. So a file that is small,
    or small beside another one, is taken for a log or a report. One that has not shrunk may be whole, and any other
    large file that is new may be the state.
    """
    cut = history.cut_files()
    others = (size for name, size in present.items() if name not in cut and history.changes.changed_at(name))
    if not cut or max(others, default=0) >= _LARGE_FILE_BYTES:
        return ""
    least_bytes = max(_LARGE_FILE_BYTES, max(committed.values(), default=0) // 4)
    main_files = (name for name in cut if name in present and committed.get(name, 0) >= least_bytes)
    return next((name for name in main_files if present[name] < committed[name]), "")


@dataclass(frozen=True)
class Aftermath:
    """The checkpoint directory after one of the history's crashes."""

    history: ProgramHistory
    crash: Program
    committed: Sizes  #: the files of the last version
    present: Sizes  #: those in the directory

    def has_spared_state(self) -> bool:
        """Returns whether a complete saved state exists besides the files that the crash may have left half written."""
        logs = self.crash.logs
        committed, present = self.committed.keys() - logs, self.present.keys() - logs
        changes = self.history.changes.without(logs)
        return changes.has_whole_state(committed, present, self._saves(), self.crash.first_change)

    def has_only_skipped_files(self) -> bool:
        """Returns whether the crash is a copy that seems to have left all files whole, as `cp state *.log` may.

        A `cp` that breaks off has the same exit code, but mostly leaves a file shorter than in the last version.
        """
        has_lost_data = any(self.present.get(name, -1) < size for name, size in self.committed.items())
        return self.crash.may_have_skipped_sources() and not has_lost_data

    def has_only_logged(self) -> bool:
        """Returns whether the crash has only appended to its logs, and no state has gone, as in `rm state; save >>log`.

        A script may remove older states once a program has saved a new one.
        """
        if not self.crash.has_only_appended():
            return False
        if not self.history.changes.has_lost_files(self.committed.keys(), self.present.keys()):
            return True
        savers = self._savers()
        if not savers:
            return False
        saver = max(savers, key=lambda one: (one.was_ever_warned, not one.has_only_printed(), one.last_change))
        return self._has_kept_save(saver)

    def has_spared_warned_save(self, changed: Set[str]) -> bool:
        """Returns whether the crash is a step behind the save of a warned program, and has only printed into files.

        A script goes on after that save, often to an evaluation that fails for lack of a final model. `changed` has
        the files that were written since the last version.
        """
        crash = self.crash
        # A launcher catches the warning only to pass it on.
        if not crash.follows_warning or (crash.was_ever_warned and not crash.is_launcher):
            return False
        savers = [one for one in self._savers() if one.was_ever_warned and one.exit_code == 0]
        if not savers:
            return False
        if self.has_only_logged():
            return True
        # Steps may run side by side, and a launcher may open the output of its program.
        printed = {name for one in self.history.ended if one.seen_at >= savers[-1].ended_at for name in one.outputs}
        if not crash.has_only_changed(crash.outputs | printed) or self._has_cost_large_file(savers[-1], changed):
            return False
        if self._has_kept_save(savers[-1]):
            return True
        # A further program has changed that save. Without the committed files, only a new one can count as the state.
        return replace(self, committed={}).has_spared_state()

    def _has_cost_large_file(self, saver: Program, changed: Set[str]) -> bool:
        """Returns whether a large file was removed or overwritten after `saver`, and the new files cannot replace it.

        That tells `train; export >ckpt/model` from `train; evaluate >ckpt/log`. Saves of one state differ in size, so
        half of it is enough.
        """
        outputs, changed_at = self.crash.outputs, self.history.changes.changed_at
        spared = self.present.keys() - (outputs - self.crash.logs)
        lost = (name for name in self.committed.keys() - spared if changed_at(name) > saver.last_change)
        lost_bytes = max((self.committed[name] for name in lost), default=0)
        new_bytes = sum(self.present[name] for name in changed - outputs)
        return lost_bytes >= _LARGE_FILE_BYTES and new_bytes < lost_bytes / 2

    def _has_kept_save(self, saver: Program) -> bool:
        """Returns whether the files of `saver` are as it has left them. Output and logs do not count."""
        save = range(saver.first_change, saver.last_change + 1)
        changes = self.history.changes.without(self.crash.logs | saver.outputs)
        return changes.has_kept(save, self.present.keys() - saver.outputs)

    def _savers(self) -> list[Program]:
        """Returns the programs that wrote and succeeded before the crash, and after the last commit."""
        since, until = self.history.accepted_change, self.crash.first_change
        earlier = (one for one in self.history.ended if since < one.last_change < until)
        return [one for one in earlier if not one.has_failed() and one.process.name != "rm"]

    def _saves(self) -> list[range]:
        """Returns the times in which `_savers` wrote."""
        return [
            # If it wrote before the last commit too, the unchanged files are its own.
            range(one.first_change if one.first_change > self.history.accepted_change else 0, one.last_change + 1)
            for one in self._savers()
        ]
