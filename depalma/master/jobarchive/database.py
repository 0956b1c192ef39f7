"""The SQLite tables of the archive. Synchronous; one thread at a time may use a connection.

Errors are those of sqlite3; `is_damage` distinguishes a damaged file from a full disk or missing permissions.
"""

from __future__ import annotations

import sqlite3
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from math import ceil, inf
from pathlib import Path
from typing import Any

import msgspec
from msgspec import Struct

from depalma.errors import DepalmaError
from depalma.master.jobarchive.record import Record
from depalma.master.jobarchive.replication import Checksums
from depalma.master.jobarchive.search import SqlCondition, any_spelling, conditions
from depalma.master.state.queries.fair_losses import fair_losses
from depalma.master.state.queries.job_matches import JobQuery
from depalma.model.text.names import spellings

#: `PRAGMA user_version`; increased when older releases cannot read what this one writes.
FORMAT = 1
#: A condition that at most this many jobs match is looked up in its index, and the other conditions filter the result.
FEW = 10_000
#: Otherwise one query scans this many ids, from the newest down.
IDS_AT_ONCE = 100_000
_VARIABLES = 500
#: Roughly what a job takes in the file: its record, and its rows in the other tables and the indexes.
_JOB_BYTES = "length(head) + length(detail) + 2 * (length(name) + length(user)) + 100"
#: A file that is too large is cut by this share more. Choosing reads all jobs, and so must serve many deletions.
_CUT_AHEAD = 0.01
#: The sizes are estimates, so the file is measured again after at most this share has gone.
_MOST_CUT = 0.1

_TABLES = """
CREATE TABLE jobs (
    id INTEGER PRIMARY KEY, name TEXT NOT NULL, user TEXT NOT NULL, state TEXT NOT NULL,
    submitted REAL NOT NULL, started REAL, finished REAL NOT NULL, tasks INTEGER NOT NULL
);
CREATE INDEX jobs_name ON jobs (name);
CREATE INDEX jobs_user ON jobs (user);
CREATE INDEX jobs_state ON jobs (state);
CREATE INDEX jobs_finished ON jobs (finished);
CREATE TABLE tags (tag TEXT NOT NULL, job INTEGER NOT NULL, PRIMARY KEY (tag, job)) WITHOUT ROWID;
CREATE INDEX tags_job ON tags (job);
CREATE TABLE records (id INTEGER PRIMARY KEY, head BLOB NOT NULL, detail BLOB NOT NULL);
CREATE TABLE facts (key TEXT PRIMARY KEY, value NOT NULL) WITHOUT ROWID;
"""
_COLUMNS = "jobs.id, name, user, state, submitted, started, finished, tasks, head"
#: Sums the marks of the rows from :first to before :end, for each :width places. Each mark is scrambled first, by two
#: squarings with different primes, since the plain marks of different rows often have the same sum.
_CHECKSUMS = """
    SELECT CAST(place / :width AS INTEGER), sum(y * y % 1000000007) FROM (
        SELECT place, x * x % 998244353 AS y FROM (SELECT place, mark % 1000000007 + 1000000000 AS x FROM ({source}))
    ) WHERE place >= :first AND place < :end GROUP BY 1
"""


class NewerFormat(DepalmaError):
    """The file was written by a newer release."""


class Dropped(Struct, frozen=True):
    """What was deleted by age or size: jobs that ended before `before`, and ids up to `job`, may be missing."""

    job: int = 0
    before: float = 0.0
    why: str = ""


class Page(Struct, frozen=True):
    """Matching jobs, newest first: all that have an id of at least `looked_to` (0: all)."""

    records: list[Record]
    looked_to: int


def is_damage(error: BaseException) -> bool:
    """Returns whether the error means that the file is damaged."""
    name = getattr(error, "sqlite_errorname", "") or ""
    return isinstance(error, sqlite3.DatabaseError) and name.startswith(("SQLITE_CORRUPT", "SQLITE_NOTADB"))


