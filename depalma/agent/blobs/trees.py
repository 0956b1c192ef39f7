"""The stored directories that are unpacked on this host: data sets, and the sources of projects.

Many tasks read the same large directory, and a new version often differs in few files. So a tree is unpacked once into
ordinary files, with hard links to its last version, and tasks get a symbolic link to a data set. FUSE or a bind mount
for each task would need privileges that agents lack (docs/adr/0044). The price is that a task without a sandbox can
change the shared files, so they are checked before they are used again.

```
trees/USER/DIGEST/           read-only unless it is a project snapshot; USER is `-` for jobs of the shared token
trees/USER/DIGEST.index      the chunks that are in no large file, so that a new version needs only its changes
trees/USER/DIGEST.manifest
trees/USER/DIGEST.json       a `_Record`; written last and removed first
```

A sandbox shows only its own user's directory. Files that are equal in two versions, or for two users, are hard links.

A data set that a task has changed is unpacked again as `DIGEST_SUFFIX`. The changed one is *retired*: it loses its
record, but stays under its path until the attempts that were given it have ended.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import logging
import os
import shutil
import time
import zlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import msgspec
from msgspec import Struct

from depalma.agent.blobs.blob_cache import Derived
from depalma.agent.blobs.blob_transfer import BlobTransfer
from depalma.agent.directory.agent_directory import remove_recursively
from depalma.agent.monitor.clock import boot_id
from depalma.common.blob_files.shared_tasks import SharedTasks
from depalma.common.files.tree_unpacking import UnpackedTree
from depalma.common.files.trees import Entry
from depalma.common.files.walker import walk
from depalma.errors import ArchiveError
from depalma.model import AttemptRef
from depalma.model.data.digests import BadBlob, is_chunked
from depalma.model.data.manifests import Chunk, Manifest, chunk_hash

log = logging.getLogger(__name__)

FETCH_FOR_S = 30.0
#: How long a task waits for the check that no file was changed. A longer check goes on while the task runs, and is
#: repeated at most once a minute.
_CHECK_WAIT_S, _LONG_CHECK_EVERY_S = 0.25, 60.0
_RETIRED_CHECK_S = 30.0
#: Each edit of a project makes a tree, and these may be too small to ever reach the budget.
_VERSIONS_KEPT = 4
_SUFFIXES = (".json", ".index", ".manifest")


class _Record(Struct):
    name: str  #: trees of the same name are versions of each other
    boot: str  #: in which its contents were last written or verified; they are not synced
    signature: int
    disk_bytes: int
    has_attributes: bool = False  #: its files have got their modes and times; if not, it is unpacked anew


@dataclass
class _Held:
    directory: Path
    record: _Record
    used_at: float
    check: asyncio.Future[bool] | None = None  #: the last check of whether its files are untouched
    next_check_s: float = 0.0


class _DamagedBlob(OSError):
    """The cached blob does not match its manifest."""


class HostTrees:
    """Unpacks each tree once, and shares it between attempts.

    `attempts_with(digest, user)` returns the attempts on this host that need a tree. `on_removed(digest, user)` is
    called when a tree has been evicted.
    """

    def __init__(
        self,
        root: Path,
        blobs: BlobTransfer,
        attempts_with: Callable[[str, str], set[AttemptRef]],
        on_removed: Callable[[str, str], None],
    ) -> None:
        self._root = root / "trees"
        self._blobs = blobs
        self._attempts_with = attempts_with
        self._on_removed = on_removed
        self._tasks = SharedTasks()
        self._removals: set[asyncio.Future[None]] = set()
        self._held = {_usual_path(held.directory): held for held in _found_in(self._root)}
        #: The attempts that were given each directory. Those that an earlier agent has unpacked are missing at first.
        self._readers: dict[Path, set[AttemptRef]] = {}
        self._retired: set[Path] = set()
        self._retired_check: asyncio.TimerHandle | None = None
        with_record = {held.directory for held in self._held.values()}
        for path in list(self._root.glob("*/*")):
            if path.with_suffix("") in with_record:
                continue
            if "." in path.name:  # An agent died while it made or removed this.
                self._discard(path)
            else:  # A command that has outlived the last agent may still read it.
                self._retire(path)
        blobs.count_in_budget(self._in_budget)

    async def have(self, digest: str, user: str, name: str = "", reader: AttemptRef | None = None) -> Path:
        """Returns the directory of a tree. Unpacking reuses the files of the last tree of this `name`.

        The directory is not replaced while the attempt `reader` is on this host. Without a reader, its name is always
        the digest. Errors: ArchiveError if the blob is no tree; BlobUnavailable, OSError.
        """
        if not is_chunked(digest):
            raise ArchiveError(f"blob {digest[:12]} is not a stored directory")
        self._remove_retired()
        usual = self._root / (user or "-") / digest
        directory = await self._tasks.run(usual, lambda: self._provide(usual, name, may_move=reader is not None))
        if reader is not None:
            self._readers_of(directory).add(reader)
        return directory

    async def _provide(self, usual: Path, name: str, *, may_move: bool) -> Path:
        """Returns a sound directory of the tree whose normal path is `usual`, and unpacks the tree if there is none.

        With `may_move`, a damaged directory that attempts still read stays, and the new one gets a suffix.
        """
        held = self._held.get(usual)
        if held is not None and (may_move or held.directory == usual):
            held.used_at = time.time()
            if await self._is_sound(held):
                return held.directory
            log.warning("files in %s were changed or damaged, so it is unpacked again", held.directory)
        is_taken = may_move and usual.exists() and self._readers_of(usual)
        directory = usual.with_name(f"{usual.name}_{os.urandom(4).hex()}") if is_taken else usual
        try:
            await self._build(directory, name)
        except _DamagedBlob:
            # This drops the blob, to be fetched again.
            await self._blobs.cache.chunked.is_sound(usual.name, read_again=True)
            await self._build(directory, name)
        versions = [each for each in self._versions_of(name) if each.directory.parent == directory.parent]
        for old in versions[:-_VERSIONS_KEPT]:
            self._remove(old)
        return directory

    async def _is_sound(self, held: _Held) -> bool:
        """Returns whether an unpacked tree still has its original files, as far as is known.

        Read-only permissions stop neither root nor a task without a sandbox, so sizes and times are compared. After a
        reboot the contents are read too, since they were never synced. A check that takes long goes on in the
        background, and the tree counts as sound meanwhile.
        """
        if not held.record.has_attributes:
            return False
        if held.record.boot != boot_id():
            return await asyncio.to_thread(_verify, held)
        if held.check is None or (held.check.done() and held.check.result() and time.monotonic() > held.next_check_s):
            held.check = asyncio.get_running_loop().run_in_executor(None, _is_untouched, held)
            await asyncio.wait([held.check], timeout=_CHECK_WAIT_S)
            if not held.check.done():
                held.next_check_s = time.monotonic() + _LONG_CHECK_EVERY_S
        return not held.check.done() or held.check.result()

    async def _build(self, directory: Path, name: str) -> None:
        """Fetches a tree, unpacks it under a temporary name, and renames it to `directory`.

        Chunks and files are reused from another copy of the same tree, or else from the last version of `name`.
        """
        usual = _usual_path(directory)
        digest = usual.name
        similar = [held for path, held in self._held.items() if path.name == digest] or self._versions_of(name)
        earlier = _EarlierTree(similar[-1]) if similar else None
        building = directory.with_name(f".new-{os.urandom(8).hex()}")
        with self._blobs.cache.pinned(digest):
            blob = await self._blobs.have(digest, FETCH_FOR_S, _ChunksOf(similar[-1]).read if similar else None)
            manifest = await asyncio.to_thread(self._blobs.manifest, digest)
            shared_bytes = similar[-1].record.disk_bytes if similar else 0
            self._blobs.cache.evict(room_bytes=max(0, manifest.size_bytes - shared_bytes))
            await asyncio.gather(*self._removals)
            try:
                record = await asyncio.to_thread(_unpack, blob, manifest, building, name, earlier)
                if former := self._held.pop(usual, None):
                    self._retire(former.directory)
                self._discard_tree(directory)
                for suffix in ("", *reversed(_SUFFIXES)):
                    os.rename(f"{building}{suffix}", f"{directory}{suffix}")
            except OSError as error:
                if error.errno == errno.ENOSPC:  # fewer files were equal than hoped, so the next try needs more room
                    self._blobs.cache.evict(room_bytes=manifest.size_bytes)
                raise
            finally:
                self._discard_tree(building)  # if the agent stops, this also makes the thread fail at once
        self._held[usual] = _Held(directory, record, time.time())
        self._readers[directory] = set()
        self._blobs.spare(digest)

    def _versions_of(self, name: str) -> list[_Held]:
        """Returns the trees of a name, the last used one last."""
        return sorted((held for held in self._held.values() if held.record.name == name), key=lambda held: held.used_at)

    def _in_budget(self) -> list[Derived]:
        """Returns the unpacked trees as entries that the blob cache counts against its disk budget, and may evict."""
        return [
            Derived(usual.name, held.record.disk_bytes, held.used_at, partial(self._remove, held))
            for usual, held in self._held.items()
        ]

    def _remove(self, held: _Held) -> bool:
        """Evicts a tree unless it is being prepared or an attempt needs it. Returns whether it did."""
        usual = _usual_path(held.directory)
        digest, user = _digest_and_user(usual)
        if usual in self._tasks or self._attempts_with(digest, user):
            return False
        self._held.pop(usual, None)
        self._discard_tree(held.directory)
        self._on_removed(digest, user)
        return True

    def _readers_of(self, directory: Path) -> set[AttemptRef]:
        """Returns the attempts on this host that may have been given a directory."""
        present = self._attempts_with(*_digest_and_user(directory))
        self._readers[directory] = self._readers.get(directory, present) & present
        return self._readers[directory]

    def _retire(self, directory: Path) -> None:
        """Deletes a tree's record and index, and leaves its files until no attempt reads them."""
        for suffix in _SUFFIXES:
            self._discard(Path(f"{directory}{suffix}"))
        self._retired.add(directory)
        self._check_retired_later()

    def _remove_retired(self) -> None:
        """Deletes the trees that were replaced after a change and that no attempt reads; the rest is checked later."""
        for directory in list(self._retired):
            if not self._readers_of(directory):
                self._discard_tree(directory)
        self._check_retired_later()

    def _check_retired_later(self) -> None:
        """Restarts the timer that deletes replaced trees once no attempt reads them, if any such tree is left."""
        if self._retired_check is not None:
            self._retired_check.cancel()
        if self._retired:
            self._retired_check = asyncio.get_running_loop().call_later(_RETIRED_CHECK_S, self._remove_retired)

    def _discard_tree(self, directory: Path) -> None:
        self._retired.discard(directory)
        self._readers.pop(directory, None)
        for suffix in (*_SUFFIXES, ""):
            self._discard(Path(f"{directory}{suffix}"))

    def _discard(self, path: Path) -> None:
        """Renames a path so that its name is free at once, and deletes it in a thread."""
        with contextlib.suppress(OSError):
            doomed = path.rename(path.with_name(f".old-{os.urandom(8).hex()}"))
            removal = asyncio.get_running_loop().run_in_executor(None, _delete, doomed)
            self._removals.add(removal)
            removal.add_done_callback(self._removals.discard)


