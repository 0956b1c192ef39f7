"""Finds the scratch directories of attempts that have ended with their agent, their lease or their machine.

Nobody has put such a directory aside, so it still is in the place of its slot. An empty file
`running/JOB.TASK.ATTEMPT@PLACE@USER` tells whose it is, with `3+task` for `scratch/3/task`. All is in the name, since
after a power cut a file system has the names of new files more often than their contents. Only attempts that a sample
has seen get such a note, so that short tasks cost nothing.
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
        self._places: dict[AttemptRef, tuple[str, str]] = {}  #: place and user
        for note in root.glob("running/*@*@*"):
            name, place, user = note.name.split("@", 2)
            if ref := ref_of(name):
                self._places[ref] = place.replace("+", "/"), user

    def note(self, ref: AttemptRef, place: str, user: str) -> None:
        """Notes the scratch directory of an attempt, relative to `scratch/`. Errors: OSError."""
        # An attempt that was taken back before it started has had no end, so its note may still be there.
        for stale in [other for other, noted in self._places.items() if other == ref or noted == (place, user)]:
            self.forget(stale)
        self._places[ref] = place, user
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
        for ref, (place, user) in list(self._places.items()):
            if ref in live:
                continue
            work = self._root / "people" / user / "work" if user else self._root
            target = self._root / "staged" / f"{name_of(ref)}.done"
            # A monitor that has lived long enough has moved the directory already, or is just doing so.
            for part, name in (("staged", target.name), ("scratch", place), ("staged", target.name)):
                if not os.path.lexists(target):
                    _move_unless_empty(work / part, name, target)
            self.forget(ref)

    def _note_of(self, ref: AttemptRef) -> Path:
        place, user = self._places[ref]
        return self._root / "running" / "@".join((name_of(ref), place.replace("/", "+"), user))


def _move_unless_empty(top: Path, place: str, target: Path) -> None:
    """Moves the scratch directory `top/place` to `target`, without following a link that a task has made.

    An empty directory stays, because the monitor gives it to the next task.
    """
    parent, name = os.path.split(f"./{place}")
    try:
        with (
            opened_directory(str(top)) as opened,
            opened_directory(f"{opened}/{parent}") as above,
            opened_directory(f"{above}/{name}") as directory,
        ):
            os.chmod(directory, 0o700)
            if os.listdir(directory):
                move(f"{above}/{name}", str(target))
    except (FileNotFoundError, NotADirectoryError):
        pass
    except OSError as error:
        log.warning("the files in %s cannot be kept: %s", top / place, error.strerror)
