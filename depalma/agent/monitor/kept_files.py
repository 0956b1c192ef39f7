"""Keeps the files that a command has written where it started in its image, before its root is thrown away.

Standard library only. The monitor enforces leases and must not be held up. So files are compared and moved in small
steps, between which it does its other work.
"""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Generator, Iterator

from depalma.agent.monitor.image_changes import ImageChanges, entries_of, first_names

#: In the scratch directory: the files whose paths were taken there.
_REST = "image-files"
_STEP_BYTES = 1024 * 1024


class KeptFiles:
    """Moves the files of one command. `apart` is a directory, relative to its scratch directory, that takes none.

    That is its checkpoint: the task did not see those files from where it started, so two states would be mixed.
    """

    def __init__(self, changes: ImageChanges, apart: str = "") -> None:
        self._changes = changes
        self._apart = apart and os.path.normpath(apart) + "/"
        self._start = self._written = self._project = ""  #: `_entries` reads these from the launcher's notes
        self._made: set[str] = set()  #: directories below the scratch directory that are known to be no links
        self._misplaced: list[str] = []

    def keep(self) -> Iterator[None]:
        """Moves what an ended command has written where it started into its scratch directory, one entry a step."""
        entries, modes = {}, {}
        for path, entry in self._entries(unlocks=True):
            entries[path] = entry
            if entry.is_dir(follow_symlinks=False) and not os.path.lexists(self._in_scratch(path)):
                modes[path] = stat.S_IMODE(entry.stat().st_mode)
            yield
        for path, entry in entries.items():
            try:
                yield from self._move(path, entry, entries)
            except OSError:
                self._misplaced.append(path)
                with contextlib.suppress(OSError):  # The task fails anyway, and names the file.
                    self._rename(entry.path, f"{_REST}/{path}")
            yield
        for path, mode in reversed(modes.items()):
            if self._project + path in self._made:
                with contextlib.suppress(OSError):  # The files are there all the same.
                    os.chmod(self._in_scratch(path), mode)
            yield

    def unmoved_files(self) -> Iterator[str]:
        """Yields the files that a running command has written so far, by the paths that `keep` will give them."""
        return (self._project + path for path, entry in self._entries() if entry.is_file(follow_symlinks=False))

    def problem(self) -> str:
        """Returns why the task fails if a file is lost, or `keep` could not give it its own path; else nothing."""
        if lost := self._first_file_in_home():
            return (
                f"the task has written {lost}, but the home directory of an image is thrown away; write to "
                "$DEPALMA_SCRATCH, or give --env HOME=/tmp if that is only a cache"
            )
        if not self._misplaced:
            return ""
        return (
            f"the task has written {first_names(sorted(self._misplaced))} in the image's {self._start}, but the job's "
            f"own files or its checkpoint take these paths, so look for them in {_REST}/; write to $DEPALMA_SCRATCH "
            "and $DEPALMA_CHECKPOINT instead"
        )

    def _first_file_in_home(self) -> str:
        """Returns a visible file that the command has written to its home, and that is not kept; else nothing."""
        changes = self._changes
        home, kept = changes.home(), changes.upper + changes.kept_directory()
        directories = [changes.upper + home] if home and changes.is_plain_directory(changes.upper + home) else []
        for directory in directories:  # The list grows meanwhile.
            for entry in () if directory == kept else entries_of(directory):
                if not (entry.name.startswith(".") or entry.name == "__pycache__"):
                    if entry.is_file(follow_symlinks=False):
                        return entry.path.removeprefix(changes.upper)
                    directories += [entry.path] if entry.is_dir(follow_symlinks=False) else []
        return ""

    def _entries(self, *, unlocks: bool = False) -> Iterator[tuple[str, os.DirEntry[str]]]:
        """Yields what is to be kept, with its path below the start. A directory comes before its entries."""
        changes = self._changes
        self._start, self._project = changes.kept_directory(), os.path.join(changes.project_directory(), "")
        self._written = os.path.normpath(changes.upper + self._start)
        if not (self._start and changes.is_plain_directory(self._written)):
            return
        unkept, is_home = {changes.upper + path for path in changes.unkept_paths()}, self._start == changes.home()
        directories = [self._written]
        for directory in directories:  # The list grows meanwhile.
            if unlocks:
                with contextlib.suppress(OSError):
                    os.chmod(directory, 0o700)
            for entry in entries_of(directory):
                path = entry.path.removeprefix(f"{self._written}/")
                # Programs store logins in the hidden entries of a home, as in `.netrc`.
                if not (entry.path in unkept or entry.name == "__pycache__" or (is_home and path.startswith("."))):
                    yield path, entry
                    directories += [entry.path] if entry.is_dir(follow_symlinks=False) else []

    def _move(self, path: str, entry: os.DirEntry[str], entries: dict[str, os.DirEntry[str]]) -> Iterator[None]:
        """Gives an entry its path in the scratch directory, and replaces nothing. Errors: OSError."""
        target, destination = self._project + path, self._in_scratch(path)
        original = os.path.normpath(f"{os.path.realpath(self._changes.lower)}{self._start}/{path}")
        if entry.is_dir(follow_symlinks=False):
            is_new = not (os.path.lexists(original) or os.path.lexists(destination))
            if is_new and not any(entries_of(entry.path)):  # Any other is made for its first file.
                self._make_directory(target)
            return
        if not (entry.is_symlink() or entry.is_file()):  # The overlay marks a deleted file by a device.
            return
        if entry.is_symlink():
            leads_to = os.readlink(entry.path)
            if os.path.isabs(leads_to) and os.path.lexists(destination) and leads_to.rstrip("/").endswith(f"/{path}"):
                return  # as after `ln -s $DEPALMA_CHECKPOINT`
            if os.path.isabs(leads_to) and (below := os.path.relpath(leads_to, self._start)) in entries:
                os.unlink(entry.path)
                os.symlink(os.path.relpath(f"/{below}", os.path.dirname(f"/{path}")), entry.path)
            if os.path.islink(destination) and os.readlink(destination) == os.readlink(entry.path):
                return
        elif (yield from _is_mere_copy(entry, original)):
            return
        # A task that resumes may have meant to append to its output, even if it has written the same bytes again.
        if not self._apart and not entry.is_symlink() and (yield from _has_contents(entry, destination)):
            return
        if self._apart and target.startswith(self._apart):
            raise FileExistsError(target)
        self._rename(entry.path, target)

    def _in_scratch(self, path: str) -> str:
        return f"{self._changes.scratch}/{self._project}{path}"

    def _rename(self, source: str, target: str) -> None:
        """Moves an entry to a free path that is relative to the scratch directory. Errors: OSError."""
        self._make_directory(os.path.dirname(target))
        if os.path.lexists(destination := f"{self._changes.scratch}/{target}"):
            raise FileExistsError(target)
        os.rename(source, destination)

    def _make_directory(self, target: str) -> None:
        """Is like `os.makedirs` below the scratch directory, but fails at a link. Errors: OSError."""
        if target not in self._made:
            if target:
                self._make_directory(os.path.dirname(target))
            if not self._changes.is_plain_directory(path := os.path.normpath(f"{self._changes.scratch}/{target}")):
                os.mkdir(path)
            self._made.add(target)


def _is_mere_copy(entry: os.DirEntry[str], original: str) -> Generator[None, None, bool]:
    """Returns whether the overlay has copied a file of the image only for a `chmod` or an open. Errors: OSError."""
    # Behind a link of the image, the overlay would have copied the file to another path.
    if not os.path.isfile(original) or os.path.realpath(original) != original:
        return False
    return entry.stat().st_mtime_ns == os.stat(original).st_mtime_ns and (yield from _has_contents(entry, original))


def _has_contents(entry: os.DirEntry[str], other: str) -> Generator[None, None, bool]:
    """Returns whether another path leads to a file with the same bytes. Errors: OSError."""
    if not os.path.isfile(other) or os.path.getsize(other) != entry.stat().st_size:
        return False
    with open(entry.path, "rb") as first, open(other, "rb") as second:
        while piece := first.read(_STEP_BYTES):
            if piece != second.read(_STEP_BYTES):
                return False
            yield
    return True
