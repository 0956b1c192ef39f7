"""Commands about the environments of projects. [pure]"""

from __future__ import annotations

from depalma.state.cluster_state import ClusterState
from depalma.state.commands import Applied, LogCommandRejected
from depalma.state.commands.environments import FailQueuedTasks, NoteEnvironments
from depalma.state.handlers.host_lifecycle import refusal_for, unknown_host
from depalma.state.handlers.validation import bad_field
from depalma.state.jobs import MAX_ERROR
from depalma.state.steps import Steps, batches
from depalma.state.task_states import FAILED, QUEUED


def note_environments(state: ClusterState, command: NoteEnvironments) -> Applied | LogCommandRejected:
    """Records which project environments a host has installed and is installing, as its agent has reported."""
    host = state.hosts.get(command.host)
    refusal = refusal_for(host, command.host, command.incarnation, ("up", "suspect"))
    if host is None or refusal:
        return refusal or unknown_host(command.host)
    host.environments = frozenset(command.ready)
    host.installing = frozenset(command.installing)
    state.changes.hosts.add(host.name)
    return Applied(None, state.version)


def fail_queued_tasks(state: ClusterState, command: FailQueuedTasks) -> Steps[Applied | LogCommandRejected]:
    """Fails all queued tasks of the named jobs without an attempt, because no host can install their environment.

    Jobs that are not ready any more are skipped.
    """
    if not 0 < len(command.error) <= MAX_ERROR:
        return bad_field("error", len(command.error), f"1 to {MAX_ERROR} characters")
    # They are chosen before any fails, since that may release others.
    jobs = [state.jobs[job] for job in dict.fromkeys(command.jobs) if job in state.jobs and state.jobs[job].ready]
    for job in jobs:
        for positions in batches(job.positions_of(QUEUED)):
            job.fail_queued(positions, command.at, command.error)
            refs = tuple((job.id, job.first + position, 0) for position in positions)
            state.events.add("task.finished", command.at, refs=refs, words=bytes([FAILED]) * len(refs))
            yield
        yield from state.settle_in_steps(job, command.at)
    return Applied(None, state.version)
