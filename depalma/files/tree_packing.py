"""Turns a directory into the chunks of a tree (trees.py), without copying it.

Files are hashed first, and those parts that the cluster lacks are read again when they are sent. A cache in
`~/.cache/depalma/trees` remembers the hashes, so unchanged files are not read at all.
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
from pathlib import Path
from typing import NamedTuple

import msgspec
from msgspec import Struct

from depalma.archive import ArchiveError, name_problem
from depalma.files import chunking, links
from depalma.files.trees import (
    LARGE_BYTES,
    MAX_DEPTH,
    MAX_LAYERS,
    PACK_START,
    Contents,
    Entry,
    Kind,
    Tree,
    fingerprint_of,
)
from depalma.model.manifests import Bytes, Chunk, Manifest, chunk_hash

_AVERAGE_LISTING = 128
#: So many small files fit into one chunk, and so do as many of the longest names and links.
_LONGEST_LISTING = 600
_ENTRY_BYTES = 30  #: in a listing, besides the name
#: Files up to this size are one chunk. Starting the chunker would take longer than hashing them.
_UNCUT_BYTES = 256 * 1024
#: A younger file could change again and keep its times, which some file systems count in steps of two seconds.
_SETTLED_NS = 2 * 10**9
_CACHED_DIRECTORIES = 50
_CHUNK = struct.Struct("<32sI")  #: hash and size


class Found(NamedTuple):
    """A file, a directory or a link."""

    name: str  #: in the tree
    status: os.stat_result
    path: str  #: where to read it
    link: str = ""  #: the text of a link


def scan(root: Path, leaves_out: Callable[[str, bool], bool] | None = None) -> Iterator[Found]:
    """Yields what is below a directory, except for sockets, pipes and devices. Errors: OSError.

    `leaves_out(name, is_directory)` is asked about a directory before anything in it. Links within the directory are
    made relative. A link to a file elsewhere counts as that file, and other links stay as they are.
    """
    real_root = Path(os.path.realpath(root))
    waiting = [""]
    while waiting:
        prefix = waiting.pop()
        with os.scandir(real_root / prefix) as children:
            for child in children:
                name, is_directory = prefix + child.name, child.is_dir(follow_symlinks=False)
                if leaves_out is not None and leaves_out(name, is_directory):
                    continue
                if is_directory:
                    waiting.append(f"{name}/")
                if child.is_symlink():
                    yield _found_link(name, child.path, real_root)
                elif is_directory or child.is_file():
                    yield Found(name, child.stat(), child.path)


def _found_link(name: str, path: str, root: Path) -> Found:
    target = Path(os.path.realpath(path))
    if target.is_relative_to(root):
        return Found(name, os.lstat(path), path, links.text_for(name, "/".join(target.relative_to(root).parts)))
    if os.path.isfile(target):
        return Found(name, target.stat(), path)
    return Found(name, os.lstat(path), path, os.readlink(path))


class _Hashed(Struct, frozen=True, array_like=True, gc=False):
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
    """Call `add` for each file, then `lay_out`, and `read` for the chunks to send. Errors: ArchiveError, OSError."""

    def __init__(self, root: Path) -> None:
        self.files = 0
        self.size_bytes = 0  #: of the files
        self._root = os.path.realpath(root)
        self._settled_before_ns = time.time_ns() - _SETTLED_NS
        self._cache_file = _cache_directory() / chunk_hash(os.fsencode(self._root)).hex()[:32]
        self._cache = _load(self._cache_file)
        self._known = {hashed.entry.name: hashed for hashed in self._cache.files}
        self._hashed: dict[str, _Hashed] = {}
        self._elsewhere: dict[str, str] = {}  #: the paths of files that are not below the root under their names
        self._large: list[Entry] = []
        self._large_starts = [0]  #: where each is in the blob, and where the last one ends
        self._listings: dict[bytes, list[Entry]] = {}  #: by their own hashes, and by those of their packs
        self._contents = b""

    def add(self, found: Found, progress: Callable[[int], object] = lambda _: None) -> None:
        """Adds a file, a directory or a link, in any order. `progress` is told the bytes of all files so far."""
        name, status = found.name, found.status
        stamp = hash((status.st_size, status.st_mtime_ns, status.st_ctime_ns, status.st_ino, status.st_mode))
        hashed = self._known.pop(name, None)
        if hashed is None or hashed.stamp != stamp:
            is_settled = max(status.st_mtime_ns, status.st_ctime_ns) < self._settled_before_ns
            hashed = _hash(found, stamp if is_settled else 0, lambda done: progress(self.size_bytes + done))
        self._hashed[hashed.entry.name] = hashed
        if found.path != f"{self._root}/{name}":
            self._elsewhere[name] = found.path
        self.files += hashed.entry.is_file
        self.size_bytes += hashed.entry.size_bytes
        parent = name.rpartition("/")[0]
        while parent and parent not in self._hashed:
            self._hashed[parent] = _Hashed(Entry(parent, Kind.DIRECTORY))
            parent = parent.rpartition("/")[0]

    def remembers(self, digest: str) -> bool:
        """Returns whether `lay_out` can build on this tree without reading its listings."""
        return digest == self._cache.digest

    def lay_out(self, base: Tree | None = None) -> Manifest:
        """Returns the manifest. Without the former version as `base`, equal files give an equal one."""
        files = [self._hashed[name] for name in sorted(self._hashed)]
        entries = [hashed.entry for hashed in files]
        self._large = [entry for entry in entries if entry.is_large]
        self._large_starts = [0]
        for entry in self._large:
            self._large_starts.append(self._large_starts[-1] + entry.size_bytes)
        layers: list[int] = []
        index: list[tuple[bytes, int]] = []
        if base is not None:
            changes = self._changes_since(base)
            if not changes or _can_take_layer(base, changes, entries):
                entries, layers = changes, list(base.layers)
                index = [(base.manifest[number].hash, base.manifest[number].size_bytes) for number in base.index[:-1]]
        listings = list(_listings_of(entries))
        for listing in listings:
            index += self._add_listing(listing)
        self._contents = msgspec.msgpack.encode(Contents("tree 1", [*layers, len(listings)] if listings else layers))
        index.append((chunk_hash(self._contents), len(self._contents)))

        def chunks() -> Iterator[tuple[bytes, int]]:
            for hashed in files:
                yield from _CHUNK.iter_unpack(hashed.chunks)
            yield from index

        manifest = Manifest.of(chunks())
        packs = {name: pack for name, pack in self._cache.packs.items() if name in self._listings}
        self._cache = _Cache(files, packs, manifest.digest)
        _save(self._cache_file, self._cache)  # before the upload, so that an interrupted one need not hash again
        return manifest

    def _changes_since(self, base: Tree) -> list[Entry]:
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
        """Returns the hashes and sizes of a listing and of its pack."""
        listing = msgspec.msgpack.encode(entries)
        listing_hash = chunk_hash(listing)
        if listing_hash not in self._cache.packs:
            self._cache.packs[listing_hash] = chunk_hash(self._pack(entries))
        pack_hash = self._cache.packs[listing_hash]
        self._listings[listing_hash] = self._listings[pack_hash] = entries
        pack_bytes = len(PACK_START) + sum(entry.packed_bytes for entry in entries)
        return [(listing_hash, len(listing)), (pack_hash, pack_bytes)]

    def read(self, chunk: Chunk) -> bytes:
        """Returns a chunk of the manifest. Errors: also BaseIsGone."""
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
        pack = bytearray(PACK_START)
        for entry in entries:
            if entry.packed_bytes:
                data = self._read_file(entry, 0, entry.size_bytes)
                if fingerprint_of([chunk_hash(data)]) != entry.fingerprint:
                    raise self._changed(entry)
                pack += data
        return bytes(pack)

    def _read_file(self, entry: Entry, offset: int, size_bytes: int) -> bytes:
        with open(self._elsewhere.get(entry.name) or f"{self._root}/{entry.name}", "rb") as file:
            file.seek(offset)
            return file.read(size_bytes)

    def _changed(self, entry: Entry) -> ArchiveError:
        # If the file has kept its times, the cache would make every further try fail too.
        with contextlib.suppress(OSError):
            self._cache_file.unlink()
        return ArchiveError(f"{entry.name!r} changed while it was read; try again when nothing writes to it")


def _hash(found: Found, stamp: int, progress: Callable[[int], object]) -> _Hashed:
    problem = name_problem(found.name, MAX_DEPTH) or ("" if found.link.isprintable() else "a link to an odd name")
    if problem:
        raise ArchiveError(f"{found.name[:200]!r}: {problem}; rename it or leave it out")
    if found.link:
        return _Hashed(Entry(found.name, Kind.LINK, link=found.link))
    if stat.S_ISDIR(found.status.st_mode):
        return _Hashed(Entry(found.name, Kind.DIRECTORY))
    expected_bytes = found.status.st_size
    chunks, size_bytes = [], 0  # counted here, since a log file may have grown
    with open(found.path, "rb") as file:
        parts: Iterable[Bytes]
        parts = [file.read(expected_bytes)] if expected_bytes <= _UNCUT_BYTES else chunking.cut(file, expected_bytes)
        for part in parts:
            chunks.append((chunk_hash(part), len(part)))
            size_bytes += len(part)
            progress(size_bytes)
    kind = Kind.PROGRAM if found.status.st_mode & stat.S_IXUSR else Kind.FILE
    entry = Entry(found.name, kind, size_bytes, fingerprint_of(name for name, _ in chunks))
    if size_bytes < LARGE_BYTES:
        return _Hashed(entry, stamp)
    return _Hashed(entry, stamp, b"".join(_CHUNK.pack(*chunk) for chunk in chunks))


def _listings_of(entries: list[Entry]) -> Iterator[list[Entry]]:
    """Divides entries at places that their names decide, so that a new file changes only the listing that it joins."""
    listing: list[Entry] = []
    for entry in entries:
        listing.append(entry)
        if zlib.crc32(entry.name.encode()) % _AVERAGE_LISTING == 0 or len(listing) == _LONGEST_LISTING:
            yield listing
            listing = []
    if listing:
        yield listing


def _can_take_layer(base: Tree, changes: list[Entry], entries: list[Entry]) -> bool:
    """Returns whether one more layer leaves the index at most half again as large as a fresh one would be."""

    def index_bytes(some: list[Entry]) -> int:
        return sum(_ENTRY_BYTES + len(entry.name) + entry.packed_bytes for entry in some)

    layered_bytes = base.manifest.size_of(base.index) + index_bytes(changes)
    return len(base.layers) < MAX_LAYERS and layered_bytes <= 1.5 * index_bytes(entries)


# ---------------------------------------------------------------- the cache, which is never needed


def _cache_directory() -> Path:
    return Path(os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache"), "depalma", "trees")


def _load(file: Path) -> _Cache:
    with contextlib.suppress(OSError, msgspec.MsgspecError), file.open("rb") as stream:
        checksum, data = stream.read(32), stream.read()
        if chunk_hash(data) == checksum:
            return msgspec.msgpack.decode(data, type=_Cache)
    return _Cache()


def _save(file: Path, cache: _Cache) -> None:
    """Writes without syncing or locking: the checksum shows what a crash or a second writer has spoiled."""
    data = msgspec.msgpack.encode(cache)
    with contextlib.suppress(OSError):
        file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with file.open("wb") as stream:
            stream.writelines([chunk_hash(data), data])
        for old in sorted(file.parent.iterdir(), key=os.path.getmtime)[:-_CACHED_DIRECTORIES]:
            old.unlink()
