"""Reads what a process has written to the root of its image, and the notes that its launcher has left.

Standard library only.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator, Sequence
from itertools import count, takewhile

from depalma.agent.monitor.image_roots import (
    HINT_NOTE,
    HOME_NOTE,
    KEPT_NOTE,
    LOWER,
    PROJECT_NOTE,
    ROOT_SUFFIX,
    STARTED,
    STARTER,
    UNKEPT_NOTE,
    UPPER,
)

MOST_NAMED = 5  #: in one message


class ImageChanges:
    """What the process with this scratch directory has written to its root."""

    def __init__(self, scratch: str) -> None:
        self.scratch = scratch
        self._top = scratch + ROOT_SUFFIX
        self.lower, self.upper = f"{self._top}/{LOWER}", f"{self._top}/{UPPER}"

    def has_skipped_command(self) -> bool:
        """Returns whether the entry point was given a shell line or a script, and has not started it."""
        return os.path.lexists(self.upper + STARTER) and not os.path.lexists(self.upper + STARTED)

    def kept_directory(self) -> str:
        """Returns the directory of the image in which the process works; empty if there is none."""
        return self._note(KEPT_NOTE)

    def unkept_paths(self) -> Iterator[str]:
        """Yields the absolute paths below that directory which hold no results."""
        return takewhile(bool, (self._note(f"{UNKEPT_NOTE}{number}") for number in count()))

    def hint(self) -> str:
        """Returns what the task is told if it fails; empty if there is nothing."""
        return self._note(HINT_NOTE)

    def project_directory(self) -> str:
        """Returns the path within the scratch directory where the tasks of its project start; empty for the top."""
        return self._note(PROJECT_NOTE)

    def home(self) -> str:
        """Returns the home directory of a command; empty if it is a temporary place."""
        return self._note(HOME_NOTE)

    def _note(self, name: str) -> str:
        """Returns a note of the image's launcher, which is stored as the target of a link; empty if there is none."""
        try:
            return os.readlink(f"{self._top}/{name}")
        except OSError:
            return ""

    def is_plain_directory(self, path: str) -> bool:
        """Returns whether a path below the slots is a directory, and is reached without a symbolic link.

        The task may have replaced any part of the path by a link, which would lead elsewhere outside of the image.
        """
        slots = os.path.dirname(os.path.dirname(self.scratch))
        return os.path.isdir(path) and os.path.realpath(path) == os.path.realpath(slots) + path.removeprefix(slots)


def entries_of(directory: str) -> Iterator[os.DirEntry[str]]:
    """Yields the entries of a directory; none if it does not exist, or the task has made it unreadable."""
    with contextlib.suppress(OSError), os.scandir(directory) as entries:
        yield from entries


def first_names(names: Sequence[str]) -> str:
    """Lists the first names for a message, and says whether there are more."""
    return ", ".join(names[:MOST_NAMED]) + (" and more" if len(names) > MOST_NAMED else "")
