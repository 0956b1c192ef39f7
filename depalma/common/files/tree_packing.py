"""Turns a directory into the chunks of a tree (trees.py), without copying it.

A data set may be one file of 10 GB or 200,000 small ones, and a small change should send only a small part of it again.
An archive that is cut by content fails at that, since scattered changes touch every chunk. So does a chunk for each
file: for files of 1 KB, the manifest alone is 3.6 % of the data (ADR 0044). So large files get chunks of their own,
small ones are packed, and a new version keeps the old packs and adds a layer with the changes.

Files are hashed first, and those parts that the cluster lacks are read again when they are sent. A file may change in
between, so what is read again is checked against its hash. A cache in `~/.cache/depalma/trees` remembers the hashes of
packs and the entries of the last version. It spares the files whose times are unchanged, unless these times may yet
miss a write (`_may_change_unseen`).
"""

from __future__ import annotations

import contextlib
import os
import stat
import struct
import time
import zlib
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator
from functools import cached_property, partial
from itertools import islice
from pathlib import Path
from typing import IO, Literal, cast

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from depalma.common.files import chunking, links, names, walker
from depalma.common.files.sparse import FileData
from depalma.common.files.trees import (
    MAX_LAYERS,
    PACK_START,
    Contents,
    Entry,
    Kind,
    Tree,
    fingerprint_of,
)
from depalma.common.files.unseen_writes import IN_MEMORY, LOCAL_DISKS, devices_of, may_have_writer
from depalma.common.files.walker import Found
from depalma.errors import ArchiveError
from depalma.model.data.manifests import Bytes, Chunk, Manifest, chunk_hash

_AVERAGE_LISTING = 128
#: This many small files fit into one chunk.
_LONGEST_LISTING = 600
#: Entries with very long names or with many holes end a listing earlier, so that it fits into one chunk too.
_FULL_LISTING_BYTES = 1024 * 1024
_ENTRY_BYTES = 45  #: in a listing, besides the name
#: MessagePack has integers of 64 bits, which hold the times from 1678 to 2262.
_LATEST_NS = 2**63 - 1
#: Files up to this size are one chunk. Starting the chunker would take longer than hashing them.
_UNCUT_BYTES = 256 * 1024
#: A younger file could change again and keep its times, which some file systems count in steps of two seconds.
_SETTLED_NS = 2 * 10**9
#: For so long after the time of a file, writes through a memory map may leave that time as it is.
_WRITE_BACK_NS = 60 * 10**9
_CACHED_DIRECTORIES = 50
#: Besides the own files of the last job, the cache keeps so many of those of earlier ones.
_OTHER_FILES = 100_000
_CHUNK = struct.Struct("<32sI")  #: hash and size

#: Package files are stored without modes and times, so that every download of them gives the same tree.
#: The files of a job are packed by an agent from a temporary directory, so their hashes are not cached.
Purpose = Literal["data set", "snapshot", "packages", "files of a job", "own files"]


def scan(root: Path, leaves_out: Callable[[str, bool], bool] | None = None) -> Iterator[Found]:
    """Yields what a tree holds of a directory, which is all but pipes, sockets and devices. Errors: OSError.

    `leaves_out` is for `walker.walk`. Links within the directory are made relative. A link to a file elsewhere counts
    as that file, and other links stay as they are.
    """
    real_root = os.path.realpath(root)
    for found in walker.walk(real_root, leaves_out):
        if found.link:
            yield _resolved(found, real_root)
        elif not found.is_special:
            yield found


def _resolved(link: Found, root: str) -> Found:
    """Returns what a tree stores for a symbolic link.

    A link within `root` gets a safe relative text, a link to a file elsewhere becomes that file, and any other link
    stays as it is.
    """
    end, is_safe = os.path.realpath(link.path), links.target_of(link.name, link.link) is not None
    for target in (links.destination_of(link.path), Path(end)):
        if target.is_relative_to(root):
            inside = "/".join(target.relative_to(root).parts)
            return link if is_safe else link._replace(link=links.text_for(link.name, inside))
    return walker.look_at(link.name, end) if os.path.isfile(end) else link


