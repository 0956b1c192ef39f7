"""Has hosts note a committed checkpoint, so that a restored cluster can find it. Run by the leader."""

from __future__ import annotations

import asyncio
import hashlib
import logging
from collections.abc import Collection
from typing import TYPE_CHECKING

from depalma.blobs.errors import BadBlob, UnknownBlob
from depalma.blobs.host_links import HostLink
from depalma.model.blob_protocol import NoteCommit
from depalma.model.digests import is_chunked
from depalma.model.features import Capability
from depalma.model.restores import CommitNote
from depalma.state.queries.noted_versions import notes_of_archive

if TYPE_CHECKING:
    from depalma.blobs.service import BlobService

log = logging.getLogger(__name__)

#: A task waits so long for a host's disk. A slower host still finishes its note.
_ANSWER_S = 5.0


async def note_on_hosts(blobs: BlobService, note: CommitNote, producer: str) -> None:
    """Returns when the hosts have answered. The commit holds even if none of them can note it."""
    # After an election, the connections for blobs come a moment later.
    if blobs.hosts.of(producer) is None or len(blobs.hosts.connected()) == 1:
        await blobs.hosts.wait_for_hosts()
    links = set(blobs.hosts.holders(note.digest) if is_chunked(note.digest) else ())
    if len(links) < 2 or blobs.hosts.of(producer) not in links:  # Even a note alone leads to the masters' copy.
        links.update(_with_peer(blobs, note, producer))
    await asyncio.gather(*(_tell(blobs, link, note) for link in links))


async def note_on_new_holders(blobs: BlobService, digest: str, links: Collection[HostLink]) -> None:
    """Sends the note after an archive that was copied to more hosts, since its first ones may never come back."""
    if blobs.state().feature_level < Capability.COMMIT_NOTES or digest not in blobs.referenced.short_lived:
        return
    notes = [note for job in blobs.referenced.jobs(digest) for note in notes_of_archive(job, digest)]
    await asyncio.gather(*(_tell(blobs, link, note) for link in links for note in notes))


async def _tell(blobs: BlobService, link: HostLink, note: CommitNote) -> None:
    if not blobs.hosts.understands(link, Capability.COMMIT_NOTES):
        return
    blobs.hosts.locations.allow(link.host, note.digest)
    try:
        await link.call(NoteCommit(note), _ANSWER_S)
    except (UnknownBlob, BadBlob) as error:
        log.warning("version %d of task %d.%d is not noted: %s", note.version, note.job, note.task, error)


def _with_peer(blobs: BlobService, note: CommitNote, producer: str) -> list[HostLink]:
    """Returns the producer and another host. A task keeps its peer, and different tasks get different ones."""
    machines, hosts = blobs.copies.usable_machines(), blobs.state().hosts
    others = [
        name
        for name, machine in machines.items()
        if machine != machines.get(producer) and hosts[name].feature_level >= Capability.COMMIT_NOTES
    ]

    def rank(name: str) -> tuple[bool, bytes]:
        return hosts[name].presence is not None, hashlib.blake2b(f"{note.job}.{note.task} {name}".encode()).digest()

    return list(filter(None, map(blobs.hosts.of, (producer, min(others, key=rank, default="")))))
