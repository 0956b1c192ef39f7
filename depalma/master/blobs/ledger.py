"""Adds up how many stored bytes each user, tag and group has.

The sums are derived from the state and the files, and are not replicated.
"""

from __future__ import annotations

import heapq
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from depalma.common.event_loop import Slices, in_slices
from depalma.master.blobs.interfaces import Holdings
from depalma.master.blobs.references import ReferencedBlobs
from depalma.master.state.jobs import Job
from depalma.master.state.queries.lasting_jobs import kept_readers, kept_with_sources
from depalma.master.state.queue.quotas import Holder, holders_of
from depalma.master.state.snapshot.new_cluster import blobs_of_data_sets
from depalma.model.data.digests import is_chunked
from depalma.model.data.manifests import CHUNKED_FROM_BYTES
from depalma.model.data.storage import StoredItem

MOST_LISTED = 5
#: Sums that may be a little old are made anew in at most this share of the time.
_SHARE = 0.05
_NEGLIGIBLE_S = 0.005
#: So many of the others that have a blob too are named.
_MOST_SHARERS = 5
_REMOVALS = {"job": "rm", "data set": "data rm", "schedule": "cron rm"}


class Thing(NamedTuple):
    """Something that refers to blobs, and can be removed."""

    kind: Literal["job", "data set", "schedule"]
    id: int | str


@dataclass
class Account:
    """What a user, a tag or a group has stored. A blob counts once, however many copies and jobs it has."""

    digests: set[str] = field(default_factory=set)
    master_bytes: int = 0
    host_bytes: int = 0
    #: Bytes by what has them. A blob that several things have is in `shared`, under the first of this account.
    alone: Counter[Thing] = field(default_factory=Counter)
    shared: Counter[Thing] = field(default_factory=Counter)
    shared_with: dict[Thing, list[Thing]] = field(default_factory=dict)  #: the first of the others
    jobs: dict[int, int] = field(default_factory=dict)  #: only in an account of old jobs: all bytes of each

    @property
    def stored_bytes(self) -> int:
        """The bytes that count towards a quota."""
        return self.master_bytes + self.host_bytes

    def add(self, digest: str, size_bytes: int, *, on_hosts: bool) -> None:
        """Counts a blob that the account does not have yet."""
        self.digests.add(digest)
        if on_hosts:
            self.host_bytes += size_bytes
        else:
            self.master_bytes += size_bytes


