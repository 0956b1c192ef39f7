"""Uploads of chunked blobs, as the leader receives them: a manifest, the missing chunks, and a commit.

The chunks go to one machine, and the other copies are fetched from there. That is a host if it can be (ADR 0065), so
the agent that has made a blob usually sends nothing. Otherwise it is the leader.
"""

from __future__ import annotations

import asyncio
import contextlib
import secrets
import time
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import NamedTuple

from depalma.common.blob_files.chunked_files import RESUMABLE_IF_FULL_S, RESUMABLE_S
from depalma.common.blob_files.errors import BadBlob, NoRoom, StoreFull, UnknownBlob, Unreachable
from depalma.master.blobs.host_links import HostLink
from depalma.master.blobs.interfaces import Transfers
from depalma.master.blobs.master_copies import MasterCopies
from depalma.master.blobs.readers import Readers
from depalma.master.blobs.room import Room
from depalma.model.data.manifests import CHUNKED_FROM_BYTES, Bytes, Manifest
from depalma.model.protocols.blobs import INTERRUPTED, Admit, Begin, Introduction, Keep, Reply, Write, Written

#: How long a commit waits for the masters that were asked first, before it asks all.
_FIRST_COPIES_S = 1.0
#: Room is made up to so often for one upload, since other uploads may take it first.
_ROOM_TRIES = 3
#: A host has this long to prepare for an upload, and the time to copy the whole blob from an earlier version.
_BEGIN_S, _SLOWEST_DISK_BYTES_PER_S = 15.0, 10_000_000
#: An earlier version is searched by its size among so many blobs on all hosts together.
_COMPARED_BLOBS = 20_000


class Sender(NamedTuple):
    """Who uploads."""

    user: str  #: empty for all who may read every blob
    readable: frozenset[str] | None  #: the blobs that this user may read; None = all
    host: str  #: of an agent
    may_use_masters: bool = True  #: False if the user has had their share of the masters' budget
    is_for_masters: bool = False  #: the masters are going to open the blob


class _Hints(NamedTuple):
    """Where chunks of an upload may be already."""

    host: str  #: its producer, or where it was begun
    base: str  #: the digest of an earlier version


@dataclass
class _Upload:
    size_bytes: int
    host: HostLink | None  #: where the chunks go; None = to this master
    owed: set[int]  #: the chunks that have to be sent before the commit
    copying: dict[str, asyncio.Task[bool]]  #: by the master that fetches the blob while it arrives
    began_s: float
    active_s: float
    may_use_masters: bool
    ticket: str = ""  #: with which the sender writes to the host directly

    async def count_direct_writes(self) -> None:
        """Asks the host which chunks this sender has brought it. If it does not answer, they stay owed."""
        if self.host is not None and self.ticket and self.owed:
            with contextlib.suppress(BadBlob):
                self.owed.difference_update((await self.host.call(Written(self.ticket))).written)


