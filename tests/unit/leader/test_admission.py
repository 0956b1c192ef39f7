"""Who is taken as a host's agent while another one is connected: nobody, until that one has stopped for certain."""

from __future__ import annotations

import asyncio
import time

import pytest
from aiohttp import web
from msgspec.structs import replace

from depalma.common.config import ClusterConfig, Settings
from depalma.master.leader.agent_session import AgentSession, NotAdmitted
from depalma.master.leader.agent_sessions import AgentSessions
from depalma.master.leader.leader_services import LeaderServices
from depalma.master.leader.leases import Leases
from depalma.master.leader.rates import Rates
from depalma.master.state import commands as c
from depalma.master.state.machine import ClusterStateMachine
from depalma.model.protocols.agents import Hello
from tests.unit.leader.test_dispatching import FACTS, StubLeader

HELLO = Hello(0, "h1", "i2", FACTS, 0, (), ())


async def one_is_up(now_s: list[float], *, connected: bool) -> tuple[StubLeader, AgentSessions]:
    """Returns a leader that has just heard agent i1 of host h1, with a lease of 20 s (its own config says 4)."""
    config = ClusterConfig(masters=(), hosts=(), settings=Settings(lease_s=4.0, lease_margin=0.25))
    leader = StubLeader(ClusterStateMachine(), None, config, Rates(time.monotonic))  # type: ignore[arg-type]
    leader.clock = lambda: now_s[0]
    leases = Leases(config.settings.lease_times)
    sessions = AgentSessions(leader, leases)  # type: ignore[arg-type]
    await leader.execute(c.AddHost("", "h1", (), {}, 0, 4, 0, 1.0))
    await leader.execute(c.HostUp("h1", "i1", replace(FACTS, lease_s=20.0), 1.0))
    if connected:
        sessions.by_host["h1"] = AgentSession("h1", "i1", FACTS, web.WebSocketResponse())
    leases.heard("h1", now_s[0])
    return leader, sessions


@pytest.mark.parametrize(
    ("connected", "over"),
    [(True, ()), (False, ()), (False, ("i0",))],
    ids=["connected", "not connected any more", "of another machine"],
)
async def test_a_second_agent_waits_for_the_lease_that_the_first_one_was_given(
    connected: bool, over: tuple[str, ...]
) -> None:
    """By the clock of that one, which may be slow; and whatever the cluster file of this leader says now."""
    now_s = [100.0]
    leader, sessions = await one_is_up(now_s, connected=connected)
    hello = replace(HELLO, over=over)

    for silent_s in (0.0, 4.5, 20.5, 24.9):
        now_s[0] = 100.0 + silent_s
        with pytest.raises(
            NotAdmitted, match=rf"another agent of host 'h1' .* its tasks for {25 - silent_s:.1f} s yet"
        ):
            await sessions._admission.admit(hello)
        assert leader.state.hosts["h1"].incarnation == "i1"
    now_s[0] = 125.1
    await sessions._admission.admit(hello)
    assert leader.state.hosts["h1"].incarnation == "i2"


async def test_who_knows_that_the_first_one_is_over_does_not_wait() -> None:
    """It has its directory, its lock, and has killed what was left."""
    leader, sessions = await one_is_up([100.0], connected=False)
    await sessions._admission.admit(replace(HELLO, over=("i0", "i1")))
    assert leader.state.hosts["h1"].incarnation == "i2"


async def test_a_copy_of_a_machine_is_not_believed_while_the_original_is_heard() -> None:
    now_s = [100.0]
    leader, sessions = await one_is_up(now_s, connected=True)
    copy = replace(HELLO, over=("i1",))
    with pytest.raises(NotAdmitted, match="is connected"):
        await sessions._admission.admit(copy)
    now_s[0] += leader.config.settings.lease_times.suspect_s + 0.1  # a dead machine's connection may hang for long
    await sessions._admission.admit(copy)
    assert leader.state.hosts["h1"].incarnation == "i2"


