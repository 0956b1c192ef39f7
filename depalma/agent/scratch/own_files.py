"""Fetches the files that a task's argument names out of its job's tree, and leaves the rest of the tree where it is."""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Coroutine, Hashable
from functools import partial
from pathlib import Path
from typing import Any, Generic, TypeVar

from depalma.agent.blobs.blob_transfer import BlobTransfer
from depalma.blob_files.pulling import Holder
from depalma.blob_files.shared_tasks import SharedTasks
from depalma.blob_files.tree_reading import TreeIndex, chunks_of, read_index
from depalma.errors import ArchiveError
from depalma.files.tree_unpacking import packed_file
from depalma.files.trees import Kind, Member
from depalma.files.writer import BadEntry, DirectoryWriter
from depalma.model.manifests import Manifest

T = TypeVar("T")
#: What stays in memory for the next tasks. A pack has the small files of about a hundred neighbours.
_KEPT_INDEXES, _KEPT_PACKS = 8, 16
#: So much is read from one holder before the leader is asked again, and at most so much is read twice after a failure.
_LEG_BYTES = 32 * 1024 * 1024


class _Recent(Generic[T]):
    """The last values that were fetched. Callers that miss the same one share its transfer."""

    def __init__(self, most: int) -> None:
        self._most = most
        self._values: OrderedDict[Hashable, T] = OrderedDict()
        self._tasks = SharedTasks()

    async def get(self, key: Hashable, fetch: Callable[[], Coroutine[Any, Any, T]]) -> T:
        value = self._values[key] if key in self._values else await self._tasks.run(key, fetch)
        self._values[key] = value
        self._values.move_to_end(key)
        if len(self._values) > self._most:
            self._values.popitem(last=False)
        return value


class OwnFiles:
    """Reads the index of a tree once, and for each task only the chunks of its files."""

    def __init__(self, blobs: BlobTransfer) -> None:
        self._blobs = blobs
        self._indexes = _Recent[TreeIndex](_KEPT_INDEXES)
        self._packs = _Recent[bytes](_KEPT_PACKS)

    async def fetch(self, digest: str, paths: list[str], directory: Path) -> None:
        """Writes these paths of a tree into an empty directory. Errors: ArchiveError, BlobUnavailable, OSError."""
        index = await self._indexes.get(
            digest, partial(self._blobs.read_part, digest, partial(read_index, digest=digest))
        )
        writer = DirectoryWriter(directory)
        try:
            members = index.members_at(paths)
        except KeyError as error:
            raise ArchiveError(f"{error} is not among the files that the job was submitted with") from None
        try:
            for path, member in sorted(members.items()):
                await self._write(writer, path, member, index.manifest)
            await asyncio.to_thread(writer.finish)
        except BadEntry as error:
            raise ArchiveError(str(error)) from error

    async def _write(self, writer: DirectoryWriter, path: str, member: Member, manifest: Manifest) -> None:
        entry = member.entry
        if entry.kind == Kind.DIRECTORY:
            writer.add_directory(path, entry.attributes)
        elif entry.kind == Kind.LINK:
            writer.add_link(path, entry.link_text, entry.modified_ns)
        elif not entry.is_large:
            pack = await self._pack(manifest, member.chunks.start)
            await asyncio.to_thread(writer.add_file, path, entry.attributes, entry.extents, [packed_file(member, pack)])
        else:
            await asyncio.to_thread(writer.begin_file, path, entry.attributes, entry.extents)
            start = manifest[member.chunks.start].offset

            async def copy(numbers: list[int], holder: Holder) -> None:
                async for chunk, data in chunks_of(holder, manifest, numbers):
                    await asyncio.to_thread(writer.write_part, path, entry.extents, chunk.offset - start, data)

            for numbers in manifest.batches(member.chunks, _LEG_BYTES):
                await self._blobs.read_part(manifest.digest, partial(copy, numbers), manifest.size_of(numbers))

    async def _pack(self, manifest: Manifest, number: int) -> bytes:
        async def read(holder: Holder) -> bytes:
            return b"".join([data async for _, data in chunks_of(holder, manifest, [number])])

        return await self._packs.get((manifest.digest, number), partial(self._blobs.read_part, manifest.digest, read))