class Uploads:
    """The uploads under way."""

    def __init__(
        self, blobs: Transfers, readers: Readers, room: Room, master_copies: Callable[[], MasterCopies]
    ) -> None:
        self._blobs = blobs
        self._readers = readers
        self._room = room
        self._master_copies = master_copies  #: those of the present leadership
        self._files = blobs.store.chunked
        self._uploads: dict[tuple[str, str], _Upload] = {}  #: by digest and user
        self._late_s: dict[str, float] = {}  #: when a commit last waited in vain for a master

    async def begin(self, manifest: Manifest, sender: Sender, base: str = "") -> list[int]:
        """Begins or resumes the upload of a chunked blob, and returns the chunks that have to be sent.

        If the store is full, old jobs are deleted to make room. `base` is the digest of an earlier version whose chunks
        may be reused, if one is known. Errors: BadBlob.
        """
        key = "begin", manifest.digest, sender.user
        begin = partial(self._begin, manifest, sender, base)
        make_room = partial(
            self._room.make_in_store, manifest.digest, manifest.size_bytes, may_use_masters=sender.may_use_masters
        )
        return await self._blobs.tasks.run(key, lambda: self._with_room(begin, make_room))

    async def _begin(self, manifest: Manifest, sender: Sender, base: str) -> list[int]:
        """Chooses the machine that takes an upload, registers the upload, and returns the chunks that the sender owes.

        A user who may not read the blob owes even chunks that are there already, unless they resume their own upload.
        """
        digest, user, readable = manifest.digest, sender.user, sender.readable
        reusable = frozenset([base]) if base and (readable is None or base in readable) else readable
        earlier = self._uploads.get((digest, user))
        self._blobs.use(digest)
        self._blobs.hosts.last_transfer_s = time.monotonic()
        preferred = sender.host or (earlier.host.host if earlier and earlier.host else "")
        host, reply = await self._begin_somewhere(manifest, sender, reusable, _Hints(preferred, base))
        copying = {}
        if host is None and reply.missing:
            copying = {peer: self._blobs.start_copy(digest, peer) for peer in self._first_peers(sender)}
        owed = set(reply.missing)
        if readable is not None and digest not in readable:
            # Chunks that are here may be another user's. Only sending them proves that this user has them too.
            if not reply.resumed:
                await self._readers.note_first_sender(user, digest)
            elif earlier:
                await earlier.count_direct_writes()
                owed.update(earlier.owed)
            elif not await self._readers.was_first_sender(user, digest):
                owed.update(range(len(manifest)))
        now_s = time.monotonic()
        self._uploads[digest, user] = _Upload(
            manifest.size_bytes,
            host,
            owed,
            copying,
            began_s=now_s,
            active_s=now_s,
            may_use_masters=sender.may_use_masters,
        )
        return sorted(owed)

    async def _begin_somewhere(
        self, manifest: Manifest, sender: Sender, reusable: frozenset[str] | None, hints: _Hints
    ) -> tuple[HostLink | None, Reply]:
        """Begins an upload. Returns the host that takes it (None: this master), and the missing chunks.

        If the masters have room, a host is tried first and then this master. Otherwise enough hosts must have room.
        Errors: BadBlob.
        """
        digest, size_bytes, copies = manifest.digest, manifest.size_bytes, self._blobs.copies
        order, is_begun_here = Begin(manifest.encoded, reusable), self._files.has_any_of(digest)
        if is_begun_here or (sender.may_use_masters and self._master_copies().can_take(digest, size_bytes)):
            # A master that is only catching up with hosts would have the sender bring the rest once more.
            stays_here = digest in self._files.sizes or (is_begun_here and not copies.durable_holders(digest))
            if not stays_here and (host := await self._first_host(manifest, sender, reusable, hints)):
                try:
                    return host, await host.call(order, _BEGIN_S + size_bytes / _SLOWEST_DISK_BYTES_PER_S)
                except BadBlob:
                    host.shun()
            # Other uploads may have taken the room, or brought chunks, while this one has waited.
            is_begun_here = self._files.has_any_of(digest)
            if is_begun_here or self._master_copies().can_take(digest, size_bytes):
                with contextlib.suppress(NoRoom):
                    return None, Reply(missing=await self._files.begin(manifest, reusable), resumed=is_begun_here)
        await self._blobs.hosts.wait_for_hosts()
        candidates = copies.candidates(digest, size_bytes)
        if len(candidates) < copies.wanted:
            raise copies.shortage(size_bytes, len(candidates))
        host = _likeliest(self._blobs.hosts.holders(digest) or candidates, manifest, hints)
        return host, await host.call(order)

    async def _first_host(
        self, manifest: Manifest, sender: Sender, reusable: frozenset[str] | None, hints: _Hints
    ) -> HostLink | None:
        """Returns the host that first takes a blob for which the masters have room; None for the leader."""
        digest, links, copies = manifest.digest, self._blobs.hosts, self._blobs.copies
        if manifest.size_bytes < CHUNKED_FROM_BYTES or sender.is_for_masters:
            return None
        await links.wait_after_election()
        if holders := copies.durable_holders(digest):
            return _likeliest(holders, manifest, hints)
        peers = copies.peers(digest, manifest.size_bytes)
        if not peers:
            return None
        if sender.host:
            return links.of(sender.host)
        # The client may be on a slow link, and the hosts may have evicted the earlier version.
        if await self._files.has_most_chunks(manifest, reusable):
            return None
        return _likeliest([link for link in peers if not link.is_beside_leader] or peers, manifest, hints)

    def _first_peers(self, sender: Sender) -> list[str]:
        """Returns the masters that fetch a blob while it arrives. The others do so once it is durable.

        For a host those that make a majority are enough, so the others do not delay the result. A client
        may be on a slow link, and has to be able to resume with any next leader.
        """
        peers = sorted(self._blobs.peers(), key=lambda peer: self._late_s.get(peer, 0.0))
        return peers[: (len(peers) + 1) // 2] if sender.host else peers

    async def introduce(self, digest: str, user: str, avoid: Collection[str]) -> Introduction:
        """Returns the host to which a client may send an upload's chunks directly, with a ticket that it accepts.

        The introduction is empty if the chunks are to be sent to this master. Errors: BadBlob if no upload was begun.
        """
        upload = self._upload(digest, user)
        if upload.host is None or upload.host.host in avoid:
            return Introduction()
        upload.ticket = upload.ticket or secrets.token_hex()
        return await self._blobs.hosts.admit(upload.host, Admit(digest, upload.ticket, is_for_writing=True))

    async def write(self, digest: str, user: str, numbers: list[int], data: Bytes) -> None:
        """Verifies and stores chunks. Errors: BadBlob."""
        upload = self._upload(digest, user)
        try:
            if upload.host is None:
                await self._files.write(digest, numbers, data)
            else:
                await upload.host.call(Write(digest, numbers, memoryview(data)))
        except (NoRoom, Unreachable, UnknownBlob) as error:
            raise BadBlob(str(error), code=INTERRUPTED) from error
        upload.owed.difference_update(numbers)

    async def commit(self, digest: str, user: str) -> None:
        """Completes an upload whose chunks have all been sent, and returns when the blob is durable.

        If the store is full, old jobs are deleted to make room. Errors: BadBlob, NoMajority.
        """
        upload = self._upload(digest, user)
        await upload.count_direct_writes()
        if upload.owed:
            raise BadBlob(f"{len(upload.owed)} chunks of blob {digest[:12]} have not been sent", code=INTERRUPTED)
        commit = partial(self._commit, digest, upload)
        # If the chunks are here, it was the other masters that had no room, and only hosts can help.
        may_use_masters = upload.host is not None and upload.may_use_masters
        make_room = partial(self._room.make_in_store, digest, upload.size_bytes, may_use_masters=may_use_masters)
        await self._blobs.tasks.run(("commit", digest), lambda: self._with_room(commit, make_room))

    async def _commit(self, digest: str, upload: _Upload) -> None:
        """Completes a blob on the machine that got its chunks, and makes it durable.

        If a holder is lost meanwhile, the error tells the sender to start the upload again.
        """
        try:
            if upload.host is None:
                await self._files.finish(digest)
                await self._wait_for_first_copies(upload)
                await self._blobs.ensure_majority(digest)
                for peer in self._blobs.peers() if upload.copying else ():
                    if peer not in upload.copying:
                        self._blobs.start_copy(digest, peer)
                return
            if upload.host not in self._blobs.hosts.holders(digest):
                await _complete(upload.host, digest, upload.size_bytes)
            if upload.may_use_masters:
                self._master_copies().reserve(digest, upload.size_bytes)
            await self._blobs.make_durable(digest, upload.size_bytes, may_use_masters=upload.may_use_masters)
        except (Unreachable, UnknownBlob) as error:
            raise BadBlob(str(error), code=INTERRUPTED) from error

    async def _wait_for_first_copies(self, upload: _Upload) -> None:
        """Waits a moment for the masters that fetch the blob while it arrives. Late ones are chosen last next time."""
        if 0 < len(upload.copying) < len(self._blobs.peers()):
            done, _ = await asyncio.wait(upload.copying.values(), timeout=_FIRST_COPIES_S)
            for peer, task in upload.copying.items():
                if task not in done or not task.result():
                    self._late_s[peer] = time.monotonic()

    async def _with_room[T](self, step: Callable[[], Awaitable[T]], make_room: Callable[[], Awaitable[bool]]) -> T:
        """Runs a step of an upload, and retries it after making room if the store is full.

        Absent hosts, and blobs that can never fit, give other errors, which are not retried.
        """
        for _ in range(_ROOM_TRIES):
            try:
                return await step()
            except StoreFull:
                # What is on its way to the masters takes room twice, and no old result should go for that.
                was_behind = await self._master_copies().relieve_hosts()
                if not (await make_room() or was_behind):
                    raise
        return await step()

    def size_bytes(self, digest: str, user: str) -> int:
        """Returns the size of an upload that is under way. Errors: BadBlob."""
        return self._upload(digest, user).size_bytes

    def _upload(self, digest: str, user: str) -> _Upload:
        """Returns a user's upload of a blob, and marks it as active. Errors: BadBlob if none is under way."""
        upload = self._uploads.get((digest, user))
        if upload is None:
            raise BadBlob(f"no upload of blob {digest[:12]} is under way; send its manifest first", code=INTERRUPTED)
        upload.active_s = time.monotonic()
        return upload

    def recent(self) -> set[str]:
        """Returns the blobs that are being uploaded, or just were. A job or a report may be about to name them."""
        return {digest for digest, _ in self._uploads}

    def longest_s(self) -> float:
        """Returns for how long the oldest active upload has been going on.

        The grace period is extended by that, since the upload's job may also name blobs that were sent before it.
        """
        now_s = time.monotonic()
        active = (upload for upload in self._uploads.values() if now_s - upload.active_s < RESUMABLE_IF_FULL_S)
        return max((upload.active_s - upload.began_s for upload in active), default=0.0)

    def expire(self) -> None:
        """Forgets uploads that are complete, or were given up."""
        for key, upload in list(self._uploads.items()):
            if time.monotonic() - upload.active_s > (RESUMABLE_S if upload.owed else RESUMABLE_IF_FULL_S):
                del self._uploads[key]
        self._files.remove_parts(RESUMABLE_S)


def _likeliest(hosts: list[HostLink], manifest: Manifest, hints: _Hints) -> HostLink:
    """Returns the host that is likely to have most of the chunks already; of equal ones the first."""

    def has(link: HostLink, digest: str) -> bool:
        return digest in link.blobs and link.blobs[digest].is_readable

    def signs(link: HostLink) -> tuple[bool, ...]:
        """Ranks a host: it has the blob, is the hinted host, has a part of the blob, or has its earlier version."""
        return has(link, manifest.digest), link.host == hints.host, manifest.digest in link.parts, has(link, hints.base)

    def difference_bytes(link: HostLink) -> int:
        """Returns how close one of a host's latest blobs is in size, which suggests an earlier version."""
        latest = islice(reversed(link.blobs.values()), max(1, _COMPARED_BLOBS // len(hosts)))
        sizes = [holding.size_bytes for holding in latest if holding.is_readable]
        return min(abs(other - manifest.size_bytes) for other in [0, *sizes])

    best = max(hosts, key=signs)
    return best if any(signs(best)) else min(hosts, key=difference_bytes)


async def _complete(host: HostLink, digest: str, size_bytes: int) -> None:
    """Has a host make a blob of the chunks that it was sent. If it cannot, the upload begins again elsewhere."""
    try:
        await host.call(Keep(digest, size_bytes))
    except BadBlob as error:
        host.shun()
        raise BadBlob(str(error), code=INTERRUPTED) from error
