"""The life of a kept worker: a call opens it, the leader retires it, and its agent confirms its end. [pure]"""

from __future__ import annotations

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import Applied, LogCommandRejected, ReleaseWorkers, RetireWorkers
from depalma.master.state.handlers.host_lifecycle import unknown_host
from depalma.master.state.handlers.table import handler
from depalma.master.state.hosts import Host
from depalma.master.state.jobs import Attempt, Job
from depalma.master.state.kept_workers import KeptWorker
from depalma.model import AttemptRef


def open_worker(state: ClusterState, host: Host, job: Job, ref: AttemptRef, attempt: Attempt) -> None:
    """Opens a kept worker that takes over a new attempt's resources, and makes the attempt its first call."""
    if state.replays_before(4) or host.agent_release < 4:  # Old rule: each call has a process of its own.
        return
    request, at = job.request.sized(attempt.gpu_parts), attempt.assigned_at
    claim = request.slots, request.needs, attempt.gpus, attempt.gpu_parts
    host.add_worker(KeptWorker(ref, request.pool, job.spec.user, job.id, *claim, since=at, used_at=at))
    attempt.worker = ref


def join_worker(host: Host, name: AttemptRef, job: Job, attempt: Attempt) -> bool:
    """Makes a new attempt a call of a kept worker. Returns False if the worker is gone or cannot take this job."""
    worker = host.workers.get(name)
    # Old rule: an agent from before 0.4 that has taken over the host knows no kept workers.
    if worker is None or worker.retiring or worker.pool != job.request.pool or host.agent_release < 4:
        return False
    attempt.worker, attempt.gpus, attempt.gpu_parts = name, worker.gpus, worker.gpu_parts
    worker.job = job.id
    return True


@handler
def retire_workers(state: ClusterState, command: RetireWorkers) -> Applied | LogCommandRejected:
    """Marks the named workers as retiring, so that they get no more calls. One that has got a call meanwhile stays."""
    host = state.hosts.get(command.host)
    if host is None:
        return unknown_host(command.host)
    for name in command.workers:
        if name in host.workers and host.workers[name].is_idle:
            host.workers[name].retiring = True
            state.changes.hosts.add(host.name)
    return Applied(None, state.version)


@handler
def release_workers(state: ClusterState, command: ReleaseWorkers) -> Applied | LogCommandRejected:
    """Frees what retired workers have held."""
    host = state.hosts.get(command.host)
    if host is None:
        return unknown_host(command.host)
    for name in command.workers:
        if name in host.workers and host.workers[name].retiring:
            host.remove_worker(name)
            state.changes.hosts.add(host.name)
    return Applied(None, state.version)
