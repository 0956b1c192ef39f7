"""The leader's copies, repair and garbage collection on virtual time, among hosts and leaders that fail. Seeded.

`HostLinks` and `HostCopies` are real. A host is a dictionary behind a connection that delays messages and can break.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import Callable
from dataclasses import dataclass, field

import pytest
from msgspec.structs import replace

from depalma import __version__
from depalma.common.blob_files.errors import BadBlob
from depalma.master.blobs.data_locations import DataLocations
from depalma.master.blobs.host_copies import HostCopies
from depalma.master.blobs.host_links import HostLink, HostLinks
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.hosts import Drain, Host
from depalma.model import HostFacts
from depalma.model.machines.hosts import HostIdentity
from depalma.model.protocols.blobs import Call, Drop, Holding, Holdings, Keep, Release, Reply
from depalma.testing.clock import ManualClock, Timeline
from tests.support.sim_loop import SimLoop

COPIES = 2
GRACE_S = 20.0
DIGESTS = ("a", "b", "c")
SEEDS = range(40)
FACTS = HostFacts(slots=1, cpus=1, memory_bytes=1, gpus=0, version=__version__, python="3.11", address="")


@dataclass
class Machine:
    host: Host
    disk: dict[str, bool] = field(default_factory=dict)  #: whether each blob is kept
    is_full: bool = False
    connection: Connection | None = None


class Connection:
    """Delivers messages in order. The leader's end may stay open after the host has left it."""

    def __init__(self, lab: Lab, machine: Machine) -> None:
        self._lab, self._machine, self._links = lab, machine, lab.links
        self._busy_until_s = 0.0
        self.link = HostLink(machine.host.name, self._send, lambda: self._later(self._reconnect))
        machine.connection = self
        self.report()

    def _later(self, action: Callable[[], object]) -> None:
        self._busy_until_s = max(self._busy_until_s + 1e-6, self._lab.loop.time() + self._lab.chance.expovariate(3))
        self._lab.loop.call_at(self._busy_until_s, action)

    def _reconnect(self) -> None:
        """Does what an agent does when the leader has closed its connection."""
        if self._machine.connection is self:
            self._lab.connect(self._machine)

    async def _send(self, call: Call) -> None:
        self._later(lambda: self._carry_out(call))

    def report(self, reply: Reply | None = None) -> None:
        disk = self._machine.disk
        holdings = Holdings({digest: Holding(1, disk[digest]) if digest in disk else None for digest in DIGESTS}, 9)
        self._later(lambda: [self._links.receive(self.link, each) for each in (holdings, reply) if each])

    def _carry_out(self, call: Call, *, has_waited: bool = False) -> None:
        if self._machine.connection is not self:
            self.link.close()
            return
        lab, disk, code = self._lab, self._machine.disk, ""
        match call.order:
            case Keep(digest) if not disk.get(digest) and not has_waited:
                lab.loop.call_later(lab.chance.expovariate(0.2), lambda: self._carry_out(call, has_waited=True))
                return
            case Keep(digest) if self._machine.is_full and not disk.get(digest):
                code = "too_large"
            case Keep(digest) if not any(digest in other.disk for other in lab.machines):
                code = "unknown_blob"
            case Keep(digest):
                disk[digest] = True
            case Release(digest) if digest in disk:
                disk[digest] = False
            case Drop(digests):
                for digest in digests:
                    disk.pop(digest, None)
        lab.check()
        self.report(Reply(call.number, code))


