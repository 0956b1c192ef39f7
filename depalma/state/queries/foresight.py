"""What the next commands of a lone call will do to the state, found out without changing it. [pure]

The leader acts on this as soon as they are committed, before it has applied them. So an answer must be exact; what is
not plain gets none.
"""

from __future__ import annotations

from depalma.model import Report
from depalma.state.cluster_state import ClusterState
from depalma.state.commands import AssignTasks, FinishTasks, SubmitJob
from depalma.state.commands.origin import Origin
from depalma.state.handlers.assigning import host_refusal, job_terms, task_problem
from depalma.state.handlers.submissions import bad_submission
from depalma.state.handlers.validation import bad_common
from depalma.state.jobs import Job


def started_job(
    state: ClusterState, submit: SubmitJob, origin: Origin | None, assign: AssignTasks
) -> tuple[Job, int] | None:
    """Returns the job as `submit` will make it, and the fence with which `assign` will give a host its one task."""
    spec = submit.spec
    if (
        spec.after
        or spec.limits
        or state.limits.are_set
        or state.quotas
        or not state.dedup.is_new("submit", submit.request)
    ):
        return None
    if bad_common(submit.at, submit.request) or bad_submission(state, spec) or bad_common(assign.at, ""):
        return None
    if assign.term < state.term or assign.alternative or host_refusal(state, assign.host, assign.incarnation):
        return None
    job = Job(state.next_job, spec, state.code_index if spec.code_index < 0 else spec.code_index, submit.at)
    job.submitted_by = origin.person if origin is not None and origin.proven else ""
    if job.request.needs or job.request.gang or assign.tasks != ((job.id, job.first, 1),):
        return None
    barred, room = job_terms(state, job, state.hosts[assign.host], job.request)
    return None if barred or room <= 0 or task_problem(job, job.first, 1) else (job, state.version + 2)


def succeeded_job(state: ClusterState, finish: FinishTasks) -> tuple[Job, Report] | None:
    """Returns the job of one task that will have succeeded by `finish`, and the report of its first result."""
    host = state.hosts.get(finish.host)
    if host is None or host.incarnation != finish.incarnation or len(finish.reports) != 1 or bad_common(finish.at, ""):
        return None
    (report,) = finish.reports
    if report.outcome != "succeeded" or report.error or (report.job, report.task, report.attempt) not in host.attempts:
        return None
    job = state.jobs[report.job]
    if job.total != 1 or job.open or job.cancelled or job.gangs or job.waits or len(job.done):
        return None
    return job, report
