"""Says which tasks of jobs with `reuse` run and why, for `why` and for dry runs."""

from __future__ import annotations

from depalma.common.event_loop import in_slices
from depalma.master.api.context import Api, now
from depalma.master.api.filled_options import with_option_places
from depalma.master.api.job_data import with_data_versions
from depalma.master.api.problems import Problem
from depalma.master.leader.reuse.differences import Explainer
from depalma.master.leader.reuse.trial import forecasts_of
from depalma.master.state.commands import SubmitGraph
from depalma.master.state.handlers.graphs import graph_problem, reference_problem
from depalma.master.state.jobs import Job
from depalma.model import JobSpec
from depalma.model.submission.reuse import ReuseForecast
from depalma.upgrades.stored_names import as_stored


async def reuse_lines(api: Api, job: Job, index: int | None = None) -> list[str]:
    """Returns sentences about a job or one of its tasks. They name inputs and variables, so only owners get them."""
    if not (job.spec.reuse and api.caller.owns(job)) or job.removed:
        return []
    jobs = api.state.jobs
    return (await Explainer(api.services.comparer, jobs, reversed(jobs.values()), job).forecast(index)).lines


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
