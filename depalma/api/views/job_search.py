"""/v1/search/jobs and /v1/jobs/bulk: find, count and sort any number of jobs, and act on all that were found."""

from __future__ import annotations

import contextlib
import hashlib
from collections.abc import Callable, Generator, Iterable, Mapping
from functools import partial

from aiohttp import web
from msgspec.structs import replace

from depalma.api.context import Api, now
from depalma.api.problems import bad_field
from depalma.api.request_parsing import BodyDecoder, idempotency_key, plain_key, query_flag
from depalma.api.route import Mode, Permission, Route
from depalma.api.routes.job_listing import STATES
from depalma.api.views.caches import CACHES
from depalma.api.views.parameters import PAGE_QUERY, number_of, page_of, sort_of, states_of, text_of
from depalma.api.views.ranking import Ranking
from depalma.errors import Rejected
from depalma.event_loop import in_slices
from depalma.jobarchive.archive import ArchivePaused
from depalma.jobarchive.matches import ArchivedMatches
from depalma.model import JobView
from depalma.model.job_views import BulkAction, BulkOutcome, JobsFound
from depalma.state.commands import (
    AnyLogCommand,
    CancelJobs,
    HoldJobs,
    ReleaseJobs,
    ResumeJobs,
    RetryJobs,
    SuspendJobs,
)
from depalma.state.handlers.job_changes import rerun_problem, was_cancelled
from depalma.state.printable_text import moment
from depalma.state.queries.job_matches import NOT_YET, SORTS, JobSearch, count_by_state, first_jobs
from depalma.state.queries.views import job_view

#: A bulk action takes one log command, of a few ms, for each range of this many job ids.
IDS_AT_ONCE = 1_000
_ROW_CHARACTERS = 300
_FIELDS = frozenset(
    {"q", "state", "user", "tag", "group", "host", "since", "until", "ended_since", "name", "sort", "archive"}
)
_BULK = BodyDecoder(BulkAction)
_COMMANDS: dict[str, Callable[[str, tuple[int, ...], float, str], AnyLogCommand]] = {
    "cancel": CancelJobs, "hold": HoldJobs, "release": ReleaseJobs, "suspend": SuspendJobs, "resume": ResumeJobs,
    "retry": RetryJobs,
}  # fmt: skip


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


def _search_of(api: Api, query: Mapping[str, str]) -> JobSearch:
    """Returns the search that a query describes. Its words match only commands that the caller may read."""
    words, caller = tuple(text_of(query, "q").lower().split()), api.caller
    own = frozenset([caller.name] if caller.is_reader(caller.name) else [])
    return JobSearch(
        words=words,
        user=text_of(query, "user"),
        tag=text_of(query, "tag"),
        group=text_of(query, "group"),
        host=text_of(query, "host"),
        since=number_of(query, "since", 0.0),
        until=number_of(query, "until", NOT_YET),
        ended_since=number_of(query, "ended_since", 0.0),
        name=text_of(query, "name"),
        sort=field if (field := query.get("sort", "").removeprefix("-")) in SORTS else "id",
        commands_of=own if words and not caller.reads_all else None,
    )


async def search(api: Api, request: web.Request) -> web.StreamResponse:
    """Returns a page of the jobs that match, and how many do."""
    wanted, states, page = _search_of(api, request.query), states_of(request.query, STATES), page_of(request)
    sort = text_of(request.query, "sort", is_name=False) if "sort" in request.query else "-id"
    newest, caches, archive = api.state.next_job - 1, request.app[CACHES], api.services.archive
    older, notes = ArchivedMatches(), []
    if query_flag(request, "archive") and not wanted.host:
        with contextlib.suppress(ArchivePaused):  # the notes report it
            older = await caches.archived(api.state, archive, wanted)
        notes = archive.lacks(wanted.since or wanted.ended_since or None)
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
    found = [rows[job] for job in ids if job in rows]
    return api.reply(request, JobsFound(total, page.start, counts, newest, found, notes, best))


async def _by_reported_value(api: Api, jobs: list[int], sort: str, page: slice) -> Ranking:
    """Ranks the jobs that have reported a value by their best tasks. Errors: Problem bad_field if none has."""
    ranking = Ranking(api, sort, page, one_per_job=True)
    await ranking.read(jobs)
    if not ranking.total:
        raise bad_field("sort", sort, f"{', '.join(SORTS)}, or {ranking.choices()}")
    return ranking


