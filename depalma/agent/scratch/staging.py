"""Holds the input files of attempts before they start, and their scratch directories after they have ended.

```
staged/JOB.TASK.ATTEMPT         its inputs, unpacked; becomes its scratch directory
staged/JOB.TASK.ATTEMPT.given   JSON: the `_Version` of each input, also for an agent that takes the attempt over
staged/JOB.TASK.ATTEMPT.named   JSON: the patterns of its outputs, in case it is interrupted
staged/JOB.TASK.ATTEMPT.done    its scratch directory after it has ended, unless it is empty
staged/JOB.TASK.ATTEMPT.outputs the archive of its output files, until the store has taken it
staged/JOB.TASK.ATTEMPT.rest    what is left of its scratch directory when all that matters is stored or kept
```
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import tempfile
import threading
from collections.abc import Callable, Container, Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from depalma.agent.directory import scratch_walk
from depalma.agent.directory.agent_directory import move, remove_recursively
from depalma.agent.leftovers import leftover_files, live_files
from depalma.agent.monitor import scratch_links
from depalma.agent.monitor.stray_files import SCRATCH_NAME
from depalma.agent.scratch import content_hashes
from depalma.agent.scratch.checkpoint_directory import (
    CheckpointDirectory,
    FileState,
    Modes,
    Survey,
    listing_of,
    modes_of,
)
from depalma.agent.scratch.scratch_layout import InputFiles, ScratchLayout, remove_entry, restore_links
from depalma.common.files import merging, task_files, walker
from depalma.common.files.task_files import Hashes
from depalma.common.files.walker import Found
from depalma.errors import ArchiveError
from depalma.model import AttemptRef
from depalma.model.data.checkpoints import OUTPUTS_DIRECTORY
from depalma.model.data.working_directory import DirectoryReport

#: The name, size, time of change and inode of a file. Most writes change one of them, and hashes show the others.
_Version = tuple[str, int, int, int]


class _Given(NamedTuple):
    """What an attempt has started with, apart from its checkpoint."""

    versions: set[_Version]
    has_project_files: bool

    def includes(self, found: Found) -> bool:
        """Returns whether an entry is unchanged, or is what Python has compiled from the snapshot."""
        return _version(found) in self.versions or (self.has_project_files and "__pycache__" in found.name.split("/"))

    def without(self, names: Container[str]) -> _Given:
        """Returns the rest, if the files of these names may have changed."""
        return self._replace(versions={version for version in self.versions if version[0] not in names})


class _Ended(NamedTuple):
    """What an ended attempt has in its directory. The paths of the entries are no longer valid."""

    entries: list[Found]
    given: _Given  #: without the inputs whose contents it has changed


class _Committed(NamedTuple):
    """The files of an attempt's last checkpoint."""

    directory: str
    versions: set[_Version]
    hashes: Hashes  #: of the files that the task may have written to since, by their names within `directory`
    modes: Modes = frozenset()


_NOTHING_COMMITTED = _Committed("", set(), {})