def _usual_path(directory: Path) -> Path:
    """Returns the path of a tree without the suffix that it gets when it is unpacked again."""
    return directory.with_name(directory.name.partition("_")[0])


def _digest_and_user(directory: Path) -> tuple[str, str]:
    return _usual_path(directory).name, directory.parent.name.removeprefix("-")


# ---------------------------------------------------------------- functions that block, and run in threads


class _ChunksOf:
    """Offers the chunks of a tree to the transfer of another. The tree may be damaged, or be evicted meanwhile."""

    def __init__(self, held: _Held) -> None:
        self._held = held
        self._unpacked: UnpackedTree | None = None
        self._numbers: dict[bytes, int] | None = None

    def read(self, chunk: Chunk) -> bytes | None:
        """Returns a chunk from the unpacked tree, which saves its download; None if the tree cannot supply it."""
        try:
            if self._numbers is None:
                self._unpacked = _opened(self._held.directory)
                self._numbers = {each.hash: number for number, each in enumerate(self._unpacked.manifest)}
            if self._unpacked is not None and chunk.hash in self._numbers:
                return self._unpacked.read(self._unpacked.manifest[self._numbers[chunk.hash]])
        except (ArchiveError, BadBlob, OSError):
            self._numbers = {}
        return None


class _EarlierTree:
    """Offers the files of a tree to another, which asks for them in the order of their names."""

    def __init__(self, held: _Held) -> None:
        self._held = held
        self._entries = self._trusted_entries()
        self._current: Entry | None = None

    def _trusted_entries(self) -> Iterator[Entry]:
        """Yields the entries of the earlier tree whose files a new tree may share as hard links.

        A tree from an earlier boot yields none, since its contents were never synced to disk.
        """
        if self._held.record.boot == boot_id():
            with contextlib.suppress(ArchiveError, BadBlob, OSError):
                tree = _opened(self._held.directory).tree
                is_untouched = _is_untouched(self._held)
                for member in tree.members():
                    # A file that has a stored time is checked by itself before it is shared.
                    if is_untouched or member.entry.modified_ns is not None:
                        yield member.entry

    def find_equal(self, entry: Entry) -> str | None:
        """Returns the path of this tree's file that equals `entry`, if any. Calls must come in the order of names."""
        if self._current is None or self._current.name < entry.name:
            self._current = next((each for each in self._entries if each.name >= entry.name), None)
        return f"{self._held.directory}/{entry.path}" if self._current == entry else None


