"""Journals and blobs on a real disk are synced before they count as stored.

Killing a process cannot show a missing sync, because the page cache survives, and the simulations replace the real
disk. These tests record the real calls of fsync and fdatasync, and check what a power cut would be sure to leave.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import AsyncIterator, Callable
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from depalma.agent.blobs.blob_cache import BlobCache
from depalma.common.blob_files.chunked_files import ChunkedFiles, manifest_path
from depalma.consensus.disk import FileDisk
from depalma.consensus.journal import Journal
from depalma.master.blobs.store import BlobStore
from depalma.model.data.manifests import Manifest, chunk_hash

DATA = b"acknowledged data"
MANIFEST = Manifest.of([(chunk_hash(DATA), len(DATA))])


class Syncs:
    """Remembers, by inode, what each file and directory held at its last sync."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._contents: dict[int, bytes] = {}
        self._entries: dict[int, dict[str, int]] = {}

    def record(self, real_sync: Callable[[int], None], descriptor: int) -> None:
        real_sync(descriptor)
        path = Path(f"/proc/self/fd/{descriptor}")  # The descriptor itself may be open only for writing.
        inode = path.stat().st_ino
        if path.is_dir():
            self._entries[inode] = {entry.name: entry.stat().st_ino for entry in path.iterdir()}
        else:
            self._contents[inode] = path.read_bytes()

    def assert_durable(self, file: Path) -> None:
        """Requires that the file's bytes are synced, and also every name from the root down to the file."""
        assert self._contents.get(file.stat().st_ino, b"") == file.read_bytes(), f"the bytes of {file} are not synced"
        path = file
        while path != self._root:
            entries = self._entries.get(path.parent.stat().st_ino, {})
            assert entries.get(path.name) == path.stat().st_ino, f"the name of {path} is not synced"
            path = path.parent


@pytest.fixture
def syncs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Syncs:
    recorder = Syncs(tmp_path)
    for name in ("fsync", "fdatasync"):
        monkeypatch.setattr(os, name, partial(recorder.record, getattr(os, name)))
    return recorder


async def receive_blob(files: ChunkedFiles) -> Path:
    missing_chunks = await files.begin(MANIFEST)
    await files.write(MANIFEST.digest, missing_chunks, DATA)
    await files.finish(MANIFEST.digest)
    return files.path(MANIFEST.digest)


def test_a_flushed_journal_is_synced(tmp_path: Path, syncs: Syncs) -> None:
    disk = FileDisk(tmp_path)
    with closing(Journal(disk, segment_bytes=200)) as journal:
        journal.open()
        for _ in range(10):
            journal.append(DATA, journal.log.last_index + 1, term=1)
            journal.flush()
            for segment in disk.names():
                syncs.assert_durable(tmp_path / segment)

    assert len(disk.names()) > 1, "the entries should have filled more than one segment"


async def test_a_plain_blob_of_a_master_is_synced(tmp_path: Path, syncs: Syncs) -> None:
    async def upload() -> AsyncIterator[bytes]:
        yield DATA

    digest = hashlib.sha256(DATA).hexdigest()
    with closing(BlobStore(tmp_path / "blobs")) as store:
        await store.put(upload(), digest, limit_bytes=len(DATA))

        syncs.assert_durable(store.path(digest))


async def test_a_chunked_blob_of_a_master_is_synced(tmp_path: Path, syncs: Syncs) -> None:
    with closing(BlobStore(tmp_path / "blobs")) as store:
        blob = await receive_blob(store.chunked)

        syncs.assert_durable(blob)
        syncs.assert_durable(manifest_path(blob))


async def test_a_durable_copy_of_a_host_is_synced(tmp_path: Path, syncs: Syncs) -> None:
    cache = BlobCache(tmp_path, budget_bytes=1024)
    blob = await receive_blob(cache.chunked)

    await cache.make_durable(MANIFEST.digest)

    for file in (blob, manifest_path(blob), blob.with_suffix(".kept")):
        syncs.assert_durable(file)