class _Hashed(Struct, frozen=True, array_like=True, gc=False):
    """An entry with the hashes of its contents, as the cache keeps it."""

    entry: Entry
    stamp: int = 0  #: changes when the file does; 0 = it has to be read again next time
    chunks: bytes = b""  #: of a large file, each as `_CHUNK`


class _Cache(Struct, array_like=True):
    files: list[_Hashed] = []
    packs: dict[bytes, bytes] = {}  #: the hash of each pack, by that of its listing
    digest: str = ""  #: of the tree that has exactly these files


class BaseIsGone(Exception):
    """A chunk of the former version was asked for, so the tree has to be laid out without that version."""


class TreePacker:
    """Call `add` for each file, then `lay_out`, and `read` for the chunks to send. Errors: ArchiveError, OSError.

    `compact`: whether to use the compact form (see `walker.COMPACT_FROM_BYTES`).
    """

    def __init__(self, root: Path, purpose: Purpose = "data set", *, compact: bool = False) -> None:
        self._purpose = purpose
        self._compact = compact
        self.files = 0
        self.size_bytes = 0  #: of the files
        self._root = os.path.realpath(root)
        self._settled_before_ns = time.time_ns() - _SETTLED_NS  #: hashes of files changed later are not reused
        self._cache_file = _cache_directory() / chunk_hash(os.fsencode(f"{purpose} {self._root}")).hex()[:32]
        self._cache = _load(self._cache_file)
        #: The entries of the last run, from the cache, and those that `add` has added in this one; both by name.
        self._known = {hashed.entry.name: hashed for hashed in self._cache.files}
        self._hashed: dict[str, _Hashed] = {}
        self._by_inode: dict[tuple[int, ...], _Hashed] = {}  #: the first name of each file that has several
        self._elsewhere: dict[str, str] = {}  #: the paths of files that are not below the root under their names
        self._large: list[Entry] = []
        self._large_starts = [0]  #: where each is in the blob, and where the last one ends
        self._listings: dict[bytes, list[Entry]] = {}  #: by their own hashes, and by those of their packs
        self._contents = b""  #: the encoded table of contents, which is the last chunk

    def add(self, found: Found, progress: Callable[[int], object] = lambda _: None) -> None:
        """Adds a file, a directory or a link, in any order. `progress` is told the bytes of all files so far."""
        if problem := found.problem or names.path_problem(found.name):
            raise ArchiveError(f"{found.name[:200]!r}: {problem}; change that or leave it out")
        name = names.escaped(found.name)
        if found.link or found.is_directory:
            self._hashed[name] = _Hashed(self._entry(name, found.status, found.link))
        else:
            hashed = self._file(name, found, progress)
            self._hashed[hashed.entry.name] = hashed
            self.files += 1
            self.size_bytes += found.status.st_size
        if found.path != f"{self._root}/{found.name}":
            self._elsewhere[name] = found.path
        parent = name.rpartition("/")[0]
        while parent and parent not in self._hashed:
            self._hashed[parent] = _Hashed(Entry(parent, Kind.DIRECTORY))
            parent = parent.rpartition("/")[0]

    def _entry(self, name: str, status: os.stat_result, link: str = "") -> Entry:
        """Returns the entry for a file, directory or link, without size and hash. Packages get no mode and no time."""
        if link:
            entry = (
                Entry(name, Kind.LINK, link=link)
                if link.isprintable()
                else Entry(name, Kind.LINK, odd_link=names.escaped(link))
            )
        elif stat.S_ISDIR(status.st_mode):
            entry = Entry(name, Kind.DIRECTORY)
        else:
            entry = Entry(name, Kind.PROGRAM if status.st_mode & stat.S_IXUSR else Kind.FILE)
        if self._purpose == "packages":
            return entry
        modified_ns = max(-_LATEST_NS, min(status.st_mtime_ns, _LATEST_NS))
        return replace(entry, mode=walker.mode_of(status), modified_ns=modified_ns)

    def _file(self, name: str, found: Found, progress: Callable[[int], object]) -> _Hashed:
        """Returns a file's entry and hashes: from another hard link to it, from the cache, or else by reading it."""
        inode = walker.shared_inode(found.status)
        if inode and (first := self._by_inode.get(inode)):
            if self._compact and first.entry.size_bytes >= walker.COMPACT_FROM_BYTES:
                return _Hashed(Entry(name, first.entry.kind, same_file=first.entry.name))
            return _Hashed(replace(first.entry, name=name, same_file=first.entry.name), chunks=first.chunks)
        hashed = self._known.pop(name, None)
        if hashed is None or hashed.stamp != self._stamp(found.status):
            may_be_cached = self._purpose != "files of a job" and not self._may_change_unseen(found)
            try:
                hashed = walker.read_file(found.path, partial(self._hash, name, progress), compact=self._compact)
            except walker.Unreadable as error:
                raise ArchiveError(f"{found.name!r} {error}") from error
            if not may_be_cached:
                hashed = replace(hashed, stamp=0)
        if inode:
            self._by_inode[inode] = hashed
        return hashed

    def _may_change_unseen(self, found: Found) -> bool:
        """Returns whether a write, as through a memory map, could leave a file's times as they are now.

        Data sets are often written by other machines, or mapped for hours, so for them only the kernel's word counts
        (ADR 0102). Packages are written once, by the tool that downloads them, so it is enough that this has ended.
        """
        if self._purpose == "data set":
            return found.status.st_dev not in self._local_disks or may_have_writer(found.path)
        if self._purpose != "packages" and (self._in_memory is None or found.status.st_dev in self._in_memory):
            return True
        is_recent = found.status.st_ctime_ns > self._settled_before_ns - _WRITE_BACK_NS
        return is_recent and may_have_writer(found.path)

    @cached_property
    def _in_memory(self) -> frozenset[int] | None:
        return devices_of(IN_MEMORY)

    @cached_property
    def _local_disks(self) -> frozenset[int]:
        return devices_of(LOCAL_DISKS) or frozenset()

    def _stamp(self, status: os.stat_result) -> int:
        """Returns the value by which the cache notices that a file has changed since it was hashed."""
        times = status.st_mtime_ns, status.st_ctime_ns
        return hash((status.st_size, *times, status.st_dev, status.st_ino, status.st_mode, self._compact))

    def _hash(self, name: str, progress: Callable[[int], object], status: os.stat_result, data: FileData) -> _Hashed:
        """Cuts a file into chunks, and returns its entry with their hashes.

        A very young file gets no stamp for the cache, because it could change again and keep its times.
        """
        parts: Iterable[Bytes]
        if data.size_bytes <= _UNCUT_BYTES:
            parts = [data.read(data.size_bytes)]
        else:
            parts = chunking.cut(cast("IO[bytes]", data), data.size_bytes)
        chunks, size_bytes = [], 0
        for part in parts:
            chunks.append((chunk_hash(part), len(part)))
            size_bytes += len(part)
            progress(self.size_bytes + size_bytes)
        entry = replace(
            self._entry(name, status),
            size_bytes=size_bytes,
            fingerprint=fingerprint_of(digest for digest, _ in chunks),
            sparse_extents=data.extents if data.skips_holes else (),
        )
        is_settled = max(status.st_mtime_ns, status.st_ctime_ns) < self._settled_before_ns
        packed_chunks = b"".join(_CHUNK.pack(*chunk) for chunk in chunks) if entry.is_large else b""
        return _Hashed(entry, self._stamp(status) if is_settled else 0, packed_chunks)

    def _date_directories(self) -> None:
        """Gives each directory the time of its newest entry, so that equal files give an equal tree.

        A directory's own time changes with every file that a project snapshot ignores, and a changed project snapshot
        needs new workers. The directories of a job's files were made just now, and adding the same job again is to give
        no new version.
        """
        newest_ns: dict[str, int] = {}
        for name in sorted(self._hashed, reverse=True):
            entry, parent = self._hashed[name].entry, name.rpartition("/")[0]
            if entry.kind == Kind.DIRECTORY:
                entry = replace(entry, modified_ns=newest_ns.get(name))
                self._hashed[name] = _Hashed(entry)
            if entry.modified_ns is not None:
                newest_ns[parent] = max(entry.modified_ns, newest_ns.get(parent, entry.modified_ns))

    def entries(self) -> list[Entry]:
        """Returns the entries that were added, and those of the directories above them."""
        return [hashed.entry for hashed in self._hashed.values()]

    def remembers(self, digest: str) -> bool:
        """Returns whether the cache has the entries of the tree with this digest.

        If so, `lay_out` can add a layer to that tree without reading its listings.
        """
        return digest == self._cache.digest

    def lay_out(self, base: Tree | None = None) -> Manifest:
        """Arranges the added entries into chunks, saves the cache, and returns the manifest of the tree.

        With the former version as `base`, only the changes are added as a new layer, unless the index would become too
        large. Without `base`, equal entries give an equal manifest.
        """
        if self._purpose in ("snapshot", "files of a job"):
            self._date_directories()
        files = [self._hashed[name] for name in sorted(self._hashed)]
        entries = [hashed.entry for hashed in files]
        self._large = [entry for entry in entries if entry.is_large]
        self._large_starts = [0]
        for entry in self._large:
            self._large_starts.append(self._large_starts[-1] + entry.size_bytes)
        layers: list[int] = []
        index: list[tuple[bytes, int]] = []
        if base is not None and base.contents.has_attributes:
            changes = self._changes_since(base)
            if not changes or _can_take_layer(base, changes, entries):
                entries, layers = changes, list(base.layers)
                index = [(base.manifest[number].hash, base.manifest[number].size_bytes) for number in base.index[:-1]]
        listings = list(_listings_of(entries))
        for listing in listings:
            index += self._add_listing(listing)
        contents = Contents(
            "tree 2" if any(hashed.entry.is_compact for hashed in files) else "tree 1",
            [*layers, len(listings)] if listings else layers,
            has_attributes=True,
            is_snapshot=self._purpose == "snapshot",
        )
        self._contents = msgspec.msgpack.encode(contents)
        index.append((chunk_hash(self._contents), len(self._contents)))

        def chunks() -> Iterator[tuple[bytes, int]]:
            """Yields the hash and size of all chunks in the tree's order: those of the large files, then the index."""
            for hashed in files:
                yield from _CHUNK.iter_unpack(hashed.chunks)
            yield from index

        manifest = Manifest.of(chunks())
        packs = {name: pack for name, pack in self._cache.packs.items() if name in self._listings}
        if self._purpose == "own files":  # The other steps of a graph have other files of the same directory.
            others = (one for name, one in self._known.items() if one.stamp and name not in self._hashed)
            packs |= islice(self._cache.packs.items(), _OTHER_FILES // 10)
            self._cache = _Cache([*files, *islice(others, _OTHER_FILES)], packs)
        else:
            self._cache = _Cache(files, packs, manifest.digest)
        if self._purpose != "files of a job":
            _save(self._cache_file, self._cache)  # before the upload, which may be interrupted
        return manifest

    def _changes_since(self, base: Tree) -> list[Entry]:
        """Returns the entries of a new layer on `base`, by name: new and changed ones, and marks of removal."""
        former: Iterable[Entry]
        if self.remembers(base.manifest.digest):
            former = (hashed.entry for hashed in self._cache.files)
        else:
            former = (member.entry for member in base.members())
        changes = {name: hashed.entry for name, hashed in self._hashed.items()}
        for entry in former:
            if entry.name not in changes:
                changes[entry.name] = Entry(entry.name, Kind.REMOVED)
            elif changes[entry.name] == entry:
                del changes[entry.name]
        return [changes[name] for name in sorted(changes)]

    def _add_listing(self, entries: list[Entry]) -> list[tuple[bytes, int]]:
        """Registers a listing and its pack for `read`, and returns the hash and the size of both chunks.

        The small files are read only if the cache lacks the hash of their pack.
        """
        listing = msgspec.msgpack.encode(entries)
        listing_hash = chunk_hash(listing)
        if listing_hash not in self._cache.packs:
            self._cache.packs[listing_hash] = chunk_hash(self._pack(entries))
        pack_hash = self._cache.packs[listing_hash]
        self._listings[listing_hash] = self._listings[pack_hash] = entries
        pack_bytes = len(PACK_START) + sum(entry.packed_bytes for entry in entries)
        return [(listing_hash, len(listing)), (pack_hash, pack_bytes)]

    def read(self, chunk: Chunk) -> bytes:
        """Returns the bytes of a chunk of the manifest, which are read from the files again and verified.

        Errors: ArchiveError if a file has changed since it was hashed; BaseIsGone if the chunk is of a former layer.
        """
        if chunk.offset < self._large_starts[-1]:
            position = bisect_right(self._large_starts, chunk.offset) - 1
            entry = self._large[position]
            data = self._read_file(entry, chunk.offset - self._large_starts[position], chunk.size_bytes)
            if chunk_hash(data) != chunk.hash:
                raise self._changed(entry)
            return data
        if chunk.hash in self._listings:
            entries = self._listings[chunk.hash]
            is_listing = chunk.hash in self._cache.packs
            return msgspec.msgpack.encode(entries) if is_listing else self._pack(entries)
        if chunk.hash == chunk_hash(self._contents):
            return self._contents
        raise BaseIsGone

    def _pack(self, entries: list[Entry]) -> bytes:
        """Returns the chunk that holds the small files among these entries. Errors: ArchiveError if one has changed."""
        pack = bytearray(PACK_START)
        for entry in entries:
            if entry.packed_bytes:
                data = self._read_file(entry, 0, entry.size_bytes)
                if fingerprint_of([chunk_hash(data)]) != entry.fingerprint:
                    raise self._changed(entry)
                pack += data
        return bytes(pack)

    def _read_file(self, entry: Entry, offset: int, size_bytes: int) -> bytes:
        """Reads a part of a file again from the disk. `offset` counts its stored bytes, which omit the holes."""
        with open(self._elsewhere.get(entry.name) or f"{self._root}/{entry.path}", "rb", buffering=0) as file:
            return FileData(file, entry.extents, offset).read(size_bytes)

    def _changed(self, entry: Entry) -> ArchiveError:
        """Deletes the cache of hashes, and returns the error for a file that has changed since it was hashed."""
        # If the file has kept its times, the cache would make every further try fail too.
        with contextlib.suppress(OSError):
            self._cache_file.unlink()
        return ArchiveError(f"{entry.path!r} {walker.Changed()}")


def _listings_of(entries: list[Entry]) -> Iterator[list[Entry]]:
    """Divides entries at places that their names decide, so that a new file changes only the listing that it joins."""
    listing: list[Entry] = []
    size_bytes = 0
    for entry in entries:
        listing.append(entry)
        size_bytes += len(msgspec.msgpack.encode(entry))
        is_full = len(listing) == _LONGEST_LISTING or size_bytes >= _FULL_LISTING_BYTES
        if is_full or zlib.crc32(entry.name.encode()) % _AVERAGE_LISTING == 0:
            yield listing
            listing, size_bytes = [], 0
    if listing:
        yield listing


def _can_take_layer(base: Tree, changes: list[Entry], entries: list[Entry]) -> bool:
    """Returns whether `changes` may be added to the tree `base` as one more layer, instead of packing it anew.

    The number of layers is limited, and the layered index may be at most half again as large as a fresh index of all
    `entries` would be.
    """

    def index_bytes(some: list[Entry]) -> int:
        """Estimates what these entries take in a tree's index: their listings, and the packed small files."""
        return sum(_ENTRY_BYTES + len(entry.name) + entry.packed_bytes for entry in some)

    layered_bytes = base.manifest.size_of(base.index) + index_bytes(changes)
    return len(base.layers) < MAX_LAYERS and layered_bytes <= 1.5 * index_bytes(entries)


# ---------------------------------------------------------------- the cache, which only saves time


def _cache_directory() -> Path:
    return Path(os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache"), "depalma", "trees")


def _load(file: Path) -> _Cache:
    """Reads a directory's cache of hashes. A missing or damaged file gives an empty cache."""
    with contextlib.suppress(OSError, msgspec.MsgspecError), file.open("rb") as stream:
        checksum, data = stream.read(32), stream.read()
        if chunk_hash(data) == checksum:
            return msgspec.msgpack.decode(data, type=_Cache)
    return _Cache()


def _save(file: Path, cache: _Cache) -> None:
    """Writes a directory's cache of hashes, and evicts the oldest caches of other directories. Errors are ignored.

    It neither syncs nor locks: the checksum shows what a crash or a second writer has spoiled.
    """
    data = msgspec.msgpack.encode(cache)
    with contextlib.suppress(OSError):
        file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with file.open("wb") as stream:
            stream.writelines([chunk_hash(data), data])
        for old in sorted(file.parent.iterdir(), key=os.path.getmtime)[:-_CACHED_DIRECTORIES]:
            old.unlink()
