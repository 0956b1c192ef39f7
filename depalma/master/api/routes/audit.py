"""/v1/audit: who changed what."""

from __future__ import annotations

import math

from aiohttp import web

from depalma.master.api.context import Api
from depalma.master.api.problems import Problem
from depalma.master.api.request_parsing import query_choice, query_integer, query_moment
from depalma.master.api.route import READ_QUERY, Mode, Permission, Route
from depalma.master.audit.log import AuditQuery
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
    version = api.state.version
    try:
        return api.reply(request, await api.services.audit.search(query), version=version)
    except OSError as error:
        detail = f"master {api.services.master_id} cannot read its record: {error}; mend that, or let another one lead"
        raise Problem("audit_unavailable", detail, status=500) from error


ROUTES = (
    Route("GET", "/v1/audit", Permission.ADMIN, search, Mode.READ, "Read the audit log",
          query=READ_QUERY | {"order", "after", "since", "until", "person", "action", "limit"}, returns=AuditPage),
)  # fmt: skip
