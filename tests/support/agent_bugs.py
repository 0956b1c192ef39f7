"""Known bugs to plant into simulated agents, and into the leader's services towards them (see bugs.py)."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import msgspec

from depalma.agent.core.agent_core import AgentCore
from depalma.agent.core.events import RenewLease
from depalma.agent.core.leases import AgentLeases
from depalma.master.leader.admission import Admission
from depalma.master.leader.leader_services import LeaderServices
from depalma.master.leader.leases import Leases
from depalma.master.state.commands import AnyLogCommand, AssignTasks, SubmitJob
from depalma.master.state.handlers import checkpoints
from depalma.master.state.hosts import Host
from depalma.model import HostFacts
from depalma.model.protocols.agents import Assign, Assignment, HeartbeatAnswer, Hello, JobTemplate
from tests.support.sim_hosts import SimHosts


@dataclass(frozen=True, slots=True)
class AgentBug:
    """The classes with the bug, which replace the product's."""

    core: type[AgentCore] = AgentCore
    leader_services: type[LeaderServices] = LeaderServices
    is_live: Callable[..., bool] = checkpoints.is_live  #: replaces that function during the run

    def plant(self, hosts: SimHosts) -> None:
        """Plants the bug into these hosts and their leaders."""
        hosts.make_core = self.core
        hosts.masters.make_services = self.leader_services


class _CountsFromAnswer(AgentCore):
    """The lease runs from the arrival of the answer, not from the sending of the heartbeat."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self._handlers[HeartbeatAnswer] = self._on_heartbeat_answer

    def _on_heartbeat_answer(self, frame: HeartbeatAnswer, now: float) -> None:
        known = self.is_unanswered(frame.sequence)
        self._leader.on_heartbeat_answer(frame, now)
        if known and self.leases.until_s:
            self._leader._renew(now)


class _NoMarginServices(LeaderServices):
    """Tasks move when the lease ends, without waiting for the margin."""

    def begin(self) -> None:
        times = self._leases._times
        self._leases._times = msgspec.structs.replace(times, move_s=times.stop_s)
        super().begin()


class _ImpatientLeases(Leases):
    def begin(self, now: float) -> None:
        super().begin(now - 2 * self._times.move_s)


class _ImpatientServices(LeaderServices):
    """A new leader takes hosts that it has not heard yet for long silent."""

    def begin(self) -> None:
        self._leases.__class__ = _ImpatientLeases
        super().begin()


class _GullibleAdmission(Admission):
    """Any agent that connects while the host has no connection is taken for the same agent."""

    def _refuse_another(self, hello: Hello, host: Host) -> None:
        if host.name in self._by_host:
            super()._refuse_another(hello, host)


class _GullibleServices(LeaderServices):
    def begin(self) -> None:
        self.sessions._admission.__class__ = _GullibleAdmission
        super().begin()


class _HastyServices(LeaderServices):
    """The first tasks of a submission are sent to their agents when they are proposed, not when they are committed."""

    def first_assignments(self, command: AnyLogCommand, *, authenticated: bool = False) -> list[AssignTasks]:
        proposals = super().first_assignments(command, authenticated=authenticated)
        state = self._context.state
        for planned in proposals:
            if isinstance(command, SubmitJob) and not command.spec.gpus:
                job = JobTemplate(state.next_job, command.spec, 0, "")
                tasks = tuple(Assignment(*ref, state.version + 2) for ref in planned.tasks)
                order = Assign(self.sessions.orders.next_order(), planned.term, (job,), tasks)
                self.sessions.by_host[planned.host].send(order)
        return proposals


class _AddedLeases(AgentLeases):
    def deadlines(self) -> RenewLease:
        return RenewLease(self.until_s, {ref: self.until_s + lease_s for ref, lease_s in self.granted.items()})


class _AddsLeases(AgentCore):
    """The monitor is told that an attempt's lease begins when the host's ends; the leader counts from the heartbeat."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self.leases.__class__ = _AddedLeases


class _OneLeaseForAll(Leases):
    def left_s(self, host: str, facts: HostFacts | None, now: float, own_lease_s: float = 0.0) -> float:
        return super().left_s(host, facts, now)


class _OneLeaseServices(LeaderServices):
    """The leader moves every attempt after the host's lease, while the monitor goes by the attempt's own."""

    def begin(self) -> None:
        self._leases.__class__ = _OneLeaseForAll
        super().begin()


AGENT_BUGS: dict[str, AgentBug] = {
    "stale-checkpoint-taken": AgentBug(is_live=lambda state, command: True),
    "monitor-deadline-later": AgentBug(core=_AddsLeases),
    "leader-deadline-earlier": AgentBug(leader_services=_OneLeaseServices),
    "lease-from-answer": AgentBug(core=_CountsFromAnswer),
    "moved-at-lease": AgentBug(leader_services=_NoMarginServices),
    "sent-before-commit": AgentBug(leader_services=_HastyServices),
    "any-twin-taken": AgentBug(leader_services=_GullibleServices),
    "new-leader-impatient": AgentBug(leader_services=_ImpatientServices),
}
