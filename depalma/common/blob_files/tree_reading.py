"""Reads parts of a tree (files/trees.py) from a machine that has it, without fetching the whole blob."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable

from depalma.common.blob_files.pulling import Holder
from depalma.common.files.trees import Tree
from depalma.common.files.trees import TreeIndex as TreeIndex
from depalma.model.data.manifests import Chunk, Manifest


async def chunks_of(holder: Holder, manifest: Manifest, numbers: Iterable[int]) -> AsyncIterator[tuple[Chunk, bytes]]:
    """Yields these chunks of a blob, verified. Errors: UnknownBlob, BadBlob."""
    for batch in manifest.batches(numbers):
        data = await holder.read(manifest.digest, batch)
        for chunk, part in await asyncio.to_thread(manifest.verified, batch, data):
            yield chunk, bytes(part)


async def read_index(holder: Holder, digest: str) -> TreeIndex:
    """Reads the names in a tree, and where their contents are. Errors: UnknownBlob, BadBlob, ArchiveError."""
    manifest = await holder.manifest(digest)
    known = {chunk.hash: data async for chunk, data in chunks_of(holder, manifest, range(len(manifest))[-1:])}
    tree = Tree(manifest, lambda chunk: known[chunk.hash])
    known |= {chunk.hash: data async for chunk, data in chunks_of(holder, manifest, tree.listings)}
    return await asyncio.to_thread(TreeIndex, tree)
