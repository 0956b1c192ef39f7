"""Holds the input files of attempts before they start, and their scratch directories after they have ended.

```
staged/JOB.TASK.ATTEMPT         its inputs, unpacked; becomes its scratch directory
staged/JOB.TASK.ATTEMPT.done    its scratch directory after it has ended, unless it is empty
staged/JOB.TASK.ATTEMPT.outputs the archive of its output files, until the store has taken it
```
"""

from __future__ import annotations

import contextlib
import os
import re
import tempfile
import time
from collections.abc import Container, Iterable
from pathlib import Path
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from depalma.agent.checkpoints.directory import FileState
from depalma.agent.files import leftover_files
from depalma.agent.files.agent_directory import remove_tree
from depalma.agent.monitor import scratch_links
from depalma.archive import ArchiveError
from depalma.files import merging, task_files
from depalma.model import AttemptRef
from depalma.model.working_directory import DirectoryReport

#: The input with the script of a job, which is always at the top of the scratch directory.
_SCRIPT = ".depalma"


class OutputsOfJob(NamedTuple):
    """An archive with output files of another job, and the directory for them."""

    job: int
    archive: Path
    directory: str


class InputFiles(Struct, kw_only=True):
    """What a scratch directory is made of."""

    source: Path | None = None  #: a project's snapshot, which is copied; the others replace what it has
    start_in: str = ""  #: the directory of the snapshot in which the task starts, and finds the others
    inputs: Path | None = None  #: an archive
    job_outputs: list[OutputsOfJob] = []
    data_sets: dict[str, Path] = {}


class StagingDirectory:
    """The directory `staged`. All methods block, and are to be called in a thread."""

    def __init__(self, root: Path, limit_bytes: int, *, in_use: bool = False) -> None:
        self._root = root / "staged"
        self._output = root / "output"
        #: A regular expression for where tasks have their scratch directories, in sandboxes and outside of them.
        tops = "|".join(map(re.escape, (str(root), os.path.realpath(root), scratch_links.TOP)))
        self._scratch = f"({tops})(/[^/]+/[^/]+/work)?/scratch/[^/]+"
        self._elsewhere: dict[AttemptRef, set[tuple[str, int, int]]] = {}  #: `_version` of its inputs and outputs
        self._committed: dict[AttemptRef, set[tuple[str, int, int]]] = {}  #: likewise, of its last checkpoint
        self._outputs: dict[AttemptRef, set[tuple[str, int, int]]] = {}  #: likewise, of outputs not yet stored
        self._with_source: set[AttemptRef] = set()
        self.kept_bytes = 0  #: of all files that attempts have left
        self._limit_bytes = limit_bytes
        if not in_use:  # by the commands of an earlier agent
            remove_tree(self._root)
        self._root.mkdir(mode=0o700, parents=True, exist_ok=True)

    def place_files(self, files: InputFiles, ref: AttemptRef) -> None:
        """Makes the scratch directory of an attempt. Errors: ArchiveError, OSError."""
        target = self._root / name_of(ref)
        remove_tree(target)
        with tempfile.TemporaryDirectory(prefix=".", dir=self._root) as name:
            building = Path(name)
            _gather(files, building / "given", building / "next")
            if files.source is not None:
                _copy_writable(str(files.source), f"{building}/scratch")
                self._with_source.add(ref)
            merging.merge(building / "given", building / "scratch")
            (building / "scratch").rename(target)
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

    def pack_outputs(self, ref: AttemptRef, globs: tuple[str, ...], *, any_size: bool = True) -> Path | None:
        """Returns a new archive of an attempt's outputs; None if nothing matches. Errors: ArchiveError, OSError.

        `any_size` is False while the cluster has machines of releases before 0.4, which know only small blobs.
        """
        directory = self.ended(ref)
        directory.mkdir(mode=0o700, exist_ok=True)  # if it wrote nothing; missing outputs are reported below
        members = task_files.output_members(directory, globs, self._scratch)
        if not members:
            return None
        # Here `sweep` removes it if it is not taken.
        archive = self._root / f"{name_of(ref)}.outputs"
        try:
            with open(archive, "wb") as file:
                task_files.write_archive(members, file, os.path.realpath(directory))
            if not any_size and archive.stat().st_size > self._limit_bytes:
                raise ArchiveError(f"packed, the files have more than {self._limit_bytes} bytes (max_blob_bytes)")
        except BaseException:
            archive.unlink(missing_ok=True)  # at once, since the disk may be full
            raise
        self._outputs[ref] = {_version(name, os.lstat(directory / name)) for name, _ in members}
        return archive

    def note_outputs_stored(self, ref: AttemptRef) -> None:
        """Notes that the cluster has that archive. Otherwise its files are kept here, as leftover files."""
        self._elsewhere.setdefault(ref, set()).update(self._outputs.pop(ref, ()))

    def keep_rest(self, ref: AttemptRef, known: DirectoryReport, globs: tuple[str, ...] = ()) -> DirectoryReport:
        """Keeps the files of an ended attempt that are neither stored nor inputs. `globs` name its outputs."""
        found = self._clear(ref, self._named_files(ref, globs))
        return replace(found, in_submit_dir=known.in_submit_dir, disk_bytes=max(known.disk_bytes, found.disk_bytes))

    def _named_files(self, ref: AttemptRef, globs: tuple[str, ...]) -> set[str]:
        names: set[str] = set()
        for glob in globs:
            with contextlib.suppress(ArchiveError, OSError):  # A task that was cut short has not written them all.
                names.update(name for name, _ in task_files.output_members(self.ended(ref), [glob], self._scratch))
        return names

    def _clear(self, ref: AttemptRef, named: set[str]) -> DirectoryReport:
        directory = self.ended(ref)
        committed = {version for version in self._committed.pop(ref, ()) if version[0] not in named}
        elsewhere = self._elsewhere.pop(ref, set()) | committed
        target = leftover_files.directory_of(self._output, ref)
        has_source = ref in self._with_source
        self._with_source.discard(ref)

        def is_unwanted(entry: leftover_files.Entry) -> bool:
            is_compiled_source = has_source and "__pycache__" in entry.name.split("/")
            return is_compiled_source or _version(entry.name, entry.status) in elsewhere

        found = leftover_files.keep(str(directory), target, is_unwanted, self._scratch, named)
        self.kept_bytes += found.files_bytes
        _remove(directory)
        return found

    def sweep(self, live: Container[AttemptRef]) -> None:
        """Removes the files of attempts that are not here any more.

        Other names are of inputs that another thread is unpacking: they get their name when they are complete.
        """
        for ref in [*self._elsewhere, *self._committed, *self._outputs, *self._with_source]:
            if ref not in live:
                self._elsewhere.pop(ref, None)
                self._committed.pop(ref, None)
                self._outputs.pop(ref, None)
                self._with_source.discard(ref)
        try:
            directories = list(self._root.iterdir())
        except OSError:  # a failed disk, which the health checks report
            return
        for directory in directories:
            words = directory.name.removesuffix(".done").removesuffix(".outputs").split(".")
            if len(words) != 3 or not all(word.isdecimal() for word in words):
                continue
            if (int(words[0]), int(words[1]), int(words[2])) not in live:
                _remove(directory)


