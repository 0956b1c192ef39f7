"""Uploads directories as trees (files/trees.py), and downloads them."""

from __future__ import annotations

import contextlib
import shutil
from collections.abc import Iterable
from pathlib import Path

from depalma.client.api_call import ApiCall
from depalma.client.transfers import blobs
from depalma.client.transfers.blobs import Progress
from depalma.common.files.merging import hidden_place_for, merge
from depalma.common.files.tree_packing import BaseIsGone, Purpose, TreePacker
from depalma.common.files.tree_unpacking import UnpackedTree
from depalma.common.files.trees import Tree
from depalma.common.files.walker import Found
from depalma.errors import Rejected
from depalma.model import Payload
from depalma.model.data.manifests import Chunk


def upload_tree(
    root: Path, found: Iterable[Found], purpose: Purpose, progress: Progress | None = None
) -> ApiCall[Payload]:
    """Stores files durably; unchanged files give the same digest. Errors: ArchiveError, OSError, Rejected."""
    packer = TreePacker(root, purpose)
    for file in found:
        packer.add(file)
    tree, _ = yield from upload_packed(packer, "", progress)
    return tree


def upload_packed(packer: TreePacker, former: str, progress: Progress | None) -> ApiCall[tuple[Payload, int]]:
    """Stores a packed directory, and sends only what the earlier version with the digest `former` lacks.

    If the cluster loses that version meanwhile, it starts over without it. Returns the payload, and the bytes sent.
    """
    base = (yield from _open_base(packer, former)) if former else None
    manifest = packer.lay_out(base)
    try:
        sent_bytes = yield from blobs.upload_chunks(manifest, packer.read, progress, base=former)
    except BaseIsGone:
        return (yield from upload_packed(packer, "", progress))
    return manifest.payload, sent_bytes + len(manifest.encoded)


def _open_base(packer: TreePacker, digest: str) -> ApiCall[Tree | None]:
    """Downloads as much of a tree's index as the packer needs; None if the cluster has lost the tree."""
    try:
        return (yield from open_index(digest, with_listings=not packer.remembers(digest)))
    except Rejected as error:
        if error.code != "unknown_blob":
            raise
        return None


def open_index(digest: str, *, with_listings: bool = True) -> ApiCall[Tree]:
    """Downloads the index of a tree, without the contents of any file. Errors: ArchiveError, Rejected."""
    chunks: dict[bytes, bytes] = {}

    def keep(chunk: Chunk, data: memoryview) -> None:
        chunks[chunk.hash] = bytes(data)

    manifest = yield from blobs.manifest(digest)
    yield from blobs.download_chunks(manifest, range(len(manifest))[-1:], keep)
    tree = Tree(manifest, lambda chunk: chunks[chunk.hash])
    if with_listings:
        yield from blobs.download_chunks(manifest, tree.listings, keep)
    return tree


def download_tree(tree: Payload, target: Path, progress: Progress | None = None) -> ApiCall[None]:
    """Makes the directory `target`, which appears when it is complete. Errors: ArchiveError, OSError, Rejected.

    Until then the files are in a hidden directory, where the next call finds them after an interruption.
    """
    partial = hidden_place_for(target, "partial")
    if target.exists() and (not target.is_dir() or any(child != partial for child in target.iterdir())):
        raise FileExistsError(f"{target} exists already; name a new or empty directory")
    manifest = yield from blobs.manifest(tree.digest)
    index_file = partial / tree.digest
    if not index_file.exists():
        with contextlib.suppress(FileNotFoundError):
            shutil.rmtree(partial)  # it is of another version
        partial.mkdir(parents=True)
    unpacked = UnpackedTree(manifest, partial / "files", index_file)
    done_bytes = 0

    def write(chunk: Chunk, data: memoryview) -> None:
        nonlocal done_bytes
        unpacked.write(chunk, data)
        done_bytes += len(data)
        if progress is not None:
            progress(done_bytes, manifest.size_bytes)

    def fetch(numbers: range | list[int]) -> ApiCall[None]:
        """Downloads those of these chunks that an interrupted earlier download has not written already."""
        nonlocal done_bytes
        missing = unpacked.missing(numbers)
        done_bytes += manifest.size_of(numbers) - manifest.size_of(missing)
        yield from blobs.download_chunks(manifest, missing, write)

    yield from fetch(range(len(manifest))[-1:])
    yield from fetch(unpacked.tree.index[:-1])
    yield from fetch(unpacked.make_files())
    unpacked.finish()
    merge(unpacked.directory, target.resolve())
    shutil.rmtree(partial)
