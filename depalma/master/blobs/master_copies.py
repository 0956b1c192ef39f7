"""Brings blobs from hosts to a majority of masters, and then releases the hosts' copies (ADR 0065). Run by the leader.

Mostly this happens in the background, after the blob was acknowledged. The backlog is derived anew in each round of
blobs/upkeep.py, so an election or a failed transfer needs no repair of its own.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from collections import ChainMap, deque
from collections.abc import Callable, Container, Generator, Iterator, Mapping
from dataclasses import dataclass, field
from enum import IntEnum
from functools import partial
from itertools import compress
from math import inf

from depalma.common.blob_files.chunked_files import RESUMABLE_IF_FULL_S
from depalma.common.blob_files.errors import BadBlob, NoMajority, NoRoom, UnknownBlob, Unreachable
from depalma.common.event_loop import in_slices
from depalma.master.blobs.admission import Admission
from depalma.master.blobs.commit_notes import note_on_holders
from depalma.master.blobs.host_links import HostLink
from depalma.master.blobs.interfaces import Transfers
from depalma.master.blobs.references import ReferencedBlobs
from depalma.master.state.cluster_state import ClusterState
from depalma.model.data.digests import is_chunked
from depalma.model.data.manifests import CHUNKED_FROM_BYTES

log = logging.getLogger(__name__)

#: The backlog waits until no other transfer has been seen for `_QUIET_S`, but for no longer than `_PATIENCE_S`.
_QUIET_S, _PATIENCE_S = 2.0, 30.0
#: What has failed is left alone for this long: a blob that found no room, a follower, or its way to a host.
_AGAIN_S = 60.0
_LOOK_S = 0.1
_LEADER = ""


class MasterCopies:
    """The masters' backlog during one term of leadership."""

    def __init__(self, blobs: Transfers, referenced: ReferencedBlobs, admission: Admission) -> None:
        self._referenced, self._admission = referenced, admission
        self._blobs, self._files = blobs, blobs.store.chunked
        self._links, self._copies = blobs.hosts, blobs.copies
        self.backlog: dict[str, None] = {}  #: digests, in the order of their turns
        self._behind_since_s = 0.0  #: when the backlog was last empty
        self._patient: deque[str] = deque()  #: blobs to fetch that give way to other transfers
        self._urgent: deque[str] = deque()  #: blobs to fetch at once, since they lack copies
        self._under_way: set[str] = set()
        #: The sizes of the blobs for which room is set aside: the backlog, and uploads that nothing names yet.
        self._reserved: dict[str, int] = {}
        self._copies.bound_for_masters = self._reserved.keys()
        self._is_full_until_s = 0.0  #: until then the store counts as full, and the backlog gets no more room
        self._straggling: dict[str, asyncio.Task[bool]] = {}  #: by follower, a transfer that another one has overtaken
        self._silent_until_s: dict[str, float] = {}  #: by follower
        self._reviews_begun = self._reviews_done = 0
        self._refused_until_s: dict[str, float] = {}  #: by digest
        self._blocked_until_s: dict[tuple[str, str], float] = {}  #: by master and host
        self._reviewing = asyncio.Lock()
        self._progress = asyncio.Event()  #: set whenever the fetch of a blob ends

    # ------------------------------------------------------------ room

    def can_take(self, digest: str, size_bytes: int) -> bool:
        """Returns whether the masters have room for a blob, as far as the leader can tell by its own files.

        Before it says no, it deletes stale partial files and ends obsolete reservations.
        """
        if self._fits(digest, size_bytes, self._room_bytes()):
            return True
        self._files.remove_parts(RESUMABLE_IF_FULL_S)
        self._forget_gone()
        return self._fits(digest, size_bytes, self._room_bytes())

    def reserve(self, digest: str, size_bytes: int) -> None:
        """Sets room aside for an upload, if there is any. So where it ends up does not depend on later uploads."""
        if self.can_take(digest, size_bytes):
            self._reserved[digest] = size_bytes

    def will_fetch(self, digest: str) -> bool:
        """Returns whether room is set aside for a blob."""
        return digest in self._reserved

    def _forget_gone(self) -> None:
        """Ends the reservations for blobs that no host has any more, or that are here and released on hosts."""
        arrived = self._reserved.keys() & self._files.sizes.keys()
        done = {digest for digest in arrived if not self._copies.durable_holders(digest)}
        for digest in done.union(self._reserved.keys() - self._links.digests()) - self._under_way:
            del self._reserved[digest]

    async def relieve_hosts(self) -> bool:
        """Fetches all blobs with reserved room at once, to free their copies on hosts in a full store.

        Returns whether there were any.
        """
        await self.review()
        self._is_full_until_s = time.monotonic() + _AGAIN_S
        reserved = list(self._reserved)
        for digest in reserved:
            await self._try_to_fetch(digest)
        return bool(reserved)

    def _fits(self, digest: str, size_bytes: int, room_bytes: int) -> bool:
        """Returns whether the masters would take a blob, given `room_bytes` of free room.

        Small blobs need no room, nor do those whose room is counted already.
        """
        if size_bytes > self._blobs.limit_bytes or self._refused_until_s.get(digest, 0.0) > time.monotonic():
            return False
        is_counted = self._files.has_any_of(digest) or digest in self._reserved
        return is_counted or size_bytes < CHUNKED_FROM_BYTES or size_bytes <= room_bytes

    def _room_bytes(self) -> int:
        """Returns the room left in this master's budget and on its disk, after all reservations."""
        files = self._files
        in_budget_bytes = self._blobs.budget_bytes - sum(files.sizes.values()) - sum(files.part_sizes.values())
        begun_bytes = sum(self._reserved.get(digest, 0) for digest in self._under_way if files.has_any_of(digest))
        return min(in_budget_bytes, files.spare_bytes()) - (sum(self._reserved.values()) - begun_bytes)

    # ------------------------------------------------------------ the backlog

    async def review(self, on_no_master: set[str] | None = None) -> None:
        """Sorts what only hosts have into the backlog and what stays on hosts, and starts the work on both.

        `on_no_master`: the referenced blobs that no master has, if the masters have just been asked.
        """
        too_early = self._reviews_begun
        async with self._reviewing:
            if on_no_master is None and self._reviews_done > too_early:
                return  # Another caller's review has seen all that this one would, as when a whole lab shuts down.
            self._reviews_begun += 1
            lacking = self._copies.required if on_no_master is None else on_no_master
            referenced = await self._referenced.scan() if lacking or self._links.durable_digests() else set()
            await in_slices(self._review(referenced, lacking))
            self._reviews_done = self._reviews_begun
            if on_no_master is not None:
                self._copies.knows_missing_data = True

    async def review_all(self) -> None:
        """Reviews the backlog after asking the masters, and so also finds blobs whose holders are all away.

        Otherwise only the next round of upkeep would find these.
        """
        await self._links.wait_after_election()
        referenced = self._referenced
        large = set(filter(is_chunked, referenced.durable(await referenced.scan())))
        with contextlib.suppress(Unreachable):  # Without a majority, this master is about to stop leading.
            await self.review(await self._blobs.on_no_master(large))

    def _review(self, referenced: set[str], lacking: set[str]) -> Generator[None]:
        """Derives anew which blobs rest on hosts, queues those that the masters can take, and repairs the rest.

        `lacking` are the referenced blobs that no master is known to have.
        """
        copies, now_s = self._copies, time.monotonic()
        if not self.backlog:
            self._behind_since_s = now_s
        durable = self._links.durable_digests()
        # A host that is away cannot be told that the masters have its blob.
        unreleased = filter(copies.durable_holders, durable & self._files.sizes.keys())
        copies.required = referenced & ((lacking | durable) - self._files.sizes.keys()).union(unreleased)
        self._forget_gone()
        for digest in self.backlog.keys() - referenced - self._under_way:
            self._forget(digest)
        chosen = yield from self._choose()
        urgent: list[str] = []
        patient: list[str] = []
        for digest in chosen:
            (urgent if self._is_urgent(digest) else patient).append(digest)
            yield
        for digest in self._reserved.keys() - referenced:  # A job may yet name it, so it must not leave with its host.
            if copies.count(digest) < len(copies.durable_holders(digest)):
                urgent.append(digest)
            yield
        self.backlog = dict.fromkeys(digest for digest in chosen if digest in copies.required)
        copies.repair(copies.required - self.backlog.keys())
        self._start_work(urgent, patient)
        copies.to_note = self._referenced.short_lived.intersection(copies.staying)
        self._blobs.tasks.start((self, note_on_holders), partial(note_on_holders, self._blobs, self._referenced))

    def _choose(self) -> Generator[None, None, list[str]]:
        """Sets room aside for as many blobs as possible, and returns those that have room, in their order."""
        now_s = time.monotonic()
        self._refused_until_s = {digest: end_s for digest, end_s in self._refused_until_s.items() if end_s > now_s}
        # Room that appears in a full store is meant for the uploads that wait, or old results would go once more.
        room_bytes = self._room_bytes() if now_s >= self._is_full_until_s else 0
        sizes = {}
        for digest in [*self.backlog, *(self._copies.required - self.backlog.keys())]:
            size_bytes = self._links.size_bytes(digest)
            if size_bytes is not None and self._fits(digest, size_bytes, room_bytes):
                sizes[digest] = size_bytes
            yield
        if not sizes:
            return []
        claims = yield from _claims_on(self._blobs.state(), self._referenced, set(sizes))
        required = {digest: size for digest, size in sizes.items() if digest in self._copies.required}
        counted = ChainMap(self._reserved, self._files.sizes, self._files.part_sizes)
        chosen = []
        for digest in claims.choose(required, counted, self._room_bytes(), self._admission.share_of_masters_left):
            self._reserved[digest] = sizes[digest]
            chosen.append(digest)
            yield
        return chosen

    def _start_work(self, urgent: list[str], patient: list[str]) -> None:
        """Replaces both queues of blobs to fetch, and starts two workers for the urgent one, one for the other."""
        for queue, digests in ((self._urgent, urgent), (self._patient, patient)):
            queue.clear()
            queue.extend(digests)
        # With two at once, the followers fetch the next urgent blob while the leader fetches the last one.
        lanes = [(self._urgent, bool), (self._urgent, bool), (self._patient, self._must_wait)]
        for number, (queue, must_wait) in enumerate(lanes):
            if queue:
                self._blobs.tasks.start((self, number), partial(self._work_off, queue, must_wait))

    def _is_urgent(self, digest: str) -> bool:
        """Returns whether a blob has lost a copy, or is about to, or whether its acknowledgement waits for it."""
        return self._copies.count(digest) < max(self._copies.safe, len(self._copies.durable_holders(digest)))

    def _must_wait(self) -> bool:
        """Returns whether the backlog gives way: to urgent blobs, and for up to `_PATIENCE_S` to other transfers."""
        now_s = time.monotonic()
        is_busy = self._copies.is_copying_to_peers or now_s - self._links.last_transfer_s < _QUIET_S
        return bool(self._urgent) or (is_busy and now_s - self._behind_since_s < _PATIENCE_S)

    async def _work_off(self, queue: deque[str], must_wait: Callable[[], bool]) -> None:
        """Fetches a queue's blobs one by one, pausing while `must_wait()`, as long as this leadership lasts."""
        while queue and self._blobs.copies is self._copies:
            if must_wait():
                await asyncio.sleep(_LOOK_S)
                continue
            digest = queue.popleft()
            if digest in self._reserved and digest not in self._under_way:
                await self._try_to_fetch(digest)

    async def _try_to_fetch(self, digest: str) -> None:
        """Brings a blob to the masters. A failure is only logged, since the next review queues the blob again."""
        size_bytes = self._links.size_bytes(digest)
        if size_bytes is None:
            return  # It was freed before its turn, or its hosts are gone.
        try:
            await self.ensure(digest, size_bytes)
        except (UnknownBlob, BadBlob, NoMajority, OSError) as error:
            log.info("blob %s stays on hosts for now: %s", digest[:12], error)

    def behind_for_s(self) -> float:
        """Returns the time since the backlog was last empty.

        The age of its blobs would hide a lag, since they stay young while checkpoints replace each other.
        """
        return time.monotonic() - self._behind_since_s if self.backlog else 0.0

    async def take_over_from(self, link: HostLink) -> None:
        """Returns when other machines have all that they can take from a host that is shutting down."""
        link.is_leaving = True
        await (self.review() if self._copies.knows_missing_data else self.review_all())
        is_relied_on = partial(self._copies.relies_on, link)
        while link.is_open and any(map(is_relied_on, link.blobs.keys() & self._reserved.keys())):
            self._progress.clear()
            await self._progress.wait()
        await self._copies.take_over_from(link)
        await note_on_holders(self._blobs, self._referenced)

    # ------------------------------------------------------------ one blob

    async def ensure(self, digest: str, size_bytes: int) -> None:
        """Returns when a majority of masters has a host's blob. Errors: NoRoom, UnknownBlob, BadBlob, NoMajority."""
        await self._blobs.tasks.run((self, digest), partial(self._ensure, digest, size_bytes))

    async def _ensure(self, digest: str, size_bytes: int) -> None:
        """Copies a blob from its hosts to a majority of masters, and only then lets the hosts evict it."""
        if not self.can_take(digest, size_bytes):
            raise NoRoom("the budget of the masters is used up")
        self._reserved[digest] = size_bytes
        self._under_way.add(digest)
        try:
            if not self._blobs.has(digest):
                await self._send_to_first_masters(digest)
            await self._blobs.fetch(digest)  # If no master can reach a host, this reads over the host's own connection.
            await self._blobs.ensure_on_masters(digest)
            await self._copies.release(digest)
            self._forget(digest)
        except NoRoom:
            self._forget(digest)
            self._refused_until_s[digest] = time.monotonic() + _AGAIN_S
            raise
        finally:
            self._under_way.remove(digest)
            self._progress.set()

    def _forget(self, digest: str) -> None:
        """Takes a blob out of the backlog of blobs to fetch, and gives up the room that was reserved for it."""
        self.backlog.pop(digest, None)
        self._reserved.pop(digest, None)

    async def _send_to_first_masters(self, digest: str) -> None:
        """Has each host send the blob to one follower. The leader takes it from a host only if no follower did."""
        followers = [
            peer for peer in self._blobs.peers() if peer not in self._straggling or self._straggling[peer].done()
        ]
        answers = await asyncio.gather(*map(self._answers, followers))
        for masters in (compress(followers, answers), [_LEADER]):
            hosts = self._links.ticket_holders(digest, spare_owners=False)
            sending = {}
            for master in masters:
                link = next((link for link in hosts if not self._is_blocked(master, link)), None)
                if link is not None:
                    hosts.remove(link)
                    sending[master] = self._blobs.tasks.start(
                        (self, master, digest), partial(self._send, digest, link, master)
                    )
            pending = set(sending.values())
            while pending:
                done, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
                if any(task.result() for task in done):  # A slow follower must not set the pace.
                    self._straggling.update((master, task) for master, task in sending.items() if task in pending)
                    return

    async def _answers(self, follower: str) -> bool:
        """Returns whether a follower answers a quick request; one that does not is skipped for a while.

        Otherwise a frozen master would be noticed only when its transfer times out, which takes much longer.
        """
        if self._silent_until_s.get(follower, 0.0) > time.monotonic():
            return False
        if await self._blobs.version_of(follower) is None:
            self._silent_until_s[follower] = time.monotonic() + _AGAIN_S
            return False
        return True

    def _is_blocked(self, master: str, link: HostLink) -> bool:
        """Returns whether a master has lately failed to fetch from a host."""
        return self._blocked_until_s.get((master, link.host), 0.0) > time.monotonic()

    async def _send(self, digest: str, link: HostLink, master: str) -> bool:
        """Has one master fetch a blob from a host with a ticket.

        Returns whether it did; if not, the pair is avoided for a while.
        """
        with contextlib.suppress(UnknownBlob, BadBlob):
            async with self._links.admitted_master(link, digest, partial(self._is_urgent, digest)) as host:
                if master == _LEADER:
                    await self._blobs.fetch(digest, host)
                    return True
                if await self._blobs.start_copy(digest, master, host):
                    return True
        if digest in link.blobs:  # Otherwise it was freed on its way.
            self._blocked_until_s[master, link.host] = time.monotonic() + _AGAIN_S
        return False


