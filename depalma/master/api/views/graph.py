"""/v1/jobs/{job}/graph: the jobs that are connected with one by dependencies."""

from __future__ import annotations

import contextlib
from collections import deque
from typing import Literal

from aiohttp import web
from msgspec import Struct

from depalma.common.event_loop import in_slices
from depalma.master.api.context import Api
from depalma.master.api.route import READ_QUERY, Mode, Permission, Route
from depalma.master.api.views.caches import CACHES, Caches, dependencies_of
from depalma.master.api.views.job_search import job_rows
from depalma.master.api.views.parameters import with_job
from depalma.master.jobarchive.archive import ArchivePaused
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.jobs import Job
from depalma.master.state.steps import Steps
from depalma.model import JobView

#: More would not be readable in a picture.
MAX_JOBS = 100


class GraphEdge(Struct, frozen=True):
    """The job `target` waits for the job `source`."""

    source: int
    target: int
    when: Literal["ok", "fail", "any"]


class JobGraph(Struct, frozen=True):
    jobs: list[JobView]
    edges: list[GraphEdge]
    more: bool  #: jobs that are further away were left out


@with_job
async def graph(api: Api, request: web.Request, job: Job) -> web.StreamResponse:
    """Shows the nearest jobs that a job waits for or that wait for it, directly or not."""
    found = await in_slices(_nearest(api.state, request.app[CACHES], job, MAX_JOBS + 1))
    ids = sorted(list(found)[:MAX_JOBS])
    views = {view.id: view for view in job_rows(api, ids)}
    if forgotten := [job_id for job_id in ids if job_id not in views]:
        with contextlib.suppress(ArchivePaused):
            views |= {view.id: view for view in await api.services.archive.views_of(forgotten)}
    edges = [edge for job_id in views for edge in found[job_id] if edge.source in views]
    return api.reply(request, JobGraph([views[job_id] for job_id in sorted(views)], edges, len(found) > MAX_JOBS))


def _nearest(state: ClusterState, caches: Caches, start: Job, most: int) -> Steps[dict[int, list[GraphEdge]]]:
    """Searches the dependencies breadth-first, in both directions, and returns up to `most` jobs with their edges.

    The nearest jobs come first. Each has the edges from those of its sources that were found.
    """
    found: dict[int, list[GraphEdge]] = {start.id: []}
    unvisited = deque([start.id])
    while unvisited:
        job_id = unvisited.popleft()
        job = start if job_id == start.id else state.jobs.get(job_id)
        after = dependencies_of(job.spec) if job is not None else ()
        dependents = (yield from caches.dependents.of(state, job_id)) if len(found) < most else ()
        for neighbour in (*(dependency.job for dependency in after), *dependents):
            if neighbour not in found and len(found) < most:
                found[neighbour] = []
                unvisited.append(neighbour)
        found[job_id] = [GraphEdge(one.job, job_id, one.when) for one in after if one.job in found]
        yield
    return found


ROUTES = (
    Route("GET", "/v1/jobs/{job}/graph", Permission.VIEW, graph, Mode.READ,
          "Show the jobs that are connected with a job by dependencies", query=READ_QUERY, returns=JobGraph),
)  # fmt: skip
