"""/v1/history: the cluster's past. Leaders, hosts and counts come from the masters' history; what ran where from the
attempts of the jobs in the state and in the archive."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Generator, Iterator
from math import ceil, log2

from aiohttp import web

from depalma.common.event_loop import in_slices
from depalma.master.api.context import Api, now
from depalma.master.api.problems import Problem, bad_field
from depalma.master.api.request_parsing import query_integer
from depalma.master.api.route import READ_QUERY, Mode, Permission, Route
from depalma.master.api.views.caches import CACHES
from depalma.master.api.views.cluster import by_name
from depalma.master.api.views.parameters import LAST_MOMENT, number_of, text_of
from depalma.master.history.database import STEPS, HistoryDatabase
from depalma.master.jobarchive.archive import ArchivePaused
from depalma.master.state.jobs import Job
from depalma.master.state.printable_text import moment as in_words
from depalma.master.state.queries.job_statistics import ROWS, ran_at
from depalma.model.api.cluster_views import (
    HistoryBins,
    Mark,
    MarkPage,
    MastersHistory,
    Moment,
    PastHost,
    PastJob,
    PastTask,
    Term,
)

_MOST = 200
_CLOCK_SKEW_S = 5.0
_MAX_ARCHIVED_JOBS = 10_000
#: When a period has more marks than are shown, these come first.
_NOTABLE = ("host.lost", "master.lost", "cluster.", "code.added")


async def _read[T](api: Api, work: Callable[[HistoryDatabase], T]) -> T:
    """Runs a query on the history's database. Errors: Problem events_gone if the history is paused."""
    try:
        return await api.services.history.read(work)
    except ArchivePaused as error:
        raise Problem("events_gone", str(error)) from None


def _term_now(api: Api) -> int:
    """Returns the current Raft term; -1 while no leader is known."""
    replica = api.services.replica
    return replica.term if replica.leader_id is not None else -1


def _terms(database: HistoryDatabase, until: float, term_now: int) -> list[Term]:
    """Returns the Raft terms that had begun by `until`, newest first, each with its end and the gap before it."""
    rows = database.terms(until, _MOST + 1)
    terms, replaced_at = [], LAST_MOMENT  # a leader that is cut off learns late that it was replaced
    for place, (term, leader, since, last_seen) in enumerate(rows[:_MOST], 1):
        gap_s = round(max(0.0, since - rows[place][3]), 3) if place < len(rows) else None
        terms.append(Term(term, leader, since, None if term == term_now else min(last_seen, replaced_at), gap_s))
        replaced_at = since
    return terms


def _elections(terms: list[Term], since: float, until: float) -> Iterator[Mark]:
    """Yields a mark (an event on the history's timeline) for each election and loss of a leader in a period."""
    for term in terms:
        if term.until is not None and since <= term.until <= until:
            yield Mark(term.until, "leader.lost", term.leader, f"{term.leader} stopped leading")
        if since <= term.since <= until:
            gap = "" if term.gap_s is None else f", after {term.gap_s:.1f} s without a leader"
            yield Mark(
                term.since, "leader.elected", term.leader, f"{term.leader} was elected for term {term.term}{gap}"
            )


def _newest_first(marks: list[Mark]) -> list[Mark]:
    return sorted(marks, key=lambda mark: -mark.at)


def _finest_step_s(at: float) -> int:
    """Returns the length of the finest samples that are still kept for the moment `at`."""
    return min(step for step, keep_s in STEPS.items() if now() - at < keep_s)


