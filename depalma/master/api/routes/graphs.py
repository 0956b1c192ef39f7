"""/v1/graphs: jobs that depend on each other, submitted together."""

from __future__ import annotations

from functools import partial

from aiohttp import web
from msgspec import Raw, Struct
from msgspec.structs import replace

from depalma.common.event_loop import Slices, in_slices
from depalma.master.api.context import Api, now
from depalma.master.api.job_pinning import with_pinned_image, with_settled_directories
from depalma.master.api.previews import PREVIEW_QUERY, ask_first, digest_of, refuse_if
from depalma.master.api.problems import Problem, bad_field
from depalma.master.api.request_parsing import BodyDecoder, GraphDecoder, idempotency_key, query_flag
from depalma.master.api.reuse_forecasts import forecasts
from depalma.master.api.route import Mode, Permission, Route
from depalma.master.api.submission import prepare_spec
from depalma.master.state.commands import Applied, SubmitGraph
from depalma.master.state.handlers.graphs import check_acyclic, graph_problem, job_label, reference_problem
from depalma.master.state.queries.never_starts import never_warnings
from depalma.model import MAX_TASKS, JobSpec
from depalma.model.api.previews import Preview
from depalma.model.data.submit_directory import statement_of
from depalma.model.protocols.results import SESSION_HEADER
from depalma.model.submission.reuse import ReuseForecast
from depalma.model.text.amounts import counted

#: Each task takes memory on every master from its submission on, and the largest graph would take 100 GB.
MAX_GRAPH_TASKS = 10 * MAX_TASKS


class GraphToSubmit(Struct, frozen=True, forbid_unknown_fields=True):
    jobs: tuple[JobSpec, ...]


class GraphCreated(Struct, frozen=True, omit_defaults=True):
    ids: list[int]  #: in the order of the jobs
    warnings: list[str] = []  #: about the first jobs that cannot start
    directories: list[str] = []  #: sentences that say where the commands run


class GraphTrial(Struct, frozen=True):
    jobs: list[ReuseForecast]  #: in the order of the graph


_GRAPH, _JOB = GraphDecoder(GraphToSubmit), BodyDecoder(JobSpec)


async def submit(api: Api, request: web.Request) -> web.StreamResponse:
    """Creates all jobs of a graph, or none. In their `after`, job -1 is the first of the graph, -2 the second."""
    request_id = idempotency_key(request)
    # A client that times out sends the graph again. The retry waits for the first request and takes its outcome, so a
    # large graph is not checked and replicated twice.
    async with api.lock_of(request_id):
        known = api.state.dedup.peek("graph", request_id)
        if known is None or query_flag(request, "dry_run"):
            command = SubmitGraph(request_id, await _prepared(api, request, await api.parsed(request, _GRAPH)), now())
            await ask_first(api, request, partial(_preview, api, command), "graph")
            applied = await api.execute(command)
        else:
            await api.body(request)
            applied = Applied(known.value, api.state.version)
    assert isinstance(applied.value, tuple | list)
    session = request.headers.get(SESSION_HEADER)
    streamed = session and all(api.streams.attach(session, job) for job in applied.value)
    headers = {"Depalma-Streamed": "true"} if streamed else None
    created = GraphCreated(list(applied.value), await in_slices(never_warnings(api.state, applied.value)))
    created = replace(created, directories=_statements(api, created.ids))
    return api.reply(request, created, status=201, version=applied.version, headers=headers)


async def _preview(api: Api, command: SubmitGraph) -> Preview:
    tried = await api.tried(command)
    assert isinstance(tried, SubmitGraph)
    refuse_if(await in_slices(reference_problem(api.state, tried.specs)))
    codes = set(map(api.state.code_index_for, tried.specs))
    return Preview(will=[f"This submits {counted(len(tried.specs), 'new job')}."], digest=digest_of(codes))


async def dry_run(api: Api, request: web.Request) -> web.StreamResponse:
    """Says for each job of a graph which tasks would run, and which would be reused. Nothing is submitted."""
    specs = await _prepared(api, request, await api.parsed(request, _GRAPH))
    return api.reply(request, GraphTrial(await forecasts(api, specs)))


def _statements(api: Api, ids: list[int]) -> list[str]:
    """Says where the jobs run, with one sentence for each place."""
    names: dict[str, list[str]] = {}
    for job in filter(None, map(api.state.jobs.get, ids)):
        if statement := statement_of(job.spec):
            names.setdefault(statement, []).append(job.spec.name or str(job.id))
    return [f"{'each of ' * (len(some) > 1)}{_listed(some)} {text}" for text, some in names.items()]


def _listed(names: list[str]) -> str:
    return ", ".join(names[:5]) + (f" and {len(names) - 5} more" if names[5:] else "")


async def _prepared(api: Api, request: web.Request, jobs: list[Raw]) -> tuple[JobSpec, ...]:
    """Returns the specs as they go into the log. Errors: Problem, NoMajority."""
    specs: list[JobSpec] = []
    slices, is_draft = Slices(), query_flag(request, "dry_run")
    for place, job in enumerate(jobs):  # Each is checked before the next is decoded, so only valid ones add up.
        spec: JobSpec = await api.decoded(request, _JOB, bytes(job), f"jobs.{place}")
        try:
            step = replace(spec, shell="strict") if spec.line and not spec.shell else spec
            specs.append(await prepare_spec(await with_pinned_image(api, step), api.services.blobs, is_draft=is_draft))
        except Problem as problem:
            detail = f"{job_label([*specs, spec], place)}: {problem.detail}"
            raise Problem(problem.code, detail, status=problem.status) from None
        await slices.pause_if_due()
    # These are the state's checks. They come last, because they refuse a large value that is not a blob yet.
    wrong = await in_slices(graph_problem(specs)) or await api.in_thread(lambda: check_acyclic(specs))
    if wrong is not None:
        raise Problem(wrong.code, wrong.message)
    tasks = sum(spec.count for spec in specs)
    if tasks > MAX_GRAPH_TASKS:
        raise bad_field("jobs", f"{tasks} tasks", f"up to {MAX_GRAPH_TASKS} in one graph")
    return await with_settled_directories(api, specs)


ROUTES = (
    Route("POST", "/v1/graphs", Permission.SUBMIT, submit, Mode.WRITE,
          "Submit jobs that depend on each other, all or none", PREVIEW_QUERY, body=_GRAPH, returns=GraphCreated,
          status=201),
    Route("POST", "/v1/graph-trials", Permission.SUBMIT, dry_run, Mode.READ,
          "Predict which tasks of a graph would run, and which would be reused", body=_GRAPH, returns=GraphTrial),
)  # fmt: skip