class Turn(IntEnum):
    """A blob's priority in the masters' backlog, the lowest first.

    Later ones are more likely to be freed while they wait.
    """

    OF_ENDED_JOB = 0
    OTHER = 1
    NEWEST_CHECKPOINT = 2
    OLDER_CHECKPOINT = 3


@dataclass
class Claims:
    """What refers to the blobs of the backlog, which decides which of them reach the masters, and in which order."""

    turns: dict[str, Turn] = field(default_factory=dict)
    uploaders: dict[str, str] = field(default_factory=dict)  #: the user of each blob that no task has made

    def note_turn(self, digest: str, turn: Turn) -> None:
        """Records the priority of one reference to a blob. The most urgent of its references counts."""
        self.turns[digest] = min(turn, self.turns.get(digest, turn))

    def choose(
        self, sizes: Mapping[str, int], counted: Container[str], room_bytes: int, share_left: Callable[[str], float]
    ) -> Iterator[str]:
        """Yields the blobs that the masters are to fetch from hosts, the most urgent first, as far as room lasts.

        Small blobs and those in `counted` need no further room. `share_left` says how many more bytes of a user's
        uploads the masters take.
        """
        shares = {user: share_left(user) for user in set(self.uploaders.values())}
        for digest in sorted(sizes, key=lambda digest: self.turns.get(digest, Turn.OTHER)):
            size_bytes, user = sizes[digest], self.uploaders.get(digest, "")
            if size_bytes >= CHUNKED_FROM_BYTES and digest not in counted:
                if size_bytes > min(room_bytes, shares.get(user, inf)):
                    continue
                room_bytes -= size_bytes
                shares[user] = shares.get(user, inf) - size_bytes
            yield digest


def _claims_on(state: ClusterState, referenced: ReferencedBlobs, digests: set[str]) -> Generator[None, None, Claims]:
    """Finds the priority and the uploader of each of these blobs, from the jobs and data sets that refer to them."""
    claims = Claims()
    for job in list(state.jobs.values()):
        yield
        of_job = digests.intersection(referenced.of_job(job.id))
        if not of_job:
            continue
        uploaded = of_job & referenced.sent_with(job)
        claims.uploaders.update(dict.fromkeys(uploaded, job.spec.user))
        turns = dict.fromkeys(uploaded, Turn.OTHER)
        for kept in job.resumption.checkpoints.values() if job.resumption else ():
            for version in kept.versions:
                if version is not kept.current:
                    turns.update(dict.fromkeys(version.digests, Turn.OLDER_CHECKPOINT))
            if kept.current is not None and not job.is_final:
                turns.update(dict.fromkeys(kept.current.digests, Turn.NEWEST_CHECKPOINT))
        for digest in of_job:
            claims.note_turn(digest, turns.get(digest, Turn.OF_ENDED_JOB if job.is_final else Turn.OTHER))
            yield
    for data_set in state.data_sets.values():
        claims.uploaders[data_set.tree.digest] = data_set.user
    return claims