def _unpack(blob: Path, manifest: Manifest, directory: Path, name: str, earlier: _EarlierTree | None) -> _Record:
    """Unpacks a blob into `directory`, verifying each chunk, and writes the tree's manifest and record."""
    directory.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    unpacked = UnpackedTree(manifest, directory, Path(f"{directory}.index"), read_only=True)
    with blob.open("rb") as file:

        def copy(numbers: range | list[int]) -> None:
            _check_room(directory.parent, manifest.size_of(numbers))
            for number in numbers:
                chunk = manifest[number]
                data = os.pread(file.fileno(), chunk.size_bytes, chunk.offset)
                if chunk_hash(data) != chunk.hash:
                    raise _DamagedBlob(f"{blob} is damaged")
                unpacked.write(chunk, data)

        # The last chunk and the index describe the files, so they are needed before any file can be made.
        copy(range(len(manifest))[-1:])
        copy(unpacked.tree.index[:-1])
        copy(unpacked.make_files(earlier.find_equal) if earlier else unpacked.make_files())
    unpacked.finish()
    Path(f"{directory}.manifest").write_bytes(manifest.encoded)
    signature, disk_bytes = _survey(directory)
    record = _Record(
        name, boot_id(), signature, disk_bytes + manifest.size_of(unpacked.tree.index), has_attributes=True
    )
    Path(f"{directory}.json").write_bytes(msgspec.json.encode(record))
    return record


