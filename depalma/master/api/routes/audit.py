"""/v1/audit: who changed what; and how masters complete each other's records."""

from __future__ import annotations

import math
from collections.abc import Awaitable

from aiohttp import web

from depalma.master.api.context import Api
from depalma.master.api.problems import Problem
from depalma.master.api.request_parsing import integer, query_choice, query_integer, query_moment
from depalma.master.api.route import READ_QUERY, Mode, Permission, Route
from depalma.master.audit.log import BLOCK_PATH, FILES_PATH, AuditQuery
from depalma.model.api.users import AuditPage

MAX_PAGE = 10_000


async def search(api: Api, request: web.Request) -> web.StreamResponse:
    """Returns a page of the audit log, oldest entries first unless `order` is `newest`.

    `action` is a part of its name. Pass the answer's `next` as `after` until it is null.
    """
    until = query_moment(request, "until")
    query = AuditQuery(
        newest_first=query_choice(request, "order", ("oldest", "newest")) == "newest",
        after=query_integer(request, "after", 0),
        since=query_moment(request, "since") or 0.0,
        until=math.inf if until is None else until,
        person=request.query.get("person"),
        action=request.query.get("action", ""),
        limit=query_integer(request, "limit", 1000, least=1, most=MAX_PAGE),
    )
    return await _reply(api, request, api.services.audit.search(query))


async def files(api: Api, request: web.Request) -> web.StreamResponse:
    """Returns the names of this master's audit files, so that another master can find what it lacks."""
    return await _reply(api, request, api.services.audit.names())


async def block(api: Api, request: web.Request) -> web.StreamResponse:
    """Returns the entries of one block of the audit log to another master."""
    return await _reply(api, request, api.services.audit.block(integer(request.match_info["index"], "block")))


async def _reply(api: Api, request: web.Request, reading: Awaitable[object]) -> web.StreamResponse:
    """Replies with the result of a read of the audit log, or with `audit_unavailable` if its files cannot be read."""
    version = api.state.version
    try:
        return api.reply(request, await reading, version=version)
    except OSError as error:
        detail = f"master {api.services.master_id} cannot read its record: {error}; mend that, or let another one lead"
        raise Problem("audit_unavailable", detail, status=500) from error


ROUTES = (
    Route("GET", "/v1/audit", Permission.ADMIN, search, Mode.READ, "Read the audit log",
          query=READ_QUERY | {"order", "after", "since", "until", "person", "action", "limit"}, returns=AuditPage),
    Route("POST", FILES_PATH, Permission.MASTER, files, Mode.LOCAL, "List the files of the audit log"),
    Route("POST", BLOCK_PATH + "/{index}", Permission.MASTER, block, Mode.LOCAL, "Give entries of the audit log"),
)  # fmt: skip
