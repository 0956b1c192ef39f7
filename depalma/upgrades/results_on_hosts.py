"""Jobs from before 0.8 with `durable=False`, whose large results were kept only on their hosts. [pure]

Such a result was computed again when a task or a client missed it. Only the replay of an old log still does that. Today
it can be read for as long as a host has it, and is then lost like any other blob. But nobody has promised to keep it,
so the masters do not fetch it, and no backup, drain or alert waits for it.
"""

from __future__ import annotations

from collections.abc import Iterator

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import Applied, LogCommand, LogCommandRejected
from depalma.master.state.commands.base import no_such_job
from depalma.master.state.completions import FinishedTask
from depalma.master.state.handlers.table import handler
from depalma.master.state.jobs import Job
from depalma.master.state.queue import sources
from depalma.master.state.queue.dependencies import settle_in_steps
from depalma.master.state.steps import Steps, batches
from depalma.master.state.task_states import LOST, SUCCEEDED
from depalma.model import AttemptRef, Report
from depalma.model.attempts import faults
from depalma.model.data.digests import is_chunked
from depalma.model.submission.sources import Source, SourceGroup
from depalma.upgrades.task_sentences import missing_blob_in

_MOST_LOSSES = 10
_REASON = "its result was lost"


class RecomputeResult(LogCommand, frozen=True, tag="task.recompute"):
    """A client has missed the result of this attempt."""

    attempt: AttemptRef
    at: float


def transient_results(job: Job) -> Iterator[str]:
    """Yields the digests of a job's results that may be lost, and "" for each other task, so that a scan can pause."""
    for index, task_state in enumerate(b"" if job.spec.durable else bytes(job.states), job.first):
        outcome = job.outcome(index) if task_state == SUCCEEDED else None
        digest = outcome.result.digest if outcome is not None and outcome.result is not None else ""
        yield digest if is_chunked(digest) else ""


def _is_on_host_only(job: Job, outcome: FinishedTask) -> bool:
    return not job.spec.durable and outcome.state == "succeeded" and bool(outcome.result and outcome.result.digest)


@handler
def recompute_result(state: ClusterState, command: RecomputeResult) -> Steps[Applied | LogCommandRejected]:
    """Queues the task again, unless it has run since that attempt."""
    job_id, task, attempt = command.attempt
    job = state.jobs.get(job_id)
    if job is None:
        return no_such_job(job_id)
    outcome = job.outcome(task)
    if outcome is not None and outcome.attempt == attempt and _is_on_host_only(job, outcome):
        obstacle = _obstacle(job, task)
        if obstacle:
            return LogCommandRejected("result_gone", f"the result of task {job_id}.{task} {obstacle}")
        yield from _recompute(state, job, task, command.at)
        yield from settle_in_steps(state, job, command.at)
    return Applied(None, state.version)


def task_returned(state: ClusterState, job: Job, report: Report, at: float) -> Steps[dict[int, Job]]:
    """Does what `sources.watch_again` does, but first has lost results computed again. Returns their jobs."""
    changed: dict[int, Job] = {}
    number = job.sources.group_of(report.task - job.first) if job.sources else None
    if job.sources is None or number is None or job.outcome(report.task) is not None:
        return changed
    digest = report.fault.blob if report.fault is not None and report.fault.kind == faults.MISSING_BLOB else ""
    if report.fault is None and state.replays_before(7):  # Old rule: the error may name the blob instead.
        digest = missing_blob_in(report.error)
    if digest:
        for source in (yield from _lost_sources(state, job.sources.groups[number], digest)):
            source_job = state.jobs[source.job]
            outcome = source_job.outcome(source.task)
            if outcome is None or outcome.result is None:  # The group names it twice.
                continue
            obstacle = _obstacle(source_job, source.task)
            if not obstacle:
                changed[source.job] = source_job
                yield from _recompute(state, source_job, source.task, at)
            elif outcome.result.digest == digest:
                cancellation = sources.depends_on(source, f"whose result {obstacle}")
                yield from sources.cancel_group(state, job, number, cancellation, at)
                return changed
    yield from sources.watch(state, job, number, at)
    return changed


def _lost_sources(state: ClusterState, group: SourceGroup, digest: str) -> Steps[list[Source]]:
    """Returns the sources whose result has this digest, and those that have probably gone with the same host."""
    outcomes: dict[Source, FinishedTask] = {}
    for batch in batches(group.sources):
        for source in batch:
            outcome = sources.outcome_of(state, source)
            if outcome is not None and _is_on_host_only(state.jobs[source.job], outcome):
                outcomes[source] = outcome
        yield
    missed = {source for source, outcome in outcomes.items() if outcome.result and outcome.result.digest == digest}
    hosts = {outcomes[source].host for source in missed}
    return [
        source
        for source, outcome in outcomes.items()
        if source in missed or (outcome.host in hosts and _has_been_away(state, outcome))
    ]


def _has_been_away(state: ClusterState, outcome: FinishedTask) -> bool:
    """Returns whether a task's host is not up, or has come up since the task ended, so that the result may be gone."""
    host = state.hosts.get(outcome.host)
    return host is None or host.state != "up" or host.since > outcome.finished_at


def _obstacle(job: Job, task: int) -> str:
    """Returns why a lost result is not computed again, as the end of a sentence about it; empty if it is."""
    if job.cancelled:
        return "was lost after its job had been cancelled"
    history = job.histories.get(task - job.first)
    losses = history.losses if history else 0
    allowed = _MOST_LOSSES if job.spec.lost_retries < 0 else job.spec.lost_retries
    return f"was lost, and the task has used its {allowed} lost_retries" if losses >= allowed else ""


def _recompute(state: ClusterState, job: Job, task: int, at: float) -> Steps[None]:
    """Queues a succeeded task again whose result is lost, at the cost of one of its `lost_retries`."""
    position = task - job.first
    yield from job.revive()
    attempt = job.reopen_task(position, reason=_REASON)
    job.use_retry(position, LOST)
    ref = (job.id, task, attempt)
    state.events.add("task.requeued", at, refs=(ref,), words=bytes([LOST]), detail={"reason": _REASON})
    yield from sources.watch_again(state, job, task, at)
    yield
