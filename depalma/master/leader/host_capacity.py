"""Computes the capacity of the connected hosts for the dispatcher: slots, and how busy other programs keep each
host."""

from __future__ import annotations

from msgspec.structs import replace

from depalma.master.leader.agent_session import AgentSession
from depalma.master.leader.agent_sessions import AgentSessions
from depalma.master.leader.context import LeaderContext
from depalma.master.scheduler.candidates import HostOffer
from depalma.master.scheduler.foreign_load import foreign_share, is_gpu_busy, is_gpu_filled_by_others
from depalma.master.state.queries.gpus import unseen_share
from depalma.model import Load

#: Tasks that may wait on a host beyond its slots, whatever the plan would like.
AHEAD_LIMIT = 1_000
#: Weight of a new measurement in the moving average of a host's foreign load.
_WEIGHT = 0.5
#: How often loads are evaluated: agents report them about once a second, and rounds may be much more frequent.
#: Less often with many hosts, since that goes through all of them.
LOOK_S = 0.25
_LOOK_S_A_HOST = 0.001
_LONGEST_LOOK_S = 1.0
#: Agents measure GPUs every ten seconds, so after this time the load of an ended task is no longer in the measurement.
GPU_REST_S = 20.0
#: Among equal hosts the idlest is chosen, which would be the one on which everything fails. Such a host is offered with
#: this CPU load, so that it comes last.
_LAST = 101.0
_UNKNOWN = (Load(), 0.0)


class HostCapacity:
    """The capacity of all connected hosts. A new leader measures it again."""

    def __init__(self, context: LeaderContext, sessions: AgentSessions) -> None:
        self._context = context
        self._sessions = sessions
        self._next_measurement_s = 0.0
        self._free_since_s: dict[AgentSession, dict[int, float]] = {}  #: since when each free GPU has had no task
        self._built_from = (-1, -1)  #: the versions of connections and hosts for which `_by_host` was computed
        self._by_host: dict[str, HostOffer] = {}  #: the cached result of `now`
        self.busy = False  #: other programs keep some host or GPU busy
        self._foreign: dict[AgentSession, tuple[Load, float]] = {}  #: the last load, and the average foreign share

    def now(self) -> dict[str, HostOffer]:
        """Returns the capacity of all connected hosts. It is computed again only after changes of hosts or connections,
        or when new loads are due: every round needs it, and most rounds are about a few tasks."""
        state = self._context.state
        state.host_index.begin(state.hosts)
        if self.is_current:
            return self._by_host
        now, made_of = self._context.clock(), (self._sessions.capacity_version, state.host_index.version)
        hosts = state.hosts
        connected = self._sessions.connected()
        sessions = [each for each in connected if each.host in hosts and not (each.leaving or each.unhealthy)]
        if now >= self._next_measurement_s:
            self._next_measurement_s = now + min(_LONGEST_LOOK_S, max(LOOK_S, _LOOK_S_A_HOST * len(sessions)))
            self._measure(sessions)
        holdings = self._sessions.orders.data_locations
        self._built_from = made_of
        self._by_host = {
            session.host: HostOffer(
                incarnation=session.incarnation,
                slots=hosts[session.host].slots,
                ahead=0 if session.no_ahead_until > now else AHEAD_LIMIT,
                load=replace(session.load, cpu_percent=_LAST) if session.chosen_last else session.load,
                foreign=self._foreign.get(session, _UNKNOWN)[1],
                busy_gpus=self._busy_gpus(session, now),
                filled_gpus=(filled := self._filled_gpus(session) if session.load.gpus else ()),
                crowded_gpus=self._filled_gpus(session, beside_tasks=True) if filled else (),
                holds=holdings.of(session.host),
            )
            for session in sessions
        }
        self.busy = any(room.foreign > 0 or room.busy_gpus or room.filled_gpus for room in self._by_host.values())
        return self._by_host

    @property
    def is_current(self) -> bool:
        """Whether the offers that `now` has cached are still valid."""
        made_of = self._sessions.capacity_version, self._context.state.host_index.version
        return made_of == self._built_from and self._context.clock() < self._next_measurement_s

    def note_assigned(self, session: AgentSession) -> None:
        """Notes that a host's GPUs have got tasks. Call it after each assignment.

        A short task may end before the next call of `now`, and its load would then be taken for another program's.
        """
        if session.load.gpus and session.host in self._context.state.hosts:
            self._free_gpus(session, self._context.clock())

    def _free_gpus(self, session: AgentSession, now: float) -> dict[int, float]:
        """Updates and returns the record of a host's free GPUs, each with the time since when it has had no task."""
        host = self._context.state.hosts[session.host]
        free = self._free_since_s.setdefault(session, {})
        for gpu in range(len(host.cards or session.load.gpus)):
            if gpu in host.taken:
                free.pop(gpu, None)
            else:
                free.setdefault(gpu, now)
        return free

    def _busy_gpus(self, session: AgentSession, now: float) -> tuple[int, ...]:
        """Returns the GPUs to keep tasks from: those that are busy although they have had no task for GPU_REST_S.

        These are all GPUs if the host's GPU check fails, or its agent has yet to list its cards.
        """
        if not (session.load.gpus or session.health.problems or session.awaits_cards):
            return ()
        state = self._context.state
        host = state.hosts[session.host]
        if session.awaits_cards or any(problem.check == "gpu" for problem in session.health.problems):
            return tuple(host.offered_gpus)
        free = self._free_gpus(session, now)
        return tuple(
            gpu
            for gpu, load in host.gpu_loads(session.load).items()
            if gpu in free and now - free[gpu] >= GPU_REST_S and is_gpu_busy(load)
        )

    def _filled_gpus(self, session: AgentSession, *, beside_tasks: bool = False) -> tuple[int, ...]:
        """Returns the GPUs that known processes of other programs have filled. That needs no rest after a task.

        With `beside_tasks`, memory that the present tasks may have through Docker or MPS does not count.
        """
        state = self._context.state
        host = state.hosts[session.host]
        return tuple(
            gpu
            for gpu, load in host.gpu_loads(session.load).items()
            if is_gpu_filled_by_others(load, unseen_share(state, host, gpu) if beside_tasks else 0.0)
        )

    def _measure(self, sessions: list[AgentSession]) -> None:
        """Updates each host's moving average of the CPU share that other programs take.

        Tasks of other agents on the same machine do not count as other programs.
        """
        known, self._foreign = self._foreign, {}
        if self._free_since_s:
            live = set(sessions)
            self._free_since_s = {each: since for each, since in self._free_since_s.items() if each in live}
        tasks_percent: dict[str, float] = {}
        for session in sessions:
            address = session.facts.address
            tasks_percent[address] = tasks_percent.get(address, 0.0) + session.load.tasks_cpu_percent
        for session in sessions:
            load, share = known.get(session, (None, 0.0))
            if load is not session.load:
                neighbours = tasks_percent[session.facts.address] - session.load.tasks_cpu_percent
                measured = foreign_share(session.load, neighbours)
                share = measured if load is None else share + _WEIGHT * (measured - share)
            self._foreign[session] = session.load, share
