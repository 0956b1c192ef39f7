"""Finds the scratch directories of attempts that have ended with their agent, their lease or their machine.

Nobody has put such a directory aside, so it still has the name of its slot. An empty file
`running/JOB.TASK.ATTEMPT@SLOT@USER` tells whose it is. All is in the name, since after a power cut a file system has
the names of new files more often than their contents. Only attempts that a sample has seen get such a note, so that
short tasks cost nothing.
"""

from __future__ import annotations

import contextlib
import logging
import os
from collections.abc import Container
from pathlib import Path

from depalma.agent.directory.agent_directory import move, opened_directory
from depalma.agent.scratch.staging import name_of, ref_of
from depalma.model import AttemptRef

log = logging.getLogger(__name__)


class InterruptedAttempts:
    """The notes of this agent, and those that an earlier one has left."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._places: dict[AttemptRef, tuple[str, str]] = {}  #: slot and user
        for note in root.glob("running/*@*@*"):
            name, slot, user = note.name.split("@", 2)
            if ref := ref_of(name):
                self._places[ref] = slot, user

    def note(self, ref: AttemptRef, slot: str, user: str) -> None:
        """Notes where an attempt runs. Errors: OSError."""
        # An attempt that was taken back before it started has had no end, so its note may still be there.
        for stale in [other for other, place in self._places.items() if other == ref or place == (slot, user)]:
            self.forget(stale)
        self._places[ref] = slot, user
        self._note_of(ref).parent.mkdir(mode=0o700, exist_ok=True)
        self._note_of(ref).touch()

    def forget(self, ref: AttemptRef) -> None:
        """Removes the note of an attempt that has left its slot."""
        if ref in self._places:
            with contextlib.suppress(OSError):
                self._note_of(ref).unlink()
            del self._places[ref]

    def put_aside(self, live: Container[AttemptRef]) -> None:
        """Moves the scratch directories of the noted attempts that are not `live` to `staged`, and drops their notes.

        Those attempts were interrupted. The next sweep of `staged` keeps the files that they have written.
        """
        for ref, (slot, user) in list(self._places.items()):
            if ref in live:
                continue
            work = self._root / "people" / user / "work" if user else self._root
            target = self._root / "staged" / f"{name_of(ref)}.done"
            # A monitor that has lived long enough has moved the directory already, or is just doing so.
            for part, name in (("staged", target.name), ("scratch", slot), ("staged", target.name)):
                if not os.path.lexists(target):
                    _move_unless_empty(work / part, name, target)
            self.forget(ref)

    def _note_of(self, ref: AttemptRef) -> Path:
        return self._root / "running" / "@".join((name_of(ref), *self._places[ref]))


def _move_unless_empty(parent: Path, name: str, target: Path) -> None:
    """Moves the scratch directory `parent/name` to `target`, without following a link that a task has made.

    An empty directory stays, because the monitor gives it to the next task.
    """
    try:
        with opened_directory(str(parent)) as above, opened_directory(f"{above}/{name}") as directory:
            os.chmod(directory, 0o700)
            if os.listdir(directory):
                move(f"{above}/{name}", str(target))
    except (FileNotFoundError, NotADirectoryError):
        pass
    except OSError as error:
        log.warning("the files in %s cannot be kept: %s", parent / name, error.strerror)
