"""Parameters that several views have. Errors: Problem bad_field."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping
from functools import wraps

from aiohttp import web

from depalma.master.api.context import Api
from depalma.master.api.problems import bad_field
from depalma.master.api.request_parsing import query_integer
from depalma.master.api.route import READ_QUERY, Handler
from depalma.master.api.routes.archived_jobs import or_archived
from depalma.master.api.routes.jobs import find_job
from depalma.master.state.jobs import Job
from depalma.model.task_states import STATE_WORDS
from depalma.model.text.names import normalised

PAGE_QUERY = READ_QUERY | {"offset", "limit"}
LAST_MOMENT = 1e11
MAX_TEXT_CHARACTERS = 500


def page_of(request: web.Request) -> slice:
    """Returns the rows that `offset` and `limit` ask for."""
    offset = query_integer(request, "offset", 0)
    return slice(offset, offset + query_integer(request, "limit", 50, least=1, most=1_000))


def number_of(query: Mapping[str, str], field: str, default: float, what: str = "seconds since the epoch") -> float:
    """Returns a query parameter as a number that is not negative. `what` describes it in the error message."""
    if field not in query:
        return default
    try:
        number = float(query[field])
    except ValueError:
        number = -1.0
    if not 0 <= number <= LAST_MOMENT:
        raise bad_field(field, query[field], what)
    return number


def text_of(query: Mapping[str, str], field: str, *, is_name: bool = True) -> str:
    """Returns a query parameter of bounded length, or an empty text. With `is_name`, its Unicode is normalised."""
    text = query.get(field, "")
    if len(text) > MAX_TEXT_CHARACTERS:
        raise bad_field(field, text, f"up to {MAX_TEXT_CHARACTERS} characters")
    return normalised(text.encode(errors="replace").decode()) if is_name else text


def sort_of(query: Mapping[str, str], allowed: Collection[str], default: str) -> tuple[str, bool]:
    """Returns by what to sort, and whether in descending order."""
    text = query.get("sort", default)
    if text.removeprefix("-") not in allowed:
        raise bad_field("sort", text, f"{', '.join(allowed)}; with a minus before it for descending order")
    return text.removeprefix("-"), text.startswith("-")


def states_in(request: web.Request, allowed: Collection[str] = STATE_WORDS) -> frozenset[str]:
    """Returns the states that `state` lists with commas; none if it is not given."""
    states = frozenset(request.query["state"].split(",") if "state" in request.query else ())
    if not states.issubset(allowed):
        raise bad_field("state", request.query["state"], ", ".join(allowed))
    return states


def with_job(handler: Callable[[Api, web.Request, Job], Awaitable[web.StreamResponse]]) -> Handler:
    """Decorates a handler so that it gets the job in the path, from the state or else from the archive."""

    @wraps(handler)
    async def live(api: Api, request: web.Request) -> web.StreamResponse:
        return await handler(api, request, find_job(api, request.match_info["job"]))

    return or_archived(live, handler)
