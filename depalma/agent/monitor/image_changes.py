"""Keeps or names the files that a task has written into its image, before its root is thrown away.

Standard library only. The monitor enforces leases and must not be held up. So files are moved in small steps, between
which it does its other work, and a search for files to name ends after `MAX_ENTRIES` entries.
"""

from __future__ import annotations

import contextlib
import os
import stat
import sys
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator
from itertools import islice

from depalma.agent.monitor.image_roots import (
    HOME_NOTE,
    KEPT_NOTE,
    LINKED_NOTE,
    LOWER,
    MAX_ENTRIES,
    MOUNT_POINT_TIME,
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
_BYTECODE = "/__pycache__"
_CACHES = ("__pycache__", ".cache")
#: In the scratch directory: the files whose names were taken there.
_REST = "image-files"
#: By directory, the entries that belong to the system. Applications often live beside them, as in /usr/src/app.
_OF_SYSTEM = {
    "/": SYSTEM_DIRECTORIES - {"usr", "var"},
    "/usr": {"bin", "games", "include", "lib", "lib32", "lib64", "libexec", "local", "sbin", "share"},
    "/var": {"backups", "cache", "db", "lib", "lock", "log", "mail", "run", "spool", "tmp"},
}


class ImageChanges:
    """What the process with this scratch directory has written to its root."""

    def __init__(self, scratch: str) -> None:
        self._scratch = scratch
        self._top = scratch + ROOT_SUFFIX
        self._lower, self._upper = f"{self._top}/{LOWER}", f"{self._top}/{UPPER}"
        self._searched: set[str] = set()  #: the directories of the last search

    def has_skipped_command(self) -> bool:
        """Returns whether the entry point was given a shell line or a script, and has not started it."""
        return os.path.lexists(self._upper + STARTER) and not os.path.lexists(self._upper + STARTED)

    def kept_directory(self) -> str:
        """Returns the directory of the image in which the process works; empty if there is none."""
        return self._note(KEPT_NOTE)

    def keep(self) -> Iterator[None]:
        """Moves what an ended command has written where it started into its scratch directory, one entry a step."""
        kept, linked = self.kept_directory(), self._note(LINKED_NOTE)
        written, target = os.path.normpath(self._upper + kept), os.path.normpath(f"{self._scratch}/{linked}")
        if not kept or not self._is_plain_directory(target):
            return
        if linked:
            yield from _remove_links(kept, target)
        if not self._is_plain_directory(written):
            return
        links = yield from _prune(written)
        is_home = kept == self._note(HOME_NOTE)

        def stays(name: str) -> bool:
            if is_home and name.startswith("."):  # Programs store logins there, as in `.netrc`.
                return True
            if kept != "/":
                return False
            return name in NOT_OF_APPLICATION or (not linked and os.path.isdir(f"{self._lower}/{name}"))

        def keeps_its_name(name: str) -> bool:
            return not stays(name) and not os.path.lexists(f"{target}/{name}")

        for link in links:
            with contextlib.suppress(OSError):
                _make_relative(link, kept, written, keeps_its_name)
            yield
        for entry in (yield from _listed(written)):
            if not stays(entry.name):
                with contextlib.suppress(OSError):  # The other entries are still moved, and `lost_files` has this one.
                    _move_into(target, entry)
            yield

    def lost_files(self) -> list[str]:
        """Returns the first files of an ended command that look like results: not hidden, cached or the system's."""
        # After `mkdir -p`, a task may believe that it writes to a directory of the host's /tmp.
        temporary = (
            f"/tmp/{entry.name}" for entry in filter(self._may_be_result, _first_entries(f"{self._upper}/tmp"))
        )
        # `$SLURM_SUBMIT_DIR/..` may lead to `OUTSIDE`.
        return self._first_results(["/", OUTSIDE, *filter(os.path.isdir, temporary)])

    def lost_files_of_call(self, cwd: str, since_ns: int) -> list[str]:
        """Does the same inside of a worker, whose root has the files of earlier jobs too, and hides the host's /tmp."""
        # The `cwd` may be in one of the system's directories, which the search from the root leaves out.
        return self._first_results([cwd or "/", "/"], since_ns)

    def has_new_entries(self, since_ns: int) -> bool:
        """Returns whether a directory of the last search has changed, which is much quicker than another search."""
        return not self._searched or any(_has_changed(directory, since_ns) for directory in self._searched)

    def is_too_full_to_search(self, cwd: str) -> bool:
        """Returns whether the files in a worker's root would hide those that its next job writes."""
        return _UNSEARCHED in self.lost_files_of_call(cwd, since_ns=sys.maxsize)

    def _first_results(self, directories: Iterable[str], since_ns: int = 0) -> list[str]:
        """Returns one more file than a warning names, if there are so many; the nearest to the directories first."""
        self._searched = {os.path.normpath(self._upper + directory) for directory in directories}
        pending, left = deque(sorted(filter(self._is_plain_directory, self._searched))), MAX_ENTRIES
        found: list[str] = []
        while pending and left > 0:
            entries = _first_entries(pending.popleft())
            left -= len(entries)
            for entry in filter(self._may_be_result, entries):
                if entry.is_dir(follow_symlinks=False) and entry.path not in self._searched:
                    self._searched.add(entry.path)
                    pending.append(entry.path)
                elif entry.is_file(follow_symlinks=False) and _has_changed(entry.path, since_ns):
                    found.append(entry.path.removeprefix(self._upper))
                if len(found) > _MAX_NAMES:
                    return sorted(found)
        return sorted(found) if left > 0 else [*sorted(found), _UNSEARCHED]

    def _may_be_result(self, entry: os.DirEntry[str]) -> bool:
        parent, name = os.path.split(entry.path.removeprefix(self._upper))
        return not (name.startswith(".") or name in (*_CACHES, "site-packages") or name in _OF_SYSTEM.get(parent, ()))

    def _note(self, name: str) -> str:
        try:
            return os.readlink(f"{self._top}/{name}")
        except OSError:
            return ""

    def _is_plain_directory(self, path: str) -> bool:
        """The task may have replaced any part of the path by a link, which would mean another place out here."""
        slots = os.path.dirname(self._scratch)
        return os.path.isdir(path) and os.path.realpath(path) == os.path.realpath(slots) + path.removeprefix(slots)


def lost_files_warning(files: list[str]) -> str:
    """Returns the sentence for the task's user."""
    names = ", ".join(files[:_MAX_NAMES]) + (" and more" if len(files) > _MAX_NAMES else "")
    return f"files in the image are not kept: {names}; write results to $DEPALMA_SCRATCH or a shared folder"


def _has_changed(path: str, since_ns: int) -> bool:
    try:
        return not since_ns or os.lstat(path).st_ctime_ns >= since_ns
    except OSError:  # It has been removed, or is a `cwd` in which nothing was written yet.
        return False


def _move_into(directory: str, entry: os.DirEntry[str]) -> None:
    """Moves an entry without replacing another one. Errors: OSError."""
    if os.path.lexists(f"{directory}/{entry.name}"):
        directory = f"{directory}/{_REST}"
        if os.path.islink(directory) or os.path.lexists(f"{directory}/{entry.name}"):
            return
        os.makedirs(directory, exist_ok=True)
    mode = os.lstat(entry.path).st_mode
    if stat.S_ISDIR(mode) and not mode & stat.S_IWUSR:  # A read-only directory cannot get another parent.
        os.chmod(entry.path, mode | stat.S_IWUSR)
    os.rename(entry.path, f"{directory}/{entry.name}")


def _remove_links(of_image: str, directory: str) -> Iterator[None]:
    """Removes the launcher's links from a directory to the entries of a directory of the image."""
    for entry in (yield from _listed(directory)):
        with contextlib.suppress(OSError):
            if entry.is_symlink() and os.readlink(entry.path) == os.path.join(of_image, entry.name):
                os.unlink(entry.path)
        yield


def _prune(top: str) -> Generator[None, None, list[str]]:
    """Removes the overlay's marks of deleted files, bytecode, and mount points. Returns the symbolic links."""
    directories, links = [top], []
    for directory in directories:  # The list grows meanwhile.
        for entry in (yield from _listed(directory)):
            with contextlib.suppress(OSError):  # The directory is read-only.
                if entry.is_symlink():
                    links.append(entry.path)
                elif entry.is_dir():
                    directories.append(entry.path)
                elif directory.endswith(_BYTECODE) or _marks_deletion(entry):
                    os.unlink(entry.path)
            yield
        yield
    emptied = set()
    for directory in reversed(directories[1:]):
        with contextlib.suppress(OSError):  # It is not empty.
            if (
                directory in emptied
                or directory.endswith(_BYTECODE)
                or os.lstat(directory).st_mtime == MOUNT_POINT_TIME
            ):
                os.rmdir(directory)
                emptied.add(os.path.dirname(directory))
        yield
    return links


def _make_relative(link: str, of_image: str, written: str, is_moved: Callable[[str], bool]) -> None:
    """Lets an absolute link follow its target from a directory of the image. Errors: OSError."""
    target = os.readlink(link)
    if not os.path.isabs(target):
        return
    below = os.path.relpath(target, of_image)
    first = below.partition("/")[0]
    if first != ".." and is_moved(first) and os.path.lexists(f"{written}/{below}"):
        os.unlink(link)
        os.symlink(os.path.relpath(f"{written}/{below}", os.path.dirname(link)), link)


def _marks_deletion(entry: os.DirEntry[str]) -> bool:
    return not entry.is_file(follow_symlinks=False) and stat.S_ISCHR(os.lstat(entry.path).st_mode)


def _listed(directory: str) -> Generator[None, None, list[os.DirEntry[str]]]:
    """Lists a directory in steps. A listing that is changed while it is read may skip entries."""
    found = []
    for entry in _entries(directory):
        found.append(entry)
        yield
    return found


def _first_entries(directory: str) -> list[os.DirEntry[str]]:
    return list(islice(_entries(directory), MAX_ENTRIES))


def _entries(directory: str) -> Iterator[os.DirEntry[str]]:
    # The directory may not exist, or the task may have taken its permissions away.
    with contextlib.suppress(OSError), os.scandir(directory) as entries:
        yield from entries