class Connection:
    """One connection to a file in a master's directory. Errors of every method: sqlite3.Error."""

    FILE: str
    WHAT: str  #: for messages
    TABLES: str
    SYNCHRONOUS = "FULL"
    #: For replication.py: queries that give each row's `place`, which has an index, and its `mark`. That is an integer
    #: which differs between rows, and between versions of one row.
    SOURCES: tuple[str, ...]
    PIECE: int  #: the number of places in a piece
    SECTION: int  #: the number of places in a section

    def __init__(self, path: Path, *, read_only: bool = False) -> None:
        """Opens the file, and creates its tables if it is new. Errors: NewerFormat, sqlite3.Error."""
        self.path = path
        self._sections: Checksums = {}
        self._changed_from = 0.0  #: the lowest place whose section's checksum is out of date
        # One thread at a time uses it, but not always the same one.
        self._db = sqlite3.connect(path, timeout=10.0, isolation_level=None, check_same_thread=False)
        try:
            self._open(read_only)
        except BaseException:
            self._db.close()
            raise

    def _open(self, read_only: bool) -> None:
        """Configures the connection, and creates the tables of a new file. Refuses a file in a newer format."""
        run = self._db.execute
        if read_only:
            run("PRAGMA query_only = ON")
            return
        (version,) = run("PRAGMA user_version").fetchone()
        if version > FORMAT:
            raise NewerFormat(f"{self.path} has format {version}; this release writes format {FORMAT}")
        if version == 0:
            run("PRAGMA auto_vacuum = INCREMENTAL")
        run("PRAGMA journal_mode = WAL")
        run(f"PRAGMA synchronous = {self.SYNCHRONOUS}")
        run("PRAGMA journal_size_limit = 16777216")
        if version == 0:
            # In one transaction: a partly created file must not be taken for a complete one.
            self._db.executescript(f"BEGIN; {self.TABLES} PRAGMA user_version = {FORMAT}; COMMIT;")

    def close(self) -> None:
        self._db.close()

    @contextmanager
    def _change(self) -> Iterator[sqlite3.Connection]:
        """Runs the block in a write transaction, which is rolled back at any exception."""
        self._db.execute("BEGIN IMMEDIATE")
        try:
            yield self._db
            self._db.execute("COMMIT")
        except BaseException:
            if self._db.in_transaction:
                self._db.execute("ROLLBACK")
            raise

    def used_bytes(self) -> int:
        """Returns the size of the file without its free pages."""
        pages, free, size = (
            self._db.execute(f"PRAGMA {name}").fetchone()[0] for name in ("page_count", "freelist_count", "page_size")
        )
        return int((pages - free) * size)

    def section_checksums(self) -> Checksums:
        """Returns the checksum of each section. Only those from the lowest changed place on are computed anew."""
        if self._changed_from < inf:
            first = int(self._changed_from // self.SECTION)
            sections = {number: checksum for number, checksum in self._sections.items() if number < first}
            while (section := self._next_section(first)) is not None:
                sections |= self._checksums(section, self.SECTION)
                first = section + 1
            self._sections, self._changed_from = sections, inf
        return self._sections

    def piece_checksums(self, section: int) -> Checksums:
        """Returns the checksum of each piece of a section."""
        return self._checksums(section, self.PIECE)

    def _changing(self, places: Iterable[float]) -> None:
        """Notes that rows get written at these places. Deleting old rows need not be noted: no peer has to learn it."""
        self._changed_from = min([self._changed_from, *places])

    def _next_section(self, first: int) -> int | None:
        """Returns the lowest section from `first` on that has rows."""
        queries = (f"SELECT min(place) FROM ({source}) WHERE place >= ?" for source in self.SOURCES)
        places = (self._db.execute(sql, (first * self.SECTION,)).fetchone()[0] for sql in queries)
        return min((int(place // self.SECTION) for place in places if place is not None), default=None)

    def _checksums(self, section: int, width: int) -> Checksums:
        values = {"first": section * self.SECTION, "end": (section + 1) * self.SECTION, "width": width}
        sums: Counter[int] = Counter()
        for source in self.SOURCES:
            sums.update(dict(self._db.execute(_CHECKSUMS.format(source=source), values)))
        return dict(sums)


class Database(Connection):
    """One connection to the archive's file."""

    FILE = "jobs.sqlite"
    WHAT = "archive of finished jobs"
    TABLES = _TABLES
    SOURCES = ("SELECT id AS place, id * 1000003 + CAST(finished * 1000 AS INTEGER) AS mark FROM jobs",)
    PIECE, SECTION = 1, 1024
    _chosen: Sequence[tuple[int, float]] = ()  #: the id and the end time of jobs that are yet to be deleted for size

    # ------------------------------------------------------------ writing

    def write(self, records: Iterable[Record]) -> None:
        """Writes records durably; replaces existing ones."""
        rows = list(records)
        self._changing(row.id for row in rows)
        columns = [
            (row.id, row.name, row.user, row.state, row.submitted_at, row.started_at, row.finished_at, row.tasks)
            for row in rows
        ]
        with self._change() as db:
            db.executemany("DELETE FROM tags WHERE job = ?", [(row.id,) for row in rows])
            db.executemany("INSERT OR REPLACE INTO jobs VALUES (?, ?, ?, ?, ?, ?, ?, ?)", columns)
            db.executemany(
                "INSERT OR IGNORE INTO tags VALUES (?, ?)", [(tag, row.id) for row in rows for tag in row.tags]
            )
            db.executemany("INSERT OR REPLACE INTO records VALUES (?, ?, ?)", [(r.id, r.head, r.detail) for r in rows])

    def merge(self, pieces: Sequence[bytes]) -> None:
        """Writes another master's records, if their jobs are not here or have ended once more."""
        theirs = [record for piece in pieces for record in msgspec.msgpack.decode(piece, type=list[Record])]
        ends = dict(self._with_ids("SELECT id, finished FROM jobs", [record.id for record in theirs]))
        self.write(record for record in theirs if record.finished_at > ends.get(record.id, -inf))

    def remove(self, job: int) -> None:
        self._changing([job])
        with self._change() as db:
            _remove(db, [job])

    def trim(self, ended_before: float, limit_bytes: int, why: tuple[str, str], at_most: int = 2_000) -> bool:
        """Deletes a batch of jobs that ended before `ended_before`, or else some if the file is too large.

        Returns whether any were deleted, in which case the caller repeats it. `why` has the reasons that are noted, for
        age and for size.
        """
        old = self._oldest(at_most, ended_before)
        reason = why[0]
        if not old:
            chosen = self._chosen or self._beyond(limit_bytes)
            old, self._chosen, reason = list(chosen[:at_most]), chosen[at_most:], why[1]
        if not old:
            return False
        ids = [job for job, _ in old]
        with self._change() as db:
            _remove(db, ids)
            self._note(db, Dropped(max(ids), max(end for _, end in old), reason))
        # As a script, which runs to its end: each step of this pragma frees only one page.
        self._db.executescript("PRAGMA incremental_vacuum(2000)")
        return True

    def _beyond(self, limit_bytes: int) -> list[tuple[int, float]]:
        """Returns the id and the end time of the jobs that must go: the oldest of the user who takes the most room."""
        used_bytes, source = self.used_bytes(), "FROM jobs JOIN records USING (id)"
        if used_bytes <= limit_bytes:
            return []
        held = dict(self._db.execute(f"SELECT user, sum({_JOB_BYTES}) {source} GROUP BY user").fetchall())

        def oldest_first(user: str) -> Iterator[tuple[tuple[int, float], int]]:
            sql = f"SELECT id, finished, {_JOB_BYTES} {source} WHERE user = ? ORDER BY finished"
            with closing(self._db.execute(sql, (user,))) as rows:
                yield from (((job, finished), size_bytes) for job, finished, size_bytes in rows)

        share = min(_MOST_CUT, 1 - limit_bytes / used_bytes + _CUT_AHEAD)
        return list(fair_losses(held, oldest_first, ceil(share * sum(held.values()))))

    def note_dropped(self, dropped: Dropped) -> None:
        """Notes jobs that were too old to be written."""
        with self._change() as db:
            self._note(db, dropped)

    def _note(self, db: sqlite3.Connection, dropped: Dropped) -> None:
        """Merges `dropped` into the stored record of which jobs were deleted."""
        known = self.dropped()
        facts = (
            ("job", max(known.job, dropped.job)),
            ("before", max(known.before, dropped.before)),
            ("why", dropped.why),
        )
        db.executemany("INSERT OR REPLACE INTO facts VALUES (?, ?)", facts)

    def _oldest(self, count: int, ended_before: float) -> list[tuple[int, float]]:
        """Returns the id and the end time of up to `count` jobs that ended before `ended_before`, oldest first."""
        sql = "SELECT id, finished FROM jobs WHERE finished < ? ORDER BY finished LIMIT ?"
        return self._db.execute(sql, (ended_before, count)).fetchall()

    # ------------------------------------------------------------ reading

    def dropped(self) -> Dropped:
        """Returns what was deleted by age or size so far."""
        facts = dict(self._db.execute("SELECT key, value FROM facts").fetchall())
        return Dropped(int(facts.get("job", 0)), float(facts.get("before", 0.0)), str(facts.get("why", "")))

    def count(self) -> int:
        """Returns the number of jobs; scans an index."""
        return int(self._db.execute("SELECT count(*) FROM jobs").fetchone()[0])

    def gaps(self, first: int, last: int) -> list[tuple[int, int]]:
        """Returns the ranges of ids from `first` to `last` that are missing."""
        sql = """
            SELECT before + 1, id - 1 FROM (
                SELECT id, lag(id, 1, :first - 1) OVER (ORDER BY id) AS before
                FROM (SELECT id FROM jobs WHERE id BETWEEN :first AND :last UNION ALL SELECT :last + 1)
            ) WHERE id > before + 1
        """
        return self._db.execute(sql, {"first": first, "last": last}).fetchall()

    def blocks(self, ids: int) -> list[tuple[int, int, int]]:
        """Returns the first id, the number of jobs and a checksum of their end times for each range of `ids` ids.

        Ranges without jobs are left out.
        """
        sql = "SELECT count(*), sum(CAST(finished * 1000 AS INTEGER) % 1000000007) FROM jobs WHERE id >= ? AND id < ?"
        found, end = [], 0
        while (job := self._db.execute("SELECT min(id) FROM jobs WHERE id >= ?", (end,)).fetchone()[0]) is not None:
            end = job - job % ids + ids
            count, ends = self._db.execute(sql, (end - ids, end)).fetchone()
            found.append((end - ids, count, ends))
        return found

    def detail(self, job: int) -> bytes | None:
        """Returns the compressed full record of a job, with all its tasks; None if the job is not in the file."""
        found = self._db.execute("SELECT detail FROM records WHERE id = ?", (job,)).fetchone()
        return None if found is None else bytes(found[0])

    def details(self, jobs: Sequence[int]) -> Iterator[tuple[int, bytes]]:
        """Yields the id and the compressed full record of each of these jobs that is in the file."""
        return self._with_ids("SELECT id, detail FROM records", jobs)

    def records(self, first: int, last: int) -> list[Record]:
        """Returns the complete records of these ids, in ascending order."""
        sql = f"SELECT {_COLUMNS}, detail FROM jobs JOIN records USING (id) WHERE id BETWEEN ? AND ? ORDER BY id"
        found = []
        for row in self._db.execute(sql, (first, last)):
            tags = tuple(tag for (tag,) in self._db.execute("SELECT tag FROM tags WHERE job = ?", (row[0],)))
            found.append(_record(row, tags, row[9]))
        return found

    def piece(self, number: int) -> bytes:
        """Returns the record of a job, for another master."""
        return msgspec.msgpack.encode(self.records(number, number))

    def search(self, wanted: JobQuery, before: int, limit: int) -> Page:
        """Returns up to `limit` matching jobs with ids below `before`, newest first, without their details.

        One call scans a bounded number of jobs; continue with the page's `looked_to` as `before`, unless it is 0.
        """
        sql, values, low = self._query(wanted, before)
        ids = [row[0] for row in self._db.execute(f"{sql} DESC LIMIT ?", (*values, limit))]
        if len(ids) == limit:
            return Page(self.heads(ids), ids[-1])
        return Page(self.heads(ids), low if low > 1 else 0)

    def _query(self, wanted: JobQuery, before: int) -> tuple[str, list[object], int]:
        """Returns the SQL of a search, its values, and the lowest id that it covers.

        A condition that few jobs match is looked up in its index. Otherwise only a window of ids is scanned, so that
        the time of one query is bounded.
        """
        checks = conditions(wanted)
        few = next((check for check in checks if check.index and self._is_few(check.sql, check.values)), None)
        by_tag = wanted.tag is not None and len(spellings(wanted.tag)) == 1 and few is None
        if few is not None:
            source, low = f"jobs INDEXED BY {few.index}", 0
        elif by_tag:
            source = "tags CROSS JOIN jobs NOT INDEXED ON jobs.id = tags.job"
            low = 0 if self._is_few("tag = ?", (wanted.tag,), "tags") else self._window(before)
        else:
            source, low = "jobs NOT INDEXED", self._window(before)
        job = "tags.job" if by_tag else "jobs.id"
        where = [f"{job} < ?", f"{job} >= ?"]
        values: list[object] = [before, low]
        if wanted.tag is not None:
            tag = any_spelling("tag", wanted.tag)
            where.append(tag.sql if by_tag else f"EXISTS (SELECT 1 FROM tags WHERE {tag.sql} AND job = jobs.id)")
            values.extend(tag.values)
        for check in checks:
            where.append(check.sql)
            values += check.values
        return f"SELECT {job} FROM {source} WHERE {' AND '.join(where)} ORDER BY {job}", values, low

    def _window(self, before: int) -> int:
        """Returns the lowest id of the window of IDS_AT_ONCE ids that ends with the newest job below `before`."""
        top = self._db.execute("SELECT max(id) FROM jobs WHERE id < ?", (before,)).fetchone()[0] or 0
        return max(0, int(top) - IDS_AT_ONCE + 1)

    def _is_few(self, sql: str, values: Sequence[object], table: str = "jobs") -> bool:
        """Returns whether at most FEW rows match a condition, without counting further than that."""
        counted = f"SELECT count(*) FROM (SELECT 1 FROM {table} WHERE {sql} LIMIT {FEW + 1})"
        return int(self._db.execute(counted, values).fetchone()[0]) <= FEW

    def unfinished_at(self, at: float, limit: int) -> list[int]:
        """Returns the ids of jobs that may have had a task running at the moment `at`.

        `started` is the start of the first task that was reported, so in a job of several tasks another may have begun
        earlier.
        """
        sql = """
            SELECT id FROM jobs WHERE finished >= :at AND submitted <= :at
            AND (started <= :at OR (tasks > 1 AND started IS NOT NULL)) ORDER BY started LIMIT :limit
        """
        return [job for (job,) in self._db.execute(sql, {"at": at, "limit": limit})]

    def submitted(self, wanted: JobQuery, *, before: int, limit: int) -> list[tuple[int, str, float, float]]:
        """Returns the id, state, submission time and end time of the newest matching jobs with ids below `before`."""
        checks = [SqlCondition("id < ?", (before,)), *conditions(wanted)]
        if wanted.tag is not None:
            tag = any_spelling("tag", wanted.tag)
            checks.append(SqlCondition(f"id IN (SELECT job FROM tags WHERE {tag.sql})", tag.values))
        where, values = " AND ".join(check.sql for check in checks), [one for check in checks for one in check.values]
        sql = f"SELECT id, state, submitted, finished FROM jobs WHERE {where} ORDER BY id DESC LIMIT ?"
        return self._db.execute(sql, (*values, limit)).fetchall()

    def heads(self, ids: Sequence[int]) -> list[Record]:
        """Returns the records of those of the jobs that are in the file, without their details and tags."""
        sql = f"SELECT {_COLUMNS} FROM jobs JOIN records USING (id)"
        found = {row[0]: _record(row, (), b"") for row in self._with_ids(sql, ids)}
        return [found[job] for job in ids if job in found]

    def _with_ids(self, select: str, ids: Sequence[int]) -> Iterator[Any]:
        """Yields the rows of a SELECT for these ids, in several queries, since SQLite limits the variables of one."""
        for start in range(0, len(ids), _VARIABLES):
            some = ids[start : start + _VARIABLES]
            yield from self._db.execute(f"{select} WHERE id IN ({','.join('?' * len(some))})", some)


def _record(row: tuple[Any, ...], tags: tuple[str, ...], detail: bytes) -> Record:
    job, name, user, state, submitted, started, finished, tasks, head = row[:9]
    return Record(job, name, user, state, submitted, started, finished, tasks, tags, head, detail)


def _remove(db: sqlite3.Connection, jobs: Sequence[int]) -> None:
    ids = [(job,) for job in jobs]
    for sql in ("tags WHERE job = ?", "records WHERE id = ?", "jobs WHERE id = ?"):
        db.executemany(f"DELETE FROM {sql}", ids)
