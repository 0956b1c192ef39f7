"""Keeps the files that a command has written where it started in its image, before its root is thrown away.

Standard library only. The monitor enforces leases and must not be held up. So files are moved in small steps, between
which it does its other work.
"""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Callable, Generator, Iterator

from depalma.agent.monitor.image_changes import ImageChanges, entries_of, first_names
from depalma.agent.monitor.image_roots import MOUNT_POINT_TIME, NOT_OF_APPLICATION

_BYTECODE = "/__pycache__"
#: In the scratch directory: the files whose names were taken there.
_REST = "image-files"
#: Reading a larger file in one step would hold up the monitor.
_MOST_COMPARED_BYTES = 1024 * 1024
_NEW_LINK = ".depalma-link"


class KeptFiles:
    """Moves the files of one command. `apart` is a directory, relative to its scratch directory, that takes none."""

    def __init__(self, changes: ImageChanges, apart: str = "") -> None:
        self._changes = changes
        self._apart = apart and os.path.normpath(f"{changes.scratch}/{apart}")
        self._set_aside: list[str] = []  #: the paths that `keep` has moved below `_REST`

    def keep(self) -> Iterator[None]:
        """Moves what an ended command has written where it started into its scratch directory, one entry a step."""
        changes = self._changes
        kept, linked = changes.kept_directory(), changes.linked_directory()
        written, target = self._source_and_target()
        if not kept or not changes.is_plain_directory(target):
            return
        if linked:
            yield from _remove_links(kept, target)
        if not changes.is_plain_directory(written):
            return
        links = yield from _prune(written, os.path.normpath(os.path.realpath(changes.lower) + kept))

        def keeps_its_path(path: str) -> bool:
            source, destination = f"{written}/{path}", f"{target}/{path}"
            is_free = self._can_merge(source, destination) or not os.path.lexists(destination)
            return is_free and not self._stays(path.partition("/")[0])

        for link in links:
            with contextlib.suppress(OSError):
                _make_relative(link, kept, written, keeps_its_path)
            yield
        paths = [entry.name for entry in (yield from _listed(written)) if not self._stays(entry.name)]
        for path in paths:  # The list grows meanwhile.
            if self._can_merge(f"{written}/{path}", f"{target}/{path}"):
                paths += [f"{path}/{entry.name}" for entry in (yield from _listed(f"{written}/{path}"))]
            else:
                with contextlib.suppress(OSError):  # The other entries are still moved, and `lost_files` has this one.
                    self._move(path, written, target)
            yield

    def unmoved_files(self) -> Iterator[str]:
        """Yields the files that a running command has written so far, by the paths that `keep` will give them."""
        written, target = self._source_and_target()
        if not (self._changes.kept_directory() and self._changes.is_plain_directory(written)):
            return
        entries = [entry for entry in entries_of(written) if not self._stays(entry.name)]
        for entry in entries:  # The list grows meanwhile.
            if entry.is_file(follow_symlinks=False):
                yield os.path.relpath(target + entry.path.removeprefix(written), self._changes.scratch)
            elif entry.is_dir(follow_symlinks=False) and not entry.path.endswith(_BYTECODE):
                entries += entries_of(entry.path)

    def set_aside_warning(self) -> str:
        """Returns the warning for the files that `keep` could not give their own paths; empty if there are none."""
        if not self._set_aside:
            return ""
        directory, names = self._changes.kept_directory(), first_names(sorted(self._set_aside))
        return (
            f"the task has written in the image's {directory}, under names that its scratch directory has too; so "
            f"these are in {_REST}/ there, and a checkpoint or --output keeps what was there: {names}"
        )

    def has_split_state(self) -> bool:
        """Returns whether a task that can resume has set files aside. Its next attempt would get their namesakes."""
        return bool(self._apart and self._set_aside)

    def _source_and_target(self) -> tuple[str, str]:
        """Returns the directory that has the written files, and the one of the task to which they move."""
        changes = self._changes
        kept, in_project = changes.kept_directory(), changes.project_directory()
        # A directory of the image that has the project's subdirectory stands for the project's top.
        start = changes.linked_directory() or ("" if changes.image_has(f"{kept}/{in_project}") else in_project)
        return os.path.normpath(changes.upper + kept), os.path.normpath(f"{changes.scratch}/{start}")

    def _stays(self, name: str) -> bool:
        """Returns whether a top-level entry is left in the image, as a possible secret or a part of the system."""
        changes, kept = self._changes, self._changes.kept_directory()
        if name.startswith(".") and kept == changes.home():  # Programs store logins there, as in `.netrc`.
            return True
        if kept != "/":
            return False
        is_of_image = not changes.linked_directory() and os.path.isdir(f"{changes.lower}/{name}")
        return name in NOT_OF_APPLICATION or is_of_image

    def _can_merge(self, written: str, taken: str) -> bool:
        """Returns whether the entries of a written directory can join those of a directory of the task.

        A checkpoint takes none: the task did not see its files from there, so two states would be mixed.
        """
        if not (self._changes.is_plain_directory(taken) and self._changes.is_plain_directory(written)):
            return False
        return taken != self._apart and all(os.access(one, os.R_OK | os.W_OK | os.X_OK) for one in (written, taken))

    def _move(self, path: str, written: str, target: str) -> None:
        """Moves the entry at a relative path to another directory, or below its `_REST`. Errors: OSError.

        Nothing is replaced, not even an untouched input: the task may have meant to append to that, and the overlay
        counts a large file of the image as written after a mere `chmod`.
        """
        source, destination = f"{written}/{path}", f"{target}/{path}"
        is_taken = os.path.lexists(destination)
        if is_taken:
            if _is_only_placeholder(source, path):
                return
            destination = target
            for name in (_REST, *path.split("/")[:-1]):
                destination += f"/{name}"
                if not self._changes.is_plain_directory(destination):
                    os.mkdir(destination)  # This fails if a link or a file is in the way.
            destination += f"/{os.path.basename(path)}"
            if os.path.lexists(destination):
                return
        with _writable(os.path.dirname(source)), _writable(source):  # A directory's `..` changes too.
            os.rename(source, destination)
        if is_taken:
            self._set_aside.append(path)


