"""After a restore, keeps hosts from evicting the last copies of blobs (ADR 0066). Run by the leader.

Hosts have only cached what the lost masters had fetched, and new work would evict it long before all of it is safe
again. So a host that is welcomed by a restored cluster spares its whole cache, and the leader narrows that down.

The usual repairs make safe what the state names. Checkpoints that it does not name become durable copies here.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Collection
from functools import partial

from depalma.common.blob_files.errors import BadBlob, NoRoom, UnknownBlob
from depalma.common.event_loop import Slices, in_slices
from depalma.master.blobs.host_links import HostLink
from depalma.master.blobs.service import BlobService
from depalma.model.data.checkpoints import HOLD_S, CommitNote, Restore
from depalma.model.data.digests import is_chunked
from depalma.model.protocols.blobs import Keep, Spare

_ANSWER_S = 5.0
#: The reviews end with the hold, and a host that spares its cache must still get one.
_LAST_REVIEW_S = 600.0


def should_spare_cache(restore: Restore | None, now: float) -> bool:
    """Returns whether a connecting host must evict nothing from its cache, because of a recent restore.

    The cache may have the last copies of blobs that were lost with the former masters.
    """
    return restore is not None and now < restore.after(HOLD_S - _LAST_REVIEW_S)


class CachedCopies:
    """What the hosts spare during one term of leadership."""

    def __init__(self, blobs: BlobService) -> None:
        self._blobs = blobs
        self._spared: dict[HostLink, set[str] | None] = {}  #: None stands for the whole cache
        self._refused: set[tuple[str, str]] = set()  #: hosts, and the checkpoints that they cannot keep

    @property
    def is_settled(self) -> bool:
        """Whether the hosts of the last review spare nothing any more."""
        return all(spared == set() for spared in self._spared.values())

    async def review(self, links: Collection[HostLink]) -> None:
        """Tells each of these hosts which of its cached blobs it must not evict, because they lack durable copies."""
        blobs = self._blobs
        unused = await in_slices(blobs.restore_hold.unused_notes())
        named = blobs.referenced.durable(await blobs.referenced.scan())
        self._spared = {link: self._spared.get(link) for link in links}
        slices, at_risk = Slices(), []
        for link in links:
            at_risk.append(self._review_host(link, named, unused))
            await slices.pause_if_due()
        await asyncio.gather(*map(self._tell, links, at_risk, strict=False))

    def _review_host(self, link: HostLink, named: set[str], unused: list[CommitNote]) -> set[str]:
        """Returns the cached blobs that a host must not evict, and starts to make its unused checkpoints durable.

        `named` are the durable blobs that the state refers to; `unused` the checkpoints that the state lacks.
        """
        blobs = self._blobs
        not_here = set(link.blobs).difference(blobs.store.chunked.sizes)
        cached = {digest for digest in not_here if is_chunked(digest) and not link.is_durable(digest)}
        to_keep = [note for note in unused if note.digest in cached and (link.host, note.digest) not in self._refused]
        if to_keep:  # The host may have to hash gigabytes, so nothing waits for it.
            blobs.tasks.start((self, link), partial(self._keep, link, to_keep))
        at_risk = {digest for digest in cached & named if blobs.copies.count(digest) < blobs.copies.wanted}
        return at_risk.union(note.digest for note in to_keep)

    async def _keep(self, link: HostLink, notes: list[CommitNote]) -> None:
        """Has a host turn its cached checkpoints into durable copies.

        One that it cannot keep is not asked for again.
        """
        for note in notes:
            try:
                await link.call(Keep(note.digest, note.size_bytes))
            except NoRoom, UnknownBlob:
                self._refused.add((link.host, note.digest))

    async def _tell(self, link: HostLink, digests: set[str]) -> None:
        """Tells a host which cached blobs to spare from eviction, unless it has been told just these."""
        with contextlib.suppress(BadBlob):  # The next review tries again.
            if self._spared[link] != digests:
                await link.call(Spare(sorted(digests)), _ANSWER_S)
            self._spared[link] = digests

    async def end(self) -> None:
        """Lets the hosts evict as usual."""
        await asyncio.gather(*(self._tell(link, set()) for link in self._spared))
