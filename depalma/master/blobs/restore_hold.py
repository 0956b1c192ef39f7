"""Knows what machines have from before a restore, and keeps it from garbage collection (docs/adr/0066).

Only the time of the restore is replicated. Each leader asks the hosts again, and holds all that a host has until then.

A cluster that was never restored counts the hold from its founding. Masters that have lost their disks are easily
started before anybody thinks of the backup. Their state names no blob, so they would collect all data on the hosts,
which the restore is going to need.
"""

from __future__ import annotations

import asyncio
import contextlib
import heapq
import logging
import time
from math import inf
from typing import NamedTuple

from depalma.common.blob_files.errors import BadBlob
from depalma.common.blob_files.file_ages import was_written_before
from depalma.common.event_loop import in_slices
from depalma.master.blobs.host_links import HostLink
from depalma.master.blobs.interfaces import Masters
from depalma.master.blobs.references import ReferencedBlobs
from depalma.master.state.queries.noted_versions import is_unused, job_of
from depalma.master.state.steps import Steps
from depalma.model.data.checkpoints import HOLD_S, CommitNote, HeldData, UnusedCheckpoint, highest_of_each_task
from depalma.model.protocols.blobs import ListCommits

log = logging.getLogger(__name__)

_ANSWER_S = 5.0
_VIEW_WAITS_S = 1.0  #: A host that hangs must not hold up `doctor`.
_MOST_LISTED = 100
#: Deletion begins so much later than the search for checkpoints ends, so that it cannot pass a last adoption.
_MARGIN_S = 600.0


class _Found(NamedTuple):
    """What one host has from before the restore."""

    notes: list[CommitNote]
    digests: set[str]


