"""Holds the input files of attempts before they start, and their scratch directories after they have ended.

```
staged/JOB.TASK.ATTEMPT         its inputs, unpacked; becomes its scratch directory
staged/JOB.TASK.ATTEMPT.done    its scratch directory after it has ended, unless it is empty
```
"""

from __future__ import annotations

import contextlib
import os
import re
import time
from collections.abc import Container, Iterable
from pathlib import Path

from msgspec.structs import replace

from depalma.agent.checkpoints.directory import FileState
from depalma.agent.files import leftover_files
from depalma.agent.files.agent_directory import remove_tree
from depalma.archive import ArchiveError
from depalma.files import task_files
from depalma.model import AttemptRef, Payload
from depalma.model.working_directory import DirectoryReport


class StagingDirectory:
    """The directory `staged`. All methods block, and are to be called in a thread."""

    def __init__(self, root: Path, limit_bytes: int, *, in_use: bool = False) -> None:
        self._root = root / "staged"
        self._output = root / "output"
        #: A regular expression for where tasks have their scratch directories, in sandboxes and outside of them.
        self._scratch = (
            f"({re.escape(str(root))}|{re.escape(os.path.realpath(root))})(/[^/]+/[^/]+/work)?/scratch/[^/]+"
        )
        self._elsewhere: dict[AttemptRef, set[tuple[str, int, int]]] = {}  #: `_version` of its inputs and outputs
        self._committed: dict[AttemptRef, set[tuple[str, int, int]]] = {}  #: likewise, of its last checkpoint
        self.kept_bytes = 0  #: of all files that attempts have left
        self._out = root / "blobs" / "out"
        self._limit_bytes = limit_bytes
        if not in_use:  # by the commands of an earlier agent
            remove_tree(self._root)
        self._root.mkdir(mode=0o700, parents=True, exist_ok=True)

    def place(self, archive: Path, ref: AttemptRef) -> None:
        """Unpacks the inputs of an attempt. Errors: ArchiveError, OSError."""
        target = self._root / name_of(ref)
        remove_tree(target)
        task_files.unpack(archive, target)
        target.chmod(0o700)
        inputs, before = self._elsewhere.setdefault(ref, set()), time.time() - 1
        for entry in leftover_files.entries(str(target), str(target)):
            # Otherwise a change within the same tick of the clock would not show.
            os.utime(entry.path, (before, before), follow_symlinks=False)
            inputs.add(_version(entry.name, os.lstat(entry.path)))

    def place_checkpoint(self, archive: Path | None, ref: AttemptRef, name: str) -> None:
        """Makes the checkpoint directory, after the inputs. Errors: ArchiveError, OSError.

        Inputs of the same name are what the task begins with; a committed version replaces them.
        """
        scratch = self._root / name_of(ref)
        scratch.mkdir(mode=0o700, exist_ok=True)
        target = scratch / name
        if target.resolve() != scratch.resolve() / name or any(path.is_file() for path in (target, *target.parents)):
            raise ArchiveError(f"the checkpoint directory {name!r} cannot be made: an input is in its way")
        target.mkdir(parents=True, exist_ok=True)
        if archive is not None:
            remove_tree(target)
            task_files.unpack(archive, target)
            found = leftover_files.entries(str(target), str(target), f"{name}/")
            self._committed[ref] = {_version(entry.name, entry.status) for entry in found}

    def note_committed(self, ref: AttemptRef, name: str, files: Iterable[FileState]) -> None:
        """Notes the files of the last checkpoint, which need not be kept as leftover files."""
        self._committed[ref] = _versions(name, files)

    def is_committed(self, ref: AttemptRef, name: str, files: Iterable[FileState]) -> bool:
        """Returns whether these are the files of the version that an attempt has got, or has committed last."""
        return self._committed.get(ref) == _versions(name, files)

    def ended(self, ref: AttemptRef) -> Path:
        """Returns the scratch directory of an attempt that has ended."""
        return self._root / f"{name_of(ref)}.done"

    def collect(self, ref: AttemptRef, globs: tuple[str, ...]) -> Payload | None:
        """Packs the outputs of an attempt, to be uploaded; None if nothing matches. Errors: ArchiveError, OSError."""
        directory = self.ended(ref)
        directory.mkdir(mode=0o700, exist_ok=True)  # if it wrote nothing; missing outputs are reported below
        part = self._out / f"{name_of(ref)}.part"
        try:
            members = task_files.output_members(directory, globs, self._scratch)
            if not members:
                return None
            with open(part, "wb") as file:
                digest, size_bytes = task_files.pack(members, file, self._limit_bytes, os.path.realpath(directory))
            os.rename(part, self._out / digest)
            self._elsewhere.setdefault(ref, set()).update(
                _version(name, os.lstat(directory / name)) for name, _ in members
            )
            return Payload(digest=digest, size_bytes=size_bytes)
        finally:
            part.unlink(missing_ok=True)

    def keep_rest(self, ref: AttemptRef, known: DirectoryReport) -> DirectoryReport:
        """Keeps the files of an ended attempt that are neither outputs nor unchanged inputs."""
        found = self._clear(ref)
        return replace(found, in_submit_dir=known.in_submit_dir, disk_bytes=max(known.disk_bytes, found.disk_bytes))

    def _clear(self, ref: AttemptRef) -> DirectoryReport:
        directory = self.ended(ref)
        elsewhere = self._elsewhere.pop(ref, set()) | self._committed.pop(ref, set())
        target = leftover_files.directory_of(self._output, ref)
        found = leftover_files.keep(
            str(directory), target, lambda entry: _version(entry.name, entry.status) in elsewhere, self._scratch
        )
        self.kept_bytes += found.files_bytes
        _remove(directory)
        return found

    def sweep(self, live: Container[AttemptRef]) -> None:
        """Removes the files of attempts that are not here any more.

        Other names are of inputs that another thread is unpacking: they get their name when they are complete.
        """
        for ref in [*self._elsewhere, *self._committed]:
            if ref not in live:
                self._elsewhere.pop(ref, None)
                self._committed.pop(ref, None)
        try:
            directories = list(self._root.iterdir())
        except OSError:  # a failed disk, which the health checks report
            return
        for directory in directories:
            words = directory.name.removesuffix(".done").split(".")
            if len(words) != 3 or not all(word.isdecimal() for word in words):
                continue
            if (int(words[0]), int(words[1]), int(words[2])) not in live:
                _remove(directory)


def _remove(directory: Path) -> None:
    remove_tree(directory)
    with contextlib.suppress(OSError):  # a task has put a file or a link in the place of its directory
        directory.unlink()


def _version(name: str, status: os.stat_result) -> tuple[str, int, int]:
    return name, status.st_size, status.st_mtime_ns


def _versions(directory: str, files: Iterable[FileState]) -> set[tuple[str, int, int]]:
    return {(f"{directory}/{file.name}", file.size_bytes, file.modified_ns) for file in files}


def name_of(ref: AttemptRef) -> str:
    """Returns `42.7.1`."""
    return ".".join(map(str, ref))
