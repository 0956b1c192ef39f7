"""Commands that change how jobs go on: hold, release, suspend, resume, set, retry. [pure]"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import (
    Applied,
    HoldJobs,
    LogCommandRejected,
    ReleaseJobs,
    ResumeJobs,
    RetryJobs,
    SetJobs,
    SuspendJobs,
)
from depalma.master.state.commands.base import no_such_job
from depalma.master.state.event_log import Detail
from depalma.master.state.handlers.job_changes import (
    change_job,
    change_problem,
    reopen_cancelled,
    reopen_failed,
    rerun_problem,
    was_cancelled,
)
from depalma.master.state.handlers.table import handler
from depalma.master.state.handlers.validation import bad_field, range_problem, tags_problem, text_problem
from depalma.master.state.jobs import Job, Suspension
from depalma.master.state.queue import sources as task_sources
from depalma.master.state.queue.dependencies import settle_in_steps, watch
from depalma.master.state.steps import Steps
from depalma.model.attempts.pilots import without_calls
from depalma.model.jobs import MAX_PRIORITY

_LASTING = ("keep", "readers")


@handler
def hold_jobs(state: ClusterState, command: HoldJobs) -> Steps[Applied | LogCommandRejected]:
    """Keeps the queued tasks of live jobs from starting. Answers the jobs that were not held before."""
    return _control(state, "hold", command, Job.hold, "job.held")


@handler
def release_jobs(state: ClusterState, command: ReleaseJobs) -> Steps[Applied | LogCommandRejected]:
    """Releases held jobs, and answers which of the named ones were held."""
    return _control(state, "release", command, Job.release, "job.released")


@handler
def suspend_jobs(state: ClusterState, command: SuspendJobs) -> Steps[Applied | LogCommandRejected] | LogCommandRejected:
    """Suspends live jobs. Answers the jobs that were not suspended before."""
    if wrong := text_problem("reason", command.reason):
        return wrong
    suspension = Suspension(command.at, command.by, command.reason)
    return _control(
        state, "suspend", command, lambda job: job.suspend(suspension), "job.suspended",
        lambda job: {"reason": command.reason, "running": len(job.running)},
    )  # fmt: skip


@handler
def resume_jobs(state: ClusterState, command: ResumeJobs) -> Steps[Applied | LogCommandRejected]:
    """Resumes suspended jobs, and answers which of the named ones were suspended."""
    return _control(state, "resume", command, Job.resume, "job.resumed")


@handler
def set_jobs(state: ClusterState, command: SetJobs) -> Steps[Applied | LogCommandRejected]:
    """Changes jobs that live. Whether a job is kept, and who reads it, can also be changed after its end."""
    changes = _all_changes(command)
    if wrong := set_problem(command):
        return wrong

    def change(job: Job) -> bool:
        """Applies the changes, and always counts the job as changed."""
        change_job(state, job, changes, command.at)
        return True

    problem, applies_to = partial(set_problem_of, state, command), partial(is_set_by, command)
    return (
        yield from _control(state, "set", command, change, "job.set", lambda _: _detail(changes), problem, applies_to)
    )


def set_problem(command: SetJobs) -> LogCommandRejected | None:
    """Refuses changes that no job could take."""
    if not _all_changes(command):
        return bad_field("set", "nothing", "at least one of priority, name, tags")
    wrong = range_problem("priority", command.priority or 0, -MAX_PRIORITY, MAX_PRIORITY)
    return wrong or text_problem("name", command.name or "") or tags_problem(command.tags or ())


def set_problem_of(state: ClusterState, command: SetJobs, job: Job) -> LogCommandRejected | None:
    """Refuses changes that this job cannot take."""
    if not (command.changes and is_set_by(command, job)):
        return None
    changes = _all_changes(command)
    if job.removed and changes.get("keep"):
        return LogCommandRejected("job_removed", f"the files of job {job.id} were removed, so nothing can be kept")
    if not lives(job) and any(field not in _LASTING for field in changes):
        return LogCommandRejected(
            "bad_field", f"job {job.id} has ended, so only `keep` and `readers` can be changed; give nothing else"
        )
    return change_problem(state, job, changes, command.at)


def is_set_by(command: SetJobs, job: Job) -> bool:
    """Returns whether a job can be changed: an ended or cancelled one only in `keep` and `readers`."""
    return lives(job) or any(field in _LASTING for field in _further_changes(command))


def _all_changes(command: SetJobs) -> dict[str, Any]:
    given = {"priority": command.priority, "name": command.name, "tags": command.tags}
    return {field: value for field, value in given.items() if value is not None} | _further_changes(command)


def _further_changes(command: SetJobs | RetryJobs) -> dict[str, Any]:
    """Returns the fields that a log command sets in its optional `changes`, by name."""
    return command.changes.given() if command.changes else {}


def _detail(changes: dict[str, Any]) -> Detail:
    """Returns changes as the flat values of an event."""
    detail = dict(changes)
    for field, value in changes.items():
        if isinstance(value, dict):
            detail[field] = ", ".join(f"{name}={number}" for name, number in value.items())
        elif isinstance(value, tuple):
            detail[field] = ", ".join(value)
    return detail


def lives(job: Job) -> bool:
    """Returns whether a job has neither ended nor been cancelled."""
    return not job.is_final and not job.cancelled


def _control(
    state: ClusterState,
    kind: str,
    command: HoldJobs | ReleaseJobs | SuspendJobs | ResumeJobs | SetJobs,
    change: Callable[[Job], bool],
    event: str,
    detail: Callable[[Job], Detail] = lambda _: {},
    problem: Callable[[Job], LogCommandRejected | None] = lambda _: None,
    applies_to: Callable[[Job], bool] = lives,
) -> Steps[Applied | LogCommandRejected]:
    """Applies `change` to each named job that it `applies_to`, and answers the jobs for which it returned True.

    If any job is unknown or has a `problem`, none is changed. `kind` names the request for deduplication.
    """
    if known := state.dedup.find(kind, command.request):
        return Applied(known.value, state.version)
    wrong = yield from _jobs_problem(state, command.jobs, command.by, problem)
    if wrong:
        return wrong
    changed = []
    for job_id in dict.fromkeys(command.jobs):
        job = state.jobs[job_id]
        if applies_to(job) and change(job):
            changed.append(job_id)
            state.events.add(event, command.at, job=job_id, detail={"by": command.by, **detail(job)})
            if job.is_final:
                state.changes.jobs.add(job_id)
            else:
                yield from settle_in_steps(state, job, command.at)
            yield
    answer = tuple(changed)
    state.dedup.keep(kind, command.request, answer, command.at)
    return Applied(answer, state.version)


def retry_jobs(
    state: ClusterState, command: RetryJobs, also: Callable[[list[int]], Steps[list[int]]] | None = None
) -> Steps[Applied | LogCommandRejected]:
    """Queues the tasks of the named jobs again that failed, timed out or were lost. If one job is refused, all are.

    `also` gets the jobs that were retried, and returns others that it has changed.
    """
    if known := state.dedup.find("retry", command.request):
        return Applied(known.value, state.version)
    wrong = yield from _jobs_problem(state, command.jobs, command.by, lambda job: retry_problem(state, job, command))
    if wrong:
        return wrong
    changed = []
    for job_id in dict.fromkeys(command.jobs):
        if (yield from _retry(state, state.jobs[job_id], command)):
            changed.append(job_id)
        yield
    if also is not None:
        changed += yield from also(changed)
    answer = tuple(dict.fromkeys(changed))
    state.dedup.keep("retry", command.request, answer, command.at)
    return Applied(answer, state.version)


def retry_problem(state: ClusterState, job: Job, command: RetryJobs) -> LogCommandRejected | None:
    """Refuses the retry of a job that was removed, is cancelled and may not rerun, or cannot take the changes."""
    if job.spec.pilots_of:
        return LogCommandRejected("bad_field", without_calls(job.id))
    if job.removed:
        return LogCommandRejected("job_removed", f"the files of job {job.id} were removed, so it cannot run again")
    if job.cancelled and not command.cancelled:
        return LogCommandRejected(
            "job_cancelled", f"job {job.id} was cancelled: nothing of it runs again; submit it anew"
        )
    waits_again = (command.cancelled and was_cancelled(job)) or (job.pairs is None and job.is_final)
    wrong = rerun_problem(state, job) if waits_again else None
    if wrong is None and command.changes:
        wrong = change_problem(state, job, command.changes.given(), command.at)
    return wrong


def _retry(state: ClusterState, job: Job, command: RetryJobs) -> Steps[bool]:
    """Reopens one job's unsuccessful tasks, and applies the requested changes. Returns whether the job was affected."""
    # An earlier job of the same command may have cancelled this one, after it was checked.
    reruns = command.cancelled and was_cancelled(job) and rerun_problem(state, job) is None
    if reruns:
        tasks = yield from reopen_cancelled(state, job, command.at)
    elif job.cancelled:
        return False
    else:
        tasks = yield from reopen_failed(job)
    changes = _further_changes(command)
    if job.is_final or not (tasks or changes):
        return False
    if changes:
        change_job(state, job, changes, command.at)
    detail = {"by": command.by, "tasks": tasks, **_detail(changes)}
    state.events.add("job.retried", command.at, job=job.id, detail=detail)
    if job.pairs is None:
        yield from job.await_partners()
    if reruns or job.pairs is None:
        yield from watch(state, job, command.at)
        for number in range(len(job.sources.groups) if job.sources else 0):
            yield from task_sources.watch(state, job, number, command.at)
    yield from settle_in_steps(state, job, command.at)
    return True


def _jobs_problem(
    state: ClusterState, jobs: tuple[int, ...], by: str, problem: Callable[[Job], LogCommandRejected | None]
) -> Steps[LogCommandRejected | None]:
    """Refuses a list of jobs one of which is unknown or has a `problem`, and a `by` that is too long."""
    unknown = next((job for job in jobs if job not in state.jobs), None)
    if unknown is not None:
        return no_such_job(unknown)
    if len(by) > 200:
        return bad_field("by", by, "at most 200 characters")
    for job_id in dict.fromkeys(jobs):
        wrong = problem(state.jobs[job_id])
        if wrong is not None:
            return wrong
        yield
    return None