def _check_room(directory: Path, size_bytes: int) -> None:
    """Raises ENOSPC if an unpacked tree cannot fit. Filling the disk at each try would harm tasks and the owner."""
    free_bytes = shutil.disk_usage(directory).free
    if size_bytes > free_bytes:
        raise OSError(errno.ENOSPC, f"No space left to unpack {size_bytes:,} bytes: {free_bytes:,} are free")


def _opened(directory: Path) -> UnpackedTree:
    manifest = Manifest(directory.with_suffix(".manifest").read_bytes(), _usual_path(directory).name)
    return UnpackedTree(manifest, directory, directory.with_suffix(".index"))


def _survey(directory: Path) -> tuple[int, int]:
    """Returns a hash of the names, modes, sizes and times below a directory, and the disk space used there."""
    signature = disk_bytes = 0
    counted: set[int] = set()
    for found in walk(str(directory)):
        status = found.status
        name = zlib.crc32(os.fsencode(found.name.rpartition("/")[2]))
        signature += hash((name, status.st_mode, status.st_size, status.st_mtime_ns))
        if status.st_ino not in counted:
            disk_bytes += status.st_blocks * 512
        if status.st_nlink > 1:
            counted.add(status.st_ino)
    return signature % 2**63, disk_bytes


def _is_untouched(held: _Held) -> bool:
    """Returns whether the names, modes, sizes and times of a tree's files are as they were after unpacking."""
    try:
        signature, _ = _survey(held.directory)
    except OSError:
        return False
    return signature == held.record.signature


def _verify(held: _Held) -> bool:
    """Returns whether all files of a tree match its manifest, and if so records that for the current boot."""
    try:
        if not _is_untouched(held) or not _opened(held.directory).is_complete():
            return False
    except (BadBlob, OSError):
        return False
    held.record.boot = boot_id()
    with contextlib.suppress(OSError):
        held.directory.with_suffix(".json").write_bytes(msgspec.json.encode(held.record))
    return True


def _found_in(root: Path) -> Iterator[_Held]:
    """Yields the trees that an earlier agent has unpacked completely, which are those with a readable record."""
    for file in root.glob("*/[0-9a-f]*.json"):
        with contextlib.suppress(OSError, msgspec.MsgspecError, UnicodeDecodeError):
            yield _Held(
                file.with_suffix(""), msgspec.json.decode(file.read_bytes(), type=_Record), file.stat().st_mtime
            )


def _delete(path: Path) -> None:
    remove_recursively(path)
    with contextlib.suppress(OSError):
        path.unlink()
