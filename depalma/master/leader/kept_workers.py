"""Retires the kept workers that nobody needs, and has agents end those that are retired or whose job has ended."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator

from depalma.master.leader.agent_session import AgentSession
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import RetireWorkers
from depalma.master.state.hosts import Host
from depalma.master.state.kept_workers import IDLE_S, KeptWorker
from depalma.master.state.queue.quotas import Holder, holders_of, in_units
from depalma.model import AttemptRef
from depalma.model.attempts.kept_workers import worker_owner, workers_end_with_job
from depalma.model.protocols.agents import UNAWAITED, EndPrivateWorkers, EndWorkers, JobTemplate


def unneeded_workers(state: ClusterState, now: float) -> list[RetireWorkers]:
    """Returns the log commands that retire the idle kept workers that are no longer wanted, or exceed a quota."""
    commands = []
    excess = set(_beyond_quotas(state)) if state.quotas else set()
    for host in state.hosts.values():
        if host.workers:
            names = tuple(
                name
                for name, worker in host.workers.items()
                if (host.name, name) in excess or _is_unneeded(state, host, worker, now)
            )
            if names:
                commands.append(RetireWorkers(host.name, names, now))
    return commands


def idle_workers_of(state: ClusterState, user: str, owner: str, now: float) -> list[RetireWorkers]:
    """Returns the log commands that retire the idle kept workers of an executor or a client that is closed."""

    def is_owned(worker: KeptWorker) -> bool:
        job = state.jobs.get(worker.job)
        return job is not None and (job.spec.user, worker_owner(job.spec, job.id)) == (user, owner)

    return [
        RetireWorkers(host.name, names, now)
        for host in state.hosts.values()
        if (names := tuple(name for name, worker in host.workers.items() if worker.is_idle and is_owned(worker)))
    ]


def _beyond_quotas(state: ClusterState) -> Iterator[tuple[str, AttemptRef]]:
    """Yields host and name of the idle kept workers that have to end for a quota to hold.

    A kept worker holds GPUs or memory between calls. Running tasks count first, and then idle workers, the most
    recently used first.
    """
    quotas = state.quotas
    workers = [(host.name, worker) for host in state.hosts.values() for worker in host.workers.values()]
    # Quotas count each call, although those that are queued at a worker hold nothing more.
    corrections: defaultdict[Holder, Counter[str]] = defaultdict(Counter)
    for _, worker in workers:
        for call in list(worker.calls)[1:]:
            for holder in holders_of(state.jobs[call[0]]):
                corrections[holder].subtract(dict(worker.needs))

    def exceeds(holder: Holder, name: str, number: int) -> bool:
        """Returns whether `number` more units of a resource would exceed the holder's quota."""
        most = quotas.of(holder).get(name)
        held = quotas.used.get(holder, {}).get(name, 0) + corrections[holder][name]
        return most is not None and held + number > in_units(name, most)

    for host, worker in sorted((each for each in workers if each[1].is_idle), key=lambda each: -each[1].used_at):
        job = state.jobs.get(worker.job)
        holders = [("user", worker.user)] if job is None else holders_of(job)
        if any(exceeds(holder, *need) for holder in holders for need in worker.needs):
            yield host, worker.name
        else:
            for holder in holders:
                corrections[holder].update(dict(worker.needs))


def _is_unneeded(state: ClusterState, host: Host, worker: KeptWorker, now: float) -> bool:
    """Returns whether an idle worker is to end.

    It is if its host is draining or in use by its owner, its GPUs are not offered, or it has been idle for too
    long. It ends with its job if it is private to that, or holds GPUs without `keep_state`.
    """
    if not worker.is_idle:
        return False
    if host.presence is not None or host.drain is not None or not set(worker.gpus).issubset(host.offered_gpus):
        return True
    job = state.jobs.get(worker.job)
    if job is not None and job.is_final and (job.spec.private_workers or (worker.gpus and not job.spec.keep_state)):
        return True
    return now >= worker.used_at + max(IDLE_S, worker.hold_s)


def end_retired(session: AgentSession, host: Host) -> None:
    """Tells an agent to end the kept workers that the state marks as retiring, each only once on a connection."""
    retired = frozenset(name for name, worker in host.workers.items() if worker.retiring)
    if news := retired - session.retired_workers:
        session.send(EndWorkers(tuple(sorted(news))))
    session.retired_workers = retired


def note_private_workers(session: AgentSession, templates: Iterable[JobTemplate]) -> None:
    """Remembers which of the jobs sent to an agent have private workers, to end these when the job ends."""
    for template in templates:
        spec = template.spec
        if spec.kind == "function" and workers_end_with_job(spec):
            session.with_private_workers[template.job] = spec.user, worker_owner(spec, template.job)


def end_private_workers(session: AgentSession, state: ClusterState) -> None:
    """Tells the agent to end the private workers of jobs that have ended, since their client may never ask for that.

    On a host that is drained, all of them end.
    """
    noted = session.with_private_workers
    ended = {noted.pop(job) for job in list(noted) if job not in state.jobs or state.jobs[job].is_final}
    going_on = set(noted.values())  # The executors of `with_options` have jobs of their own, and share their workers.
    host = state.hosts.get(session.host)
    is_drained = host is not None and host.drain is not None  # Its agent may soon be stopped, which would kill them.
    for user, owner in sorted(ended | going_on if is_drained else ended - going_on):
        session.send(EndPrivateWorkers(UNAWAITED, user, owner))
