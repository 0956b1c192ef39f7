"""Watched views: each is computed once for all who may see the same, and sent as the difference to its last value.

A view is a GET route of the API, answered by its ordinary handler: what is watched cannot differ from what is fetched.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Hashable
from dataclasses import dataclass
from typing import Any

import msgspec
from aiohttp import web
from yarl import URL

from depalma.master.api.caller import Caller
from depalma.master.api.context import Api
from depalma.master.api.job_actions import WITH_ACTIONS
from depalma.master.api.problems import Problem, bad_field
from depalma.master.api.redaction import may_hold
from depalma.master.api.request_parsing import check_query
from depalma.master.api.route import READ_QUERY, ROUTES_BY_HANDLER, Mode, Route
from depalma.master.web.pacing import BEAT_S, SEND_S, TICK_S, budget_at, cost_of, is_due, pauses_s, stretched_s
from depalma.master.web.patches import difference
from depalma.model import JobSpec
from depalma.model.api.job_views import StoredCall, WhyWaiting
from depalma.model.api.sample_tables import SampleTables
from depalma.model.data.working_directory import JobDirectories

#: Turns an error of a handler into what its caller is told.
Explain = Callable[[Exception, web.Request, Route], Problem]
#: While the state does not change, views are computed this often, for what is not in it: load, rates, the time.
_IDLE_S = 1.0
#: Views that ask other machines or a file, or hardly change, have a pace of their own.
_OWN_PACE_S = {
    "/v1/tasks/{task}/output": TICK_S,
    "/v1/tasks/{task}/output/search": 10.0,
    "/v1/accounting": 10.0,
    "/v1/alerts": 2.0,
    "/v1/code/{index}/diff": 3600.0,
    "/v1/tasks/{task}/files": 10.0,
    "/v1/history": 2.0,
    "/v1/history/marks": 1.0,
    "/v1/history/masters": 1.0,
    "/v1/history/moment": 10.0,
    "/v1/jobs/{job}/curves": 2.0,
    "/v1/jobs/{job}/graph": 1.0,
    "/v1/jobs/{job}/progress": 1.0,
    "/v1/jobs/{job}/samples": 1.0,
    "/v1/jobs/{job}/timeline": 1.0,
    "/v1/jobs/{job}/usage": 1.0,
    "/v1/load": 5.0,
    "/v1/masters": 1.0,
    "/v1/overview": 1.0,
    "/v1/ps": 3.0,
    "/v1/ranking": 2.0,
    "/v1/storage": 2.0,
    "/v1/gpus": 1.0,
    "/v1/audit": 1.0,
    "/v1/whoami": 2.0,
}
#: Before compression, which leaves about a quarter. A view that changes faster comes less often, down to _SLOWEST_S.
_BYTES_PER_S = 12_000
_SLOWEST_S = 2.0
#: Routes that tell the same to all who may read the same jobs; any other is computed for each caller.
SHARED = (
    "/v1/code", "/v1/groups", "/v1/history", "/v1/host-map", "/v1/hosts/{host}/", "/v1/jobs", "/v1/load", "/v1/masters",
    "/v1/order", "/v1/ps", "/v1/queue", "/v1/search", "/v1/summary", "/v1/tasks", "/v1/alerts",
)  # fmt: skip
_OF_OWNERS: frozenset[type] = frozenset({JobDirectories, JobSpec, StoredCall})
_encode = msgspec.json.Encoder().encode


def problem_message(api: Api, path: str, problem: Problem) -> bytes:
    """Returns the message that reports a problem with the view at `path`, or with the socket if `path` is empty."""
    return _encode({"type": "problem", "path": path, "problem": problem.view(api.leader_url())})


@dataclass(frozen=True, slots=True, eq=False)
class Watch:
    """The subscription of one socket to one view."""

    path: str
    route: Route
    request: web.Request
    caller: Caller
    send: Callable[[bytes], None]

    @property
    def key(self) -> Hashable:
        """Equal for watches that are sure to get the same answer, and can therefore share one feed."""
        caller = self.caller
        # `last` and a name mean each user's own job, and a job's specification shows more to its owner.
        path = self.request.match_info
        personal = any(map(str.isalpha, path.get("job") or path.get("task") or self.request.query.get("job", "")))
        personal |= self.route.returns is WhyWaiting  # It says whether this caller could apply a what-if.
        personal |= self.route.returns is SampleTables  # Only the owner learns why a task was not reused.
        if personal or may_hold(self.route.returns, _OF_OWNERS) or not self.route.path.startswith(SHARED):
            return self.path, caller
        if caller.role == "viewer" or (caller.reads_all and self.route.path not in WITH_ACTIONS):
            return self.path, caller.role
        return self.path, caller.role, caller.name, caller.submits_for


async def watch_of(socket: web.Request, caller: Caller, path: str, send: Callable[[bytes], None]) -> Watch:
    """Resolves a path to its GET route, and returns a watch with a request made up for that route's handler.

    Errors: Problem bad_field.
    """
    allowed = "the path of a GET below /v1/ that answers JSON, percent-encoded"
    if not (path.startswith("/v1/") and path.isascii()):
        raise bad_field("watch", path, allowed)
    request = socket.clone(method="GET", rel_url=URL(path, encoded=True), headers={})
    match = await socket.app.router.resolve(request)
    route = socket.app[ROUTES_BY_HANDLER].get(match.handler)
    if route is None or route.returns is None or route.mode not in (Mode.READ, Mode.LOCAL):
        raise bad_field("watch", path, allowed)
    check_query(request, route.query - READ_QUERY - {"follow"})
    match.add_app(socket.app)
    request._match_info = match  # as aiohttp does for a request from the network; it has no public way
    return Watch(path, route, request, caller, send)


class _Feed:
    """One view, which is computed periodically and sent to all its watchers."""

    def __init__(self, api: Api, explain: Explain, first: Watch) -> None:
        self.watches: set[Watch] = set()
        self.whole = b""  #: the message that a new watcher starts with
        self.cost_s = 0.0  #: moving average of the CPU time of one refresh
        self.own_pace_s = _OWN_PACE_S.get(first.route.path, 0.0)
        self.task: asyncio.Task[None] | None = None
        self._api = api
        self._explain = explain
        self._first = first  #: the view is computed with the request and the rights of this watch
        self._body = b""
        self._value: Any = None
        self._version = -1
        self._began = 0.0  #: when the last computation started
        self._sent_bytes = 0

    def start_if_due(self, pause_s: float, now: float, *, beat: bool = False) -> None:
        """Starts computing the view if the last computation has ended, and about a pause has passed since it began.

        The pause is the longest of `pause_s`, the view's own pace, and a delay that limits the traffic after a large
        message. A slow view starts only at a `beat`, the tick at which every socket gets a frame anyway.
        """
        version = self._api.state.version
        pace_s = self.own_pace_s or (_IDLE_S if version == self._version else TICK_S)
        pause_s = max(pause_s, pace_s, min(_SLOWEST_S, self._sent_bytes / _BYTES_PER_S))
        if self.task is None or (self.task.done() and is_due(now - self._began, pause_s, beat=beat)):
            self._began, self._version, self._sent_bytes = now, version, 0
            self.task = asyncio.create_task(self._run())

    async def _run(self) -> None:
        """Refreshes the view, and updates the moving average of its cost in CPU time."""
        is_first = not self.whole  # The first run fills the caches, so its cost says nothing about later runs.
        cost_s = await cost_of(self._refresh())
        if is_first:
            self._sent_bytes = 0
        else:
            cost_s += SEND_S * len(self.watches) if self._sent_bytes else 0.0
            self.cost_s += (cost_s - self.cost_s) / 3 if self.cost_s else cost_s

    async def _refresh(self) -> None:
        """Calls the view's handler as its first watcher, and sends the change, or a new problem, to all watchers."""
        api, watch = self._api, self._first
        await api.state_at_rest()
        try:
            api.access.authorise(watch.caller, watch.route.permission, watch.request)
            response = await watch.route.handler(api, watch.request)
            assert isinstance(response, web.Response)
            assert isinstance(response.body, bytes)
            message = self._changed(response.body, int(response.headers["Depalma-Index"]))
        except Exception as error:
            problem = problem_message(api, watch.path, self._explain(error, watch.request, watch.route))
            message = problem if problem != self.whole else b""
            self.whole, self._body = problem, b""
        self._sent_bytes = len(message)
        for each in list(self.watches) if message else ():
            each.send(message)

    def _changed(self, body: bytes, index: int) -> bytes:
        """Stores a view's new body, and returns the shorter of a patch and the whole value; empty if unchanged."""
        if body == self._body:
            return b""
        path, value = self._first.path, msgspec.json.decode(body)
        message = self.whole = _encode({"type": "value", "path": path, "index": index, "value": msgspec.Raw(body)})
        if self._body:
            patch = _encode({"type": "patch", "path": path, "index": index, "patch": difference(self._value, value)})
            message = min(message, patch, key=len)
        self._body, self._value = body, value
        return message


