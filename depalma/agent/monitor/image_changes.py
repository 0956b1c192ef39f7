"""Keeps or names the files that a task has written into its image, before its root is thrown away.

Standard library only. The monitor must not be held up, so each step stops after about `MAX_ENTRIES` entries.
"""

from __future__ import annotations

import contextlib
import os
import stat
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice

from depalma.agent.monitor.image_roots import (
    HOME_NOTE,
    KEPT_NOTE,
    LINKED_NOTE,
    LOWER,
    MAX_ENTRIES,
    NOT_OF_APPLICATION,
    OUTSIDE,
    ROOT_SUFFIX,
    STARTED,
    STARTER,
    SYSTEM_DIRECTORIES,
    UPPER,
)

_MAX_NAMES = 5
_UNSEARCHED = f"any beyond the {MAX_ENTRIES:,} new entries that were searched"
_CACHES = ("__pycache__", ".cache")
#: In the scratch directory: the files that could not be moved there one by one.
_REST = "image-files"


class ImageChanges:
    """What the process with this scratch directory has written to its root."""

    def __init__(self, scratch: str) -> None:
        self._scratch = scratch
        self._top = scratch + ROOT_SUFFIX
        self._lower, self._upper = f"{self._top}/{LOWER}", f"{self._top}/{UPPER}"

    def has_skipped_command(self) -> bool:
        """Returns whether the entry point was given a shell line or a script, and has not started it."""
        return os.path.lexists(self._upper + STARTER) and not os.path.lexists(self._upper + STARTED)

    def kept_directory(self) -> str:
        """Returns the directory of the image in which the process works; empty if there is none."""
        return self._note(KEPT_NOTE)

    def keep(self) -> None:
        """Moves what an ended command has written where it started into its scratch directory. Errors: OSError."""
        kept, linked = self.kept_directory(), self._note(LINKED_NOTE)
        written, target = os.path.normpath(self._upper + kept), os.path.normpath(f"{self._scratch}/{linked}")
        if not kept or not self._is_plain_directory(target):
            return
        if linked:
            self._remove_links(kept, target)
        if not self._is_plain_directory(written):
            return
        _prune(written)
        names = {entry.name for entry in _entries(written)}
        if kept == "/":
            names = {name for name in names if linked or not os.path.isdir(f"{self._lower}/{name}")}
            names -= NOT_OF_APPLICATION
        elif len(names) == MAX_ENTRIES:
            os.rename(written, f"{target}/{_REST}" if _entries(target) else target)
            return
        if kept == self._note(HOME_NOTE):  # Programs store logins there, as in `.netrc`.
            names = {name for name in names if not name.startswith(".")}
        for name in names.difference(_CACHES):
            directory = f"{target}/{_REST}" if os.path.lexists(f"{target}/{name}") else target
            if not os.path.islink(directory) and not os.path.lexists(f"{directory}/{name}"):
                with contextlib.suppress(OSError):  # The other entries are still moved, and `lost_files` has this one.
                    os.makedirs(directory, exist_ok=True)
                    _move(f"{written}/{name}", f"{directory}/{name}")

    def lost_files(self) -> list[str]:
        """Returns the first files of an ended command that look like results: not hidden, cached or the system's."""
        # Temporary files must not use up the search of the rest. `$SLURM_SUBMIT_DIR/..` may lead to `OUTSIDE`.
        return _first(chain.from_iterable(map(self._results_below, ("/", "/tmp", OUTSIDE))))

    def lost_files_of_call(self, cwd: str, since_ns: int) -> list[str]:
        """Does the same inside of a worker, whose root has the files of earlier jobs too, and hides the host's /tmp."""
        # The `cwd` may be in one of the system's directories, which the search from the root leaves out.
        return _first(chain.from_iterable(self._results_below(top, since_ns) for top in (cwd, "/") if top))

    def _results_below(self, directory: str, since_ns: int = 0) -> Iterator[str]:
        def may_be_result(entry: os.DirEntry[str]) -> bool:
            return not (entry.name.startswith(".") or entry.name in _CACHES or self._is_of_system(entry.path))

        top = os.path.normpath(self._upper + directory)
        if os.path.islink(top):
            return
        walk = _Walk(top, may_be_result)
        for entry in walk:
            if entry.is_file(follow_symlinks=False) and _has_changed(entry, since_ns):
                yield entry.path.removeprefix(self._upper)
        if walk.is_cut_short and directory != "/tmp":
            yield _UNSEARCHED

    def _is_of_system(self, path: str) -> bool:
        parent, name = os.path.split(path.removeprefix(self._upper))
        if parent == "/tmp":
            # After `mkdir -p`, a task may believe that it writes to the host's directory of this name.
            return not os.path.isdir(f"/tmp/{name}")
        return name == "site-packages" or (parent == "/" and name in SYSTEM_DIRECTORIES)

    def _note(self, name: str) -> str:
        try:
            return os.readlink(f"{self._top}/{name}")
        except OSError:
            return ""

    def _is_plain_directory(self, path: str) -> bool:
        """The task may have replaced any part of the path by a link, which would mean another place out here."""
        slots = os.path.dirname(self._scratch)
        return os.path.realpath(path) == os.path.realpath(slots) + path.removeprefix(slots) and os.path.isdir(path)

    def _remove_links(self, directory: str, target: str) -> None:
        for entry in _entries(self._lower + directory) + _entries(self._upper + directory):  # with mount points
            with contextlib.suppress(OSError):  # The job has its own entry of this name.
                if os.readlink(f"{target}/{entry.name}") == os.path.join(directory, entry.name):
                    os.unlink(f"{target}/{entry.name}")


