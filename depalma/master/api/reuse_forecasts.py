"""Says which tasks of jobs with `reuse` run and why, for `why` and for dry runs."""

from __future__ import annotations

import contextlib
import heapq
import re

from depalma.common.event_loop import in_slices
from depalma.master.api.context import Api, now
from depalma.master.api.filled_options import with_option_places
from depalma.master.api.job_data import with_data_versions
from depalma.master.api.problems import Problem
from depalma.master.jobarchive.archive import ArchivePaused
from depalma.master.leader.reuse.differences import Explainer
from depalma.master.leader.reuse.trial import forecasts_of
from depalma.master.state.commands import SubmitGraph
from depalma.master.state.handlers.graphs import graph_problem, reference_problem
from depalma.master.state.jobs import Job
from depalma.master.state.queries.job_matches import JobQuery
from depalma.model import JobSpec
from depalma.model.submission.reuse import ReuseForecast
from depalma.upgrades.stored_names import as_stored


async def reuse_lines(api: Api, job: Job, index: int | None = None) -> list[str]:
    """Returns sentences about a job or one of its tasks. They name inputs and variables, so only owners get them."""
    if not (job.spec.reuse and api.caller.owns(job)) or job.removed:
        return []
    return (await (await explainer_of(api, job)).forecast(index)).lines


async def explainer_of(api: Api, job: Job) -> Explainer:
    """Returns what compares a job with earlier ones. The last of its name may be in the archive by now."""
    archive, archived = api.services.archive, []
    with contextlib.suppress(ArchivePaused):
        literal = re.sub(r"[*?[]", r"[\g<0>]", job.spec.name)  # The filter is a pattern.
        views, _ = await archive.views(JobQuery(name=literal, user=job.spec.user), job.id, 1)
        archived = [one for view in views if (one := await archive.job(view.id))]
    jobs = api.state.jobs
    earlier = heapq.merge(reversed(jobs.values()), archived, key=lambda one: -one.id)
    return Explainer(api.services.comparer, jobs, earlier, job)


async def forecasts(api: Api, specs: tuple[JobSpec, ...]) -> list[ReuseForecast]:
    """Checks prepared specs as their submission would, and returns what would be reused. Errors: Problem."""
    await api.services.barrier()
    graph = await with_data_versions(api, await as_stored(SubmitGraph("", specs, now()), api.state))
    graph = await with_option_places(api.services.blobs, graph)
    await api.state_at_rest()
    graph = api.permitted(graph)
    assert isinstance(graph, SubmitGraph)
    if wrong := await in_slices(graph_problem(specs)) or await api.services.compute(
        reference_problem(api.state, graph.specs)
    ):
        raise Problem(wrong.code, wrong.message)
    return await forecasts_of(
        api.state, api.services.blobs, api.services.comparer, graph.specs, api.caller.name if api.caller.proven else ""
    )
