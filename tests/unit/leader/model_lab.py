"""The real services of a leader and the real state on virtual time, with hosts whose tasks end as a test says."""

from __future__ import annotations

import asyncio
import selectors
from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any

from aiohttp import web

from depalma import __version__
from depalma.common.config import ClusterConfig
from depalma.errors import Rejected
from depalma.master.leader.agent_session import AgentSession
from depalma.master.leader.leader_services import LeaderServices
from depalma.master.leader.rates import Rates
from depalma.master.state import commands as c
from depalma.master.state.jobs import Job
from depalma.master.state.machine import ClusterStateMachine
from depalma.master.state.steps import Steps, at_once
from depalma.model import AttemptRef, HostFacts, JobSpec, Load, Report
from depalma.model.machines.hosts import HealthReport, HostProblem
from depalma.model.protocols import agents as protocol
from tests.unit.leader.test_dispatching import StubLeader

#: How long an attempt takes, and the fields of its report.
Fate = tuple[float, dict[str, Any]]
SLOTS = 4


class _Jumping(selectors.DefaultSelector):
    now_s = 1000.0

    def select(self, timeout: float | None = None) -> list[Any]:
        assert timeout is not None
        self.now_s += timeout
        return []


def on_virtual_time(work: Coroutine[Any, Any, None]) -> None:
    selector, errors = _Jumping(), []

    class Loop(asyncio.SelectorEventLoop):
        def time(self) -> float:
            return selector.now_s

    with asyncio.Runner(loop_factory=lambda: Loop(selector)) as runner:
        runner.get_loop().set_exception_handler(lambda _, context: errors.append(context))
        try:
            runner.run(work)
        finally:
            assert not errors


class ModelHost:
    def __init__(self, lab: Lab, name: str) -> None:
        self.lab, self.name = lab, name
        self.facts = HostFacts(SLOTS, SLOTS, 8 << 30, 1, __version__, "3.11", name)
        self.waiting: deque[AttemptRef] = deque()
        self.running: set[AttemptRef] = set()
        self.starts: list[tuple[float, AttemptRef]] = []
        self.problems: tuple[HostProblem, ...] = ()
        self.clock_ahead_s = 0.0

    def connect(self) -> None:
        self.session = AgentSession(self.name, "i1", self.facts, web.WebSocketResponse())
        self.session.send = self.take  # type: ignore[method-assign]
        self.lab.leader_services.sessions.by_host[self.name] = self.session
        self.beat()

    def tell(self, frame: protocol.FromAgent) -> None:
        self.lab.leader_services.sessions._handle(self.session, frame)

    def beat(self) -> None:
        health = HealthReport(self.lab.wall() + self.clock_ahead_s, self.problems)
        self.tell(protocol.Heartbeat(1, 0.0, Load(), 0, health=health))

    def take(self, frame: protocol.ToAgent) -> None:
        if isinstance(frame, protocol.Assign):
            self.waiting += [(task.job, task.task, task.attempt) for task in frame.tasks]
        elif isinstance(frame, protocol.Kill):
            back = set(frame.tasks) & set(self.waiting)
            self.waiting = deque(ref for ref in self.waiting if ref not in back)
            if back:
                self.tell(protocol.Reports(tuple(Report(*ref, "returned") for ref in back)))
        self._start()

    def _start(self) -> None:
        loop = asyncio.get_running_loop()
        while self.waiting and len(self.running) < SLOTS:
            ref, now = self.waiting.popleft(), loop.time()
            took_s, fields = self.lab.fate(self.name, ref)
            self.running.add(ref)
            self.starts.append((now, ref))
            if took_s > 0.2:
                loop.call_later(0.2, self.tell, protocol.Started(((*ref, now),)))
            loop.call_later(took_s, self._end, ref, Report(*ref, **fields, started_at=now, finished_at=now + took_s))

    def _end(self, ref: AttemptRef, report: Report) -> None:
        self.running.remove(ref)
        self.tell(protocol.Reports((report,)))
        self._start()


class Lab(StubLeader):
    def __init__(self, hosts: int, fate: Callable[[str, AttemptRef], Fate]) -> None:
        self.clock = self.wall = self.spent = asyncio.get_running_loop().time
        super().__init__(ClusterStateMachine(), None, ClusterConfig(masters=()), Rates(self.clock))  # type: ignore[arg-type]
        self.fate = fate
        self.hosts = {f"h{n}": ModelHost(self, f"h{n}") for n in range(1, hosts + 1)}
        for name, host in self.hosts.items():
            for command in (c.AddHost("", name, (), {}, 0, 0, 0, 1.0), c.HostUp(name, "i1", host.facts, 1.0)):
                self.machine.apply(c.encode(command), 1)
        self._tasks: list[asyncio.Task[None]] = []
        self.elect()

    def elect(self) -> None:
        """Starts a leader that knows nothing but the state."""
        for task in self._tasks:
            task.cancel()
        self.leader_services = leader_services = LeaderServices(self)  # type: ignore[arg-type]
        leader_services.sessions.health.begin()
        for host in self.hosts.values():
            host.connect()
        works = leader_services._dispatch_loop.run(), leader_services._watch_hosts(), self._beat()
        self._tasks = [asyncio.create_task(work) for work in works]
        for task in self._tasks:
            task.add_done_callback(leader_services._ended)

    async def _beat(self) -> None:
        while True:
            await asyncio.sleep(1)
            for host in self.hosts.values():
                host.beat()

    async def confirm_leadership(self) -> None:
        """See LeaderContext; no command pauses here."""
        await self.barrier()

    async def compute(self, work: Steps[Any]) -> Any:
        """See LeaderContext."""
        return at_once(work)

    async def barrier(self) -> None:
        await asyncio.sleep(0)

    async def execute(self, command: c.AnyLogCommand) -> c.Applied:
        outcome = self.machine.apply(c.encode(command), 1)
        await asyncio.sleep(0.002)
        if isinstance(outcome, c.LogCommandRejected):
            raise Rejected(outcome.code, outcome.message)
        self.leader_services._dispatch_loop.wake()
        return outcome

    async def submit(self, **fields: Any) -> Job:
        await self.execute(c.SubmitJob("", JobSpec(kind="command", argv=("work",), **fields), self.wall()))
        return self.state.jobs[max(self.state.jobs)]

    async def advance(self, seconds: float) -> None:
        """Lets virtual time pass, which takes no real time."""
        await asyncio.sleep(seconds)

    async def until(self, is_reached: Callable[[], object]) -> None:
        async with asyncio.timeout(2000):
            for _ in iter(lambda: bool(is_reached()), True):
                await asyncio.sleep(0.25)

    async def failed(self) -> int:
        """Returns how many tasks have failed when all jobs have ended."""
        await self.until(lambda: all(job.is_final for job in self.state.jobs.values()))
        return sum(job.counts().failed for job in self.state.jobs.values())

    def suspected(self) -> list[tuple[str, str]]:
        events = self.state.events.records
        return [(each.host, str((each.detail or {})["reason"])) for each in events if each.kind == "host.suspect"]
