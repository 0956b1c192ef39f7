"""Reads what a process has written to the root of its image, and the notes that its launcher has left.

Standard library only.
"""

from __future__ import annotations

import contextlib
import errno
import os
from collections.abc import Iterator, Sequence
from itertools import islice

from depalma.agent.monitor.image_roots import (
    ENTERED_NOTE,
    HOME_NOTE,
    KEPT_NOTE,
    LINKED_NOTE,
    LOWER,
    MAX_ENTRIES,
    PROJECT_NOTE,
    ROOT_SUFFIX,
    STARTED,
    STARTER,
    UPPER,
    WORKDIR_NOTE,
)

MOST_NAMED = 5  #: in one warning
_MOST_LINKS = 40  #: in one path, as in Linux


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

    def linked_directory(self) -> str:
        """Returns the path within the scratch directory that has got links to the image's files; empty if none has."""
        return self._note(LINKED_NOTE)

    def project_directory(self) -> str:
        """Returns the path within the scratch directory where the tasks of its project start; empty for the top."""
        return self._note(PROJECT_NOTE)

    def home(self) -> str:
        """Returns the home directory of the process; empty if it has not started."""
        return self._note(HOME_NOTE)

    def working_directory(self) -> str:
        """Returns the working directory that the image names."""
        return self._note(WORKDIR_NOTE) or "/"

    def entered_directories(self) -> list[str]:
        """Returns the absolute paths to which the entry point may change."""
        return list(map(os.path.normpath, self._note(ENTERED_NOTE).split()))

    def image_has(self, path: str) -> bool:
        """Returns whether the image itself has an entry at an absolute path."""
        return os.path.lexists(self.lower + path)

    def link_targets(self, directory: str) -> Iterator[str]:
        """Yields the absolute paths to which the image's visible links in a directory lead in the end."""
        for entry in islice(entries_of(self.lower + directory), MAX_ENTRIES):
            with contextlib.suppress(OSError):
                if entry.is_symlink() and not entry.name.startswith("."):
                    yield self._real_path(os.path.join(directory, entry.name))

    def _real_path(self, path: str) -> str:
        """Is like `os.path.realpath` with the image as the root. Errors: OSError, also for a loop of links."""
        real, names, links = "/", path.split("/"), 0
        while names:
            step = os.path.normpath(os.path.join(real, names.pop(0)))
            if not os.path.islink(self.lower + step):
                real = step
                continue
            links += 1
            if links > _MOST_LINKS:
                raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), path)
            target = os.readlink(self.lower + step)
            real = "/" if os.path.isabs(target) else real
            names = [*target.split("/"), *names]
        return real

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
    """Lists the first names for a warning, and says whether there are more."""
    return ", ".join(names[:MOST_NAMED]) + (" and more" if len(names) > MOST_NAMED else "")