async def bins(api: Api, request: web.Request) -> web.StreamResponse:
    """Shows the counts of tasks and hosts over a period in bins of time, with the period's leaders and events.

    The history is kept for a year or `archive_days`, and up to 256 MiB. Counts are by the second for 2 days, by 32 s
    for 60 days, and then by 1,024 s, so older peaks are lower bounds.
    """
    until = number_of(request.query, "until", now())
    since = number_of(request.query, "since", max(0.0, until - number_of(request.query, "last_s", 3600.0, "seconds")))
    most = query_integer(request, "bins", 300, least=2, most=4_000)
    if since >= until:
        raise bad_field("since", since, "a time before `until`")
    step_s = 1 << ceil(log2(max(_finest_step_s(since), (until - since) / (most - 1))))
    first, term_now, history = int(since // step_s) * step_s, _term_now(api), api.services.history

    def look(database: HistoryDatabase) -> HistoryBins:
        count, oldest = ceil((until - first) / step_s), database.oldest(now())
        running, queued, slots, up, finished, failed = database.bins(first, step_s, count)
        terms = [term for term in _terms(database, until, term_now) if term.until is None or term.until >= since]
        marks = dict.fromkeys(_elections(terms, since, until))
        for kind in (*_NOTABLE, ""):
            marks |= dict.fromkeys(database.marks(since, until, _MOST + 1, kind=kind))
        notes = [f"more happened than the {_MOST} marks shown" * (len(marks) > _MOST), history.problem]
        return HistoryBins(
            oldest=oldest, since=first, step_s=step_s, running=running, queued=queued, slots=slots,
            hosts_up=up, finished=finished, failed=failed, leaders=terms[::-1],
            peaks=database.peaks(first, first + count * step_s), exact_peaks=_finest_step_s(max(first, oldest)) == 1,
            marks=_newest_first(list(marks)[:_MOST])[::-1], notes=list(filter(None, notes)),
        )  # fmt: skip

    return api.reply(request, await _read(api, look))


async def marks(api: Api, request: web.Request) -> web.StreamResponse:
    """Lists what happened to hosts, masters and the code, newest first.

    `kind` is a prefix, such as `host.lost` or `leader.`, and `without` leaves out one kind.
    """
    query, limit, term_now = request.query, query_integer(request, "limit", 50, least=1, most=1_000), _term_now(api)
    since, until = number_of(query, "since", 0.0), number_of(query, "until", LAST_MOMENT)
    host, kind, without = text_of(query, "host"), text_of(query, "kind"), text_of(query, "without")

    def look(database: HistoryDatabase) -> MarkPage:
        elections = _elections(_terms(database, until, term_now), since, until)
        found = [mark for mark in elections if host in ("", mark.host) and mark.kind.startswith(kind)]
        found = [mark for mark in found if mark.kind != without]
        found += database.marks(since, until, limit + 1, host, kind, without)
        return MarkPage(_newest_first(found)[:limit], len(found) > limit)

    return api.reply(request, await _read(api, look))


async def masters(api: Api, request: web.Request) -> web.StreamResponse:
    """Lists the latest terms and snapshots."""
    term_now = _term_now(api)

    def look(database: HistoryDatabase) -> MastersHistory:
        snapshots = database.marks(0.0, LAST_MOMENT, 30, kind="master.snapshot")
        return MastersHistory(_terms(database, LAST_MOMENT, term_now), snapshots)

    return api.reply(request, await _read(api, look))


async def moment(api: Api, request: web.Request) -> web.StreamResponse:
    """Shows the cluster as it was at a moment."""
    at, host = min(now(), number_of(request.query, "at", LAST_MOMENT)), text_of(request.query, "host")
    ran, notes = await _ran(api, request, at)
    if number_of(request.query, "at", at) > at + _CLOCK_SKEW_S:
        notes.append("that moment is still to come; this is the present")
    on_hosts = Counter(task.host for tasks in ran.values() for task in tasks)
    ran = {job: [task for task in tasks if host in ("", task.host)] for job, tasks in ran.items()}
    jobs = [PastJob(job.id, job.spec.name, job.spec.user, len(tasks)) for job, tasks in ran.items() if tasks]
    term_now, step_s = _term_now(api), _finest_step_s(at)

    def look(database: HistoryDatabase) -> Moment:
        terms = _terms(database, at, term_now)
        led = terms[0] if terms and (terms[0].until is None or at <= terms[0].until) else None
        hosts = {row[0]: row for row in database.hosts_at(at)}
        queued = [each for each in database.bins(int(at // step_s - 1) * step_s, step_s, 2)[1] if each is not None]
        if at < (oldest := database.oldest(now())):
            notes.append(f"leaders and hosts are recorded since {in_words(oldest)}")
        return Moment(
            at=at,
            leader=led.leader if led else "",
            term=led.term if led else 0,
            running=on_hosts.total(),
            queued=round(queued[-1]) if queued else None,
            hosts=[PastHost(*hosts[name], on_hosts[name]) for name in by_name(hosts)],
            jobs=sorted(jobs, key=lambda job: (-job.running, job.id))[:100],
            tasks=[task for tasks in ran.values() for task in tasks][:_MOST],
            marks=_newest_first([*_elections(terms, 0.0, at), *database.marks(0.0, at, 10, host)])[:10],
            notes=notes,
        )

    return api.reply(request, await _read(api, look))


async def _ran(api: Api, request: web.Request, at: float) -> tuple[dict[Job, list[PastTask]], list[str]]:
    """Returns the attempts that were running at the moment `at`, by job, and notes on what could not be searched."""
    archive = api.services.archive
    jobs = await in_slices(_unfinished_at(list(api.state.jobs.values()), at))
    try:
        archived = await archive.unfinished_at(at, _MAX_ARCHIVED_JOBS)
        notes = archive.lacks(at) if len(api.state.jobs) < api.state.next_job - 1 else []
    except ArchivePaused as error:
        archived, notes = [], [str(error)]
    if len(archived) == _MAX_ARCHIVED_JOBS:
        notes.append(f"only {_MAX_ARCHIVED_JOBS} archived jobs were looked at")
    slices = {
        job: (await request.app[CACHES].of_job(job)).figures.slices_at(at) if job.done.rows > ROWS else [0]
        for job in {job.id: job for job in (*archived, *jobs)}.values()
    }
    return await in_slices(_attempts(slices, at)), notes


def _unfinished_at(jobs: list[Job], at: float) -> Generator[None, None, list[Job]]:
    """Returns those of the jobs that were unfinished at the moment `at`, and have ever started. Works in slices."""
    found = []
    for first in range(0, len(jobs), ROWS):
        there = (job for job in jobs[first : first + ROWS] if job.submitted_at <= at <= (job.finished_at or at))
        found += [job for job in there if job.started_at is not None or job.histories]
        yield
    return found


def _attempts(slices: dict[Job, list[int]], at: float) -> Generator[None, None, dict[Job, list[PastTask]]]:
    """Returns each job's attempts that ran at the moment `at`, and yields now and then so that other work can run.

    `slices` has, for each job, the first row of each block of its finished tasks that has to be searched.
    """
    found = {}
    for job, firsts in slices.items():
        if tasks := (yield from ran_at(job, at, firsts)):
            found[job] = tasks
    return found


_PERIOD = READ_QUERY | {"since", "until"}

ROUTES = (
    Route("GET", "/v1/history", Permission.VIEW, bins, Mode.READ, "Show a period of the cluster's past in bins",
          query=_PERIOD | {"last_s", "bins"}, returns=HistoryBins),
    Route("GET", "/v1/history/marks", Permission.VIEW, marks, Mode.READ,
          "List what happened to hosts, masters and code", query=_PERIOD | {"host", "kind", "without", "limit"},
          returns=MarkPage),
    Route("GET", "/v1/history/masters", Permission.VIEW, masters, Mode.READ, "List terms, fail-overs and snapshots",
          query=READ_QUERY, returns=MastersHistory),
    Route("GET", "/v1/history/moment", Permission.VIEW, moment, Mode.READ, "Show the cluster as it was at a moment",
          query=READ_QUERY | {"at", "host"}, returns=Moment),
)  # fmt: skip