class RestoreHold:
    """The hold as one master sees it."""

    def __init__(self, blobs: Masters, referenced: ReferencedBlobs) -> None:
        self._blobs = blobs
        self._referenced = referenced
        self._found: dict[HostLink, _Found] = {}
        self._on_followers: set[str] = set()  #: the noted archives that only they have

    @property
    def _is_restored(self) -> bool:
        return self._blobs.state().restore is not None

    def _after_beginning(self, seconds: float) -> float:
        """Returns the wall time this many seconds after the restore; without one, after the cluster's founding."""
        state = self._blobs.state()
        return state.founded_at + seconds if state.restore is None else state.restore.after(seconds)

    def _is_on(self) -> bool:
        """Returns whether the hold on deleting data from before the restore, or the founding, still lasts."""
        return time.time() < self._after_beginning(HOLD_S + _MARGIN_S)

    def holds_here(self, digest: str) -> bool:
        """Returns whether this master has to keep an unreferenced blob, because it predates a recent restore.

        In a cluster that was never restored, the founding takes the place of the restore.
        """
        return self._is_on() and (
            was_written_before(self._blobs.path(digest), self._after_beginning(0.0))
            or any(digest in found.digests for found in self._found.values())
        )

    def on_hosts(self) -> set[str]:
        """Returns the blobs on connected hosts that must not be deleted, because they predate a recent restore.

        In a cluster that was never restored, the founding takes the place of the restore. All blobs of a host count
        until it has said which are that old.
        """
        held: set[str] = set()
        for link in self._blobs.hosts.connected() if self._is_on() else ():
            held.update(link.blobs.keys() & self._found[link].digests if link in self._found else link.blobs)
        return held

    def _counted_on_hosts(self) -> set[str]:
        """Returns the blobs on hosts that are reported as kept from before a restore or the cluster's founding.

        Most new clusters replace no earlier one, so without a restore a blob counts only if its host has said that it
        is older than the cluster.
        """
        if self._is_restored:
            return self.on_hosts()
        return {digest for found in self._found.values() for digest in found.digests} if self._is_on() else set()

    def among(self, unreferenced: set[str]) -> set[str]:
        """Returns those of the unreferenced blobs that are kept, here or on hosts, as data from before a restore.

        Superseded checkpoints and removed data are freed all the same.
        """
        on_hosts, lasting = self._counted_on_hosts(), unreferenced - self._referenced.short_lived
        return {digest for digest in lasting if digest in on_hosts or self.holds_here(digest)}

    async def look_for_former_cluster(self) -> None:
        """Asks the hosts of a young cluster what they have from before its founding.

        After a restore, the search for checkpoints asks them instead.
        """
        if self._is_on() and not self._is_restored:
            await self.ask_hosts()

    async def ask_hosts(self) -> bool:
        """Asks newly connected hosts which blobs and checkpoints they have from before the restore or the founding.

        Returns whether all connected hosts have answered.
        """
        links = self._blobs.hosts.connected()
        self._found = {link: self._found[link] for link in links if link in self._found}
        await asyncio.gather(*(self._ask(link) for link in links if link not in self._found))
        return len(self._found) == len(links)

    async def _ask(self, link: HostLink) -> None:
        """Asks a host for its blobs and commit notes from before the restore, and stores the answer if one comes."""
        began_at = self._after_beginning(0.0)
        try:
            reply = await link.call(ListCommits(time.time() - began_at), _ANSWER_S)
        except BadBlob as error:
            log.info("the checkpoints of a host cannot be listed: %s", error)
            return
        # Either sign of age is enough, since the clock of a host or of a new master may be wrong.
        older = {*reply.older, *(note.digest for note in reply.notes if note.committed_at < began_at)}
        self._found[link] = _Found([note for note in reply.notes if note.digest in older], older)

    def absent_hosts(self) -> list[str]:
        """Returns the hosts that have ever had an agent, and have not said what they have."""
        hosts = self._blobs.state().hosts.values()
        return sorted(host.name for host in hosts if host.facts and self._blobs.hosts.of(host.name) not in self._found)

    def notes(self) -> set[CommitNote]:
        """Returns the hosts' records of checkpoints committed before the restore. The archives may be evicted."""
        return {note for found in self._found.values() for note in found.notes}

    def has_archive(self, note: CommitNote) -> bool:
        """Returns whether a master or a connected host is known to have the archive of a noted checkpoint."""
        digest = note.digest
        return bool(self._blobs.hosts.holders(digest)) or digest in self._on_followers or self._blobs.has(digest)

    async def ask_followers(self) -> None:
        """Finds out which of the checkpoints from before the restore only other masters have, for `has_archive`.

        Errors: Unreachable.
        """
        lacking = {note.digest for note in self.notes() if not self.has_archive(note)}
        self._on_followers |= lacking - await self._blobs.on_no_master(lacking)

    def unused_notes(self) -> Steps[list[CommitNote]]:
        """Returns the notes of checkpoints that the restored state lacks: each task's highest, the latest first.

        A note without an archive counts only if the state has its task, since other jobs may have been deleted long
        ago.
        """
        candidates = []
        for note in self.notes():
            state = self._blobs.state()
            if is_unused(state, note) and (job_of(state, note) is not None or self.has_archive(note)):
                candidates.append(note)
            yield
        unused = highest_of_each_task(candidates)
        return heapq.nlargest(_MOST_LISTED, unused, key=lambda note: note.committed_at)

    def may_hold_on_absent(self, host: str) -> bool:
        """Returns whether a host cannot be asked what it has from before a recent restore."""
        return self._is_restored and self._is_on() and host in self._blobs.hosts.absent("")

    async def holds_checkpoint_on(self, host: str) -> bool:
        """Returns whether a host has the note or the archive of a checkpoint that `view` offers to administrators.

        No other machine can take its place: a copy would be newer than the restore, and so would not be held.
        """
        link = self._blobs.hosts.of(host)
        if link is None or not (self._is_restored and self._is_on()):
            return False
        if link not in self._found:
            await self._ask(link)
        noted = set(self._found[link].notes) if link in self._found else set()
        offered = filter(self.has_archive, await in_slices(self.unused_notes()))
        return any(note in noted or note.digest in link.blobs for note in offered)

    async def view(self) -> HeldData | None:
        """Returns a summary of the unreferenced data that is kept from before a restore or the cluster's founding.

        Returns None once that protection has ended, and for a cluster that was not restored and has no such data.
        """
        blobs = self._blobs
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self.look_for_former_cluster(), _VIEW_WAITS_S)
        on_hosts = self._counted_on_hosts()
        if not self._is_on() or not (on_hosts or self._is_restored):
            return None
        referenced = await self._referenced.scan()
        held, here = on_hosts - referenced, blobs.store.chunked.sizes
        links = blobs.hosts.connected()
        sizes = {digest: link.blobs[digest].size_bytes for link in links for digest in held.intersection(link.blobs)}
        sizes |= {digest: here[digest] for digest in self.among(here.keys() - referenced)}
        if not (sizes or self._is_restored):
            return None
        until = self._after_beginning(HOLD_S)
        unused = await in_slices(self.unused_notes()) if self._is_restored else []
        return HeldData(
            until=None if until == inf else until,
            blobs=len(sizes),
            size_bytes=sum(sizes.values()),
            absent_hosts=tuple(self.absent_hosts()) if self._is_restored else (),
            checkpoints=tuple(_shown(note, is_missing=not self.has_archive(note)) for note in unused),
            is_of_former_cluster=not self._is_restored,
        )


def _shown(note: CommitNote, *, is_missing: bool) -> UnusedCheckpoint:
    """Returns the view, for administrators, of a checkpoint that the restored state does not refer to."""
    return UnusedCheckpoint(
        job=note.job,
        task=note.task,
        name=note.name,
        user=note.user,
        version=note.version,
        size_bytes=note.size_bytes,
        digest=note.digest,
        is_missing=is_missing,
    )