class Lab:
    """Five hosts on four machines, a leader, and users who store the same few blobs again and again."""

    def __init__(self, seed: int, loop: SimLoop) -> None:
        self.loop, self.chance = loop, random.Random(seed)
        self.state = ClusterState()
        self.machines = [Machine(Host(f"h{number}", (), {}, 0, 1, 0, 0.0)) for number in range(5)]
        for machine, hardware in zip(self.machines, "aabcd", strict=True):
            machine.host.facts, machine.host.state = replace(FACTS, identity=HostIdentity(machine=hardware)), "up"
            self.state.hosts[machine.host.name] = machine.host
        self.referenced: set[str] = set()
        self.excused: set[str] = set()  #: blobs of which a copy was lost with a disk, and may not be back yet
        self.acknowledged = 0
        self.is_running = self.is_tended = True
        self.elect()

    def kept(self, digest: str) -> int:
        return len({machine.host.identity.machine for machine in self.machines if machine.disk.get(digest)})

    def check(self) -> None:
        for digest in self.referenced:
            assert self.kept(digest) >= COPIES - (digest in self.excused), f"{digest} at {self.loop.time():.1f} s"

    def elect(self) -> None:
        """The old leader is not told, and goes on with what it has begun."""
        self.links = HostLinks(lambda: self.state, DataLocations())
        self.copies = HostCopies(self.links, COPIES)
        for machine in self.machines:
            self.loop.call_later(self.chance.expovariate(0.5), self.connect, machine)

    def connect(self, machine: Machine) -> None:
        if machine.host.state == "up":
            Connection(self, machine)

    async def tend(self) -> None:
        async def scan_all() -> set[str]:
            found = set(self.referenced)
            await asyncio.sleep(self.chance.expovariate(0.5))
            return found

        while self.is_tended:
            self.copies.repair(set(self.referenced))
            await self.copies.collect(set(self.referenced), GRACE_S, scan_all)
            await asyncio.sleep(2)

    async def use(self, digest: str) -> None:
        """Stores a blob, and forgets it. It is wanted again just when its grace period ends."""
        while self.is_running:
            self.referenced.discard(digest)
            await asyncio.sleep(GRACE_S + self.chance.uniform(-2, 8))
            self.chance.choice(self.machines).disk.setdefault(digest, False)
            copies = self.copies
            with contextlib.suppress(BadBlob):
                await copies.ensure(digest, 1)
                await asyncio.sleep(self.chance.random())
                if copies is self.copies:  # a deposed leader commits nothing
                    self.referenced.add(digest)
                    self.acknowledged += 1
                    self.check()
                    await asyncio.sleep(self.chance.expovariate(0.05))

    async def fail_somehow(self) -> None:
        machine, fault = (
            self.chance.choice(self.machines),
            self.chance.choice(["elect", "off", "disk", "full", "drain"]),
        )
        host = machine.host
        if fault == "elect":
            self.elect()
        machine.is_full = fault == "full"
        host.drain = Drain(0.0, None, "", "") if fault == "drain" else None
        if fault == "disk" and not self.excused:  # the promise covers one loss at a time
            self.excused = set(machine.disk)
            machine.disk.clear()
        if fault in ("off", "disk"):
            machine.connection = None
            await asyncio.sleep(self.chance.uniform(0, 5))
            host.state = self.chance.choice(["suspect", "lost"])
            self.links.hosts_changed([host.name])
        await asyncio.sleep(self.chance.uniform(2, 20))
        self.excused = {digest for digest in self.excused if 0 < self.kept(digest) < COPIES}
        host.state, host.drain, machine.is_full = "up", None, False
        self.connect(machine)

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(self.tend())
            users = [group.create_task(self.use(digest)) for digest in DIGESTS]
            for _ in range(25):
                await self.fail_somehow()
            self.is_running = False
            await asyncio.wait(users)
            await asyncio.sleep(100)
            assert all(self.kept(digest) == COPIES for digest in self.referenced)
            self.referenced.clear()
            for machine in self.machines:
                self.connect(machine)
            await asyncio.sleep(3 * GRACE_S)
            self.is_tended = False
        assert not any(machine.disk for machine in self.machines)
        assert self.acknowledged > len(DIGESTS)


def simulate(seed: int) -> None:
    timeline = Timeline(ManualClock())
    loop = SimLoop(timeline, alive=lambda: True, frozen=lambda: False)
    task = loop.create_task(Lab(seed, loop).run())
    with contextlib.closing(loop):
        timeline.run_for(5_000)
    task.result()


@pytest.mark.parametrize("seed", SEEDS)
def test_what_was_acknowledged_keeps_its_copies_and_the_rest_is_deleted(seed: int) -> None:
    simulate(seed)