def lost_files_warning(files: list[str]) -> str:
    """Returns the sentence for the task's user."""
    names = ", ".join(files[:_MAX_NAMES]) + (" and more" if len(files) > _MAX_NAMES else "")
    return f"files in the image are not kept: {names}; write results to $DEPALMA_SCRATCH or a shared folder"


def _first(files: Iterable[str]) -> list[str]:
    """Returns one more than a warning names, if there are so many."""
    found: set[str] = set()
    for file in files:
        found.add(file)
        if len(found) > _MAX_NAMES:
            break
    return sorted(found)


def _has_changed(entry: os.DirEntry[str], since_ns: int) -> bool:
    try:
        return not since_ns or entry.stat(follow_symlinks=False).st_ctime_ns >= since_ns
    except OSError:  # A process that the call has left behind has just removed it.
        return False


def _move(source: str, target: str) -> None:
    mode = os.lstat(source).st_mode
    if stat.S_ISDIR(mode) and not mode & stat.S_IWUSR:  # A read-only directory cannot get another parent.
        os.chmod(source, mode | stat.S_IWUSR)
    os.rename(source, target)


def _prune(top: str) -> None:
    """Removes what is not the task's work: the overlay's marks of deleted files, bytecode, and mount points."""
    for entry in reversed(list(_Walk(top, lambda entry: entry.name != ".depalma"))):
        with contextlib.suppress(OSError):  # The directory is not empty.
            mode = entry.stat(follow_symlinks=False).st_mode
            if stat.S_ISDIR(mode):
                os.rmdir(entry.path)
            elif stat.S_ISCHR(mode) or os.path.dirname(entry.path).endswith("/__pycache__"):
                os.unlink(entry.path)


class _Walk:
    """The entries that are nearest to the top. Links are not followed."""

    def __init__(self, top: str, is_wanted: Callable[[os.DirEntry[str]], bool]) -> None:
        self._top, self._is_wanted = top, is_wanted
        self.is_cut_short = False

    def __iter__(self) -> Iterator[os.DirEntry[str]]:
        pending, seen = deque([self._top]), 0
        while pending and not self.is_cut_short:
            entries = _entries(pending.popleft())
            seen += len(entries)
            self.is_cut_short = seen >= MAX_ENTRIES
            for entry in filter(self._is_wanted, entries):
                yield entry
                if entry.is_dir(follow_symlinks=False):
                    pending.append(entry.path)


def _entries(directory: str) -> list[os.DirEntry[str]]:
    try:
        with os.scandir(directory) as entries:
            return list(islice(entries, MAX_ENTRIES))
    except OSError:  # It does not exist, or the task has taken its permissions away.
        return []
