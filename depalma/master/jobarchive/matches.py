"""The archived jobs that match a search, sorted like those of the state."""

from __future__ import annotations

from collections.abc import Callable, Container
from functools import partial
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from depalma.master.jobarchive.database import Database
from depalma.master.jobarchive.files import ArchiveFile
from depalma.master.jobarchive.record import BadRecord, Head, Record, read_head
from depalma.master.state.queries.job_matches import NOT_YET, JobSearch, SortKey

#: One search reads so many jobs, in about a second.
MAX_JOBS = 200_000
#: After so many, other requests get to use the archive's thread.
_JOBS_AT_ONCE = 5_000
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


async def archived_matches(wanted: JobSearch, live: Container[int], file: ArchiveFile[Database]) -> ArchivedMatches:
    """Returns the jobs that match and are not `live`. Errors: ArchivePaused."""
    found, ended_since = ArchivedMatches(), wanted.query.ended_since or 0.0
    # These two are tested here, since SQLite might scan the whole archive for them in one query.
    read_by = replace(wanted.query, name=None, ended_since=None)

    def read(before: int, limit: int, database: Database) -> int:
        """Adds some jobs, and returns the id below which to go on; 0 if there are no more."""
        rows = database.submitted(read_by, before=before, limit=limit)
        states = {job: state for job, state, _, ended in rows if job not in live and ended >= ended_since}
        for key in _keys(wanted, list(states), database):
            found.keys.setdefault(states[key[1]], []).append(key)
        if len(rows) < limit:
            found.searched_to = None
            return 0
        oldest, _, found.searched_to, _ = rows[-1]
        return oldest

    before, unread = 2**62, MAX_JOBS
    while before and unread > 0:
        before = await file.read(partial(read, before, min(unread, _JOBS_AT_ONCE)))
        unread -= _JOBS_AT_ONCE
    for keys in found.keys.values():
        keys.sort()
    return found


def _keys(wanted: JobSearch, jobs: list[int], database: Database) -> list[SortKey]:
    """Returns the sort keys of those of the jobs that match the search's words, group and name."""
    if wanted.sort == "id" and not (wanted.words or wanted.group or wanted.query.name):
        return [(0, job) for job in jobs]  # Reading their heads would take several times as long.
    keys, value_of, has_name = [], _SORTS[wanted.sort], wanted.query.name_test()
    for job in database.heads(jobs):
        try:
            head = read_head(job.head)
        except BadRecord:
            continue  # A damaged record is replaced when it is listed or shown.
        if wanted.group not in ("", head.group) or not has_name(job.name):
            continue
        if not wanted.words or wanted.has_words(job.id, job.name, job.user, head.tags, head.command):
            keys.append((value_of(job, head), job.id))
    return keys
