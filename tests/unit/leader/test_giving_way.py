"""What the leader makes of pilots: when they give way, and that their ends mislead nobody."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from depalma.master.scheduler.giving_way import hosts_to_leave
from depalma.master.state import commands as c
from depalma.master.state.jobs import Job
from depalma.model import JobSpec, Report
from depalma.model.protocols import agents as protocol
from tests.unit.leader.model_lab import SLOTS, Fate, Lab, on_virtual_time
from tests.unit.state.conftest import Bench
from tests.unit.state.test_pilots import PILOTS


@pytest.fixture
def full() -> Bench:
    """Two hosts of two slots, all held by the pilots of job 1, of which two more wait."""
    bench = Bench()
    bench.host("h1")
    bench.host("h2")
    bench.submit(6, **PILOTS, user="ann", tags=("fit",))
    assert len(bench.dispatch()) == 4
    return bench


def leaving(bench: Bench) -> str:
    return " ".join(sorted(hosts_to_leave(bench.state, bench.state.jobs[1], (), bench.now)[0]))


@pytest.mark.parametrize(
    ("rival", "hosts"),
    [
        ({}, "h1 h2"),
        ({"user": "ann"}, "h1 h2"),
        ({**PILOTS, "user": "ann", "tags": ("fit",)}, "h1 h2"),
        ({"on_host": "h2"}, "h2"),
        ({"cpus": 2}, "h1 h2"),
        ({"cpus": 3}, ""),
        ({"count": 4, "gang": 4}, "h1 h2"),
        ({"count": 5, "gang": 5}, ""),
        ({"gpus": 1}, ""),
        ({"hold": True}, ""),
        ({"start_at": 4e9}, ""),
        ({"limits": {"fit": 4}}, "h1 h2"),  # The pilots use up its limit.
    ],
)
def test_pilots_leave_the_hosts_that_a_waiting_job_could_use(full: Bench, rival: dict[str, Any], hosts: str) -> None:
    assert not leaving(full)
    full.submit(**rival)
    assert leaving(full) == hosts


def test_a_job_at_a_limit_of_its_own_does_not_wait_for_room(full: Bench) -> None:
    full.ok(c.SetLimit("", "user", "bob", 0, full.tick()))
    full.submit(user="bob")
    assert not leaving(full)


@pytest.mark.parametrize(
    ("command", "hosts"),
    [
        (c.DrainHost("", "h1", None, 1.0), "h1"),
        (c.HoldJobs("", (1,), 1.0), "h1 h2"),
        (c.CloseJob("", 1, 1.0), "h1 h2"),
        (c.SetLimit("", "tag", "fit", 4, 1.0), ""),
        (c.SetLimit("", "tag", "fit", 3, 1.0), "h1 h2"),
        (c.SetQuota("", "user", "ann", {"slots": 4}, 1.0), ""),
        (c.SetQuota("", "user", "ann", {"slots": 3}, 1.0), "h1 h2"),
    ],
)
def test_pilots_leave_where_they_would_not_start_now(full: Bench, command: c.AnyLogCommand, hosts: str) -> None:
    full.ok(command)
    assert leaving(full) == hosts


class PilotLab(Lab):
    """Its first job is one of pilots, which hold their slots for `fate` or until they are told to give way."""

    def __init__(self, hosts: int, fate: Callable[[str], Fate]) -> None:
        super().__init__(hosts, lambda host, ref: fate(host) if ref[0] == 1 else (0.01, {"outcome": "succeeded"}))
        self.told_s: list[float] = []
        for host in self.hosts.values():
            host.session.send = lambda frame, host=host: self._take(host, frame)  # type: ignore[method-assign,misc]

    def _take(self, host: Any, frame: protocol.ToAgent) -> None:
        if isinstance(frame, protocol.GiveWay):
            self.told_s.append(self.clock())
            ended = host.running.intersection(frame.pilots)
            host.running -= ended
            host.tell(protocol.Reports(tuple(Report(*ref, "succeeded") for ref in ended)))
        host.take(frame)

    async def execute(self, command: c.AnyLogCommand) -> c.Applied:
        outcome = await super().execute(command)
        self.leader_services.programs.changed(self.machine.drain_changes())
        self.leader_services.programs.heard("", "p")
        return outcome

    async def pilots(self, count: int) -> Job:
        await self.execute(c.SubmitJob("", JobSpec(**PILOTS, count=count), self.wall()))  # type: ignore[arg-type]
        await self.advance(0.1)
        return self.state.jobs[1]


def test_each_urgent_job_starts_promptly_and_one_that_comes_later_costs_one_turn_a_second() -> None:
    async def run() -> None:
        lab = PilotLab(1, lambda _: (1000.0, {"outcome": "succeeded"}))
        pilots = await lab.pilots(100)
        assert not lab.told_s
        for _ in range(3):
            urgent = await lab.submit(priority=1)
            await lab.advance(0.05)
            assert urgent.is_final
        assert len(lab.told_s) == 3
        later = await lab.submit()
        await lab.advance(4.9)
        assert len(lab.told_s) - 3 in (4, 5)
        assert (later.queued, len(pilots.running)) == (1, SLOTS)

    on_virtual_time(run())


@pytest.mark.parametrize("end", [{"outcome": "failed", "signal": 11}, {"outcome": "moved"}, {"outcome": "succeeded"}])
def test_quick_ends_of_pilots_pause_nothing_blame_no_host_and_queue_nothing_ahead(end: dict[str, Any]) -> None:
    async def run() -> None:
        lab = PilotLab(2, lambda host: (0.05, end) if host == "h1" else (3.0, {"outcome": "succeeded"}))
        job = await lab.pilots(2000)
        for _ in range(30):
            await lab.advance(0.13)
            assert len(job.running) <= 2 * SLOTS
            assert not lab.leader_services.sessions.review.pauses.by_job
        assert len(lab.hosts["h1"].starts) > 60 * SLOTS
        assert bool(job.histories) == (end["outcome"] == "moved")

    on_virtual_time(run())