def _gather(files: InputFiles, top: Path, spare: Path) -> None:
    """Makes the directory `top` with all but the source, by way of the unused path `spare`.

    Each archive is unpacked by itself and then merged, so that none is written through a link of another.
    """
    start = top / files.start_in
    if files.inputs is None:
        start.mkdir(parents=True)
    else:
        task_files.unpack(files.inputs, start)
        if files.start_in and os.path.lexists(start / _SCRIPT):
            (start / _SCRIPT).rename(top / _SCRIPT)
    for job, archive, directory in files.job_outputs:
        task_files.unpack(archive, spare / directory)
        in_the_way = next(merging.conflicts(spare, start), None)
        if in_the_way is not None:
            name = str(in_the_way.relative_to(start))
            raise ArchiveError(f"job {job} and another input both have {name!r}; keep them apart with job:{job}=NAME")
        merging.merge(spare, start)
    for name, tree in files.data_sets.items():
        if os.path.lexists(start / name):
            raise ArchiveError(f"{name!r} is both an input and a data set")
        (start / name).symlink_to(tree)


def _copy_writable(source: str, target: str) -> None:
    os.mkdir(target)
    with os.scandir(source) as children:
        for child in children:
            copy = f"{target}/{child.name}"
            if child.is_symlink():
                os.symlink(os.readlink(child), copy)
            elif child.is_dir():
                _copy_writable(child.path, copy)
            else:
                status = child.stat()
                with (
                    open(child, "rb", buffering=0) as reading,
                    open(os.open(copy, os.O_WRONLY | os.O_CREAT, status.st_mode | 0o200), "wb", buffering=0) as writing,
                ):
                    while os.sendfile(writing.fileno(), reading.fileno(), None, status.st_size):
                        pass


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