async def bulk(api: Api, request: web.Request) -> web.StreamResponse:
    """Acts on all jobs of a search that the caller may control."""
    wanted: BulkAction = await api.parsed(request, _BULK)
    if wrong := wanted.search.keys() - _FIELDS:
        raise bad_field("search", min(wrong), ", ".join(sorted(_FIELDS)))
    # Sorting by a reported value is refused, because that list omits jobs which the action would hit.
    sort_of(wanted.search, SORTS, "-id")
    if len(wanted.by) > 200:
        raise bad_field("by", wanted.by, "up to 200 characters")
    key = hashlib.sha256(plain_key(request).encode()).hexdigest()[:32]
    await api.services.barrier()
    parts, not_allowed = await in_slices(_select(api, wanted))
    changed = 0
    for number, jobs in parts.items():
        # A job's part follows from its id alone, so a repeated request does no part twice, whatever matches by then.
        changed += await _act(api, wanted, idempotency_key(request, f"{key}-{number}"), jobs)
    return api.reply(request, BulkOutcome(sum(map(len, parts.values())) + not_allowed, changed, not_allowed))


def _select(api: Api, wanted: BulkAction) -> Generator[None, None, tuple[dict[int, list[int]], int]]:
    """Returns the matching jobs that the caller may control, by range of ids, and the number of the other matches.

    Jobs after `wanted.newest` are left out, because the user has not seen them in the list.
    """
    conditions, states = _search_of(api, wanted.search), states_of(wanted.search, STATES)
    state, caller, without = api.state, api.caller, set(wanted.without)
    parts: dict[int, list[int]] = {}
    not_allowed = 0
    for job in list(state.jobs.values()):
        if job.id > wanted.newest:
            break
        if job.id not in without and (not states or job.state() in states) and conditions.fits(state, job):
            if caller.may_control(job):
                parts.setdefault(job.id // IDS_AT_ONCE, []).append(job.id)
            else:
                not_allowed += 1
        yield
    return parts, not_allowed


async def _act(api: Api, wanted: BulkAction, request_id: str, jobs: list[int]) -> int:
    """Applies a bulk action to some jobs in one log command, and returns how many of them were changed.

    One unsuitable job makes the state refuse the whole log command. If a job has become unsuitable meanwhile, the log
    command is proposed again without it.
    """
    kind = _COMMANDS[wanted.action]
    if _reruns_cancelled(wanted):
        kind = partial(RetryJobs, cancelled=True)
    while possible := _possible(api, wanted, jobs):
        try:
            applied = await api.execute(kind(request_id, possible, now(), wanted.by))
        except Rejected:
            if possible == _possible(api, wanted, jobs):
                raise
        else:
            assert isinstance(applied.value, tuple | list)
            return len(applied.value)
    return 0


def _reruns_cancelled(wanted: BulkAction) -> bool:
    """Returns whether a bulk retry also runs cancelled jobs again.

    Only a search for the state `cancelled` does that. A retry of all jobs with a tag must not undo cancellations.
    """
    return wanted.action == "retry" and "cancelled" in states_of(wanted.search, STATES)


def _possible(api: Api, wanted: BulkAction, jobs: list[int]) -> tuple[int, ...]:
    """Returns the jobs without those that would make the state refuse the whole log command of a bulk action."""
    known = api.state.jobs
    if _reruns_cancelled(wanted):
        kept = [known[job] for job in jobs if job in known]
        return tuple(job.id for job in kept if not (was_cancelled(job) and rerun_problem(api.state, job)))
    return tuple(job for job in jobs if job in known and not (wanted.action == "retry" and known[job].cancelled))


ROUTES = (
    Route("GET", "/v1/search/jobs", Permission.VIEW, search, Mode.READ, "Find, count and sort jobs",
          query=PAGE_QUERY | _FIELDS, returns=JobsFound),
    Route("POST", "/v1/jobs/bulk", Permission.CONTROL, bulk, Mode.WRITE, "Act on all jobs of a search", body=_BULK,
          returns=BulkOutcome),
)  # fmt: skip
