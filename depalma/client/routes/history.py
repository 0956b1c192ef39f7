"""The routes about what has happened: events, the history of the cluster, and accounting."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from depalma.client.http.transport import refusal
from depalma.client.routes.plain import ask, get

if TYPE_CHECKING:
    from depalma.client.api_call import ApiCall
    from depalma.client.routes.json_types import (
        AccountingPageJson,
        EventPageJson,
        HistoryBinsJson,
        MarkPageJson,
        MomentJson,
    )


def event_page(after: int | None, limit: int, *, wait_s: float = 0.0) -> ApiCall[EventPageJson]:
    """Returns events after an index (None: from the oldest that is kept), and waits up to `wait_s` for the first.

    Errors: Rejected (events_gone) if events after that index are no longer kept.
    """
    answer = yield from ask(
        "/v1/events", {"after": after or 0, "limit": limit}, wait_s=wait_s or None, raw=after is None
    )
    if answer.status < 400:
        page: EventPageJson = answer.json()
        return page
    problem = answer.problem()
    if problem.get("code") != "events_gone":
        raise refusal(answer)
    return (yield from event_page(int(problem["oldest"]) - 1, limit, wait_s=wait_s))


def marks(filters: Mapping[str, object]) -> ApiCall[MarkPageJson]:
    """Returns what happened to hosts, masters and the code, newest first."""
    return get("/v1/history/marks", filters)


def counts(since: float | None, until: float | None, bins: int) -> ApiCall[HistoryBinsJson]:
    """Returns the numbers of tasks, slots and hosts in each of `bins` periods."""
    return get("/v1/history", {"since": since, "until": until, "bins": bins})


def cluster_at(at: float, host: str | None) -> ApiCall[MomentJson]:
    """Returns the leader, the hosts and the running tasks at a time in the past."""
    return get("/v1/history/moment", {"at": at, "host": host})


def accounting_page(filters: Mapping[str, object]) -> ApiCall[AccountingPageJson]:
    """Returns one page of what jobs have used. Its `next` is the filter `before` of the following page."""
    return get("/v1/accounting", filters)