class StagingDirectory:
    """The directory `staged`. All methods block, and are to be called in a thread."""

    def __init__(self, root: Path, *, in_use: bool = False) -> None:
        self._root = root / "staged"
        self._real_root = os.path.realpath(self._root)
        self._output = root / "output"
        #: A regular expression for where tasks have their scratch directories, in sandboxes and outside of them.
        roots = "|".join(map(re.escape, (str(root), os.path.realpath(root))))
        in_slot = rf"({roots})(/[^/]+/[^/]+/work)?/scratch/[^/]+(/{SCRATCH_NAME}(\.project)?)?"
        self._scratch = f"{in_slot}|{re.escape(scratch_links.DIRECTORY)}/[^/]+"
        self._committed: dict[AttemptRef, _Committed] = {}
        self._input_hashes: dict[AttemptRef, Hashes] = {}  #: to detect writes that leave size and time unchanged
        self._ended: dict[AttemptRef, _Ended] = {}
        self._packed: dict[AttemptRef, set[_Version]] = {}  #: outputs that the cluster does not have yet
        self._stored: dict[AttemptRef, set[_Version]] = {}  #: outputs that it has
        self.kept_bytes = 0  #: of all files that attempts have left
        self._clearing: set[AttemptRef] = set()  #: attempts for which `keep_rest` or `remove_rest` is running
        self._keeping_interrupted = threading.Lock()
        if not in_use:  # by the commands of an earlier agent
            self.sweep(())
            remove_recursively(self._root)
        self._root.mkdir(mode=0o700, parents=True, exist_ok=True)

    def unused_path(self) -> Path:
        """Returns a path that `sweep` leaves alone, for files on their way to a scratch directory. Does not block."""
        return self._root / f".{os.urandom(8).hex()}"

    def place_files(self, files: InputFiles, ref: AttemptRef) -> None:
        """Makes the scratch directory of an attempt. Errors: ArchiveError, OSError."""
        target = self._root / name_of(ref)
        top, spare = self.unused_path(), self.unused_path()
        try:
            ScratchLayout(files, top, spare).build()
            remove_entry(target)
            top.rename(target)
        except BaseException:
            remove_entry(top)
            remove_entry(spare)
            raise
        target.chmod(0o700)
        entries, snapshot = list(walker.walk(str(target))), files.source
        # Unlike msgspec, `json` can hold names that are not UTF-8.
        self._given_file(ref).write_bytes(json.dumps([list(map(_version, entries)), snapshot is not None]).encode())
        # The files of a project are not hashed: reading thousands of them twice would slow every short task.
        inputs = (one for one in entries if not (snapshot and os.path.lexists(f"{snapshot}/{one.name}")))
        self._input_hashes[ref] = content_hashes.of_files(inputs)

    def _given_file(self, ref: AttemptRef) -> Path:
        return self._root / f"{name_of(ref)}.given"

    def _given(self, ref: AttemptRef) -> _Given:
        """Reads which input files an attempt has started with, to tell them from the files that it has written."""
        try:
            versions, has_project_files = json.loads(self._given_file(ref).read_bytes())
        except (OSError, ValueError):  # The attempt has no inputs.
            return _Given(set(), has_project_files=False)
        return _Given(set(map(tuple, versions)), has_project_files)

    def _look_at_end(self, ref: AttemptRef) -> _Ended:
        """Walks an ended attempt's directory, compares its inputs, and notes both for `_clear`. Errors: OSError."""
        given, hashes, entries = self._given(ref), self._input_hashes.get(ref, {}), []

        def seeming_inputs() -> Iterator[Found]:
            for found in scratch_walk.readable(str(self.ended(ref))):
                entries.append(found)
                if found.name in hashes and _version(found) in given.versions:
                    yield found

        rewritten = dict(hashes.items() - content_hashes.of_files(seeming_inputs()).items())
        ended = _Ended(entries, given.without(rewritten))
        if entries:  # An empty directory is not cleared.
            self._ended[ref] = ended
        return ended

    def _rewritten(self, ref: AttemptRef, hashes: Hashes, versions: set[_Version]) -> set[str]:
        """Returns the hashed files that an ended attempt has changed. Only those that look unchanged are read."""
        entries = (found for found in scratch_walk.readable(str(self.ended(ref))) if _version(found) in versions)
        try:
            return content_hashes.changed(hashes, entries)
        except OSError:  # The task has left no directory.
            return set(hashes)

    def place_version(
        self, own: list[Path], foreign: list[Path], ref: AttemptRef, name: str, *, with_outputs: bool
    ) -> None:
        """Puts a version into the scratch directory that `place_files` has made. Errors: ArchiveError, OSError.

        `name` is the checkpoint directory. Of the archives, those of other ranks are `foreign`, and a later one wins.
        A version `with_outputs` is the task's own, and any other is inherited.
        """
        scratch = self._root / name_of(ref)
        target = scratch / name
        with tempfile.TemporaryDirectory(prefix=".", dir=self._root) as spare:
            former, unpacked = target.rename(Path(spare, "former")), Path(spare, "unpacked")
            for archive in foreign:
                task_files.unpack(archive, unpacked)
                merging.add_newer(unpacked, target)
            if foreign:  # From now on they count as inputs.
                self._add_given(ref, walker.walk(str(target), prefix=f"{name}/"))
            for archive in own:
                task_files.unpack(archive, unpacked, is_whole_version=with_outputs)
                if (outputs := unpacked / OUTPUTS_DIRECTORY).is_dir() and not outputs.is_symlink():
                    merging.add_newer(outputs, scratch)  # They are no inputs, and so stay among the task's outputs.
                merging.add_newer(unpacked, target)
            is_given, entries = self.was_given(ref), list(walker.walk(str(target)))
            files = [found for found in entries if not is_given(found._replace(name=f"{name}/{found.name}"))]
            versions = _versions(name, listing_of(files))
            self._committed[ref] = _Committed(name, versions, content_hashes.of_files(files), modes_of(entries))
            restore_links(former, target, is_own=with_outputs)

    def _add_given(self, ref: AttemptRef, entries: Iterable[Found]) -> None:
        given = self._given(ref)
        self._given_file(ref).write_text(
            json.dumps([[*given.versions, *map(_version, entries)], given.has_project_files])
        )

    def was_given(self, ref: AttemptRef) -> Callable[[Found], bool]:
        """Returns a function that tells the entries which an attempt has got, and not changed."""
        return self._given(ref).includes

    def outputs_so_far(
        self, ref: AttemptRef, scratch: str, globs: tuple[str, ...], checkpoint: str
    ) -> dict[str, Found]:
        """Returns the named outputs that an attempt has written outside its checkpoint directory.

        Errors: ArchiveError, OSError.
        """
        if not globs:
            return {}
        outputs = task_files.Outputs(scratch, scratch_walk.readable(scratch), self._scratch, self.was_given(ref))
        outputs.add_matching(globs)
        outputs.check_whole()
        return {name: found for name, found in outputs.members.items() if not f"{name}/".startswith(f"{checkpoint}/")}

    def note_committed(self, ref: AttemptRef, name: str, survey: Survey, hashes: Hashes) -> None:
        """Notes the files of the last checkpoint, which need not be kept as leftover files. Does not block."""
        self._committed[ref] = _Committed(name, _versions(name, survey.files), hashes, survey.modes)

    def known_hashes(self, ref: AttemptRef, files: Iterable[FileState]) -> Hashes:
        """Returns the hashes that the last checkpoint has for those of these files that look unchanged."""
        last = self._committed.get(ref, _NOTHING_COMMITTED)
        unchanged = (name for name, *rest in files if (f"{last.directory}/{name}", *rest) in last.versions)
        return {name: last.hashes[name] for name in unchanged if name in last.hashes}

    def note_changed(self, ref: AttemptRef) -> None:
        """Makes all files count as changed, which spares further comparisons. Does not block."""
        self._committed[ref] = _Committed(self._committed.get(ref, _NOTHING_COMMITTED).directory, set(), {})

    def note_verified(self, ref: AttemptRef) -> None:
        """Notes that an ended attempt has no uncommitted files, so that they are not read again. Does not block."""
        self._committed[ref] = self._committed.get(ref, _NOTHING_COMMITTED)._replace(hashes={})

    def has_committed_files(self, ref: AttemptRef) -> bool:
        """Returns whether the version that an attempt got or made last has files of its own."""
        return bool(self._committed.get(ref, _NOTHING_COMMITTED).versions)

    def looks_committed(self, ref: AttemptRef, name: str, files: Iterable[FileState]) -> bool:
        """Returns whether names, sizes and times are those of the version that an attempt got or committed last."""
        committed = self._committed.get(ref)
        return committed is not None and committed.versions == _versions(name, files)

    def is_committed(self, ref: AttemptRef, directory: CheckpointDirectory, files: Iterable[FileState]) -> bool:
        """Returns whether the files equal the attempt's last checkpoint, in contents too. Errors: CheckpointFailed."""
        hashes = self._committed.get(ref, _NOTHING_COMMITTED).hashes
        return self.looks_committed(ref, directory.name, files) and not directory.changed_contents(hashes)

    def has_new_modes(self, ref: AttemptRef, modes: Modes) -> bool:
        """Returns whether subdirectories or modes differ from the last checkpoint's. Does not block."""
        return modes != self._committed.get(ref, _NOTHING_COMMITTED).modes

    def ended(self, ref: AttemptRef) -> Path:
        """Returns the scratch directory of an attempt that has ended."""
        return self._root / f"{name_of(ref)}.done"

    def pack_outputs(self, ref: AttemptRef, globs: tuple[str, ...]) -> Path | None:
        """Makes an archive of an attempt's outputs; none if nothing matches. Errors: ArchiveError, OSError."""
        directory = self.ended(ref)
        directory.mkdir(mode=0o700, exist_ok=True)  # if it wrote nothing; missing outputs are reported below
        outputs = self._outputs(ref, globs)
        outputs.check_whole()
        outputs.check_named(globs)
        members = outputs.members
        if not members:
            return None
        # Here `sweep` removes it if it is not taken.
        archive = self._root / f"{name_of(ref)}.outputs"
        try:
            with open(archive, "wb") as file:
                task_files.write_archive(members.items(), file, f"{self._real_root}/{directory.name}")
        except BaseException:
            archive.unlink(missing_ok=True)  # at once, since the disk may be full
            raise
        self._packed[ref] = set(map(_version, members.values()))
        return archive

    def _outputs(self, ref: AttemptRef, globs: tuple[str, ...]) -> task_files.Outputs:
        """Returns the selection of an ended attempt's files that its job's output patterns name."""
        entries, given = self._look_at_end(ref)
        outputs = task_files.Outputs(str(self.ended(ref)), entries, self._scratch, given.includes)
        outputs.add_matching(globs)
        return outputs

    def pack_left_files(self, ref: AttemptRef) -> Path:
        """Makes an archive of what `keep_rest` has kept, for a job with `keep`. Errors: ArchiveError, OSError."""
        archive = self._root / f"{name_of(ref)}.outputs"
        place = Path(tempfile.mkdtemp(prefix=".", dir=self._root))
        try:
            leftover_files.restore(self._output, ref, place / "files", for_keep=True)
            leftover_files.write_archive(place / "files", place / "archive")
            return (place / "archive").rename(archive)
        except leftover_files.Incomplete as error:
            raise ArchiveError(str(error)) from error
        finally:
            remove_recursively(place)

    def has_left_files(self, ref: AttemptRef) -> bool:
        """Returns whether `keep_rest` has kept anything of an attempt, also under an earlier agent."""
        return (leftover_files.directory_of(self._output, ref) / "index").exists()

    def note_outputs_stored(self, ref: AttemptRef) -> None:
        """Notes that the cluster has an attempt's packed outputs, so that they need not be kept as leftover files."""
        self._stored[ref] = self._packed.pop(ref, set())

    def keep_rest(self, ref: AttemptRef, known: DirectoryReport, globs: tuple[str, ...] = ()) -> DirectoryReport:
        """Keeps the files of an ended attempt that are neither stored nor inputs. `globs` name its outputs.

        Call `remove_rest` next.
        """
        self._clearing.add(ref)
        try:
            found = self._clear(ref, self._named_files(ref, globs))
        finally:
            self._clearing.discard(ref)
        return replace(found, in_submit_dir=known.in_submit_dir, disk_bytes=max(known.disk_bytes, found.disk_bytes))

    def remove_rest(self, ref: AttemptRef) -> None:
        """Deletes what `keep_rest` has not kept. Many files take long, so the attempt is reported before this."""
        self._clearing.add(ref)
        try:
            remove_entry(self._root / f"{name_of(ref)}.rest")
        finally:
            self._clearing.discard(ref)

    def note_named(self, ref: AttemptRef, globs: tuple[str, ...]) -> None:
        """Writes down the patterns of an attempt's outputs for `keep_interrupted`. Errors: OSError."""
        if globs:
            (self._root / f"{name_of(ref)}.named").write_text(json.dumps(globs))

    def keep_interrupted(self, ref: AttemptRef) -> None:
        """Keeps the files of an attempt that has gone without `keep_rest`, if its directory is here."""
        index = leftover_files.directory_of(self._output, ref) / "index"
        with self._keeping_interrupted:
            if ref in self._clearing or os.path.lexists(index) or not os.path.lexists(self.ended(ref)):
                return
            try:
                globs = tuple(json.loads((self._root / f"{name_of(ref)}.named").read_bytes()))
            except (OSError, ValueError):
                globs = ()
            self._stored.pop(ref, None)  # No report names that archive, so the cluster will delete it.
            self._clear(ref, self._named_files(ref, globs))
            self.remove_rest(ref)

    def live_index(self, ref: AttemptRef, scratch: str, globs: tuple[str, ...]) -> bytes:
        """Returns the list of the files that a running attempt has written. Errors: OSError."""
        return live_files.index(scratch, globs, self._given(ref).includes, self._scratch)

    def _named_files(self, ref: AttemptRef, globs: tuple[str, ...]) -> set[str]:
        """Returns the names of an ended attempt's files that match its job's output patterns."""
        try:
            return set(self._outputs(ref, globs).members) if globs else set()
        except OSError:  # The task has left no directory.
            return set()

    def _clear(self, ref: AttemptRef, named: set[str]) -> DirectoryReport:
        """Keeps an ended attempt's leftover files, and puts the rest of its scratch directory aside.

        Unchanged inputs and stored outputs are not kept, and neither are committed checkpoint files that are not
        `named`.
        """
        directory = self.ended(ref)
        checkpoint = self._committed.pop(ref, _NOTHING_COMMITTED)
        hashes = {f"{checkpoint.directory}/{name}": digest for name, digest in checkpoint.hashes.items()}
        wanted = named | self._rewritten(ref, hashes, checkpoint.versions)
        committed = {version for version in checkpoint.versions if version[0] not in wanted}
        elsewhere = self._stored.pop(ref, set()) | committed
        with contextlib.suppress(OSError):  # The task has left no directory.
            if self._input_hashes.get(ref) and ref not in self._ended:
                self._look_at_end(ref)
        ended, hashed = self._ended.pop(ref, None), self._input_hashes.pop(ref, {})
        given = ended.given if ended else self._given(ref).without(hashed)

        def is_unwanted(entry: Found) -> bool:
            if entry.is_directory and entry.name == checkpoint.directory:  # A finished program may have emptied it.
                return not entry.problem
            return given.includes(entry) or _version(entry) in elsewhere

        if ended and all(map(is_unwanted, ended.entries)):
            blocks = sum(entry.status.st_blocks for entry in ended.entries if not entry.is_directory)
            found = DirectoryReport(disk_bytes=blocks * 512)
        else:
            target = leftover_files.directory_of(self._output, ref)
            found = leftover_files.keep(str(directory), target, is_unwanted, self._scratch, named)
            self.kept_bytes += leftover_files.kept_bytes(target)
        with contextlib.suppress(OSError):  # Under its old name, the rest would be taken for that of an interruption.
            move(str(directory), str(directory.with_suffix(".rest")))
        remove_entry(directory)  # if it could not be moved
        remove_entry(self._given_file(ref))
        return found

    def sweep(self, live: Container[AttemptRef]) -> None:
        """Clears away the attempts that are not here any more, and keeps what interrupted ones have written.

        Other names are of inputs that another thread is unpacking: they get their name when they are complete.
        """
        for versions in (self._committed, self._input_hashes, self._ended, self._packed, self._stored):
            for ref in list(versions):
                if ref not in live:
                    versions.pop(ref, None)
        try:
            directories = list(self._root.iterdir())
        except OSError:  # a failed disk, which the health checks report
            return
        for directory in directories:
            attempt = ref_of(re.sub(r"\.(done|outputs|given|named|rest)$", "", directory.name))
            if attempt is not None and attempt not in live and attempt not in self._clearing:
                self.keep_interrupted(attempt)
                remove_entry(directory)


def _version(found: Found) -> _Version:
    if found.is_directory:  # Only its contents tell whether the task has written anything.
        return found.name, 0, 0, found.status.st_ino
    return found.name, found.status.st_size, found.status.st_mtime_ns, found.status.st_ino


def _versions(directory: str, files: Iterable[FileState]) -> set[_Version]:
    return {(f"{directory}/{file.name}", file.size_bytes, file.modified_ns, file.inode) for file in files}


def name_of(ref: AttemptRef) -> str:
    """Returns an attempt's name in files, such as `42.7.1` for job, task and attempt."""
    return ".".join(map(str, ref))


def ref_of(name: str) -> AttemptRef | None:
    """Returns the attempt that `name_of` gives this name; None for any other text."""
    match = re.fullmatch(r"([0-9]+)\.([0-9]+)\.([0-9]+)", name)
    return (int(match[1]), int(match[2]), int(match[3])) if match else None
