"""Marks running tasks as pruned, by the rule of `--prune` or on request. [pure]

The leader then has their agents warn and end them, and `finishing.py` records that. The mark and the values at the
rungs are in the state, so that the next leader goes on where this one has stopped.
"""

from __future__ import annotations

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import Applied, LogCommandRejected, PruneTasks, ReachRungs
from depalma.master.state.handlers.table import handler
from depalma.master.state.handlers.task_cancellation import tasks_problem
from depalma.master.state.jobs import Job
from depalma.master.state.queries.progress import task_values
from depalma.master.state.steps import Steps, batches
from depalma.master.state.stop_orders import order_to_stop
from depalma.model.attempts.stop_order import StopOrder
from depalma.model.output.reported_values import names_in
from depalma.model.submission.best_tasks import reported
from depalma.model.submission.pruning import Rungs

_FELL_BEHIND = StopOrder("pruned", "it was not among the best third of the trials that had come as far", warn=True)


@handler
def reach_rungs(state: ClusterState, command: ReachRungs) -> Steps[Applied | LogCommandRejected]:
    """Enters the rungs of live attempts, and marks those that have fallen behind. Other attempts are ignored."""
    host = state.hosts.get(command.host)
    if host is None:
        return LogCommandRejected("unknown_host", f"there is no host {command.host}")
    for ref, rungs in command.attempts:
        if ref in host.attempts and enter(state, job := state.jobs[ref[0]], ref[1], rungs):
            order_to_stop(state, job, [ref[1]], _FELL_BEHIND)
        yield
    return Applied(None, state.version)


def enter(state: ClusterState, job: Job, index: int, rungs: Rungs, *, has_succeeded: bool = False) -> bool:
    """Records the rungs of a task that is on a host, and returns whether it has fallen behind."""
    # How far a doomed trial gets depends on delays, so its further values would make the rule depend on them too.
    if not job.spec.prune or _is_doomed(job, index):
        return False
    mixes = state.replays_before(8)  # Old rule: steps count also after a trial has reported progress.
    return job.ensure_resumption().ladder.enter(
        index, rungs, highest_wins=job.spec.prune.startswith("-"), has_succeeded=has_succeeded, mixes=mixes
    )


def require_name(state: ClusterState, job: Job, index: int, at: float) -> Steps[None]:
    """Fails a trial that has just succeeded, and cancels the others, if none has reported the name of `prune`.

    A trial that gives up before its first report does no harm once another has shown that the name is right.
    """
    if job.cancelled or state.replays_before(8):  # Old rule: all trials run in full.
        return
    name, ladder = job.spec.prune.removeprefix("-"), job.ensure_resumption().ladder
    names = names_in(task_values(None, job, index))
    if name in names:
        ladder.reached.setdefault(index, {})  # It may have reached no rung.
    if not ladder.reached:
        job.fail_succeeded(index, f"it has ended without reporting {name}, which --prune names; {reported(names)}", "")
        job.exit_code_seen = job.exit_code_seen or 1  # Else the job would get that of a trial that is killed.
        yield from state.cancel_in_steps(job, at, reason=f"has a --prune that task {job.id}.{index} has not reported")


@handler
def prune_tasks(state: ClusterState, command: PruneTasks) -> Steps[Applied | LogCommandRejected]:
    """Marks those of the named tasks that are on hosts. One that is unknown, or in a gang, refuses all."""
    if known := state.dedup.find("prune_tasks", command.request):
        return Applied(known.value, state.version)
    if wrong := pruning_problem(state, command):
        return wrong
    marked: dict[int, list[int]] = {}
    spared = []
    for batch in batches(enumerate(command.tasks)):
        for place, (job_id, index) in batch:
            if can_be_pruned(state.jobs[job_id], index):
                marked.setdefault(job_id, []).append(index)
            else:
                spared.append(place)
        yield
    order = StopOrder("pruned", f"pruned by {command.by}" if command.by else "pruned on request", warn=True)
    for job_id, indices in marked.items():
        order_to_stop(state, state.jobs[job_id], indices, order)
        yield
    state.dedup.keep("prune_tasks", command.request, tuple(spared), command.at)
    return Applied(tuple(spared), state.version)


def pruning_problem(state: ClusterState, command: PruneTasks) -> LogCommandRejected | None:
    """Refuses to prune a task that is unknown, or in a gang."""
    if wrong := tasks_problem(state, command):
        return wrong
    if gang := next((job for job, _ in command.tasks if state.jobs[job].spec.gang), None):
        return LogCommandRejected("bad_field", f"tasks: those of job {gang} run in gangs, which can only be cancelled")
    return None


def can_be_pruned(job: Job, index: int) -> bool:
    """Returns whether a task is on a host, and is not being cancelled or pruned."""
    return index in job.running and not _is_doomed(job, index)


def _is_doomed(job: Job, index: int) -> bool:
    return job.is_cancelled(index) or bool(job.stop_reason(index, "pruned"))