def _is_only_placeholder(entry: str, path: str) -> bool:
    """Returns whether an entry is an empty directory, or a link to its namesake elsewhere. Errors: OSError."""
    if os.path.islink(entry):
        target = os.path.normpath(os.readlink(entry))  # as after `ln -s $DEPALMA_CHECKPOINT`
        return os.path.isabs(target) and target.endswith(f"/{path}")
    return os.path.isdir(entry) and not os.listdir(entry)


@contextlib.contextmanager
def _writable(path: str) -> Iterator[None]:
    """Lets a directory be changed although the task has made it read-only. Other entries stay as they are."""
    mode = os.lstat(path).st_mode
    if not stat.S_ISDIR(mode) or mode & stat.S_IWUSR:
        yield
        return
    # It may have another path afterwards. O_PATH needs no permission to read it, but rules out `fchmod`.
    directory = os.open(path, os.O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW)
    opened = f"/proc/self/fd/{directory}"
    try:
        os.chmod(opened, mode | stat.S_IWUSR)
        yield
    finally:
        with contextlib.suppress(OSError):
            os.chmod(opened, mode)
        os.close(directory)


def _remove_links(of_image: str, directory: str) -> Iterator[None]:
    """Removes the launcher's links from a directory to the entries of a directory of the image."""
    for entry in (yield from _listed(directory)):
        with contextlib.suppress(OSError):
            if entry.is_symlink() and os.readlink(entry.path) == os.path.join(of_image, entry.name):
                os.unlink(entry.path)
        yield


def _prune(top: str, of_image: str) -> Generator[None, None, list[str]]:
    """Removes marks of deleted files, bytecode, mount points, and mere copies of the files in `of_image`.

    Returns the symbolic links.
    """
    directories, links, emptied = [top], [], set()
    for directory in directories:  # The list grows meanwhile.
        for entry in (yield from _listed(directory)):
            with contextlib.suppress(OSError):
                if entry.is_symlink():
                    links.append(entry.path)
                elif entry.is_dir():
                    directories.append(entry.path)
                elif directory.endswith(_BYTECODE) or _marks_deletion(entry):
                    with _writable(directory):
                        os.unlink(entry.path)
                elif _is_mere_copy(entry.path, of_image + entry.path.removeprefix(top)):
                    with _writable(directory):
                        os.unlink(entry.path)
                    emptied.add(directory)
            yield
        yield
    for directory in reversed(directories[1:]):
        with contextlib.suppress(OSError):  # It is not empty.
            is_mount_point = os.lstat(directory).st_mtime == MOUNT_POINT_TIME
            if is_mount_point or directory.endswith(_BYTECODE) or directory in emptied:
                with _writable(os.path.dirname(directory)):
                    os.rmdir(directory)
                emptied.add(os.path.dirname(directory))
        yield
    return links


def _make_relative(link: str, of_image: str, written: str, is_moved: Callable[[str], bool]) -> None:
    """Makes an absolute link relative if its target moves out of the image with it. Errors: OSError."""
    target = os.readlink(link)
    if not os.path.isabs(target):
        return
    below = os.path.relpath(target, of_image)
    if below.partition("/")[0] != ".." and is_moved(below) and os.path.lexists(f"{written}/{below}"):
        # The new link is made first, so that a full disk leaves the old one.
        directory = os.path.dirname(link)
        with _writable(directory):
            os.symlink(os.path.relpath(f"{written}/{below}", directory), f"{directory}/{_NEW_LINK}")
            os.replace(f"{directory}/{_NEW_LINK}", link)


def _is_mere_copy(path: str, original: str) -> bool:
    """Returns whether the overlay has copied a small file only for a `chmod` or an open. Errors: OSError."""
    # Behind a link of the image, the overlay would have copied the file to another path.
    if not os.path.lexists(original) or os.path.realpath(original) != original:
        return False
    new, old = os.lstat(path), os.lstat(original)
    looks_same = (new.st_size, new.st_mtime_ns) == (old.st_size, old.st_mtime_ns)
    is_comparable = stat.S_ISREG(new.st_mode) and stat.S_ISREG(old.st_mode) and new.st_size <= _MOST_COMPARED_BYTES
    if not (looks_same and is_comparable):
        return False
    with open(path, "rb") as copy, open(original, "rb") as file:
        return copy.read() == file.read()


def _marks_deletion(entry: os.DirEntry[str]) -> bool:
    """Returns whether an entry is a whiteout: the character device by which overlayfs marks a deleted file."""
    return not entry.is_file(follow_symlinks=False) and stat.S_ISCHR(os.lstat(entry.path).st_mode)


def _listed(directory: str) -> Generator[None, None, list[os.DirEntry[str]]]:
    """Returns all entries of a directory, yielding after each. Callers that change it while reading could skip some."""
    found = []
    for entry in entries_of(directory):
        found.append(entry)
        yield
    return found