class Feeds:
    """All views that are watched on this master."""

    def __init__(self, api: Api, explain: Explain) -> None:
        self._api = api
        self._explain = explain
        self._feeds: dict[Hashable, _Feed] = {}
        self._pauses: list[tuple[_Feed, float]] | None = None  #: planned each beat, and when views or costs are new

    def __len__(self) -> int:
        return len(self._feeds)

    def add(self, watch: Watch) -> None:
        """Subscribes a watch to its feed, which is created if necessary.

        It gets the whole value, and then the changes.
        """
        feed = self._feeds.get(watch.key)
        if feed is None:
            feed = self._feeds[watch.key] = _Feed(self._api, self._explain, watch)
            feed.start_if_due(0.0, asyncio.get_running_loop().time())
            self._pauses = None
        feed.watches.add(watch)
        if feed.whole:
            watch.send(feed.whole)

    def remove(self, watch: Watch) -> None:
        """Ends a watch, if it was added."""
        feed = self._feeds.get(watch.key)
        if feed is not None:
            feed.watches.discard(watch)
            if not feed.watches and feed.task is not None:
                feed.task.cancel()
                del self._feeds[watch.key]
                self._pauses = None

    def tick(self, *, beat: bool) -> None:
        """Starts computing the watched views that are due.

        `beat` is true once a second. Only then do slow views start, and the pauses of all views are planned anew.
        """
        if beat or self._pauses is None:
            self._pauses = self._plan()
        now = asyncio.get_running_loop().time()
        for feed, pause_s in self._pauses:
            if beat or pause_s < BEAT_S:
                if not (feed.cost_s or feed.own_pace_s):
                    self._pauses = None
                feed.start_if_due(pause_s, now, beat=beat)

    def _plan(self) -> list[tuple[_Feed, float]]:
        """Returns each feed with the pause that keeps all feeds together within the budget of CPU time."""
        budget = budget_at(self._api.services.rates.finished_per_s())
        feeds = self._feeds.values()
        pauses = zip(feeds, pauses_s([(feed.cost_s, len(feed.watches)) for feed in feeds], budget), strict=True)
        return [(feed, max(pause_s, stretched_s(feed.own_pace_s, budget))) for feed, pause_s in pauses]
