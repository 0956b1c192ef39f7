"""A backup in one file, as `snapshot save` and `master recover` write it. Everything blocks.

It is a tar of a directory with one backup (directory.py). The manifest is its last member, so a cut file has none.
"""

from __future__ import annotations

import hashlib
import os
import tarfile
from collections.abc import Iterable
from pathlib import Path
from typing import IO

from msgspec.structs import replace

from depalma.consensus.snapshot_format import MAGIC
from depalma.master.backup.directory import ENDING, FILES, decode_manifest, encode_manifest
from depalma.master.backup.errors import Damaged, damaged
from depalma.master.backup.manifest import ChunkedBlob, Manifest, manifest_of
from depalma.master.backup.snapshot_inspection import load
from depalma.master.backup.spans import Span
from depalma.model.data import manifests
from depalma.model.data.digests import BadBlob, is_chunked
from depalma.upgrades.saved_files import blobs_behind

_END = bytes(2 * tarfile.BLOCKSIZE)


class SavedFileWriter:
    """Writes the files of a backup, and in `finish` its manifest. Errors of all methods: OSError."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self._sizes: dict[str, int] = {}
        self._blobs: list[str] = []
        self._chunked: dict[str, ChunkedBlob] = {}

    def add_bytes(self, data: bytes) -> str:
        """Adds a file, and returns its digest."""
        return self._add(hashlib.sha256(data).hexdigest(), len(data), [data])

    def add_span(self, span: Span) -> str:
        """Adds a file that need not fit into memory, and returns its digest."""
        return self._add(span.sha256(), span.size_bytes, span.pieces())

    def _add(self, digest: str, size_bytes: int, pieces: Iterable[bytes]) -> str:
        if digest not in self._sizes:
            self._write(f"{FILES}/{digest}", size_bytes, pieces)
            self._sizes[digest] = size_bytes
        return digest

    def add_blob(self, digest: str, pieces: Iterable[bytes], chunk_manifest: bytes = b"") -> Span:
        """Adds a blob, and returns where it is. After an error, the file is as it was before.

        Only this method needs a file on a disk. The caller verifies a chunked blob. Errors: also Damaged, and those of
        `pieces`.
        """
        file, begin = self._file, self._file.tell()
        try:
            # The header names the bytes by their SHA-256, so it is written after them.
            offset, found = file.seek(begin + tarfile.BLOCKSIZE), hashlib.sha256()
            for piece in pieces:
                file.write(piece)
                found.update(piece)
            data, size_bytes = found.hexdigest(), file.tell() - offset
            if not is_chunked(digest) and data != digest:
                raise Damaged(f"the bytes of blob {digest} do not match its digest")
        except Exception:
            file.truncate(file.seek(begin))
            raise
        file.write(_padding(size_bytes))
        file.seek(begin)
        file.write(_header(f"{FILES}/{data}", size_bytes))
        file.seek(0, os.SEEK_END)
        self._sizes[data] = size_bytes
        if is_chunked(digest):
            self._chunked[digest] = ChunkedBlob(data, self.add_bytes(chunk_manifest))
        else:
            self._blobs.append(digest)
        file.flush()
        return Span(Path(file.name), offset, size_bytes)

    def finish(self, made: Manifest) -> None:
        """Writes the manifest, with the blobs and the sizes of all files that were added."""
        made = replace(made, blobs=tuple(self._blobs), chunked_blobs=self._chunked, sizes=made.sizes | self._sizes)
        data = encode_manifest(made)
        self._write(f"{made.name}{ENDING}", len(data), [data])
        self._file.write(_END)

    def _write(self, name: str, size_bytes: int, pieces: Iterable[bytes]) -> None:
        self._file.write(_header(name, size_bytes))
        self._file.writelines(pieces)
        self._file.write(_padding(size_bytes))


def _header(name: str, size_bytes: int) -> bytes:
    member = tarfile.TarInfo(name)
    member.size, member.mode = size_bytes, 0o600
    return member.tobuf(tarfile.GNU_FORMAT)  # This format takes one block for any size.


def _padding(size_bytes: int) -> bytes:
    return bytes(-size_bytes % tarfile.BLOCKSIZE)


def cut_off_manifest(path: Path) -> tuple[Manifest, dict[str, Span]]:
    """Reopens a saved file without blobs, so that a writer can append to it. Returns as `open_saved`, unchecked."""
    manifest, files, manifest_offset = _read_tar(path)
    os.truncate(path, manifest_offset)
    return manifest, files


def open_saved(path: Path) -> tuple[Manifest, dict[str, Span]]:
    """Returns the manifest of a saved file and its files by digest, after checking all of them.

    A bare snapshot counts as a backup that has nothing else. Errors: Damaged, DepalmaError, OSError.
    """
    if Span.whole(path).read(0, len(MAGIC)) == MAGIC:
        return _as_backup(path)
    manifest, files, _ = _read_tar(path)
    for digest in manifest.sizes:
        if digest not in files or files[digest].sha256() != digest:
            raise damaged(path, f"its file {digest} does not match its checksum")
    return manifest, files


def _read_tar(path: Path) -> tuple[Manifest, dict[str, Span], int]:
    """Returns the manifest, the files by digest, and the offset of the manifest's header."""
    try:
        with tarfile.open(path, "r:") as tar:
            members = tar.getmembers()
    except tarfile.TarError as error:
        raise damaged(path, f"it is cut, or no saved file ({error})") from error
    if not members or not members[-1].name.endswith(ENDING):
        raise damaged(path, "it has no manifest")
    *files, manifest = (Span(path, member.offset_data, member.size) for member in members)
    if path.stat().st_size < manifest.offset + manifest.size_bytes + len(_padding(manifest.size_bytes) + _END):
        raise damaged(path, "it is cut")
    names = (member.name.removeprefix(f"{FILES}/") for member in members[:-1])
    return decode_manifest(manifest.read_bytes(), path), dict(zip(names, files, strict=True)), members[-1].offset