class Ledger:
    """The accounts as one master sees them. Only the leader knows the sizes of blobs on hosts."""

    def __init__(
        self,
        blobs: Holdings,
        referenced: ReferencedBlobs,
        old_before: Callable[[], float],
        will_fetch: Callable[[str], bool],
    ) -> None:
        self._blobs = blobs
        self._referenced = referenced
        self._old_before = old_before  #: the time before which a job must have ended to be old
        self._will_fetch = will_fetch  #: whether the masters are going to take a blob from its hosts
        self.accounts: dict[Holder, Account] = {}
        #: By user, what only old jobs have. These give way to anybody who needs room, so no quota counts them.
        self.old_accounts: dict[str, Account] = {}
        self.old_small_bytes = 0  #: of the blobs outside the budgets that only old jobs have
        self._sizes: dict[str, int] = {}  #: spares a system call for each blob, and outlasts the hosts that are down
        self._kept: set[int] = set()  #: the kept jobs, and those that they have read
        self._good_until_s = 0.0  #: `refresh_if_cheap` does nothing before this time

    def of(self, holder: Holder) -> Account:
        """Returns an account as of the last refresh."""
        return self.accounts.get(holder) or Account()

    def old_of(self, user: str) -> Account:
        """Returns what only the old jobs of a user have, as of the last refresh."""
        return self.old_accounts.get(user) or Account()

    def size(self, digest: str) -> int:
        """Returns the size of a blob; 0 if this master has never seen it."""
        known = self._sizes.get(digest) or self._blobs.store.size(digest)
        return known or self._blobs.hosts.size_bytes(digest) or 0

    def is_small(self, digest: str) -> bool:
        """Returns whether the masters take a blob even beyond their budget."""
        return not is_chunked(digest) or self.size(digest) < CHUNKED_FROM_BYTES

    async def refresh_if_cheap(self) -> None:
        """Refreshes the accounts, unless that has taken too much of the time lately."""
        if time.monotonic() >= self._good_until_s:
            await self.refresh()

    async def refresh(self) -> None:
        """Brings the accounts up to date with all that has happened before the call."""
        if "ledger" in self._blobs.tasks:  # The count that is under way may have missed the latest change.
            await self._blobs.tasks.run("ledger", self._count)
        await self._blobs.tasks.run("ledger", self._count)

    async def _count(self) -> None:
        """Adds up all accounts anew and replaces the old ones.

        The time that it took sets when a cheap refresh is next due.
        """
        began_s = time.thread_time()
        await self._referenced.refresh_owners()
        count = _Count(self._blobs, self._referenced, self, self._will_fetch)
        await count.charge_named_things()
        old_jobs = await count.charge_jobs(self._old_before())
        await count.charge_old_jobs(old_jobs)
        await count.split_by_sharing()
        self._kept = await in_slices(kept_with_sources(self._blobs.state()))
        self.accounts, self._sizes = dict(count.accounts), count.sizes
        self.old_accounts, self.old_small_bytes = dict(count.old_accounts), count.old_small_bytes
        spent_s = time.thread_time() - began_s
        self._good_until_s = time.monotonic() + (spent_s / _SHARE if spent_s > _NEGLIGIBLE_S else 0.0)

    def largest(self, account: Account, left_bytes: Mapping[int, int]) -> tuple[StoredItem, ...]:
        """Returns the largest things in an account. `left_bytes` adds, by job, the files that were left on hosts."""
        jobs = self._blobs.state().jobs
        sizes = account.alone.copy()
        sizes.update(account.shared)
        sizes.update({Thing("job", job): size for job, size in left_bytes.items()})
        existing = (thing for thing in sizes if thing.kind != "job" or thing.id in jobs)
        return tuple(
            StoredItem(
                kind=thing.kind,
                id=str(thing.id),
                size_bytes=sizes[thing] - account.shared[thing],
                command=f"depalmactl {_REMOVALS[thing.kind]} {thing.id}",
                is_active=isinstance(thing.id, int) and not jobs[thing.id].is_final,
                is_kept=thing.kind == "job" and thing.id in self._kept,
                shared_bytes=account.shared[thing],
                shared_with=_names(account.shared_with.get(thing, [])),
            )
            for thing in heapq.nlargest(MOST_LISTED, existing, key=sizes.__getitem__)
            if sizes[thing]
        )


