"""Has hosts note a committed checkpoint, so that a restored cluster can find it. Run by the leader."""

from __future__ import annotations

import asyncio
import hashlib
import logging
from collections import defaultdict

from depalma.common.blob_files.errors import BadBlob, UnknownBlob, Unreachable
from depalma.common.event_loop import in_slices
from depalma.master.blobs.host_links import HostLink
from depalma.master.blobs.interfaces import Holdings
from depalma.master.blobs.references import ReferencedBlobs
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.queries.noted_versions import notes_of_archives
from depalma.master.state.steps import Steps
from depalma.model.data.checkpoints import CommitNote
from depalma.model.data.digests import is_chunked
from depalma.model.protocols.blobs import NoteCommit

log = logging.getLogger(__name__)

#: A task waits so long for a host's disk. A slower host still finishes its note.
_ANSWER_S = 5.0


async def note_on_hosts(blobs: Holdings, note: CommitNote, producer: str) -> None:
    """Has the hosts with a checkpoint's archive, or else its producer and one peer, store the note of its commit.

    The commit holds even if none of them can.
    """
    # After an election, the connections for blobs come a moment later.
    if blobs.hosts.of(producer) is None or len(blobs.hosts.connected()) == 1:
        await blobs.hosts.wait_for_hosts()
    links = set(blobs.hosts.holders(note.digest) if is_chunked(note.digest) else ())
    if len(links) < 2 or blobs.hosts.of(producer) not in links:  # Even a note alone leads to the masters' copy.
        links.update(_with_peer(blobs, note, producer))
    await asyncio.gather(*(_tell(blobs, link, note) for link in links))


async def note_on_holders(blobs: Holdings, referenced: ReferencedBlobs) -> None:
    """Sends commit notes to the hosts that got a durable copy of a checkpoint after its commit.

    The hosts that noted it first may never come back. Each new connection gets the notes again, so neither an election
    nor a broken link needs a repair of its own.
    """
    copies = blobs.copies
    lacking: dict[HostLink, list[str]] = defaultdict(list)
    for digest in copies.to_note:
        for link in copies.holders_without_notes(digest):
            lacking[link].append(digest)
    if not lacking:
        return
    notes = await in_slices(_notes_by_archive(blobs.state(), referenced, set[str]().union(*lacking.values())))

    async def send_to(link: HostLink) -> None:
        """Sends one host the notes that it lacks, and stops at the first that it does not answer."""
        for digest in lacking[link]:
            for note in notes.get(digest, ()):
                if not await _tell(blobs, link, note):
                    return  # The next review tries again.
            if digest in link.blobs:
                link.noted.add(digest)

    await asyncio.gather(*map(send_to, lacking))


def _notes_by_archive(
    state: ClusterState, referenced: ReferencedBlobs, digests: set[str]
) -> Steps[dict[str, list[CommitNote]]]:
    """Returns the commit notes of the checkpoints with these digests, as the state has them."""
    notes: dict[str, list[CommitNote]] = defaultdict(list)
    for job in list(state.jobs.values()):
        if job.resumption is not None and not digests.isdisjoint(referenced.of_job(job.id)):
            for note in notes_of_archives(job, digests):
                notes[note.digest].append(note)
                yield
        yield
    return notes


async def _tell(blobs: Holdings, link: HostLink, note: CommitNote) -> bool:
    """Sends a host one commit note. Returns False only if the host does not answer.

    A host that cannot write notes counts as told, since it must not hold up a drain for ever.
    """
    blobs.hosts.locations.allow(link.host, note.digest)
    try:
        await link.call(NoteCommit(note), _ANSWER_S)
    except (UnknownBlob, BadBlob) as error:
        log.warning("version %d of task %d.%d is not noted: %s", note.version, note.job, note.task, error)
        return not isinstance(error, Unreachable)
    return True


def _with_peer(blobs: Holdings, note: CommitNote, producer: str) -> list[HostLink]:
    """Returns the links of a checkpoint's producer and of a host on another machine, which both get its note.

    The peer is chosen by rendezvous hashing, so a task keeps its peer, and different tasks get different ones.
    """
    machines, hosts = blobs.copies.usable_machines(), blobs.state().hosts
    others = [name for name, machine in machines.items() if machine != machines.get(producer)]

    def rank(name: str) -> tuple[bool, bytes]:
        return hosts[name].presence is not None, hashlib.blake2b(f"{note.job}.{note.task} {name}".encode()).digest()

    return list(filter(None, map(blobs.hosts.of, (producer, min(others, key=rank, default="")))))
