"""Turns the chunks of a tree (trees.py) into a directory, and reads them from there again."""

from __future__ import annotations

import contextlib
import os
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator
from functools import cached_property, lru_cache
from pathlib import Path
from typing import NamedTuple

from depalma.common.files import names, sparse
from depalma.common.files.sparse import FileData
from depalma.common.files.trees import Entry, Kind, Member, Tree, fingerprint_of
from depalma.common.files.walker import walk
from depalma.common.files.writer import BadEntry, DirectoryWriter
from depalma.errors import ArchiveError
from depalma.model.data.manifests import Bytes, Chunk, Manifest, chunk_hash

#: With layers, neighbouring files are in different packs.
_OPEN_PACKS = 16


class _LargeFiles(NamedTuple):
    names: list[str]
    extents: list[sparse.Extents]
    starts: list[int]  #: where each is in the blob


class UnpackedTree:
    """A directory, and a file with its index. Together they hold every chunk of a tree.

    It is filled in this order: the last chunk, the rest of `tree.index`, `make_files`, the chunks that this returns,
    `finish`. `read_only` is ignored for project snapshots. Errors of all methods: ArchiveError, OSError.
    """

    def __init__(self, manifest: Manifest, directory: Path, index_file: Path, *, read_only: bool = False) -> None:
        self.manifest = manifest
        self.directory = directory
        self._index_file = index_file
        self._read_only = read_only
        self._resumes = directory.exists()

    @cached_property
    def tree(self) -> Tree:
        """The reader of the tree's index. The last chunk must have been written."""
        return Tree(self.manifest, self._read_index)

    @cached_property
    def _writer(self) -> DirectoryWriter:
        return DirectoryWriter(self.directory, read_only=self._is_read_only, resumes=self._resumes)

    @property
    def _is_read_only(self) -> bool:
        """Whether the files get no write permission. A project snapshot is exempt, because tasks get only copies."""
        return self._read_only and not self.tree.contents.is_snapshot

    def write(self, chunk: Chunk, data: Bytes) -> None:
        """Writes a chunk into the large file that it belongs to, or else into the index file."""
        offset = self._offset_in_index(chunk)
        if offset is None:
            self._writer.write_part(*self._place_in_file(chunk), bytes(data))
            return
        self._index_file.touch(0o600)
        with self._index_file.open("r+b") as file:
            file.seek(offset)
            file.write(data)

    def read(self, chunk: Chunk) -> bytes | None:
        """Returns a chunk; None if it is missing or damaged."""
        try:
            offset = self._offset_in_index(chunk)
            if offset is None:
                name, extents, position = self._place_in_file(chunk)
                with open(f"{self.directory}/{name}", "rb") as file:
                    data = FileData(file, extents, position).read(chunk.size_bytes)
            else:
                with self._index_file.open("rb") as file:
                    file.seek(offset)
                    data = file.read(chunk.size_bytes)
        except OSError:
            return None
        return data if chunk_hash(data) == chunk.hash else None

    def missing(self, numbers: Iterable[int]) -> list[int]:
        """Returns those of the chunks that are yet to be written."""
        return [number for number in numbers if self.read(self.manifest[number]) is None]

    def make_files(self, find_equal: Callable[[Entry], str | None] = lambda _: None) -> list[int]:
        """Makes the directories and files, and returns the chunks that the large files need.

        `find_equal` is asked for each file, in the order of names, and may return the path of an equal file to share.
        """
        writer = self._writer
        self.directory.mkdir(exist_ok=True)
        pack_at = lru_cache(_OPEN_PACKS)(lambda number: self._read_index(self.manifest[number]))
        chunks: list[int] = []
        with _as_archive_error():
            for member in self.tree.members():
                entry = member.entry
                if entry.kind == Kind.DIRECTORY:
                    writer.add_directory(entry.path, entry.attributes)
                elif entry.kind == Kind.LINK:
                    writer.add_link(entry.path, entry.link_text, entry.modified_ns)
                elif entry.same_file:
                    writer.add_hard_link(entry.path, names.unescaped(entry.same_file))
                else:
                    # This is checked before sharing: knowing a fingerprint must not give access to another's file.
                    data = b"" if entry.is_large else packed_file(member, pack_at(member.chunks.start))
                    equal = find_equal(entry)
                    if equal and writer.share_file(entry.path, entry.attributes, sparse.end_of(entry.extents), equal):
                        continue
                    if entry.is_large:
                        writer.begin_file(entry.path, entry.attributes, entry.extents)
                        chunks += member.chunks
                    else:
                        writer.add_file(entry.path, entry.attributes, entry.extents, [data])
        return chunks

    def finish(self) -> None:
        """Makes the links, and sets the remaining modes and times."""
        with _as_archive_error():
            self._writer.finish()
        if self._is_read_only:
            self.directory.chmod(0o555)
        # Windows and macOS make one file of two names that differ in case. A writer that resumes cannot notice that.
        if self._resumes and sum(1 for _ in walk(str(self.directory))) < sum(1 for _ in self.tree.members()):
            raise ArchiveError("some of the names differ only in case or accents, and this file system confuses them")

    def is_complete(self) -> bool:
        """Reads all files again, and returns whether every entry of the tree is there with the right contents."""
        try:
            return all(map(self._has, self.tree.members()))
        except (ArchiveError, OSError):
            return False

    def _has(self, member: Member) -> bool:
        """Returns whether the directory has a member as the tree describes it. A file is hashed for that."""
        entry, path = member.entry, f"{self.directory}/{member.entry.path}"
        if entry.kind == Kind.DIRECTORY:
            return os.path.isdir(path)
        if entry.kind == Kind.LINK:
            return os.readlink(path) == entry.link_text
        if entry.same_file:
            return os.path.samefile(path, f"{self.directory}/{names.unescaped(entry.same_file)}")
        sizes = [self.manifest[number].size_bytes for number in member.chunks] if entry.is_large else [entry.size_bytes]
        with open(path, "rb") as file:
            data = FileData(file, entry.extents)
            fingerprint = fingerprint_of(chunk_hash(data.read(size_bytes)) for size_bytes in sizes)
            return fingerprint == entry.fingerprint and file.seek(0, os.SEEK_END) == sparse.end_of(entry.extents)

    def _read_index(self, chunk: Chunk) -> bytes:
        """Returns a chunk of the tree's index from the index file. Errors: OSError if it is missing or damaged."""
        data = self.read(chunk)
        if data is None:
            raise OSError(f"{self._index_file} is damaged")
        return data

    def _offset_in_index(self, chunk: Chunk) -> int | None:
        """Returns where a chunk is stored in the index file; None for a chunk of a large file.

        The index file has its chunks in reverse order, because the last chunk arrives first, and only that chunk says
        where the index begins.
        """
        bytes_after = self.manifest.size_bytes - chunk.offset - chunk.size_bytes
        return bytes_after if not bytes_after or chunk.offset >= self.manifest[self.tree.index.start].offset else None

    def _place_in_file(self, chunk: Chunk) -> tuple[str, sparse.Extents, int]:
        """Returns the name and the extents of a large file, and the position of a chunk in its contents."""
        number = bisect_right(self._large.starts, chunk.offset) - 1
        return self._large.names[number], self._large.extents[number], chunk.offset - self._large.starts[number]

    @cached_property
    def _large(self) -> _LargeFiles:
        """The paths and extents of the large files, and the offset in the blob at which each begins."""
        large = _LargeFiles([], [], [])
        for member in self.tree.members():
            if member.entry.is_large:
                large.names.append(member.entry.path)
                large.extents.append(member.entry.extents)
                large.starts.append(self.manifest[member.chunks.start].offset)
        return large


def packed_file(member: Member, pack: bytes) -> bytes:
    """Returns the contents of a small file from its pack, after checking them against its fingerprint."""
    data = pack[member.offset : member.offset + member.entry.size_bytes]
    if fingerprint_of([chunk_hash(data)]) != member.entry.fingerprint:
        raise ArchiveError(f"the stored directory is damaged: {member.entry.name!r} does not match its pack")
    return data


@contextlib.contextmanager
def _as_archive_error() -> Iterator[None]:
    """Turns the directory writer's `BadEntry` into the `ArchiveError` that callers expect of an invalid tree."""
    try:
        yield
    except BadEntry as error:
        raise ArchiveError(str(error)) from error
