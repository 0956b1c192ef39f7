"""/v1/graphs: jobs that depend on each other, submitted together."""

from __future__ import annotations

from aiohttp import web
from msgspec import Struct

from depalma.api.context import Api, now
from depalma.api.problems import Problem
from depalma.api.request_parsing import BodyDecoder, idempotency_key
from depalma.api.route import Mode, Permission, Route
from depalma.api.submission import prepare_spec
from depalma.model import JobSpec
from depalma.model.wire import SESSION_HEADER
from depalma.state.commands import SubmitGraph
from depalma.state.handlers.graphs import check_acyclic, graph_problem


class GraphToSubmit(Struct, frozen=True, forbid_unknown_fields=True):
    jobs: tuple[JobSpec, ...]


class GraphCreated(Struct, frozen=True):
    ids: list[int]  #: in the order of the jobs


_GRAPH = BodyDecoder(GraphToSubmit)


async def submit(api: Api, request: web.Request) -> web.StreamResponse:
    """Creates all jobs of a graph, or none."""
    wanted: GraphToSubmit = _GRAPH.decode(request, await api.body(request))
    wrong = graph_problem(wanted.jobs) or check_acyclic(wanted.jobs)
    if wrong is not None:
        raise Problem(wrong.code, wrong.message)
    specs = tuple([await prepare_spec(spec, api.services.blobs) for spec in wanted.jobs])
    applied = await api.execute(SubmitGraph(idempotency_key(request), specs, now()))
    assert isinstance(applied.value, tuple | list)
    session = request.headers.get(SESSION_HEADER)
    streamed = session and all(api.streams.attach(session, job) for job in applied.value)
    headers = {"Depalma-Streamed": "true"} if streamed else None  # older masters ignore the session here
    return api.reply(request, GraphCreated(list(applied.value)), status=201, version=applied.version, headers=headers)


ROUTES = (
    Route("POST", "/v1/graphs", Permission.SUBMIT, submit, Mode.WRITE,
          "Submit jobs that depend on each other, all or none", body=_GRAPH, returns=GraphCreated, status=201),
)  # fmt: skip
