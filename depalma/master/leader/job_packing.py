"""Has hosts pack the files of a job (agent/blobs/job_packer.py). Callers repeat a call while its result is pending.

The leader remembers nothing between two calls, so the next leader can take the repeat.
Errors of all functions: BadBlob, with the code FILES_GONE if a later try cannot help.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import NamedTuple

from msgspec.structs import replace

from depalma.common.blob_files.errors import BadBlob, Unreachable
from depalma.master.blobs.host_links import HostLink, HostLinks
from depalma.master.leader.job_outputs import JobFiles
from depalma.model.protocols.blobs import (
    FILES_GONE,
    HOST_AWAY,
    POLL_S,
    LeftBy,
    Order,
    PackDataSet,
    Packed,
    PackLeftFiles,
    UploadPacked,
)

_PENDING = Packed(pending=True)


class PackedTree(NamedTuple):
    """A tree that only the host has which has packed it."""

    tree: Packed
    host: str
    order: PackDataSet


class _NotFromHost(BadBlob):
    """A host does not hand out the files that attempts have left there; with the code FILES_GONE, it never will."""

    def __init__(self, host: str, message: str, code: str) -> None:
        super().__init__(message, code=code)
        self.host = host


async def pack_left_files(links: HostLinks, host: str, left: list[LeftBy], reader: str = "") -> Packed:
    """Has `host` pack the files that attempts have left there: for the host `reader`, or without one for `keep`."""
    packed = await _ask(links, host, PackLeftFiles(tuple(left), for_keep=not reader))
    if packed.digest and reader:
        links.locations.allow(reader, packed.digest)
    return packed


async def pack_tree(links: HostLinks, files: JobFiles) -> PackedTree | None:
    """Has one host merge a job's stored outputs and the files left on all hosts into a tree. None means pending.

    Only empty directories and caches may be missing in it. The code HOST_AWAY says that a host has to come (back).
    """
    await links.wait_for_hosts()
    while True:
        try:
            return await _pack_tree(links, files)
        except _NotFromHost as error:
            if error.host not in files.left or error.host in files.needed_hosts:
                raise
            files = replace(files, left={host: left for host, left in files.left.items() if host != error.host})


async def _pack_tree(links: HostLinks, files: JobFiles) -> PackedTree | None:
    packer = _packing_host(links, files)
    elsewhere = await asyncio.gather(
        *(pack_left_files(links, host, left, packer) for host, left in files.left.items() if host != packer)
    )
    if any(packed.pending for packed in elsewhere):
        return None
    stored = ((part.archive.digest, part.directory) for part in files.stored)
    archives = (*stored, *((packed.digest, ".") for packed in elsewhere))
    links.locations.allow_all(packer, frozenset(digest for digest, _ in archives))
    order = PackDataSet(tuple(files.left.get(packer, ())), archives)
    tree = await _ask(links, packer, order)
    return None if tree.pending else PackedTree(tree, packer, order)


async def upload_tree(links: HostLinks, packed: PackedTree) -> bool:
    """Has the host that has packed a tree make it durable. Returns False while that is pending."""
    return not (await _ask(links, packed.host, UploadPacked(packed.tree.digest, packed.order))).pending


def _packing_host(links: HostLinks, files: JobFiles) -> str:
    """Chooses the host that packs a job's files, preferring one that already has them.

    The choice rests on facts that do not change meanwhile, so that a repeated request reaches the same host.
    """
    if files.left:
        return max(files.left, key=lambda host: len(files.left[host]))
    usable = links.connected()
    if not usable:
        raise BadBlob("no host is connected that could pack them", code=HOST_AWAY)

    def fitness(link: HostLink) -> tuple[bool, int, str]:
        """Ranks a host: first by whether it ran the job, then by its disk budget. The name breaks ties."""
        return link.host in files.hosts, link.budget_bytes, link.host

    return max(usable, key=fitness).host


async def _ask(links: HostLinks, name: str, order: Order) -> Packed:
    """Sends a packing order to a host. The result is pending if the host is still at work or is reconnecting."""
    host = links.state().hosts.get(name)
    if host is None:
        raise _NotFromHost(name, f"host {name}, which had them, has left the cluster", FILES_GONE)
    if host.state in ("lost", "down") or host.is_silent:
        raise _NotFromHost(name, f"host {name}, which has them, does not answer; try again when it is back", HOST_AWAY)
    if link := links.of(name):
        try:
            with contextlib.suppress(Unreachable):
                return (await link.call(order, POLL_S)).packed or _PENDING
        except BadBlob as error:
            if error.code == FILES_GONE:
                raise _NotFromHost(name, str(error), FILES_GONE) from error
            raise
    await links.wait_for_hosts()  # The host connects again in a moment, or else is noticed to be silent.
    return _PENDING
