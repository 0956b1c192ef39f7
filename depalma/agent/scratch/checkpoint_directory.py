"""Reads the checkpoint directory of a task. The task may change it meanwhile, or put links in its place.

All of this blocks, and is to be called in a thread.
"""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import stat
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from depalma.agent.directory import scratch_walk
from depalma.agent.directory.agent_directory import opened_directory
from depalma.agent.monitor.stray_files import SCRATCH_NAME
from depalma.agent.scratch import content_hashes
from depalma.agent.scratch.scratch_layout import leads_out
from depalma.common.files import sparse, task_files
from depalma.common.files.task_files import Hashes
from depalma.common.files.walker import Found
from depalma.errors import ArchiveError, CheckpointFailed
from depalma.model.data.checkpoints import OUTPUTS_DIRECTORY


class FileState(NamedTuple):
    """The metadata of a file. If it differs, the file has changed; but a file can change while it stays equal.

    agent/scratch/content_hashes.py covers that case.
    """

    name: str
    size_bytes: int
    modified_ns: int
    inode: int


Listing = frozenset[FileState]
#: The name of each file and directory, with whether its owner may write and execute it.
Modes = frozenset[tuple[str, int]]


class Survey(NamedTuple):
    """What one walk has found in a checkpoint directory. The paths of the entries are no longer valid."""

    entries: Sequence[Found] = ()
    files: Listing = frozenset()
    modes: Modes = frozenset()


class NotReady(CheckpointFailed):
    """The task has not written its files yet, or is still at it."""


class CheckpointDirectory(NamedTuple):
    """The directory `name` below a scratch directory. Errors of all methods: CheckpointFailed."""

    scratch: str
    name: str
    #: Tells the entries that the attempt has got and not changed. Their names begin with that of the directory.
    was_given: Callable[[Found], bool] = lambda _: False
    has_foreign_files: bool = False  #: another rank's archive holds the given files

    def survey(self) -> Survey:
        """Lists the checkpoint directory."""
        with self._opened() as path:
            entries = list(self._entries(path))
        return Survey(entries, listing_of(entries), modes_of(entries))

    def exists(self) -> bool:
        """Returns whether the task has left anything in the place of the directory."""
        return os.path.lexists(f"{self.scratch}/{self.name}")

    def changed_contents(self, hashes: Hashes) -> set[str]:
        """Returns the hashed files that have changed or are gone. It reads all of them."""
        with self._opened() as path:
            return content_hashes.changed(hashes, scratch_walk.readable(path))

    def pack(self, survey: Survey, outputs: dict[str, Found], target: Path, *, known: Hashes | None) -> Hashes:
        """Packs what a survey has found into `target`, and returns the hashes. Raises NotReady if files change.

        The task's `outputs` go into the same archive, as they are.

        The other files have to be from one moment, and times do not show every write. So each has to give the same hash
        in two readings, with a moment between them that is the same for all. The hashes that are `known` from an
        earlier version count as first readings. If `known` is None, the task has ended, and one reading is enough.
        """
        as_the_task_sees_it = rf"/.*/scratch/\w+(/{SCRATCH_NAME})?/{re.escape(self.name)}"
        with self._opened() as path:
            try:
                files = task_files.Outputs(path, survey.entries, as_the_task_sees_it)
                files.add_all()
                files.check_whole()
                members = files.members | {f"{OUTPUTS_DIRECTORY}/{name}": found for name, found in outputs.items()}
                _check_room(members.values(), target.parent)
                if known is not None:
                    known = known | content_hashes.of_files(one for one in self._entries(path) if one.name not in known)
                with open(target, "wb") as file:  # It is not compressed, since the task waits.
                    within = os.path.realpath(self.scratch)
                    packed = task_files.write_archive(members.items(), file, within, compress=False, compact=True)
                if known is None:
                    return {}  # Nothing needs to be compared later.
                hashes = {name: digest for name, digest in packed.items() if members[name] is files.members.get(name)}
                # A file may have changed long ago and kept its time. Then the archive was the first reading of all.
                is_confirmed = hashes.items() <= known.items()
                if not is_confirmed and (rewritten := content_hashes.changed(hashes, self._entries(path))):
                    raise NotReady(f"{min(rewritten)!r} changed while it was read")
                return hashes
            finally:
                # This also replaces an error from above, whose real cause is then the file that changed meanwhile.
                if changed := listing_of(self._entries(path)) ^ survey.files:
                    raise NotReady(f"{min(changed).name!r} changed while it was read")

    def _entries(self, path: str) -> Iterator[Found]:
        """Yields the entries of the directory, without other ranks' files and the links that each attempt gets anew."""
        for entry in scratch_walk.readable(path):
            may_be_elsewhere = leads_out(entry) or (self.has_foreign_files and not entry.is_directory)
            if not (may_be_elsewhere and self.was_given(entry._replace(name=f"{self.name}/{entry.name}"))):
                yield entry

    @contextlib.contextmanager
    def _opened(self) -> Iterator[str]:
        """Yields a path that leads to the directory without following any link."""
        with contextlib.ExitStack() as stack:
            try:
                path = stack.enter_context(opened_directory(self.scratch))
                for part in self.name.split("/"):
                    path = stack.enter_context(opened_directory(f"{path}/{part}"))
            except OSError as error:
                raise CheckpointFailed(f"the directory {self.name!r} cannot be opened: {error.strerror}") from error
            try:
                yield f"{path}/."
            except ArchiveError as error:
                raise CheckpointFailed(str(error)) from error
            except OSError as error:
                raise CheckpointFailed(f"it cannot be packed on this host: {error.strerror or error}") from error


def listing_of(entries: Iterable[Found]) -> Listing:
    """Returns the states of the files and links among some entries."""
    return frozenset(
        FileState(entry.name, entry.status.st_size, entry.status.st_mtime_ns, entry.status.st_ino)
        for entry in entries
        if not entry.is_directory and not entry.problem
    )


def modes_of(entries: Iterable[Found]) -> Modes:
    """Returns the modes of files and directories. Only the owner's count, since a host may change the others."""
    plain = (entry for entry in entries if not (entry.link or entry.problem))
    return frozenset((entry.name, entry.status.st_mode & (stat.S_IWUSR | stat.S_IXUSR)) for entry in plain)


def _check_room(files: Iterable[Found], directory: Path) -> None:
    """Raises CheckpointFailed if the archive cannot fit on the disk. Filling it first would harm other tasks."""
    size_bytes = sum({found.status.st_ino: sparse.allocated_bytes(found.status) for found in files}.values())
    free_bytes = shutil.disk_usage(directory).free
    if size_bytes > free_bytes:
        raise CheckpointFailed(f"it has {size_bytes:,} bytes, and this host has only {free_bytes:,} free to pack it")
