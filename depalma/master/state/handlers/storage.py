"""Commands about tasks that wait for room in the store, and about those that do not start for lack of it. [pure]"""

from __future__ import annotations

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import Applied, AwaitRoom, LogCommandRejected, SetStorageHolds, StartTasks
from depalma.master.state.handlers.assigning import start_tasks
from depalma.master.state.handlers.finishing import end_gang_before_report
from depalma.master.state.handlers.host_lifecycle import refusal_for, unknown_host
from depalma.master.state.handlers.table import handler
from depalma.master.state.handlers.validation import bad_field
from depalma.master.state.queue.dependencies import settle
from depalma.master.state.queue.storage_holds import hold_of
from depalma.master.state.steps import Steps
from depalma.model import Report
from depalma.model.data.storage_holds import CAUSES, StorageHold

#: What these outcomes mean for a gang does not depend on the rest of the report.
_ENDS_GANG = ("moved", "timed_out")


@handler
def await_room(state: ClusterState, command: AwaitRoom) -> Applied | LogCommandRejected:
    """Frees the slots and resources of ended attempts whose results wait for room in the store.

    The attempts stay live, since only their report can name their results.
    """
    host, at = state.hosts.get(command.host), command.at
    refusal = refusal_for(host, command.host, command.incarnation, ("up", "suspect"))
    if host is None or refusal:
        return refusal or unknown_host(command.host)
    # An agent does not announce the start of a task that ends at once.
    start_tasks(state, StartTasks(host.name, host.incarnation, tuple((*ref, at) for ref in command.tasks), at))
    outcomes = dict(zip(command.tasks, command.outcomes, strict=False))
    for ref in command.tasks:
        attempt = host.attempts.get(ref)
        if attempt is not None and not attempt.awaits_room:
            job = state.jobs[ref[0]]
            host.release(ref, attempt, job.request_of(attempt), at)
            job.await_room(attempt)
            host.put(ref, attempt, job.request_of(attempt))
            if job.gangs and outcomes.get(ref) in _ENDS_GANG:
                end_gang_before_report(state, job, attempt, Report(*ref, outcomes[ref]))
            settle(state, job, at)
    state.changes.hosts.add(host.name)
    return Applied(None, state.version)


@handler
def set_storage_holds(state: ClusterState, command: SetStorageHolds) -> Steps[Applied | LogCommandRejected]:
    """Replaces the storage holds, which keep the tasks of users, tags or groups queued for lack of storage.

    Each job whose hold has changed leaves the index of ready jobs, or returns to it.
    """
    for cause, _, _ in command.holds:
        if cause not in CAUSES:
            return bad_field("cause", cause, ", ".join(CAUSES))
    state.storage_holds = frozenset(StorageHold(*hold) for hold in command.holds)
    for job in state.jobs.values():
        if hold_of(job, state.storage_holds) != job.storage_hold:
            state.settle_alone(job, command.at)
        yield
    return Applied(None, state.version)
