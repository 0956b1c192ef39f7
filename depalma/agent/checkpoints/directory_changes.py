"""What has happened in a checkpoint directory since its last commit, and whether a failure has spared the saved state.

Times are the numbers of a `CrashWatch`'s events, and 0 stands for none. Paths are relative to the directory.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Iterator, Set
from dataclasses import dataclass
from typing import Literal

#: The directory itself. Its removal also stands for changes that could not be followed.
TOP = "."
_MOST_PATHS = 10_000

Change = Literal["made file", "made directory", "written", "removed"]


@dataclass
class _Entry:
    #: Since when the path may hold a saved state. A new file counts from its close, and has None until then, because a
    #: shell opens `>file` in advance.
    filled_at: int | None
    first_change: int
    changed_at: int = 0
    removed_at: int = 0

    def is_newer_than(self, time: int, *, knows_committed: bool) -> bool:
        """Returns whether the path was first filled after `time`, or has not been filled yet."""
        # The target of a move seems to have been there from the start. Only the committed names tell otherwise.
        return self.filled_at is None or (self.filled_at or (self.first_change if knows_committed else 0)) > time


class DirectoryChanges:
    """A change of a directory counts for all that is below it, because a new one is watched only a little later."""

    def __init__(self) -> None:
        self._entries: dict[str, _Entry] = {}

    def note(self, path: str, change: Change, time: int) -> None:
        """Notes a change. A move is the removal of one path, and the writing of another."""
        if path not in self._entries and len(self._entries) >= _MOST_PATHS:
            path, change = TOP, "removed"
        if path not in self._entries:
            # What was not seen to be made may be as old as its directory.
            assumed = next((above.filled_at for above in self._along(path)), 0)
            self._entries[path] = _Entry({"made file": None, "made directory": time}.get(change, assumed), time)
        entry = self._entries[path]
        entry.changed_at = time
        if change == "written" and entry.filled_at is None:
            entry.filled_at = time
        if change == "removed":
            entry.removed_at = time

    def was_last_overwritten_in(self, times: range) -> bool:
        """Returns whether a file from before the last commit has had its last change in this time."""
        return any(entry.filled_at == 0 and entry.changed_at in times for entry in self._entries.values())

    def has_whole_state(self, committed: Set[str], present: Set[str], saves: Collection[range], began: int) -> bool:
        """Returns whether a complete saved state has survived a failed program, which `began` to write at that time.

        `committed` has the files of the last version, if they are known, and `present` those of now. `saves` are the
        times in which earlier programs wrote that then succeeded.
        """
        if any(self.changed_at(path) >= began for path in committed):
            return False
        if committed and committed <= present:
            return True

        # Many programs give each state a new name, and remove the old one. A script may do the latter before a save.
        def is_in_save(time: int) -> bool:
            return any(time in save for save in saves)

        if not any(is_in_save(self.changed_at(path)) for path in present):
            return False
        for path in committed - present:
            if not any(entry.removed_at and is_in_save(entry.removed_at) for entry in self._along(path)):
                return False
        saved_at, entries = max(save[-1] for save in saves), self._entries.values()
        older = [entry for entry in entries if not entry.is_newer_than(saved_at, knows_committed=bool(committed))]
        removals = [entry.removed_at for entry in older if entry.removed_at]
        return all(entry.changed_at < began for entry in older) and all(map(is_in_save, removals))

    def has_lost_files(self, committed: Set[str], present: Set[str]) -> bool:
        """Returns whether a file of the last version is gone. If those files are not known, any removed one may be."""
        removed = {path for path, entry in self._entries.items() if entry.removed_at}
        return not (committed or removed) <= present

    def has_kept(self, save: range, present: Set[str]) -> bool:
        """Returns whether the files that were written in the time of a `save` are still there, as they were."""
        written = [path for path, one in self._entries.items() if one.first_change in save or one.changed_at in save]
        is_undisturbed = all(self.changed_at(path) in save for path in written)
        return is_undisturbed and any(self.changed_at(path) in save for path in present)

    def has_removed(self, paths: Set[str], *, after: int) -> bool:
        """Returns whether one of these paths has been removed or moved away later, even if it has come back."""
        return any(self._entries[path].removed_at > after for path in paths if path in self._entries)

    def has_changed_after(self, time: int) -> bool:
        """Returns whether any path has changed later."""
        return any(entry.changed_at > time for entry in self._entries.values())

    def without(self, paths: Set[str]) -> DirectoryChanges:
        """Returns the changes of all other paths."""
        others = DirectoryChanges()
        others._entries = {path: entry for path, entry in self._entries.items() if path not in paths}
        return others

    def changed_at(self, path: str) -> int:
        """Returns the number of the last event that changed a path or a directory above it; 0 for none."""
        return max((entry.changed_at for entry in self._along(path)), default=0)

    def _along(self, path: str) -> Iterator[_Entry]:
        """Yields what is noted of a path and of the directories above it."""
        if path in self._entries:
            yield self._entries[path]
        if path != TOP:
            yield from self._along(os.path.dirname(path) or TOP)
