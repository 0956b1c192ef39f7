"""Makes blobs that the masters cannot take durable on `copies` hosts, and deletes blobs on hosts. Run by the leader."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Collection
from functools import partial

from depalma.blobs.errors import BadBlob, NoRoom, StoreFull, UnknownBlob
from depalma.blobs.host_links import HostLink, HostLinks
from depalma.blobs.shared_tasks import SharedTasks
from depalma.model.blob_protocol import Drop, FileSizes, Keep, MeasureFiles, Release, RemoveLeftFiles
from depalma.model.features import Capability
from depalma.state.hosts import Host

log = logging.getLogger(__name__)

_REPAIRS_AT_ONCE = 4
_DROP_S = 5.0
_MEASURE_S = 3.0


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
        self.required: Collection[str] = ()  #: the referenced blobs whose durability rests on hosts
        self.problems: dict[str, str] = {}  #: by digest, why the last repair failed
        self._ensuring = SharedTasks()
        self._repairs = SharedTasks()
        self._repair_turn = asyncio.Semaphore(_REPAIRS_AT_ONCE)
        self._unreferenced_since: dict[str, float] = {}

    def durable_holders(self, digest: str) -> list[HostLink]:
        """Returns the connected hosts that have a durable copy."""
        return [link for link in self._links.holders(digest) if link.is_durable(digest)]

    def count(self, digest: str, without: str = "") -> int:
        """Returns how many machines have a durable copy, without one host and those that are being drained."""
        hosts = (link.host for link in self.durable_holders(digest) if link.host != without)
        return len({self._machine(host) for host in hosts if self._stays(host)})

    def _machine(self, name: str) -> str:
        """Returns a name for the machine of a host. Copies on one machine would be lost together."""
        hosts = self._links.state().hosts
        if name not in hosts or all(map(_is_on_loopback, hosts.values())):
            return name  # in a local cluster each agent plays a machine
        return hosts[name].identity.machine or name

    def needed_from(self, host: str) -> list[str]:
        """Returns the blobs that would have too few copies without a host."""
        link = self._links.of(host)
        if link is None:
            return []
        durable = (digest for digest in filter(link.is_durable, link.blobs) if digest not in self._unreferenced_since)
        return [digest for digest in durable if self.count(digest, without=host) < self.wanted]

    def drain_obstacle(self, host: str) -> str:
        """Returns why a host cannot be switched off yet; empty if no blob depends on it."""
        if self._links.state().feature_level < Capability.COPIES_ON_HOSTS:
            return ""
        if self._links.of(host) is None and host in self._links.awaited():
            return "its agent has not yet said which data it keeps"
        needed = self.needed_from(host)
        if not needed:
            return ""
        problem = next((f": {self.problems[digest]}" for digest in needed if digest in self.problems), "")
        return f"waiting for other hosts to copy its data ({len(needed)} left){problem}"

    def _stays(self, name: str) -> bool:
        host = self._links.state().hosts.get(name)
        return host is not None and host.drain is None and not host.removing

    def usable_machines(self) -> dict[str, str]:
        """Returns the connected hosts that may get new copies, each with its machine."""
        return {link.host: self._machine(link.host) for link in self._links.connected() if self._stays(link.host)}

    def candidates(self, digest: str, size_bytes: int, failed: Collection[str] = ()) -> list[HostLink]:
        """Returns the hosts that could hold a durable copy, one for each machine, the best first."""
        hosts = self._links.state().hosts

        def rank(link: HostLink) -> tuple[bool, bool, bool, int]:
            is_owner_there = hosts[link.host].presence is not None
            return not link.is_durable(digest), digest not in link.blobs, is_owner_there, -link.room_bytes

        staying = (link for link in self._links.connected() if self._stays(link.host) and link.host not in failed)
        by_machine: dict[str, HostLink] = {}
        for link in sorted(staying, key=rank):
            if link.is_durable(digest) or link.room_bytes >= size_bytes:
                by_machine.setdefault(self._machine(link.host), link)
        return list(by_machine.values())

    def _machine_budgets(self) -> list[int] | None:
        """Returns the budget of each machine, the largest first; None while no host has reported one.

        A host that has not reported its budget is assumed to have the average one.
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

    async def ensure(self, digest: str, size_bytes: int) -> None:
        """Returns when enough hosts have confirmed a durable copy, and renews its grace period. Errors: BadBlob."""
        await self._ensuring.run(digest, lambda: self._ensure(digest, size_bytes))

    async def _ensure(self, digest: str, size_bytes: int) -> None:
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
        while len(confirmed) < self.wanted:
            covered = {self._machine(link.host) for link in confirmed}
            candidates = self.candidates(digest, size_bytes, failed=errors)
            untried = [link for link in candidates if self._machine(link.host) not in covered]
            if not untried:
                raise self.shortage(size_bytes, len(confirmed), errors.values())
            await asyncio.gather(*map(copy_to, untried[: self.wanted - len(confirmed)]))
            # One of them may have died while another was still copying.
            confirmed[:] = [link for link in confirmed if link.is_open]
        self._unreferenced_since.pop(digest, None)
        for link in self.durable_holders(digest):
            if link not in confirmed:
                with contextlib.suppress(BadBlob):
                    await link.call(Release(digest), _DROP_S)

    def repair(self, digests: Collection[str]) -> None:
        """Starts to bring these blobs to the wanted number of copies."""
        self.required = digests
        uneven = [
            digest for digest in digests if not self.count(digest) == len(self.durable_holders(digest)) == self.wanted
        ]
        self.problems = {digest: self.problems[digest] for digest in uneven if digest in self.problems}
        for digest in sorted(uneven, key=lambda digest: (self.count(digest), digest)):
            self._repairs.start(digest, partial(self._repair, digest))

    async def _repair(self, digest: str) -> None:
        async with self._repair_turn:
            if self.count(digest) < self.wanted:
                await self._links.wait_for_hosts()
            holders = self._links.holders(digest)
            try:
                if holders:
                    await self.ensure(digest, holders[0].blobs[digest].size_bytes)
            except BadBlob as error:
                if digest not in self.problems:
                    log.warning("blob %s has too few copies: %s", digest, error)
                self.problems[digest] = str(error)

    # ------------------------------------------------------------ garbage collection

    async def collect(
        self, referenced: Collection[str], grace_s: float, scan_all: Callable[[], Awaitable[Collection[str]]]
    ) -> None:
        """Deletes from all hosts what this leader has seen unreferenced, and has not confirmed, for a grace period."""
        now_s = asyncio.get_running_loop().time()
        since = self._unreferenced_since
        since = {digest: since.get(digest, now_s) for digest in self._links.digests() if digest not in referenced}
        self._unreferenced_since = since
        expired = {digest for digest, since_s in since.items() if now_s - since_s >= grace_s}
        if not expired:
            return
        expired.difference_update(await scan_all())  # deleting does not rely on the incremental scan alone
        await self.drop(expired, since.__contains__)

    async def drop(self, unreferenced: set[str], is_still_unused: Callable[[str], bool]) -> None:
        """Deletes blobs from all connected hosts."""

        async def drop_from(link: HostLink) -> None:
            # This is decided in the same step in which the order is sent, so the order cannot pass a later `Keep`.
            unused = filter(is_still_unused, unreferenced & link.blobs.keys())
            digests = sorted(digest for digest in unused if digest not in self._ensuring)
            if digests:
                with contextlib.suppress(BadBlob):
                    await link.call(Drop(digests), _DROP_S)

        await asyncio.gather(*map(drop_from, self._links.connected()))

    async def file_sizes(self) -> FileSizes:
        """Returns what users take apart from blobs, on all hosts that answer in time."""
        left_bytes, home_bytes = Counter[int](), Counter[str]()

        async def ask(link: HostLink) -> None:
            with contextlib.suppress(BadBlob):
                files = (await link.call(MeasureFiles(), _MEASURE_S)).files or FileSizes()
                left_bytes.update(files.left_bytes)
                home_bytes.update(files.home_bytes)

        links = [link for link in self._links.connected() if self._links.understands(link, Capability.STORAGE_QUOTAS)]
        await asyncio.gather(*map(ask, links))
        return FileSizes(left_bytes, home_bytes)

    async def remove_left_files(self, jobs: set[int]) -> None:
        """Has each connected host delete the files that these jobs have left, unless it has done so already."""

        async def remove_from(link: HostLink) -> None:
            if (new := jobs - link.cleaned_jobs) and self._links.understands(link, Capability.JOB_REMOVAL):
                with contextlib.suppress(BadBlob):
                    await link.call(RemoveLeftFiles(sorted(new)), _DROP_S)
                    link.cleaned_jobs = jobs

        await asyncio.gather(*map(remove_from, self._links.connected()))

    def restart_grace_periods(self) -> None:
        """Forgets since when blobs have been unreferenced."""
        self._unreferenced_since.clear()
