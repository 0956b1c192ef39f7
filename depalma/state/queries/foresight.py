"""What the next commands of a lone call will do to the state, found out without changing it. [pure]

The leader acts on this as soon as they are committed, before it has applied them. So an answer must be exact, and
comes from the handlers' own checks; what is not plain gets none.
"""

from __future__ import annotations

from typing import NamedTuple

from depalma.model import Payload, TaskState
from depalma.state.cluster_state import ClusterState
from depalma.state.commands import AddTasks, AssignTasks, FinishTasks, SubmitJob
from depalma.state.commands.origin import Origin
from depalma.state.handlers.assigning import host_refusal, job_terms
from depalma.state.handlers.submissions import bad_addition, bad_submission
from depalma.state.handlers.validation import bad_common
from depalma.state.jobs import Job


class FirstAttempt(NamedTuple):
    """That of the one task which a submission makes."""

    job: Job  #: a new one is not the state's
    task: int
    fence: int
    arguments: Payload | None  #: packed, with this task's alone


class Success(NamedTuple):
    """What a job will be after the success of the one task that it has on a host."""

    job: Job
    state: TaskState
    is_final: bool


def first_attempt(
    state: ClusterState, submission: SubmitJob | AddTasks, origin: Origin | None, assign: AssignTasks
) -> FirstAttempt | None:
    """Returns what the state will accept when it gets these two commands next."""
    if (
        state.limits.are_set
        or state.quotas
        or bad_common(submission.at, submission.request)
        or bad_common(assign.at, "")
    ):
        return None
    if assign.term < state.term or assign.alternative or host_refusal(state, assign.host, assign.incarnation):
        return None
    found = _of_new_job(state, submission, origin) if isinstance(submission, SubmitJob) else _added(state, submission)
    if found is None:
        return None
    job = found.job
    if job.spec.limits or job.request.needs or job.request.gang or assign.tasks != ((job.id, found.task, 1),):
        return None
    barred, room = job_terms(state, job, state.hosts[assign.host], job.request)
    return None if barred or room <= 0 else found


def _of_new_job(state: ClusterState, submit: SubmitJob, origin: Origin | None) -> FirstAttempt | None:
    spec = submit.spec
    if spec.count != 1 or spec.after or not state.dedup.is_new("submit", submit.request) or bad_submission(state, spec):
        return None
    job = Job(state.next_job, spec, state.code_index_for(spec), submit.at)
    job.submitted_by = origin.person if origin is not None and origin.proven else ""
    return FirstAttempt(job, job.first, state.version + 2, spec.arguments)


def _added(state: ClusterState, add: AddTasks) -> FirstAttempt | None:
    job = state.jobs.get(add.job)
    if job is None or add.count != 1 or not state.dedup.is_new("add_tasks", add.request) or bad_addition(job, add):
        return None
    return FirstAttempt(job, job.first + job.total, state.version + 2, add.arguments)


def success(state: ClusterState, finish: FinishTasks) -> Success | None:
    """Returns what becomes of a job when the state gets this command next, which then records its one report as is."""
    host = state.hosts.get(finish.host)
    if host is None or host.incarnation != finish.incarnation or len(finish.reports) != 1 or bad_common(finish.at, ""):
        return None
    (report,) = finish.reports
    if report.outcome != "succeeded" or report.error or (report.job, report.task, report.attempt) not in host.attempts:
        return None
    job = state.jobs[report.job]
    if len(job.running) != 1 or job.queued or job.cancelled or job.held or job.suspension or job.gangs or job.waits:
        return None
    if job.open:
        return Success(job, "queued", False)
    return Success(job, "succeeded", True) if job.total == 1 else None
