"""What a caller can do with a job now, and why not. Views, dry runs and outcomes all ask here."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from depalma.common.event_loop import in_slices
from depalma.master.api.caller import Caller
from depalma.master.api.context import Api
from depalma.master.api.permissions import may_copy, may_raise_priority
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import RetryJobs
from depalma.master.state.handlers.job_changes import was_cancelled
from depalma.master.state.handlers.job_control import lives, retry_problem
from depalma.master.state.jobs import Job
from depalma.master.state.queries.dependent_jobs import failed_before, still_doomed, tasks_still_doomed
from depalma.master.state.queue.gangs import failed_members
from depalma.master.state.queue.sources import needed_jobs
from depalma.master.state.steps import Steps
from depalma.master.state.task_states import FAILURES
from depalma.model import JobView

#: The actions that take a list of jobs, each with its participle.
DONE: Final = {
    "retry": "retried", "hold": "held", "release": "released", "suspend": "suspended", "resume": "resumed",
    "cancel": "cancelled", "set": "changed",
}  # fmt: skip
#: The routes whose jobs have `actions`. Their answers differ between users who may read the same.
WITH_ACTIONS: Final = ("/v1/jobs/{job}", "/v1/search/jobs")
NOT_YOURS: Final = "it is not yours"
_RETRY = RetryJobs("", (), 0.0, cancelled=True)


def obstacle(state: ClusterState, caller: Caller, action: str, job: Job, retried: set[int] | None = None) -> str:
    """Returns why one of the actions in `DONE` would not change a job; empty if it would.

    `retried` are the jobs that the same request retries.
    """
    if not caller.may_control(job):
        return NOT_YOURS
    if action == "retry":
        return _retry_obstacle(state, job, retried or set())
    if not lives(job):
        return "it has ended" if job.is_final else "it is being cancelled"
    if action in ("hold", "release") and job.held == (action == "hold"):
        return "it is held already" if job.held else "it is not held"
    if action in ("suspend", "resume") and (job.suspension is not None) == (action == "suspend"):
        return "it is not suspended" if job.suspension is None else "it is suspended already"
    return ""


def _retry_obstacle(state: ClusterState, job: Job, retried: set[int]) -> str:
    if wrong := retry_problem(state, job, _RETRY):
        return (
            "it has no files any more"
            if wrong.code == "job_removed"
            else wrong.message.replace(f"job {job.id} ", "it ", 1)
        )
    if was_cancelled(job):
        has_work = job.reruns().in_this_job
        if has_work and (never := still_doomed(state, job, retried)):
            return f"{never}; retry that job too"
    else:
        has_work = any(job.tally[code] for code in FAILURES)
        if has_work and job.request.gang and next(failed_members(job), None) is None:
            return "it is still being stopped; retry it when it has ended"
    advice = "`submit --like` repeats a job, and with `--checkpoint DIR=job:N` goes on from it"
    return "" if has_work else f"it has no failed task; {advice}"


def sort_out(api: Api, action: str, jobs: Iterable[Job]) -> Steps[tuple[list[Job], dict[int, str]]]:
    """Returns those of the jobs that an action would change, by id, and the obstacles of the others."""
    state, caller = api.state, api.caller
    going, obstacles, ids = [], {}, set[int]()
    for job in sorted(jobs, key=lambda job: job.id):  # A job waits only for older ones.
        if why := obstacle(state, caller, action, job, ids):
            obstacles[job.id] = why
        elif action == "retry" and (why := (yield from tasks_still_doomed(state, job, ids))):
            obstacles[job.id] = f"it {why}; retry that job too"
        else:
            going.append(job)
            ids.add(job.id)
        yield
    return going, obstacles


async def with_actions(api: Api, views: list[JobView]) -> list[JobView]:
    """Returns the views with the `actions` that the caller can take now."""
    state, caller = api.state, api.caller
    jobs = {view.id: job for view in views if not view.archived and (job := state.jobs.get(view.id))}
    removable = {job.id for job in jobs.values() if job.is_final and not job.removed and caller.owns(job)}
    # Finding the needed jobs takes 2 µs for each unfinished one, so it is done only if any could need another.
    if removable and any((job.spec.after or job.sources) and not job.is_final for job in state.jobs.values()):
        removable -= (await in_slices(needed_jobs(state))).keys()
    # A retry of these begins at the jobs whose failures have cancelled them.
    _, revivable = await in_slices(failed_before(state, list(jobs.values()), of_same_user=True))

    def actions(view: JobView) -> tuple[str, ...]:
        can = {"read": caller.is_reader(view.user, view.submitted_by, view.readers)}
        if job := jobs.get(view.id):
            can |= {action: not obstacle(state, caller, action, job) for action in DONE}
            can_copy = may_copy(caller, job) and not (job.removed or job.spec.pilots_of)
            can |= {
                "retry": can["retry"] or (job.id in revivable and caller.may_control(job) and not job.removed),
                "raise_priority": can["set"] and may_raise_priority(caller),
                "again": can_copy and job.reruns().in_a_copy,
                "again_task": can_copy,
                "prune_task": can["cancel"] and not (job.spec.gang or job.spec.pilots_of) and job.total > 1,
                "readers": caller.owns(job),
                "keep": caller.owns(job) and not (job.removed or job.spec.pilots_of),
                "remove": job.id in removable,
            }
        return tuple(action for action, is_possible in can.items() if is_possible)

    return [replace(view, actions=actions(view)) for view in views]
