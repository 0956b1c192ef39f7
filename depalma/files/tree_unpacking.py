"""Turns the chunks of a tree (trees.py) into a directory, and reads them from there again."""

from __future__ import annotations

import os
from bisect import bisect_right
from collections.abc import Callable, Iterable
from functools import cached_property, lru_cache
from pathlib import Path
from typing import IO, NamedTuple

from depalma.archive import ArchiveError
from depalma.files.trees import Entry, Kind, Member, Tree, fingerprint_of
from depalma.model.manifests import Bytes, Chunk, Manifest, chunk_hash

#: With layers, neighbouring files are in different packs.
_OPEN_PACKS = 16


class _LargeFiles(NamedTuple):
    names: list[str]
    starts: list[int]  #: where each is in the blob


class UnpackedTree:
    """A directory, and a file with its index. Together they hold every chunk of a tree.

    It is filled in this order: the last chunk, the rest of `tree.index`, `make_files`, the chunks that this returns,
    `finish`. Errors of all methods: ArchiveError, OSError.
    """

    def __init__(self, manifest: Manifest, directory: Path, index_file: Path) -> None:
        self.manifest = manifest
        self.directory = directory
        self._index_file = index_file

    @cached_property
    def tree(self) -> Tree:
        """The reader of its index."""
        return Tree(self.manifest, self._read_index)

    def write(self, chunk: Chunk, data: Bytes) -> None:
        """Puts a chunk in its place."""
        path, offset = self._place_of(chunk)
        with _open_to_write(path, 0o600) as file:
            file.seek(offset)
            file.write(data)

    def read(self, chunk: Chunk) -> bytes | None:
        """Returns a chunk; None if it is missing or damaged."""
        try:
            path, offset = self._place_of(chunk)
            with open(path, "rb") as file:
                file.seek(offset)
                data = file.read(chunk.size_bytes)
        except OSError:
            return None
        return data if chunk_hash(data) == chunk.hash else None

    def missing(self, numbers: Iterable[int]) -> list[int]:
        """Returns those of the chunks that are yet to be written."""
        return [number for number in numbers if self.read(self.manifest[number]) is None]

    def make_files(self, link_equal: Callable[[Entry, str], bool] | None = None) -> list[int]:
        """Makes the directories and files, and returns the chunks of the large ones, which stay as they are.

        `link_equal(entry, path)` is asked for each file, by name, and returns whether it has put an equal one there.
        """
        self.directory.mkdir(exist_ok=True)
        pack_at = lru_cache(_OPEN_PACKS)(lambda number: self._read_index(self.manifest[number]))
        chunks: list[int] = []
        for member in self.tree.members():
            entry, path = member.entry, self._path_of(member.entry.name)
            if entry.kind == Kind.DIRECTORY:
                os.makedirs(path, exist_ok=True)
            if not entry.is_file:
                continue
            # Also before linking: to know the fingerprint of somebody's file must not be enough to get it.
            data = b"" if entry.is_large else _packed_file(member, pack_at(member.chunks.start))
            if link_equal is not None and link_equal(entry, path):
                continue
            with _open_to_write(path, 0o777 if entry.kind == Kind.PROGRAM else 0o666) as file:
                file.write(data)
            if entry.is_large:
                chunks += member.chunks
        return chunks

    def finish(self, *, read_only: bool) -> None:
        """Makes the links, now that nothing can be written through them any more, and sets the permissions."""
        directories = [str(self.directory)]
        for member in self.tree.members():
            entry, path = member.entry, self._path_of(member.entry.name)
            if entry.kind == Kind.DIRECTORY:
                directories.append(path)
            elif entry.kind == Kind.LINK and not os.path.islink(path):
                os.symlink(entry.link, path)
            elif entry.is_file and read_only:
                os.chmod(path, 0o555 if entry.kind == Kind.PROGRAM else 0o444)
        # Windows and macOS make one file of two names that differ in case.
        if sum(len(os.listdir(path)) for path in directories) < sum(1 for _ in self.tree.members()):
            raise ArchiveError("some of the names differ only in case or accents, and this file system confuses them")
        if read_only:
            for path in directories:
                os.chmod(path, 0o555)

    def is_complete(self) -> bool:
        """Reads everything, and returns whether it is what the manifest says."""
        try:
            return all(map(self._has, self.tree.members()))
        except (ArchiveError, OSError):
            return False

    def _has(self, member: Member) -> bool:
        entry, path = member.entry, self._path_of(member.entry.name)
        if entry.kind == Kind.DIRECTORY:
            return os.path.isdir(path)
        if entry.kind == Kind.LINK:
            return os.readlink(path) == entry.link
        sizes = [self.manifest[number].size_bytes for number in member.chunks] if entry.is_large else [entry.size_bytes]
        with open(path, "rb") as file:
            fingerprint = fingerprint_of(chunk_hash(file.read(size_bytes)) for size_bytes in sizes)
            return fingerprint == entry.fingerprint and not file.read(1)

    def _read_index(self, chunk: Chunk) -> bytes:
        data = self.read(chunk)
        if data is None:
            raise OSError(f"{self._index_file} is damaged")
        return data

    def _place_of(self, chunk: Chunk) -> tuple[str, int]:
        """Returns a file and an offset. The index is kept back to front, since only its end tells where it begins."""
        bytes_after = self.manifest.size_bytes - chunk.offset - chunk.size_bytes
        if not bytes_after or chunk.offset >= self.manifest[self.tree.index.start].offset:
            return str(self._index_file), bytes_after
        position = bisect_right(self._large.starts, chunk.offset) - 1
        return self._path_of(self._large.names[position]), chunk.offset - self._large.starts[position]

    @cached_property
    def _large(self) -> _LargeFiles:
        large = _LargeFiles([], [])
        for member in self.tree.members():
            if member.entry.is_large:
                large.names.append(member.entry.name)
                large.starts.append(self.manifest[member.chunks.start].offset)
        return large

    def _path_of(self, name: str) -> str:
        if os.name == "nt" and ":" in name:
            raise ArchiveError(f"{name!r} is no name for a file on Windows")
        return f"{self.directory}/{name}"


def _packed_file(member: Member, pack: bytes) -> bytes:
    data = pack[member.offset : member.offset + member.entry.size_bytes]
    if fingerprint_of([chunk_hash(data)]) != member.entry.fingerprint:
        raise ArchiveError(f"the stored directory is damaged: {member.entry.name!r} does not match its pack")
    return data


def _open_to_write(path: str, mode: int) -> IO[bytes]:
    """Opens or creates a file, and keeps what an interrupted transfer has written to it."""
    return open(os.open(path, os.O_WRONLY | os.O_CREAT | getattr(os, "O_BINARY", 0), mode), "wb")