def _as_backup(path: Path) -> tuple[Manifest, dict[str, Span]]:
    """Makes the manifest that a bare snapshot lacks, with the blobs that follow it in a saved file up to 0.7."""
    whole, loaded = Span.whole(path), load(path)
    entries = blobs_behind(whole.read, loaded.saved.end, whole.size_bytes)
    if entries is None:
        raise damaged(path, "it is cut, or what follows its snapshot is no list of blobs")
    files: dict[str, Span] = {}

    def add(span: Span) -> str:
        digest = span.sha256()
        files[digest] = span
        return digest

    blobs, chunked = [], {}
    for digest, places in entries.items():
        match [Span(path, *place) for place in places]:
            case [data] if add(data) == digest:
                blobs.append(digest)
            case [manifest, data] if _has_its_chunks(digest, manifest, data):
                chunked[digest] = ChunkedBlob(add(data), add(manifest))
            case _:
                raise damaged(path, f"the bytes of blob {digest} do not match its digest")
    state, snapshot = loaded.machine.state, add(Span(path, 0, loaded.saved.end))
    saved_at = state.events.records[-1].at if state.events.records else 0.0  # A copy of the file has another time.
    made = manifest_of(state, loaded.saved.header.cluster, "", saved_at)
    sizes = {digest: span.size_bytes for digest, span in files.items()}
    return replace(made, snapshot=snapshot, blobs=tuple(blobs), chunked_blobs=chunked, sizes=sizes), files


def _has_its_chunks(digest: str, manifest: Span, data: Span) -> bool:
    try:
        chunks = manifests.Manifest(manifest.read_bytes(), digest)
    except BadBlob:
        return False
    return all(manifests.chunk_hash(data.read(chunk.offset, chunk.size_bytes)) == chunk.hash for chunk in chunks)