async def test_two_that_come_in_the_same_moment() -> None:
    """The second would end what the first has just begun to run."""
    leader, sessions = await one_is_up([100.0], connected=False)
    await sessions.gone("h1", "i1", "killed")
    both = [sessions._admission.admit(replace(HELLO, incarnation=name, over=())) for name in ("i2", "i3")]
    first, second = await asyncio.gather(*both, return_exceptions=True)
    assert first is None
    assert isinstance(second, NotAdmitted)
    assert leader.state.hosts["h1"].incarnation == "i2"


async def test_one_that_is_lost_is_not_waited_for() -> None:
    """Its monitor has said that nothing of it lives; its connection may hang for long."""
    config = ClusterConfig(masters=(), hosts=())
    leader = StubLeader(ClusterStateMachine(), None, config, Rates(time.monotonic))  # type: ignore[arg-type]
    leases = Leases(config.settings.lease_times)
    sessions = AgentSessions(leader, leases)  # type: ignore[arg-type]
    await leader.execute(c.AddHost("", "h1", (), {}, 0, 4, 0, 1.0))
    await leader.execute(c.HostUp("h1", "i1", FACTS, 1.0))
    sessions.by_host["h1"] = AgentSession("h1", "i1", FACTS, web.WebSocketResponse())
    leases.heard("h1", time.monotonic())
    await sessions.gone("h1", "i1", "killed")
    await sessions._admission.admit(HELLO)
    assert leader.state.hosts["h1"].incarnation == "i2"


@pytest.mark.parametrize("unreported", [(), ((1, 0, 1),)])
async def test_a_host_is_not_lost_just_before_its_next_agent_can_bring_reports(unreported: tuple) -> None:
    """A virtual machine that has restarted cannot prove it; what had ended there must not run again."""
    now_s = [100.0]
    leader, sessions = await one_is_up(now_s, connected=False)
    hosts = {"h1": leader.state.hosts["h1"].facts}
    now_s[0] = 124.9
    with pytest.raises(NotAdmitted):
        await sessions._admission.admit(replace(HELLO, over=(), unreported=unreported))

    assert sessions._leases.over(hosts, 125.5) == ([] if unreported else ["h1"])
    assert sessions._leases.over(hosts, 135.0) == ["h1"]


async def silent_until_its_lease_nearly_ends(now_s: list[float], *, suspect: bool) -> tuple[StubLeader, LeaderServices]:
    """Agent i1 was recorded, but its welcome never came: so it has no lease that could end, and comes back as i1."""
    leader, _ = await one_is_up(now_s, connected=False)
    leader.barrier = lambda: asyncio.sleep(0)
    leader_services = LeaderServices(leader)
    leader_services._leases.begin(now_s[0])
    if suspect:
        await leader.execute(c.HostSuspect("h1", "i1", "silent", 1.0))
    now_s[0] += 24.9
    return leader, leader_services


@pytest.mark.parametrize("suspect", [True, False], ids=["suspect", "up, as the leader stood still"])
async def test_a_host_is_not_called_lost_while_its_hello_is_being_answered(suspect: bool) -> None:
    now_s = [100.0]
    leader, leader_services = await silent_until_its_lease_nearly_ends(now_s, suspect=suspect)
    hello = replace(HELLO, incarnation="i1", facts=leader.state.hosts["h1"].facts)
    admitting = asyncio.create_task(leader_services.sessions._admission.admit(hello))
    await asyncio.sleep(0)
    now_s[0] += 0.2

    assert leader_services._silent_hosts() == []
    await admitting


async def test_an_agent_gets_no_lease_while_its_loss_is_on_the_way_into_the_log() -> None:
    now_s = [100.0]
    leader, leader_services = await silent_until_its_lease_nearly_ends(now_s, suspect=False)
    hello = replace(HELLO, incarnation="i1", facts=leader.state.hosts["h1"].facts)
    now_s[0] += 0.2
    assert [type(command) for command in leader_services._silent_hosts()] == [c.HostLost]

    with pytest.raises(NotAdmitted) as refused:
        await leader_services.sessions._admission.admit(hello)
    assert refused.value.refusal.restart_incarnation
    await leader_services.sessions._admission.admit(replace(HELLO, over=("i1",)))
    assert leader.state.hosts["h1"].incarnation == "i2"