class _Count:
    """New accounts while they are being added up, which takes many turns of the event loop."""

    def __init__(
        self, blobs: Holdings, referenced: ReferencedBlobs, ledger: Ledger, will_fetch: Callable[[str], bool]
    ) -> None:
        self._blobs = blobs
        self._referenced = referenced
        self._ledger = ledger
        self._will_fetch = will_fetch
        self._state = blobs.state()
        self._slices = Slices()
        #: A listed data set counts only for the user who has added it, and not for the jobs that read it.
        self._listed = set(blobs_of_data_sets(self._state))
        self.accounts: defaultdict[Holder, Account] = defaultdict(Account)
        self.old_accounts: defaultdict[str, Account] = defaultdict(Account)
        self.old_small_bytes = 0
        self.sizes: dict[str, int] = {}
        self._referrers: dict[str, tuple[Thing, ...]] = {}  #: by digest, the first things that have it
        self._charges: list[tuple[Thing, Account, set[str]]] = []

    async def charge_named_things(self) -> None:
        """Charges the blobs of data sets and schedules to their users."""
        for data_set in list(self._state.data_sets.values()):
            thing, digests = Thing("data set", data_set.name), {data_set.tree.digest}
            await self._note_references(thing, digests)
            await self._charge_for(thing, self.accounts["user", data_set.user], digests)
        for schedule in list(self._state.schedules.values()):
            thing, digests = Thing("schedule", schedule.name), await self._referenced.of_spec(schedule.spec)
            await self._note_references(thing, digests)
            await self._charge_for(thing, self.accounts["user", schedule.spec.user], digests - self._listed)

    async def charge_jobs(self, old_before: float) -> list[tuple[Job, set[str]]]:
        """Charges each job's blobs to its user, tags and groups.

        Returns the old jobs that count for nobody, with their blobs.
        """
        keepers = await in_slices(kept_readers(self._state))
        old_jobs = []
        for job, digests in self._referenced.charged_by_job():
            await self._note_references(Thing("job", job.id), digests)
            is_old = job.finished_at is not None and job.finished_at < old_before and not job.spec.keep
            # An old job counts as a part of the kept jobs that have read it, which may be another user's.
            payers = keepers.get(job.id, []) if is_old else [job]
            if not payers:
                old_jobs.append((job, digests))
            # Each holder is charged once, though a thousand of its jobs may have read one sweep.
            payer_by_holder = {holder: payer.id for payer in payers for holder in holders_of(payer)}
            for holder, payer in payer_by_holder.items():
                if holder[0] == "user" or holder in self._state.quotas.most:
                    await self._charge_for(Thing("job", payer), self.accounts[holder], digests - self._listed)
            await self._slices.pause_if_due()
        return old_jobs

    async def charge_old_jobs(self, old_jobs: list[tuple[Job, set[str]]]) -> None:
        """Fills the accounts of old jobs.

        Call it after the other charges, since it leaves out the blobs that those count.
        """
        for job, digests in old_jobs:
            small = [digest for digest in digests if digest not in self.sizes and self._ledger.is_small(digest)]
            account, counted = self.old_accounts[job.spec.user], self.accounts["user", job.spec.user].digests
            account.jobs[job.id] = await self._charge(account, digests - self._listed - counted)
            self.old_small_bytes += sum(self.sizes[digest] for digest in small)

    async def split_by_sharing(self) -> None:
        """Splits the bytes charged for each job, data set or schedule into its own and those shared with others.

        Removing it would free only its own. Call this last, once all references have been seen.
        """
        for thing, account, digests in self._charges:
            alone = (thing,)
            for digest in digests:
                if self._referrers[digest] == alone:
                    account.alone[thing] += self.sizes[digest]
                else:
                    account.shared[thing] += self.sizes[digest]
                    others = account.shared_with.setdefault(thing, [])
                    if len(others) <= _MOST_SHARERS:
                        others += [other for other in self._referrers[digest] if other != thing and other not in others]
                await self._slices.pause_if_due()

    async def _note_references(self, thing: Thing, digests: set[str]) -> None:
        """Records that a thing refers to these blobs. Only the first few referrers of each blob are kept."""
        alone = (thing,)  # All its blobs share this tuple, as a job may have a million results.
        for digest in digests:
            known = self._referrers.setdefault(digest, alone)
            # Besides those that are named, there are the listed thing itself, and one to show that there are more.
            if known is not alone and len(known) < _MOST_SHARERS + 2:
                self._referrers[digest] = known + alone
            await self._slices.pause_if_due()

    async def _charge_for(self, thing: Thing, account: Account, digests: set[str]) -> None:
        """Charges the blobs that an account does not have yet, and remembers the thing that brought them."""
        if new := digests - account.digests:
            self._charges.append((thing, account, new))
            await self._charge(account, new)

    async def _charge(self, account: Account, digests: Collection[str]) -> int:
        """Adds blobs to an account. Returns the bytes of all of them, including those that the account had before."""
        total_bytes = 0
        for digest in digests:
            size_bytes = self.sizes[digest] = self._ledger.size(digest)
            total_bytes += size_bytes
            if digest not in account.digests:
                account.add(digest, size_bytes, on_hosts=self._is_on_hosts(digest))
            await self._slices.pause_if_due()
        return total_bytes

    def _is_on_hosts(self, digest: str) -> bool:
        """Returns whether a blob counts against the hosts' budget, because the masters will not fetch it."""
        if self._will_fetch(digest):
            return False
        return digest in self._blobs.copies.required or bool(self._blobs.copies.durable_holders(digest))


def _names(things: list[Thing]) -> tuple[str, ...]:
    """Returns the names of the first few things, and "others" if there are more."""
    names = tuple(f"{kind} {name}" for kind, name in things[:_MOST_SHARERS])
    return (*names, "others") if len(things) > _MOST_SHARERS else names
