"""`Route`, a row of the route table: method and path, permission, handler, query parameters, and types."""

from __future__ import annotations

import enum
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

from aiohttp import web

from depalma.master.api.context import Api
from depalma.master.api.request_parsing import BodyDecoder
from depalma.master.api.route_permissions import Permission

__all__ = ["READ_QUERY", "ROUTES_BY_HANDLER", "Handler", "Mode", "Permission", "Route"]

Handler = Callable[[Api, web.Request], Awaitable[web.StreamResponse]]


class Mode(enum.Enum):
    """Which master answers a request."""

    LOCAL = "by any master, from its own data"
    READ = "by the leader after a read barrier; by any master with ?consistency=stale"
    WRITE = "by the leader"
    LEADER = "by the leader only; other masters respond with 421 and its address"


#: Query parameters that every READ has.
READ_QUERY = frozenset({"consistency", "wait", "index"})


@dataclass(frozen=True, slots=True)
class Route:
    """One method of one path."""

    method: str
    path: str
    permission: Permission
    handler: Handler
    mode: Mode
    summary: str
    query: frozenset[str] = frozenset()
    body: BodyDecoder | None = None  #: None: no body, or raw bytes
    raw_body: bool = False
    returns: Any = None  #: type of the response, for the OpenAPI document; None = bytes or a stream
    media: str = "application/octet-stream"  #: of a response without `returns`
    status: int = 200
    catch_all: bool = False  #: The path's last variable may be empty or contain slashes, and the query is not checked.
    other_statuses: tuple[int, ...] = ()  #: with the same kind of body
    endless: Callable[[web.Request], bool] | None = None  #: whether the response is an endless stream: not forwarded


#: The routes of an application in the order of its table, by the handler that aiohttp knows.
ROUTES_BY_HANDLER: web.AppKey[dict[Any, Route]] = web.AppKey("routes_by_handler")
