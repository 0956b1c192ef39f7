"""Packs the files of ended jobs into blobs for the leader: as inputs of other jobs, and as data sets.

Packing can outlast a leader. So the leader repeats an order until the reply is no longer `pending`, and all that is
known about the work is here. Nothing refers to the blob yet, so it is pinned for as long as the order is repeated.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import time
from collections.abc import AsyncIterator, Iterable
from dataclasses import dataclass
from pathlib import Path

from depalma.agent.blobs.blob_transfer import BlobTransfer
from depalma.agent.blobs.trees import FETCH_FOR_S
from depalma.agent.directory.agent_directory import remove_recursively
from depalma.agent.leftovers import leftover_files
from depalma.common.files import merging, task_files, walker
from depalma.common.files.tree_packing import TreePacker
from depalma.errors import DepalmaError
from depalma.model.data.manifests import Manifest
from depalma.model.protocols.blobs import (
    FILES_GONE,
    NOT_PACKED,
    PACKED_FOR_S,
    PackDataSet,
    Packed,
    PackLeftFiles,
    Reply,
    UploadPacked,
)

_Order = PackLeftFiles | PackDataSet | UploadPacked
_REPLY_WITHIN_S = 2.0


@dataclass
class _Work:
    task: asyncio.Task[Reply]
    pins: contextlib.ExitStack
    asked_s: float = 0.0


class JobPacker:
    """Carries out these orders. `output` is the directory with the output of tasks and the files that they left."""

    def __init__(self, output: Path, blobs: BlobTransfer) -> None:
        self._output = output
        self._blobs = blobs
        self._root = blobs.cache.directory.with_name("packing")
        self._works: dict[_Order, _Work] = {}
        remove_recursively(self._root)

    async def reply_to(self, order: _Order) -> Reply:
        """Starts a packing order unless it is under way or done.

        Returns its result, or `pending` after a short wait.
        """
        if order not in self._works:
            pins = contextlib.ExitStack()
            self._works[order] = _Work(asyncio.create_task(self._carry_out(order, pins)), pins)
        work = self._works[order]
        work.asked_s = time.monotonic()
        await asyncio.wait([work.task], timeout=_REPLY_WITHIN_S)
        if not work.task.done() or work.task.cancelled():
            return Reply(packed=Packed(pending=True))
        reply = work.task.result()
        if reply.code:
            self._forget([order])
        elif isinstance(order, UploadPacked):  # The pin would keep `data rm` from freeing the data set.
            self._forget([order, order.made_by])
        return reply

    def forget_unwanted(self) -> None:
        """Gives up the work for which the leader has stopped asking."""
        self._forget([order for order, work in self._works.items() if time.monotonic() > work.asked_s + PACKED_FOR_S])

    def close(self) -> None:
        """Gives up all work."""
        self._forget(list(self._works))

    def _forget(self, orders: Iterable[_Order]) -> None:
        """Cancels the work on these packing orders, and unpins their blobs so that the cache may evict them."""
        for order in orders:
            if work := self._works.pop(order, None):
                work.task.cancel()
                work.pins.close()

    async def _carry_out(self, order: _Order, pins: contextlib.ExitStack) -> Reply:
        """Packs or uploads a job's files. The new blob stays pinned in `pins`, and errors become the reply's code."""
        try:
            if isinstance(order, UploadPacked):
                await self._blobs.upload(order.digest)
                return Reply(packed=Packed(order.digest))
            async with self._workplace() as place:
                await asyncio.to_thread(self._restore, order, place / "files")
                if isinstance(order, PackDataSet):
                    packed = await self._pack_data_set(order, place)
                else:
                    await asyncio.to_thread(leftover_files.write_archive, place / "files", place / "blob")
                    archive = await self._blobs.adopt(place / "blob", durable=False, is_own=True)
                    packed = Packed(archive.digest, archive.size_bytes)
                pins.enter_context(self._blobs.cache.pinned(packed.digest))
                self._blobs.spare(packed.digest)
            return Reply(packed=packed)
        except leftover_files.Incomplete as error:
            return Reply(code=FILES_GONE, problem=str(error))
        except (DepalmaError, OSError) as error:
            return Reply(code=NOT_PACKED, problem=str(error))

    @contextlib.asynccontextmanager
    async def _workplace(self) -> AsyncIterator[Path]:
        place = self._root / os.urandom(8).hex()
        place.mkdir(mode=0o700, parents=True)
        try:
            yield place
        finally:
            await asyncio.to_thread(remove_recursively, place)

    def _restore(self, order: PackLeftFiles | PackDataSet, top: Path) -> None:
        """Links the attempts' leftover files below `top` under their names. Errors: Incomplete, OSError."""
        top.mkdir()
        for_keep = isinstance(order, PackLeftFiles) and order.for_keep
        for attempt, directory in order.left:
            leftover_files.restore(self._output, attempt, top / directory, for_keep=for_keep)

    async def _pack_data_set(self, order: PackDataSet, place: Path) -> Packed:
        """Merges a job's output archives and leftover files, later over earlier, into a data set in the cache."""
        for digest, directory in order.archives:
            with self._blobs.cache.pinned(digest):
                archive = await self._blobs.have(digest, FETCH_FOR_S)
                await asyncio.to_thread(task_files.unpack, archive, place / "next" / directory)
            self._blobs.spare(digest)
            await asyncio.to_thread(merging.add_newer, place / "next", place / "all")
        await asyncio.to_thread(merging.add_newer, place / "files", place / "all")
        packer = TreePacker(place / "all", "files of a job", compact=True)
        manifest = await asyncio.to_thread(_lay_out, packer, place / "all")
        self._blobs.cache.evict(room_bytes=manifest.size_bytes)
        await asyncio.to_thread(_write_tree, packer, manifest, place / "blob")
        await self._blobs.cache.chunked.adopt(place / "blob", manifest)
        return Packed(manifest.digest, manifest.size_bytes, packer.files, packer.size_bytes)


def _lay_out(packer: TreePacker, directory: Path) -> Manifest:
    """Adds all files below a directory to the packer of a data set, and returns the manifest of its blob."""
    # `tree_packing.scan` must not be used here: it follows links, which could lead to the agent's own files.
    for found in walker.walk(os.path.realpath(directory)):
        packer.add(found)
    return packer.lay_out()


def _write_tree(packer: TreePacker, manifest: Manifest, target: Path) -> None:
    with target.open("wb") as file:
        file.writelines(map(packer.read, manifest))
