"""Completes and checks the dependencies of a new job that takes the best task of another."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from depalma.common.event_loop import in_slices
from depalma.master.api.context import RequestContext
from depalma.master.api.problems import Problem
from depalma.master.state.queue.best_tasks import NoBest, best_of
from depalma.model import Dependency, JobSpec


async def with_best_awaited(api: RequestContext, spec: JobSpec, graph: Sequence[JobSpec]) -> JobSpec:
    """Lets a job wait for the end of each job whose best task it takes. Refuses what is known to have no best task.

    An unknown source, or one that the caller may not read, is refused by later checks.
    """
    after = list(spec.after)
    for place, one in enumerate(spec.after):
        if one.best is None:
            continue
        whole = next((other for other in after if other.job == one.job and other.is_on_whole_job), None)
        if whole is None:
            after.append(whole := Dependency(one.job, one.when))
        job, order = api.state.jobs.get(one.job), one.best
        if job is not None and api.caller.may_read(job):
            order = order_of(job.spec, order, str(job.id))
            if one.task is None and job.state() == "succeeded":
                try:
                    await in_slices(best_of(job, order))
                except NoBest as error:
                    raise Problem("unknown_task", str(error)) from None
        elif -len(graph) <= one.job < 0:
            order = order_of(graph[-1 - one.job], order, graph[-1 - one.job].name)
        after[place] = replace(one, best=order, when="ok" if whole.when == "ok" else "any")
    return replace(spec, after=tuple(after))


def order_of(source: JobSpec, given: str, job: str) -> str:
    """Returns the order that was given, or else that of the job's `prune`. Errors: Problem bad_field."""
    if not (given or source.prune):
        advice = f"name a value, as in {job}.best:loss for the lowest or {job}.best:-accuracy for the highest"
        raise Problem("bad_field", f"job {job} has no --prune that says which task is best; {advice}")
    return given or source.prune
