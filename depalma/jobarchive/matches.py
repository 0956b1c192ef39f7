"""The archived jobs that match a search, sorted like those of the state. Blocking: for the archive's thread."""

from __future__ import annotations

from collections.abc import Callable, Container
from typing import Any

from msgspec import Struct

from depalma.jobarchive.database import Database
from depalma.jobarchive.record import BadRecord, Head, Record, read_head
from depalma.state.queries.job_matches import NOT_YET, JobSearch, SortKey

#: One search reads so many jobs, in about a second.
MAX_JOBS = 200_000
_SORTS: dict[str, Callable[[Record, Head], Any]] = {
    "id": lambda record, head: 0,
    "name": lambda record, head: record.name,
    "user": lambda record, head: record.user,
    "state": lambda record, head: record.state,
    "priority": lambda record, head: head.priority,
    "tasks": lambda record, head: record.tasks,
    "started": lambda record, head: record.started_at or NOT_YET,
    "finished": lambda record, head: record.finished_at,
}


class ArchivedMatches(Struct):
    keys: dict[str, list[SortKey]] = {}  #: by state, sorted
    searched_to: float | None = None  #: jobs that were submitted earlier were not read; None = all were


def archived_matches(wanted: JobSearch, live: Container[int], database: Database) -> ArchivedMatches:
    """Returns the jobs that match and are not `live`. Errors: sqlite3.Error."""
    if wanted.sort == "id" and not (wanted.words or wanted.group or wanted.name):
        return _without_heads(wanted, live, database)
    found, value_of = ArchivedMatches(), _SORTS[wanted.sort]
    for read, job in enumerate(database.submitted(wanted.since, wanted.until, wanted.user, wanted.tag, MAX_JOBS), 1):
        if read == MAX_JOBS:
            found.searched_to = job.submitted_at
        try:
            head = read_head(job.head)
        except BadRecord:
            continue  # replaced when it is listed or shown
        if job.id in live or wanted.group not in ("", head.group):
            continue
        if job.finished_at < wanted.ended_since or not wanted.has_name(job.name):
            continue
        if not wanted.words or wanted.has_words(job.id, job.name, job.user, head.tags, head.command):
            found.keys.setdefault(job.state, []).append((value_of(job, head), job.id))
    for keys in found.keys.values():
        keys.sort()
    return found


def _without_heads(wanted: JobSearch, live: Container[int], database: Database) -> ArchivedMatches:
    found = ArchivedMatches()
    rows = database.submitted_briefly(wanted.since, wanted.until, wanted.user, wanted.tag, MAX_JOBS)
    for read, (job, state, submitted_at, finished_at) in enumerate(rows, 1):
        if read == MAX_JOBS:
            found.searched_to = submitted_at
        if job not in live and finished_at >= wanted.ended_since:
            found.keys.setdefault(state, []).append((0, job))
    for keys in found.keys.values():
        keys.reverse()
    return found
