"""Retires the kept workers that nobody needs, and has agents end those that are retired."""

from __future__ import annotations

from depalma.leader.agent_session import AgentSession
from depalma.model.kept_state import KEEP_STATE, PRIVATE
from depalma.model.protocol import EndWorkers
from depalma.state.cluster_state import ClusterState
from depalma.state.commands import RetireWorkers
from depalma.state.hosts import Host
from depalma.state.kept_workers import IDLE_S, KeptWorker


def unneeded_workers(state: ClusterState, now: float) -> list[RetireWorkers]:
    """Returns the commands that retire them."""
    commands = []
    for host in state.hosts.values():
        if host.workers:
            names = tuple(name for name, worker in host.workers.items() if _is_unneeded(state, host, worker, now))
            if names:
                commands.append(RetireWorkers(host.name, names, now))
    return commands


def _is_unneeded(state: ClusterState, host: Host, worker: KeptWorker, now: float) -> bool:
    if not worker.is_idle:
        return False
    if host.presence is not None or host.drain is not None or not set(worker.gpus).issubset(host.offered_gpus):
        return True
    job = state.jobs.get(worker.job)
    if job is not None and job.is_final and job.spec.env.get(KEEP_STATE, "").startswith(PRIVATE):
        return True
    return now >= worker.used_at + max(IDLE_S, worker.hold_s)


def end_retired(session: AgentSession, host: Host) -> None:
    """Tells the agent to end the retired workers, each once on a connection."""
    retired = frozenset(name for name, worker in host.workers.items() if worker.retiring)
    if news := retired - session.retired_workers:
        session.send(EndWorkers(tuple(sorted(news))))
    session.retired_workers = retired
