"""Finds the task that `JOB.best:loss` names in a request, and checks the inputs that name one."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from depalma.common.event_loop import in_slices
from depalma.master.api.problems import Problem
from depalma.master.api.services import RequestContext
from depalma.master.state.jobs import Job
from depalma.master.state.queue.best_tasks import NoBest, best_of
from depalma.model import Dependency, JobSpec


async def with_best_checked(api: RequestContext, one: Dependency, graph: Sequence[JobSpec]) -> Dependency:
    """Fills in the order of a dependency on a best task, and refuses one on a job that has succeeded without any.

    An unknown source, or one that the caller may not read, is refused by later checks.
    """
    if one.best is None:
        return one
    job, order = api.state.jobs.get(one.job), one.best
    if job is not None and api.caller.may_read(job):
        order = order_of(job.spec, order, str(job.id))
        if one.task is None and job.state() == "succeeded":
            await best_index(job, order)
    elif -len(graph) <= one.job < 0:
        order = order_of(graph[-1 - one.job], order, graph[-1 - one.job].name)
    return replace(one, best=order)


async def best_index(job: Job, order: str) -> int:
    """Returns the index of the best task so far. Errors: Problem unknown_task."""
    try:
        return await in_slices(best_of(job, order))
    except NoBest as error:
        raise Problem("unknown_task", str(error)) from None


def order_of(source: JobSpec, given: str, job: str) -> str:
    """Returns the order that was given, or else that of the job's `prune`. Errors: Problem bad_field."""
    if not (given or source.prune):
        advice = f"name a value, as in {job}.best:loss for the lowest or {job}.best:-accuracy for the highest"
        raise Problem("bad_field", f"job {job} has no --prune that says which task is best; {advice}")
    return given or source.prune
