"""/v1/jobs and /v1/accounting: live and archived jobs in one list, newest first, page by page.

Live jobs are searched before the archive: a job that is forgotten between the two is then found twice, not missed.
Each request searches a bounded number of jobs, so a page may be short or empty and still name a next one.
"""

from __future__ import annotations

import asyncio
import time
from bisect import bisect_left
from collections.abc import Callable
from typing import get_args

from aiohttp import web

from depalma.master.api.context import Api, now
from depalma.master.api.problems import bad_field
from depalma.master.api.request_parsing import MAX_INTEGER, query_flag, query_integer, query_moment, states_of
from depalma.master.api.route import READ_QUERY, Mode, Permission, Route
from depalma.master.api.schemas import JobList
from depalma.master.jobarchive.archive import ArchivePaused
from depalma.master.jobarchive.usage import host_uses, job_use
from depalma.master.state.jobs import Job
from depalma.master.state.queries.job_matches import JobQuery
from depalma.master.state.queries.views import job_view
from depalma.master.state.steps import Steps
from depalma.model import TaskState
from depalma.model.api.accounting import AccountingPage, JobUse

STATES: tuple[str, ...] = get_args(TaskState)
#: Without `all` or `since`, jobs that ended longer ago are not listed.
RECENT_S = 3600.0
MAX_PAGE = 10_000
MAX_ROWS = 1_000
#: A longer name pattern is compiled in a thread, because the time may be quadratic in its length.
_SHORT_PATTERN = 200


async def jobs(api: Api, request: web.Request) -> web.StreamResponse:
    """Lists jobs, newest first: unfinished ones and those that ended within the hour, or with `all=1` all.

    `state` takes several states with commas, and `name` the wildcards `*`, `?` and `[…]`. `since` keeps the jobs that
    ended then or later or are unfinished, and `until` those submitted before. Pass the answer's `next` as `before`
    until it is null; a page may be empty without being the last.

    `graph` keeps the steps of all graphs of a name, or of the one whose first job has this id.
    """
    limit = query_integer(request, "limit", 100, least=1, most=MAX_PAGE)
    before = query_integer(request, "before", MAX_INTEGER)
    since, until = query_moment(request, "since"), query_moment(request, "until")
    with_archive = query_flag(request, "all") or since is not None
    wanted = _wanted(request, ended_since=since if with_archive else now() - RECENT_S, submitted_before=until)
    live = await live_jobs(api, wanted, before, limit + 1, lambda job: job_view(api.state, job, api.caller.quotes(job)))
    version = api.state.version
    if not with_archive:
        last = live[limit - 1].id if len(live) > limit else None
        return api.reply(
            request, JobList(await api.rows(request, live[:limit]), last is not None, last), version=version
        )
    try:
        archived, looked_to = await api.services.archive.views(wanted, before, min(limit, MAX_ROWS) + 1)
    except ArchivePaused:
        archived, looked_to = [], 0  # the notes report it
    rows, following = _merged(live, archived, looked_to, limit, lambda view: view.id)
    notes = [] if following else api.services.archive.lacks(since)
    rows = await api.rows(request, rows)
    return api.reply(request, JobList(rows, following is not None, following, notes), version=version)


async def accounting(api: Api, request: web.Request) -> web.StreamResponse:
    """Returns what jobs used, newest first: those that ended between `since` and `until`.

    `unfinished=1` adds unfinished ones. Filters and pages are those of `GET /v1/jobs`.
    """
    limit = query_integer(request, "limit", MAX_ROWS, least=1, most=MAX_ROWS)
    before = query_integer(request, "before", MAX_INTEGER)
    since, until = query_moment(request, "since"), query_moment(request, "until")
    unfinished = query_flag(request, "unfinished")
    if unfinished and until is not None:
        raise bad_field("unfinished", "1", "only without `until`, as unfinished jobs have no end")
    if until is not None:
        last = until
    elif unfinished:
        last = None
    else:
        last = 1e12
    wanted = _wanted(request, ended_since=since, ended_before=last)
    live = [await _use(job) for job in await live_jobs(api, wanted, before, limit + 1, lambda job: job)]
    archive = api.services.archive
    try:
        archived, looked_to = await archive.uses(wanted, before, limit + 1)
    except ArchivePaused:
        archived, looked_to = [], 0
    rows, following = _merged(live, archived, looked_to, limit, lambda row: row.job)
    notes = [] if following else archive.lacks(since)
    return api.reply(request, AccountingPage(rows, following, notes, api.services.master_id))


def _merged[T](
    live: list[T], archived: list[T], looked_to: int, limit: int, id_of: Callable[[T], int]
) -> tuple[list[T], int | None]:
    """Merges live and archived rows into a page. Returns it, and the `before` of the next page or None.

    A live job replaces its archived copy. `looked_to` is the lowest id that the archive has searched.
    """
    by_id = {id_of(each): each for each in (*archived, *live)}
    found = [by_id[job] for job in sorted(by_id, reverse=True)]
    # Below these ids there may be more live or archived jobs that were not searched.
    low = max(id_of(live[-1]) if len(live) > limit else 0, looked_to)
    rows = [each for each in found if id_of(each) >= low][:limit]
    if len(rows) == limit and (len(found) > limit or low):
        return rows, id_of(rows[-1])
    return rows, low or None


async def live_jobs[T](api: Api, wanted: JobQuery, before: int, limit: int, show: Callable[[Job], T]) -> list[T]:
    """Returns up to `limit` matching jobs of the state with ids below `before`, newest first, converted by `show`."""
    is_long = len(wanted.name or "") > _SHORT_PATTERN
    fits = await api.in_thread(wanted.predicate) if is_long else wanted.predicate()

    def search() -> Steps[list[T]]:
        jobs, found = api.state.jobs, []
        ids = list(jobs)
        for place in reversed(range(bisect_left(ids, before))):
            job = jobs[ids[place]]
            if fits(job):
                found.append(show(job))
                if len(found) == limit:
                    break
            yield
        return found

    return await api.services.compute(search())


async def _use(job: Job) -> JobUse:
    """Returns the accounting row of a job, computed in slices so that the event loop is not blocked."""
    at = time.time()
    work = host_uses(job, at)
    while True:
        try:
            next(work)
        except StopIteration as done:
            return job_use(job, done.value, at)
        if job.total > 1:
            await asyncio.sleep(0)


def _wanted(request: web.Request, **times: float | None) -> JobQuery:
    """Returns the filter that a request's query describes, with the given bounds of time."""
    query = request.query
    return JobQuery(
        states=states_of(query, STATES),
        tag=query.get("tag"),
        user=query.get("user"),
        name=query.get("name"),
        graph=query.get("graph"),
        parent=None,
        **times,
    )


_FILTERS = frozenset({"state", "tag", "name", "graph", "user", "since", "until", "limit", "before"}) | READ_QUERY
_LIST_QUERY, _USE_QUERY = _FILTERS | {"all"}, _FILTERS | {"unfinished"}

ROUTES = (
    Route("GET", "/v1/jobs", Permission.VIEW, jobs, Mode.READ, "List jobs, newest first", query=_LIST_QUERY,
          returns=JobList),
    Route("GET", "/v1/accounting", Permission.VIEW, accounting, Mode.READ, "Show what jobs used, newest first",
          query=_USE_QUERY, returns=AccountingPage),
)  # fmt: skip
