"""/v1/search/jobs: find, count and sort any number of jobs."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Mapping

from aiohttp import web
from msgspec.structs import replace

from depalma.master.api.context import Api
from depalma.master.api.job_actions import with_actions
from depalma.master.api.problems import bad_field
from depalma.master.api.request_parsing import query_flag, states_of
from depalma.master.api.route import Mode, Permission, Route
from depalma.master.api.routes.job_listing import STATES
from depalma.master.api.views.caches import CACHES
from depalma.master.api.views.parameters import PAGE_QUERY, number_of, page_of, text_of
from depalma.master.api.views.ranking import Ranking
from depalma.master.jobarchive.archive import ArchivePaused
from depalma.master.jobarchive.matches import ArchivedMatches
from depalma.master.state.printable_text import moment
from depalma.master.state.queries.job_matches import SORTS, JobQuery, JobSearch, count_by_state, first_jobs
from depalma.master.state.queries.views import job_view
from depalma.model import JobView
from depalma.model.api.job_views import JobsFound

_ROW_CHARACTERS = 300
FIELDS = frozenset(
    {"q", "state", "user", "tag", "group", "host", "since", "until", "ended_since", "name", "graph", "sort", "archive"}
)


def job_rows(api: Api, ids: Iterable[int]) -> list[JobView]:
    """Returns those of the jobs that are still in the state, with texts that fit a row."""
    jobs = filter(None, map(api.state.jobs.get, ids))
    return [_row(job_view(api.state, job, api.caller.quotes(job))) for job in jobs]


def _row(view: JobView) -> JobView:
    """Returns a job's view with its command and its reason cut to the length of a row in a list."""
    if max(len(view.command), len(view.reason)) <= _ROW_CHARACTERS:
        return view
    command, reason = (
        text[:_ROW_CHARACTERS] + "…" * (len(text) > _ROW_CHARACTERS) for text in (view.command, view.reason)
    )
    return replace(view, command=command, reason=reason)


def search_of(api: Api, query: Mapping[str, str]) -> JobSearch:
    """Returns the search that a query describes. Its words match only commands that the caller may read."""
    words, caller = tuple(text_of(query, "q").lower().split()), api.caller
    own = frozenset([caller.name] if caller.is_reader(caller.name) else [])
    since, until, ended_since = (
        number_of(query, field, 0.0) if field in query else None for field in ("since", "until", "ended_since")
    )
    texts = {field: text_of(query, field) or None for field in ("user", "tag", "name", "graph")}
    return JobSearch(
        query=replace(JobQuery(submitted_since=since, submitted_before=until, ended_since=ended_since), **texts),
        words=words,
        group=text_of(query, "group"),
        host=text_of(query, "host"),
        sort=field if (field := query.get("sort", "").removeprefix("-")) in SORTS else "id",
        commands_of=own if words and not caller.reads_all else None,
    )


async def search(api: Api, request: web.Request) -> web.StreamResponse:
    """Returns a page of the jobs that match, and how many do.

    `q` keeps the jobs with all its words in their id, name, user, tags or command, and `host` those with tasks there
    now. `since` and `until` limit the time of submission. `archive=1` adds the newest 200,000 archived jobs that fit
    period, user and tag. `sort` is `id`, `name`, `user`, `state`, `priority`, `tasks`, `started`, `finished` or a
    reported value; a minus before it reverses the order.
    """
    wanted, states, page = search_of(api, request.query), states_of(request.query, STATES), page_of(request)
    sort = text_of(request.query, "sort", is_name=False) if "sort" in request.query else "-id"
    newest, caches, archive = api.state.next_job - 1, request.app[CACHES], api.services.archive
    older, notes = ArchivedMatches(), []
    if query_flag(request, "archive") and not wanted.host:
        with contextlib.suppress(ArchivePaused):  # the notes report it
            older = await caches.archived(api.state, archive, wanted)
        notes = archive.lacks(wanted.query.submitted_since or wanted.query.ended_since or None)
        if older.searched_to is not None:
            notes.append(f"archived jobs from before {moment(older.searched_to)} were not searched; give `until`")
    keys = [*(await caches.matches(api.state, wanted)).keys.items(), *older.keys.items()]
    counts = count_by_state(keys)
    total = sum(count for state, count in counts.items() if not states or state in states)
    if sort.removeprefix("-") in SORTS:
        ids, best = first_jobs(keys, states, page.stop, descending=sort.startswith("-"))[page], []
    else:
        matching = [job for state, jobs in keys if not states or state in states for _, job in jobs]
        ranking = await _by_reported_value(api, matching, sort, page)
        best, total = await ranking.rows(), ranking.total
        ids = [task.job for task in best]
    rows = {view.id: view for view in job_rows(api, ids)}
    with contextlib.suppress(ArchivePaused):
        rows |= {view.id: _row(view) for view in await archive.views_of([job for job in ids if job not in rows])}
    found = await with_actions(api, [rows[job] for job in ids if job in rows])
    return api.reply(request, JobsFound(total, page.start, counts, newest, found, notes, best))


async def _by_reported_value(api: Api, jobs: list[int], sort: str, page: slice) -> Ranking:
    """Ranks the jobs that have reported a value by their best tasks. Errors: Problem bad_field if none has."""
    ranking = Ranking(api, sort, page, one_per_job=True)
    await ranking.read(jobs)
    if not ranking.total:
        raise bad_field("sort", sort, f"{', '.join(SORTS)}, or {ranking.choices()}")
    return ranking


ROUTES = (
    Route("GET", "/v1/search/jobs", Permission.VIEW, search, Mode.READ, "Find, count and sort jobs",
          query=PAGE_QUERY | FIELDS, returns=JobsFound),
)  # fmt: skip
