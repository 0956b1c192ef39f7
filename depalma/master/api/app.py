"""The HTTP interface of a master: one route table, and one middleware around all handlers.

The middleware checks the token, refuses unknown query parameters, forwards to the leader what only the leader can
answer, and turns every error into a problem response.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import logging
import traceback
from collections.abc import AsyncIterator
from functools import partial

from aiohttp import web
from aiohttp.typedefs import Handler, Middleware

from depalma import __version__
from depalma.common.blob_files.errors import StoreFull
from depalma.consensus import (
    ConsensusError,
    LogCommandTooLarge,
    MembershipRefused,
    NotLeader,
    OutcomeUnknown,
    TransferFailed,
)
from depalma.errors import Rejected
from depalma.master.api import origins
from depalma.master.api.body_budget import BodyBudget
from depalma.master.api.caller import CALLER, SERVED
from depalma.master.api.client_versions import check_client
from depalma.master.api.context import Api, now
from depalma.master.api.forwarding import FORWARDED, Forwarder
from depalma.master.api.job_totals import JobTotals
from depalma.master.api.open_requests import OpenRequests
from depalma.master.api.previews import DryRunAnswered
from depalma.master.api.problems import Problem, shown
from depalma.master.api.request_parsing import check_query, query_choice, query_flag, too_large
from depalma.master.api.route import ROUTES_BY_HANDLER, Mode, Route
from depalma.master.api.routes import (
    agents,
    archived_jobs,
    attachments,
    audit,
    blob_hosts,
    blobs,
    bulk_jobs,
    chunks,
    cluster,
    code,
    data_sets,
    environments,
    events,
    exec,
    graphs,
    hosts,
    job_code,
    job_control,
    job_listing,
    job_names,
    job_removal,
    jobs,
    joining,
    leases,
    leftover_files,
    logs,
    mail,
    master_secrets,
    masters,
    metrics,
    openapi,
    pilots,
    result_streams,
    revocation,
    rows,
    running_tasks,
    schedules,
    scheduling_policy,
    sign_ins,
    similar_jobs,
    slurm,
    snapshot,
    storage,
    stored_steps,
    task_calls,
    task_cancellation,
    task_contents,
    task_streams,
    tasks,
    users,
    webhooks,
)
from depalma.master.api.routes.result_streams import CompletionStreams
from depalma.master.api.services import Services
from depalma.master.api.views import (
    alerts,
    gpus,
    graph,
    history,
    job,
    job_search,
    origin,
    output,
    progress,
    ranking,
    result_files,
    samples,
    why,
)
from depalma.master.api.views import cluster as cluster_views
from depalma.master.api.views import code as code_views
from depalma.master.api.views.caches import CACHES, Caches
from depalma.master.blobs.service import BadBlob, NoMajority, UnknownBlob
from depalma.master.leader.change_notifier import LEADER
from depalma.master.leader.context import CommandRefused
from depalma.model.protocols.http_headers import EXPIRES_HEADER, VERSION_HEADER, WARN_S

log = logging.getLogger(__name__)

API_ROUTES: tuple[Route, ...] = (
    *jobs.ROUTES,
    *job_listing.ROUTES,
    *job_names.ROUTES,
    *archived_jobs.ROUTES,
    *job_code.ROUTES,
    *job_control.ROUTES,
    *task_cancellation.ROUTES,
    *job_removal.ROUTES,
    *running_tasks.ROUTES,
    *progress.ROUTES,
    *ranking.ROUTES,
    *origin.ROUTES,
    *stored_steps.ROUTES,
    *similar_jobs.ROUTES,
    *leftover_files.ROUTES,
    *mail.ROUTES,
    *graphs.ROUTES,
    *schedules.ROUTES,
    *data_sets.ROUTES,
    *tasks.ROUTES,
    *logs.ROUTES,
    *task_contents.ROUTES,
    *task_calls.ROUTES,
    *exec.ROUTES,
    *task_streams.ROUTES,
    *result_streams.ROUTES,
    *pilots.ROUTES,
    *blobs.ROUTES,
    *chunks.ROUTES,
    *storage.ROUTES,
    *gpus.ROUTES,
    *blob_hosts.ROUTES,
    *attachments.ROUTES,
    *environments.ROUTES,
    *code.ROUTES,
    *hosts.ROUTES,
    *masters.ROUTES,
    *users.ROUTES,
    *sign_ins.ROUTES,
    *audit.ROUTES,
    *rows.ROUTES,
    *webhooks.ROUTES,
    *joining.ROUTES,
    *revocation.ROUTES,
    *master_secrets.ROUTES,
    *scheduling_policy.ROUTES,
    *cluster.ROUTES,
    *events.ROUTES,
    *slurm.ROUTES,
    *snapshot.ROUTES,
    *agents.ROUTES,
    *leases.ROUTES,
    *openapi.ROUTES,
    *metrics.ROUTES,
    *cluster_views.ROUTES,
    *alerts.ROUTES,
    *graph.ROUTES,
    *samples.ROUTES,
    *job_search.ROUTES,
    *bulk_jobs.ROUTES,
    *job.ROUTES,
    *result_files.ROUTES,
    *output.ROUTES,
    *why.ROUTES,
    *code_views.ROUTES,
    *history.ROUTES,
)
_CONSISTENCY = ("linearizable", "stale")
API: web.AppKey[Api] = web.AppKey("api", Api)
_OPEN: web.AppKey[OpenRequests] = web.AppKey("open_requests", OpenRequests)
#: Connections that are idle, or slow to send their request headers, are closed after this long.
IDLE_S = 60.0


def make_api(services: Services, routes: tuple[Route, ...]) -> web.Application:
    """Returns an aiohttp application that serves these routes. `web/app.py` adds those of the web UI to API_ROUTES."""
    bodies = BodyBudget()
    forwarder = Forwarder(services, bodies)
    streams = CompletionStreams(services)
    totals = JobTotals()
    services.notifier.watch(totals.changed)
    api = Api(services, bodies, forwarder, streams, totals)
    app = web.Application(
        middlewares=[_guard(api)],
        client_max_size=services.config.settings.max_body_bytes,
        handler_args={
            "access_log": None,
            "keepalive_timeout": IDLE_S,
            "lingering_time": 1.0,
            "auto_decompress": False,
        },
    )
    app[API] = api
    app[_OPEN] = OpenRequests(services, partial(_add_headers, api))
    app[ROUTES_BY_HANDLER] = {}
    app[result_streams.STREAMS] = streams
    app[task_streams.TICKETS] = {}
    app[CACHES] = Caches()
    services.notifier.watch(app[CACHES].changed)
    own_heads = {route.path for route in routes if route.method == "HEAD"}
    for route in routes:
        handler = partial(route.handler, api)
        app[ROUTES_BY_HANDLER][handler] = route
        path = route.path.replace("}", ":.*}") if route.catch_all else route.path
        app.router.add_route(route.method, path, handler, expect_handler=partial(_expect, api, route))
        if route.method == "GET" and route.path not in own_heads:
            app.router.add_route("HEAD", path, handler)
    app.on_response_prepare.append(partial(_begin_response, api))

    async def stop(_: web.Application) -> None:
        """Ends the result streams and the waiting requests when the master shuts down."""
        api.stopping = True
        streams.close()
        # Waiting requests wake up, fail, and are repeated at another master.
        services.notifier.publish([LEADER])

    async def cleanup(_: web.Application) -> None:
        await forwarder.close()

    async def periodic_work(_: web.Application) -> AsyncIterator[None]:
        """Records when tokens were last used, and looks after open requests, for as long as the application lives."""
        tasks = (
            asyncio.create_task(users.keep_noting_uses(api), name="uses of tokens"),
            asyncio.create_task(app[_OPEN].run(), name="open requests"),
        )
        yield
        for task in tasks:
            task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await task

    app.cleanup_ctx.append(periodic_work)
    app.on_shutdown.append(stop)
    app.on_cleanup.append(cleanup)
    return app


def _guard(api: Api) -> Middleware:
    """Returns the only middleware: it checks client and origin, serves the route, and turns errors into problems."""
    counts = api.requests

    @web.middleware
    async def guard(request: web.Request, handler: Handler) -> web.StreamResponse:
        route = request.app[ROUTES_BY_HANDLER].get(handler)
        try:
            check_client(request.headers.get("User-Agent", ""))
            if "Origin" in request.headers and (preflight := origins.check(api, request)) is not None:
                return preflight
            if route is None:
                response = await handler(request)  # aiohttp's own, which raises: there is no such path or method
            else:
                response = await _serve(api, route, request, handler)
        except DryRunAnswered as answered:
            response = answered.response
        except asyncio.CancelledError:
            # `Access` cancels a handler whose token has ended, and leaves the reason in `ended_by`. Any other
            # cancellation is passed on.
            served, task = SERVED.get(None), asyncio.current_task()
            if served is None or served.ended_by is None or task is None or task.uncancel():
                raise
            response = served.ended_by.response(api.leader_url())
        except Exception as error:
            # An error is often part of a cycle, which a master hardly ever collects. Its frames must not keep the body.
            traceback.clear_frames(error.__traceback__)
            if isinstance(error, ConnectionError):
                raise  # the client is gone, or the response was cut off: an error can no longer be sent
            response = archived_jobs.as_forgotten(api, problem_of(error, request, route)).response(api.leader_url())
        counts[response.status] = counts.get(response.status, 0) + 1
        return response

    return guard


async def _expect(api: Api, route: Route, request: web.Request) -> web.Response | None:
    """Handles `Expect: 100-continue`: refuses a bad token or an oversized body before the client sends the body."""
    try:
        if request.headers.get("Expect", "").lower() != "100-continue":
            raise Problem("bad_field", "Expect: allowed: 100-continue", status=417)
        await api.access.admit(request, route.permission, watch=False)
        settings = api.services.config.settings
        limit_bytes = settings.max_blob_bytes if route.raw_body else settings.max_body_bytes
        if (request.content_length or 0) > limit_bytes:
            raise too_large(limit_bytes, f"{request.content_length} bytes")
    except (Problem, ConsensusError) as error:
        return problem_of(error, request, None).response(api.leader_url())
    await request.writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
    request.writer.output_size = 0  # the final response has not begun
    return None


async def _serve(api: Api, route: Route, request: web.Request, handler: Handler) -> web.StreamResponse:
    """Admits a request, then forwards it to the leader or calls its handler here, as the route's mode demands."""
    # A write is not cancelled when its token ends, as that would leave its outcome unknown. Its token is checked again
    # when the log command is proposed.
    await api.access.admit(request, route.permission, watch=route.mode is not Mode.WRITE)
    stale = False
    if request.query_string and not route.catch_all:
        check_query(request, route.query)
        stale = query_choice(request, "consistency", _CONSISTENCY) == "stale"
    if not (route.mode is Mode.LOCAL or stale or api.leads):
        leader = await api.leader()
        if leader != api.services.master_id:
            _check_may_forward(api, route, request, leader)
            request.app[_OPEN].begin_forwarding(request)
            return await api.forwarder.forward(request, leader, write=route.mode is Mode.WRITE, raw=route.raw_body)
    request.app[_OPEN].begin(request, is_read=_is_read(route, request))
    if route.mode is Mode.READ:
        if not stale:
            await api.services.barrier()
        await api.state_at_rest()
        await api.wait_for_index(request)
        if api.caller.may_end:  # The token may have been revoked during the waits above.
            api.access.confirm(api.caller, SERVED.get().token)
    elif route.mode is Mode.WRITE:
        await api.state_at_rest()
    if "task" in request.match_info:
        request.match_info["task"] = await tasks.with_best_found(api, request.match_info["task"])
    api.access.check_subject(route.permission, request)
    return await handler(request)


