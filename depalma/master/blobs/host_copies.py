"""Makes durable copies on hosts, and deletes blobs there. Run by the leader.

Sending every large blob through the leader limits a whole cluster to less than the speed of one link, and the masters'
disks are small. But hosts are workstations, which are drained, switched off and lost. So a blob is acknowledged once
hosts on enough different machines have confirmed a synced copy. *Peers* hold a new blob until the masters have fetched
it (ADR 0065). What the masters cannot take *stays* on hosts, and lost copies are made again. Copies on hosts and on
masters are never added up, because a master often shares its machine with a host. None of this is in the log: each
leader derives it from the state's references and from what the hosts report. DESIGN.md says why a deletion cannot
overtake a new reference.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import logging
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Collection
from functools import lru_cache, partial

from depalma.common.blob_files.errors import BadBlob, NoRoom, StoreFull, UnknownBlob, Unreachable
from depalma.common.blob_files.shared_tasks import SharedTasks
from depalma.master.blobs.host_links import HostLink, HostLinks
from depalma.master.scheduler.near_results import meeting_hosts
from depalma.master.state.hosts import Host
from depalma.model.protocols.blobs import Drop, FileSizes, Keep, MeasureFiles, Release, RemoveLeftFiles

log = logging.getLogger(__name__)

_REPAIRS_AT_ONCE = 4
_DROP_S = 5.0
_MEASURE_S = 3.0
#: A peer has this long, and the time for all that is on its way to it at this rate. Then the masters step in.
_PEER_S, _SLOWEST_PEER_BYTES_PER_S = 15.0, 2_000_000


@lru_cache(maxsize=4096)
def _place_in_ring(name: str) -> bytes:
    """Returns a name's position in the ring in which peers are chosen.

    It is a hash, because hosts with neighbouring names tend to share a room and a fuse.
    """
    return hashlib.sha256(name.encode()).digest()


def _is_on_loopback(host: Host) -> bool:
    """Returns whether an agent connects over loopback. One that has never connected is assumed to."""
    return host.facts is None or host.facts.address.startswith("127.") or host.facts.address in ("::1", "localhost")


class HostCopies:
    """Makes, repairs and deletes copies during one term of leadership.

    `master_limit_bytes` is the size of the largest blob that the masters would take if they were empty.
    """

    def __init__(self, links: HostLinks, wanted: int, master_limit_bytes: int = 0) -> None:
        self._master_limit_bytes = master_limit_bytes
        self._budgets: dict[str, int] = {}  #: by host, also of those that have disconnected since
        self._links = links
        self.wanted = wanted
        self.majority = 1  #: of the masters
        self.required: set[str] = set()  #: the referenced blobs whose durability rests on hosts
        self.knows_missing_data = False  #: `required` also has the blobs of hosts that this leader has never heard
        self.staying: Collection[str] = ()  #: the required blobs that the masters are not going to fetch
        self.to_note: Collection[str] = ()  #: those of them that may be checkpoints, whose holders need notes
        self.bound_for_masters: Collection[str] = ()  #: what they are going to fetch, even if nothing names it yet
        self.problems: dict[str, str] = {}  #: by digest, why the last repair failed
        self._ensuring = SharedTasks()
        self._copying_to_peers = SharedTasks()
        self._repairs = SharedTasks()
        self._repair_turn = asyncio.Semaphore(_REPAIRS_AT_ONCE)
        self._unreferenced_since: dict[str, float] = {}
        self._last_round_s = 0.0  #: when `collect` last renewed `_unreferenced_since`

    @property
    def safe(self) -> int:
        """The number of machines on which a blob survives as many losses as it would on a majority of masters."""
        return max(self.wanted, self.majority)

    @property
    def _is_local_cluster(self) -> bool:
        """Whether all agents connect over loopback. Each of them then counts as a machine of its own."""
        return all(map(_is_on_loopback, self._links.state().hosts.values()))

    def durable_holders(self, digest: str) -> list[HostLink]:
        """Returns the connected hosts that have a durable copy."""
        return [link for link in self._links.holders(digest) if link.is_durable(digest)]

    def holders_without_notes(self, digest: str) -> list[HostLink]:
        """Returns the durable holders of a blob that have yet to be told whose checkpoint it is."""
        holders = self.durable_holders(digest) if digest in self.to_note else []
        return [link for link in holders if digest not in link.noted]

    def count(self, digest: str, without: str = "") -> int:
        """Returns how many machines have a durable copy, without one host and those that are being drained."""
        hosts = (link.host for link in self.durable_holders(digest) if link.host != without)
        return len({self._machine(host) for host in hosts if self._stays(host)})

    def _machine(self, name: str) -> str:
        """Returns a name for the machine of a host. Copies on one machine would be lost together."""
        hosts = self._links.state().hosts
        if name not in hosts or self._is_local_cluster:
            return name
        return hosts[name].identity.machine or name

    def needed_from(self, host: str) -> list[str]:
        """Returns the blobs last listed by a host that have to be copied elsewhere before it may leave."""
        link = self._links.latest(host)
        if link is None:
            return []
        return [digest for digest in link.blobs if self.relies_on(link, digest) and self._is_needed(digest, host)]

    def relies_on(self, link: HostLink, digest: str) -> bool:
        """Returns whether the cluster depends on a host's copy of a blob to keep that blob durable."""
        if link.is_durable(digest):
            # A host that is away cannot be told that the masters have its blob.
            return link.is_open or digest in self.required or digest in self.bound_for_masters
        # After a restore, or the loss of its holders, a blob may be left only in caches.
        return digest in self.required and link.blobs[digest].is_readable and not self.durable_holders(digest)

    def has_last_copy(self, host: str) -> bool:
        """Returns whether the removal of a host would take the last copy of a blob that the masters lack."""
        hosts = self._links.state().hosts

        def has_other_copy(digest: str) -> bool:
            holders = self.durable_holders(digest) or self._links.holders(digest)
            return any(link.host != host and not hosts[link.host].removing for link in holders)

        return not all(map(has_other_copy, self.needed_from(host)))

    def _is_needed(self, digest: str, host: str) -> bool:
        """Returns whether the masters have yet to fetch a blob, or it would lack a copy without a host."""
        if self._is_surely_unreferenced(digest):
            return digest in self.bound_for_masters
        return digest not in self.staying or self.count(digest, without=host) < self.wanted

    def _is_surely_unreferenced(self, digest: str) -> bool:
        """Returns whether two rounds of upkeep in a row have found no reference to a blob.

        One round proves nothing: it may have run between the confirmation of a job's blobs and the job's commit.
        """
        return digest in self._unreferenced_since and self._unreferenced_since[digest] < self._last_round_s

    def may_have_missing_data(self, host: str) -> bool:
        """Returns whether a host is not connected while a required blob is on no connected machine."""
        return host in self._links.absent("") and not self._is_all_in_reach()

    def _is_all_in_reach(self) -> bool:
        """Returns whether every blob whose durability rests on hosts is known to be on a connected one."""
        return self.knows_missing_data and all(map(self._links.holders, self.required))

    def drain_obstacle(self, name: str) -> str:
        """Returns why the cluster cannot do without a host yet; empty if no blob depends on it."""
        state = self._links.state()
        host = state.hosts.get(name)
        if not host or not host.facts:
            return ""
        if host.state in ("lost", "down"):
            return "" if self._is_all_in_reach() else "it may have data that no connected machine has"
        link = self._links.of(name)
        if link is None:
            return "" if self._has_left_after_drain(host) else "its agent has not yet said which data it keeps"
        needed = self.needed_from(name) or list(filter(self.holders_without_notes, link.blobs))
        if not needed:
            return ""
        problem = next((f": {self.problems[digest]}" for digest in needed if digest in self.problems), "")
        return f"waiting for other machines to copy its data ({len(needed)} left){problem}"

    def _has_left_after_drain(self, host: Host) -> bool:
        """Returns whether a silent host was drained completely, and no blob depends on it.

        Silence alone must not pass for the end of a drain. But a drained host is silent too, once it is switched off.
        """
        if host.state != "suspect" or host.drain is None or host.drain.done_at is None:
            return False
        if self._links.latest(host.name) is not None:
            return not self.needed_from(host.name)
        return self.knows_missing_data and not any(self._is_needed(digest, host.name) for digest in self.required)

    def _stays(self, name: str) -> bool:
        """Returns whether a host's copies will last: it is not being drained, removed or shut down."""
        host, link = self._links.state().hosts.get(name), self._links.of(name)
        return host is not None and host.drain is None and not host.removing and not (link and link.is_leaving)

    def usable_machines(self) -> dict[str, str]:
        """Returns the connected hosts that may get new copies, each with its machine."""
        return {link.host: self._machine(link.host) for link in self._links.connected() if self._stays(link.host)}

    def candidates(self, digest: str, size_bytes: int, failed: Collection[str] = ()) -> list[HostLink]:
        """Returns the hosts that could hold a durable copy, one for each machine, the best first."""
        hosts = self._links.state().hosts

        def rank(link: HostLink) -> tuple[bool, bool, bool, int]:
            is_owner_there = hosts[link.host].presence is not None
            return not link.is_durable(digest), digest not in link.blobs, is_owner_there, -link.room_bytes

        usable = (link for link in self._links.connected() if link.host not in failed)
        return self._one_for_each_machine(sorted(usable, key=rank), digest, size_bytes)

    def peers(self, digest: str, size_bytes: int) -> list[HostLink]:
        """Returns the hosts that could hold a blob until the masters have it, the best first; none if too few.

        Hosts that have the blob come first. The rest are ranked by their load, and then follow the producer in a fixed
        ring, so that the next version of a checkpoint finds the chunks of the last.
        """
        state, holders = self._links.state(), self._links.holders(digest)
        if self.count(digest) < self.safe and holders and all(link.is_shunned for link in holders):
            return []
        start = _place_in_ring(holders[0].host if holders else digest)
        # If the blob is a result, a copy there spares the call that reads it a fetch.
        near = meeting_hosts(state, holders[0].host) if holders else ()

        def is_usable(link: HostLink) -> bool:
            is_idle = digest in link.blobs or state.hosts[link.host].presence is None
            return link.is_durable(digest) or (is_idle and not link.is_shunned)

        def rank(link: HostLink) -> tuple[object, ...]:
            place = _place_in_ring(link.host)
            work = not link.is_durable(digest), digest not in link.blobs
            return work, link.is_beside_leader, link.incoming_bytes, link.host not in near, place < start, place

        ranked = sorted(filter(is_usable, self._links.connected()), key=rank)
        found = self._one_for_each_machine(ranked, digest, size_bytes)
        return found if len(found) >= self.safe else []

    def _one_for_each_machine(self, ranked: list[HostLink], digest: str, size_bytes: int) -> list[HostLink]:
        """Returns the first host of each machine that stays, and has a durable copy of the blob or room for one."""
        by_machine: dict[str, HostLink] = {}
        is_local = self._is_local_cluster  # Asking that for each host would take quadratic time.
        for link in ranked:
            if self._stays(link.host) and (link.is_durable(digest) or link.room_bytes >= size_bytes):
                by_machine.setdefault(link.host if is_local else self._machine(link.host), link)
        return list(by_machine.values())

    def _machine_budgets(self) -> list[int] | None:
        """Returns each machine's storage budget in bytes, the largest first; None while no host has reported one.

        Reported budgets are remembered for hosts that disconnect. A host that has never reported one is assumed to have
        the average.
        """
        hosts = self._links.state().hosts
        self._budgets.update((link.host, link.budget_bytes) for link in self._links.connected() if link.budget_bytes)
        if not self._budgets:
            return None
        average_bytes = sum(self._budgets.values()) // len(self._budgets)
        by_machine = {self._machine(name): self._budgets.get(name, average_bytes) for name in hosts}
        return sorted(by_machine.values(), reverse=True)

    def capacity_bytes(self) -> int | None:
        """Returns how much data all hosts together can hold with `wanted` copies each; None if that is not known."""
        budgets = self._machine_budgets()
        if budgets is None:
            return None if len(self._links.state().hosts) >= self.wanted else 0
        # However large the largest machines are, each holds only one copy, and the other copies must fit on the rest.
        return min(sum(budgets[largest:]) // (self.wanted - largest) for largest in range(self.wanted))

    def _fits_if_empty(self, size_bytes: int) -> bool:
        """Returns whether a blob of this size would fit on the masters, or on enough hosts, in an empty store."""
        large_enough = [budget_bytes for budget_bytes in self._machine_budgets() or () if budget_bytes >= size_bytes]
        return size_bytes <= self._master_limit_bytes or len(large_enough) >= self.wanted

    def shortage(self, size_bytes: int, found: int, errors: Collection[Exception] = ()) -> BadBlob:
        """Returns the error for a blob that only `found` hosts can hold: NoRoom, unless absent hosts may help."""
        if size_bytes <= self._master_limit_bytes:
            message = f"the masters have no room for {size_bytes:,} bytes (master_data_bytes, or their disks)"
        else:
            message = f"{size_bytes:,} bytes are too much for the masters (max_blob_bytes, master_data_bytes)"
        message += f", and only {found} of the {self.wanted} hosts that must hold them instead"
        message += " (copies, host_data_bytes) can"
        message += "".join(f"; {error}" for error in list(errors)[:3])
        hosts = self._links.state().hosts
        absent = [name for name in hosts if not (self._links.of(name) and self._stays(name))]
        machines = set(map(self._machine, hosts))
        if len(machines) < len(hosts):
            message += "; hosts on one machine count as one"
        failed_for_now = [error for error in errors if not isinstance(error, NoRoom)]
        if min(len(machines), found + len(absent) + len(failed_for_now)) < self.wanted:
            if self._fits_if_empty(size_bytes):
                return StoreFull(f"the store is full: {message}; to see what fills it: depalmactl usage --users")
            return NoRoom(message)
        if absent:
            message += f"; not connected or drained: {', '.join(absent[:5])}"
        return BadBlob(message, code="too_few_hosts")

    # ------------------------------------------------------------ making copies

    @property
    def is_copying_to_peers(self) -> bool:
        """Whether a call of `copy_to_peers` is under way."""
        return len(self._copying_to_peers) > 0

    async def copy_to_peers(self, digest: str, size_bytes: int) -> bool:
        """Tries once to store a blob durably on enough hosts that it can be acknowledged before the masters have it.

        Returns whether all of them confirmed, which renews the blob's grace period. Concurrent calls share one try.
        """
        return await self._copying_to_peers.run(digest, partial(self._copy_to_peers, digest, size_bytes))

    async def _copy_to_peers(self, digest: str, size_bytes: int) -> bool:
        """Has the chosen peers keep a blob, all at once.

        Returns whether every one has confirmed its copy and still counts.
        """
        chosen = self.peers(digest, size_bytes)[: self.safe]
        receivers = [link for link in chosen if digest not in link.blobs]

        async def copy_to(link: HostLink) -> bool:
            """Returns whether one peer has confirmed its copy. Hosts that fail or are slow are avoided for a while."""
            timeout_s = _PEER_S + max(size_bytes, link.incoming_bytes) / _SLOWEST_PEER_BYTES_PER_S
            try:
                self._links.locations.allow(link.host, digest)
                await asyncio.wait_for(link.call(Keep(digest, size_bytes)), timeout_s)
            except TimeoutError:
                log.warning("host %s has not stored blob %s within %.0f s", link.host, digest[:12], timeout_s)
                for either_end in chosen:
                    either_end.shun()
                return False
            except (UnknownBlob, BadBlob) as error:
                log.info("blob %s has no copy on a peer: %s", digest[:12], error)
                if self._links.holders(digest):  # Otherwise the producer is gone, which is no fault of its peer.
                    link.shun()
                return False
            return True

        for link in receivers:
            link.incoming_bytes += size_bytes
        try:
            confirmed = await asyncio.gather(*map(copy_to, chosen))
        finally:
            for link in receivers:
                link.incoming_bytes -= size_bytes
                self._links.last_transfer_s = time.monotonic()
        self._unreferenced_since.pop(digest, None)
        return bool(chosen) and all(confirmed) and all(map(self._still_counts, chosen))

    def _still_counts(self, link: HostLink) -> bool:
        """Returns whether a confirmed copy still counts: its host may have died or been drained during the copying."""
        return link.is_open and self._stays(link.host)

    async def ensure(self, digest: str, size_bytes: int) -> None:
        """Returns when enough hosts have confirmed a durable copy, and renews its grace period. Errors: BadBlob."""
        await self._ensuring.run(digest, lambda: self._ensure(digest, size_bytes))

    async def _ensure(self, digest: str, size_bytes: int) -> None:
        """Has hosts on different machines keep a blob until enough have confirmed, and then releases surplus copies.

        A host that fails is replaced by the next candidate. Errors: BadBlob.
        """
        confirmed: list[HostLink] = []
        errors: dict[str, Exception] = {}

        async def copy_to(link: HostLink) -> None:
            try:
                self._links.locations.allow(link.host, digest)
                await link.call(Keep(digest, size_bytes))
                confirmed.append(link)
            except (UnknownBlob, BadBlob) as error:
                errors[link.host] = error

        if len(self.candidates(digest, size_bytes)) < self.wanted:
            await self._links.wait_for_hosts()
        # Hosts that are known to be holders are asked too: an order to drop the blob may be on its way to them.
        target = max(self.wanted, min(self.count(digest), self.safe))  # Copies on peers were promised, and stay.
        while len(confirmed) < target:
            if errors and not self._links.holders(digest) and self._links.awaited(digest):
                raise Unreachable(f"the host that has blob {digest[:12]} is not connected")
            covered = {self._machine(link.host) for link in confirmed}
            candidates = self.candidates(digest, size_bytes, failed=errors)
            untried = [link for link in candidates if self._machine(link.host) not in covered]
            if not untried and len(confirmed) >= self.wanted:
                break
            if not untried:
                raise self.shortage(size_bytes, len(confirmed), errors.values())
            await asyncio.gather(*map(copy_to, untried[: target - len(confirmed)]))
            confirmed[:] = filter(self._still_counts, confirmed)
        self._unreferenced_since.pop(digest, None)
        await self._release_on([link for link in self.durable_holders(digest) if link not in confirmed], digest)

    async def release(self, digest: str) -> None:
        """Lets all hosts evict a blob that a majority of masters has."""
        await self._release_on(self.durable_holders(digest), digest)
        self.required.discard(digest)

    async def _release_on(self, links: list[HostLink], digest: str) -> None:
        """Lets these hosts evict their copies of a blob. A host that does not answer keeps its copy."""
        for link in links:
            with contextlib.suppress(BadBlob):
                await link.call(Release(digest), _DROP_S)

    def repair(self, digests: Collection[str]) -> None:
        """Starts to bring the blobs that stay on hosts to the wanted number of copies."""
        self.staying = digests

        def is_even(digest: str) -> bool:
            """Returns whether a blob has neither too few nor too many copies, and none on a host that is leaving."""
            return self.wanted <= self.count(digest) == len(self.durable_holders(digest)) <= self.safe

        uneven = [digest for digest in digests if not is_even(digest)]
        self.problems = {digest: self.problems[digest] for digest in uneven if digest in self.problems}
        for digest in sorted(uneven, key=lambda digest: (self.count(digest), digest)):
            self._repairs.start(digest, partial(self._repair, digest))

    async def take_over_from(self, link: HostLink) -> None:
        """Tries once to copy to other hosts the blobs whose last durable copies are on a host that is leaving.

        Blobs that the masters are going to fetch are left to them.
        """
        last = [digest for digest in self.needed_from(link.host) if digest in self.staying and not self.count(digest)]
        await asyncio.gather(*(self._repairs.run(digest, partial(self._repair, digest)) for digest in last))

    async def _repair(self, digest: str) -> None:
        """Brings one blob to the wanted number of copies. A failure is logged once, and kept in `problems`."""
        async with self._repair_turn:
            if self.count(digest) < self.wanted:
                await self._links.wait_for_hosts()
            size_bytes = self._links.size_bytes(digest)
            try:
                if size_bytes is not None and digest in self.staying:
                    await self.ensure(digest, size_bytes)
            except BadBlob as error:
                if digest not in self.problems:
                    log.warning("blob %s has too few copies: %s", digest, error)
                self.problems[digest] = str(error)

    # ------------------------------------------------------------ garbage collection

    async def collect(
        self,
        referenced: Collection[str],
        grace_s: float,
        scan_all: Callable[[], Awaitable[Collection[str]]],
        held: Callable[[], set[str]] = set,
    ) -> None:
        """Deletes from all hosts what this leader has seen unreferenced, and has not confirmed, for a grace period.

        `scan_all` finds all references again before anything is deleted. `held` returns the blobs that must stay after
        a restore.
        """
        now_s = asyncio.get_running_loop().time()
        since = self._unreferenced_since
        since = {digest: since.get(digest, now_s) for digest in self._links.digests() if digest not in referenced}
        self._unreferenced_since, self._last_round_s = since, now_s
        expired = {digest for digest, since_s in since.items() if now_s - since_s >= grace_s} - held()
        if not expired:
            return
        expired.difference_update(await scan_all())  # deleting does not rely on the incremental scan alone
        await self.drop(expired - held(), since.__contains__)

    async def drop(self, unreferenced: set[str], is_still_unused: Callable[[str], bool]) -> None:
        """Deletes blobs from all connected hosts, except those that are in use again or are being copied."""

        async def drop_from(link: HostLink) -> None:
            # This is decided in the same step in which the order is sent, so the order cannot pass a later `Keep`.
            unused = filter(is_still_unused, unreferenced & link.blobs.keys())
            digests = sorted(
                digest for digest in unused if digest not in self._ensuring and digest not in self._copying_to_peers
            )
            if digests:
                with contextlib.suppress(BadBlob):
                    await link.call(Drop(digests), _DROP_S)

        self.required -= unreferenced
        await asyncio.gather(*map(drop_from, self._links.connected()))

    async def file_sizes(self) -> FileSizes:
        """Asks the hosts for the sizes of the files that jobs have left and of users' homes, and adds them up.

        A host that does not answer in time is left out.
        """
        left_bytes, home_bytes = Counter[int](), Counter[str]()

        async def ask(link: HostLink) -> None:
            with contextlib.suppress(BadBlob):
                files = (await link.call(MeasureFiles(), _MEASURE_S)).files or FileSizes()
                left_bytes.update(files.left_bytes)
                home_bytes.update(files.home_bytes)

        await asyncio.gather(*map(ask, self._links.connected()))
        return FileSizes(left_bytes, home_bytes)

    async def remove_left_files(self, jobs: set[int]) -> None:
        """Has each connected host delete the files that these jobs have left, unless it has done so already."""

        async def remove_from(link: HostLink) -> None:
            if new := jobs - link.cleaned_jobs:
                with contextlib.suppress(BadBlob):
                    await link.call(RemoveLeftFiles(sorted(new)), _DROP_S)
                    link.cleaned_jobs = jobs

        await asyncio.gather(*map(remove_from, self._links.connected()))

    def restart_grace_periods(self) -> None:
        """Forgets since when blobs have been unreferenced."""
        self._unreferenced_since.clear()
