"""Who is told to stop which attempts: each agent that has some, once, and whoever connects later."""

from __future__ import annotations

import time
from typing import Any

import pytest
from aiohttp import web

from depalma.common.config import ClusterConfig
from depalma.master.leader.agent_session import AgentSession
from depalma.master.leader.leader_services import LeaderServices
from depalma.master.leader.rates import Rates
from depalma.master.state import commands as c
from depalma.master.state.machine import ClusterStateMachine
from depalma.model import JobSpec, Report
from depalma.model.attempts.stop_order import StopOrder
from depalma.model.protocols import agents as protocol
from depalma.model.protocols.agents import Hello, Kill
from tests.unit.leader.test_dispatching import FACTS, StubLeader


class Lab:
    """A leader with a job of three tasks: two on h1, whose agent is connected, and one on h2."""

    def __init__(self) -> None:
        config = ClusterConfig(masters=(), hosts=())
        self.context = StubLeader(ClusterStateMachine(), None, config, Rates(time.monotonic))  # type: ignore[arg-type]
        self.services = LeaderServices(self.context)  # type: ignore[arg-type]
        self.h1 = AgentSession("h1", "i1", FACTS, web.WebSocketResponse())

    async def begin(self, **options: Any) -> None:
        for name in ("h1", "h2"):
            await self.do(c.AddHost("", name, (), {}, 0, 4, 0, 1.0), c.HostUp(name, "i1", FACTS, 1.0))
        self.services.sessions.by_host["h1"] = self.h1
        await self.do(c.SubmitJob("", JobSpec(kind="command", argv=("true",), count=3, **options), 2.0))
        parts = (("h1", "i1", ((1, 0, 1), (1, 1, 1))), ("h2", "i1", ((1, 2, 1),)))
        if "gang" in options:
            await self.do(c.AssignGang(1, parts, 3.0))
        else:
            await self.do(*(c.AssignTasks(1, *part, 3.0) for part in parts))

    async def do(self, *commands: c.AnyLogCommand) -> None:
        for command in commands:
            await self.context.execute(command)
        self.services.changed(self.context.machine.drain_changes())

    def connect_h2(self) -> AgentSession:
        session = AgentSession("h2", "i1", FACTS, web.WebSocketResponse())
        self.services.sessions._reconcile(session, Hello(0, "h2", "i1", FACTS, 0, ((1, 2, 1),), ()))
        return session


def orders(session: AgentSession) -> list[tuple[int, str, bool]]:
    """Returns the task, the outcome and `warn` of each order that an agent was sent."""
    frames = [protocol.decode_to_agent(data) for data in session._outbox]
    return [(ref[1], frame.outcome, frame.warn) for frame in frames if isinstance(frame, Kill) for ref in frame.tasks]


async def test_a_cancelled_job_is_looked_through_once() -> None:
    lab = Lab()
    await lab.begin()
    await lab.do(c.CancelJobs("", (1,), 4.0))
    assert orders(lab.h1) == [(0, "cancelled", False), (1, "cancelled", False)]

    lab.h1.killed.clear()  # A second look would now send the order again.
    await lab.do(c.FinishTasks("h1", "i1", (Report(1, 0, 1, "cancelled"),), 5.0))
    assert len(orders(lab.h1)) == 2
    assert orders(lab.connect_h2()) == [(2, "cancelled", False)]

    await lab.do(c.FinishTasks("h1", "i1", (Report(1, 1, 1, "cancelled"),), 6.0))
    await lab.do(c.FinishTasks("h2", "i1", (Report(1, 2, 1, "cancelled"),), 6.0))
    assert lab.context.state.jobs[1].is_final
    assert lab.services._killed == set()


@pytest.mark.parametrize(
    ("command", "outcome", "warn"),
    [
        (c.CancelTasks("", ((1, 1), (1, 2)), 4.0), "cancelled", False),
        (c.RequeueTasks("", 1, (1, 2), 4.0), "moved", False),
        (c.PruneTasks("", ((1, 1), (1, 2)), 4.0), "pruned", True),
    ],
)
async def test_an_order_is_sent_once_and_outlasts_a_snapshot(
    command: c.AnyLogCommand, outcome: str, warn: bool
) -> None:
    lab = Lab()
    await lab.begin()
    await lab.do(command)
    await lab.do(command)
    assert orders(lab.h1) == [(1, outcome, warn)]

    lab.context.machine.restore(list(lab.context.machine.snapshot()))
    assert orders(lab.connect_h2()) == [(2, outcome, warn)]


async def test_a_requeue_ends_an_attempt_that_an_eviction_has_only_warned() -> None:
    lab = Lab()
    await lab.begin()
    eviction = StopOrder("moved", "drained", warn=True)
    lab.services.sessions.orders.kill(lab.h1, [(1, 0, 1)], eviction)
    await lab.do(c.RequeueTasks("", 1, (0,), 4.0))
    lab.services.sessions.orders.kill(lab.h1, [(1, 0, 1)], eviction)
    assert orders(lab.h1) == [(0, "moved", True), (0, "moved", False)]


@pytest.mark.parametrize("command", [c.CancelJobs("", (1,), 5.0), c.CancelTasks("", ((1, 2),), 5.0)])
async def test_a_cancellation_ends_the_members_of_a_gang_that_were_only_warned(command: c.AnyLogCommand) -> None:
    lab = Lab()
    await lab.begin(gang=-1, checkpoint="ckpt")
    await lab.do(c.FinishTasks("h1", "i1", (Report(1, 0, 1, "failed", exit_code=1),), 4.0))
    await lab.do(command)
    assert orders(lab.h1) == [(1, "cancelled", True), (1, "cancelled", False)]