def _is_read(route: Route, request: web.Request) -> bool:
    """Returns whether a request changes nothing, so that its handler may be cancelled at any point."""
    if route.mode is Mode.WRITE:
        return "dry_run" in route.query and query_flag(request, "dry_run")
    return route.mode is Mode.READ or (route.mode is Mode.LOCAL and route.method == "GET")


def _check_may_forward(api: Api, route: Route, request: web.Request, leader: str) -> None:
    """Refuses to forward a request a second time, or one that only the leader serves, such as an endless stream."""
    if FORWARDED in request.headers:
        raise Problem("no_leader", f"the request was forwarded to this master, but {leader} leads now; ask again")
    if route.mode is Mode.LEADER or (route.endless is not None and route.endless(request)):
        raise Problem("not_leader", f"{request.path} is served by the leader, {leader} at {api.leader_url()}")


def problem_of(error: Exception, request: web.Request, route: Route | None) -> Problem:
    """Returns the problem to send for an error; an unexpected one is logged and reported as `internal`."""
    match error:
        case Problem():
            return error
        case CommandRefused():
            return Problem(error.code, str(error), job=error.job)
        case Rejected():
            return Problem(error.code, str(error))
        case StoreFull() if CALLER.get().role == "agent":
            return Problem(StoreFull.CODE_FOR_AGENTS, str(error))
        case BadBlob():
            return Problem(error.code, str(error))
        case UnknownBlob():
            return Problem("unknown_blob", str(error))
        case NoMajority():
            return Problem("no_majority", f"{error}; ask again when a majority of masters is up")
        case LogCommandTooLarge():
            return Problem("too_large", str(error))
        case MembershipRefused():
            return Problem(error.code, str(error))
        case TransferFailed():
            return Problem("transfer_failed", str(error))
        case NotLeader():
            return Problem("no_leader", f"{error}; nothing was changed, ask again")
        case OutcomeUnknown() | ConsensusError():
            return _unknown(error, route)
        case web.HTTPException():
            return _http_problem(error, request)
        case OSError() if error.errno in (errno.ENOSPC, errno.EDQUOT):
            return Problem("disk_full", "the disk of this master is full")
    log.error("%s %r failed", request.method, request.path, exc_info=error)
    return Problem("internal", f"{type(error).__name__} in this master; see its log")


