"""/v1/job-names: the job or the graph that `last`, a name or `graph:…` stands for."""

from __future__ import annotations

import contextlib
import re

from aiohttp import web
from msgspec.structs import replace

from depalma.master.api.access import name_queries
from depalma.master.api.context import Api
from depalma.master.api.problems import Problem, shown
from depalma.master.api.request_parsing import MAX_INTEGER, integer
from depalma.master.api.route import READ_QUERY, Mode, Permission, Route
from depalma.master.api.routes.job_listing import live_jobs
from depalma.master.jobarchive.archive import ArchivePaused
from depalma.master.state.queries.job_matches import JobQuery
from depalma.model.api.job_views import NamedJob
from depalma.model.jobs import GraphStep
from depalma.model.submission.job_names import GRAPH_PREFIX, is_job_name


async def find(api: Api, request: web.Request) -> web.StreamResponse:
    """Says which job or graph a `name` stands for: the caller's newest, also in the archive.

    A step wins over its own graph. `graph:NAME` is always a graph, and `graph:42` that of anybody's job 42. A task
    gives its id as `task`. What it has submitted comes first, and what other tasks have submitted last.
    """
    text, task = request.query.get("name", ""), request.query.get("task", "")
    name, wants_graph = text.removeprefix(GRAPH_PREFIX), text.startswith(GRAPH_PREFIX)
    if is_job_name(name):
        return api.reply(request, await _named(api, name, task, wants_graph=wants_graph))
    if name != "last":
        job = integer(name, "job", least=1)
    elif last := api.access.last_job(task):
        job = last.id
    else:
        raise Problem("unknown_job", f"last: there is no job {'of yours ' if api.state.jobs else ''}yet")
    if not wants_graph:
        return api.reply(request, NamedJob(job))
    newest, graph = await _newest(api, JobQuery(), before=job + 1)
    if newest != job or graph is None:
        raise Problem("unknown_job", f"job {job} is in no graph" if newest == job else f"there is no job {job}")
    return api.reply(request, NamedJob(graph.first_job, is_graph=True))


async def _named(api: Api, name: str, task: str, *, wants_graph: bool) -> NamedJob:
    literal = re.sub(r"[*?[]", r"[\g<0>]", name)  # The filter is a pattern.
    for own in name_queries(task) if len(name) <= 4096 else ():
        job = 0 if wants_graph else (await _newest(api, replace(own, name=literal)))[0]
        _, graph = await _newest(api, replace(own, graph=name))
        if graph is not None and graph.first_job > job:
            return NamedJob(graph.first_job, is_graph=True)
        if job:
            is_step = graph is not None and job <= graph.last_job and graph.first_job < graph.last_job
            return NamedJob(job, hides_graph=is_step)
    what = "graph" if wants_graph else "job"
    raise Problem("unknown_job", f"you have no {what} named {shown(name)}; see: depalmactl jobs --me --all")


async def _newest(api: Api, wanted: JobQuery, before: int = MAX_INTEGER) -> tuple[int, GraphStep | None]:
    """Returns the id of the newest job that matches, and its graph; 0 if there is none."""
    found = await live_jobs(api, wanted, before, 1, lambda job: (job.id, job.spec.graph))
    newest = found[0] if found else (0, None)
    with contextlib.suppress(ArchivePaused):
        while before > newest[0] + 1:
            views, before = await api.services.archive.views(wanted, before, 1)
            if views and views[0].id > newest[0]:
                return views[0].id, views[0].graph
    return newest


ROUTES = (
    Route("GET", "/v1/job-names", Permission.VIEW, find, Mode.READ, "Find the job or graph of a name",
          query=READ_QUERY | {"name", "task"}, returns=NamedJob),
)  # fmt: skip