def _unknown(error: Exception, route: Route | None) -> Problem:
    """Returns the problem for a consensus error: a write may have been applied, while a read can simply be retried."""
    if route is not None and route.mode is Mode.WRITE:
        return Problem("outcome_unknown", f"{error}; ask again with the same Idempotency-Key to learn the outcome")
    return Problem("no_leader", f"{error}; ask again")


def _http_problem(error: web.HTTPException, request: web.Request) -> Problem:
    """Converts one of aiohttp's own HTTP errors into a problem."""
    if isinstance(error, web.HTTPMethodNotAllowed):
        allowed = ", ".join(sorted(error.allowed_methods))
        problem = Problem("method_not_allowed", f"{request.method} given for {shown(request.path)}; allowed: {allowed}")
        problem.headers["Allow"] = allowed
        return problem
    if isinstance(error, web.HTTPNotFound):
        return Problem("not_found", f"there is nothing at {shown(request.path)}; GET /v1/openapi.json lists the paths")
    return Problem("bad_field", error.reason, status=error.status)


async def _begin_response(api: Api, request: web.Request, response: web.StreamResponse) -> None:
    """Notes that a response is about to be sent, and completes its headers."""
    api.bodies.release(asyncio.current_task())  # An answer may be a stream without an end.
    request.app[_OPEN].end(response)
    headers, caller = response.headers, api.caller
    if (served := SERVED.get(None)) is not None:
        served.answering = True
    if caller.kind == "personal" and caller.expires_at is not None and caller.expires_at - now() < WARN_S:
        headers[EXPIRES_HEADER] = str(int(caller.expires_at))
    _add_headers(api, request, response)


def _add_headers(api: Api, request: web.Request, response: web.StreamResponse) -> None:
    """Adds the headers that every response has."""
    headers = response.headers
    # A forwarded response has the leader's own values, which stay.
    if "Depalma-Index" not in headers:
        headers["Depalma-Index"] = str(api.state.version)
    headers.setdefault("Depalma-Leader", api.leader_url())
    headers.setdefault("Depalma-Master", api.services.master_id)
    headers.setdefault("Depalma-Masters", api.master_urls())
    headers.setdefault("Cache-Control", "no-store")
    headers["X-Content-Type-Options"] = "nosniff"
    headers["Server"] = "depalma"
    headers[VERSION_HEADER] = __version__
    if "Origin" in request.headers:
        origins.add_headers(api, request, response)
