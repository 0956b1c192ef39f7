"""The SQLite tables of the cluster's history. Synchronous; one thread at a time may use a connection.

Writing the same rows again, or those of another master, in any order, is harmless.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec
from msgspec import Struct

from depalma.master.jobarchive.database import Connection
from depalma.model.api.cluster_views import Mark

DAY_S = 86_400.0
#: For each length of a sample in seconds, how long such samples are kept at most.
STEPS = {1: 2 * DAY_S, 32: 60 * DAY_S, 1024: 1e12}
MAX_BYTES = 256 * 1024 * 1024

_SUMS = "sum(seconds), sum(running), sum(queued), sum(slots), sum(hosts_up), sum(finished), sum(failed)"
#: Of two samples of one period, the one that covers more seconds wins, so rows can be merged in any order.
_IF_FULLER = """
    ON CONFLICT (step, at) DO UPDATE SET (seconds, running, queued, slots, hosts_up, finished, failed) = (
        excluded.seconds, excluded.running, excluded.queued, excluded.slots, excluded.hosts_up, excluded.finished,
        excluded.failed
    ) WHERE excluded.seconds > seconds
"""
_SAMPLES = f"samples WHERE step IN {tuple(STEPS)} AND"


class HistoryRows(Struct):
    """Rows of the tables, as masters also send them to each other."""

    marks: list[tuple[float, str, str, str]] = []
    hosts: list[tuple[str, float, str, str, int]] = []
    terms: list[tuple[int, str, float, float]] = []
    samples: list[tuple[int, int, int, int, int, int, int, int, int]] = []


class HistoryDatabase(Connection):
    """One connection to the history's file. Errors of every method: sqlite3.Error."""

    FILE = "history.sqlite"
    WHAT = "history of the cluster"
    SYNCHRONOUS = "NORMAL"  # a power cut may take the last minutes, which the other masters have
    TABLES = """
        CREATE TABLE marks (at REAL, kind TEXT, host TEXT, text TEXT, PRIMARY KEY (at, kind, host)) WITHOUT ROWID;
        CREATE INDEX marks_host ON marks (host, at);
        CREATE INDEX marks_kind ON marks (kind, at);
        CREATE TABLE hosts (host TEXT, at REAL, state TEXT, reason TEXT, slots, PRIMARY KEY (host, at)) WITHOUT ROWID;
        CREATE INDEX hosts_at ON hosts (at);
        CREATE TABLE host_names (name TEXT PRIMARY KEY) WITHOUT ROWID;
        CREATE TABLE terms (term INTEGER PRIMARY KEY, leader TEXT, since REAL, last_seen REAL);
        CREATE TABLE samples (
            step INTEGER, at INTEGER, seconds, running, queued, slots, hosts_up, finished, failed,
            PRIMARY KEY (step, at)
        ) WITHOUT ROWID;
    """
    SOURCES = (
        "SELECT at AS place, CAST(at * 1e6 AS INTEGER) AS mark FROM marks",
        "SELECT at AS place, CAST(at * 1e6 AS INTEGER) + 1 AS mark FROM hosts",
        "SELECT last_seen AS place, CAST((since + last_seen) * 1e6 AS INTEGER) AS mark FROM terms",
        *(f"SELECT at AS place, (at * 1025 + seconds) * step AS mark FROM samples WHERE step = {n}" for n in STEPS),
    )
    PIECE, SECTION = 1024, 16_384

    def _open(self, read_only: bool) -> None:
        super()._open(read_only)
        if not read_only:  # Not in TABLES, because a file that exists may lack it.
            self._db.execute("CREATE TABLE IF NOT EXISTS cuts (before REAL NOT NULL)")

    def write(self, rows: HistoryRows) -> None:
        """Merges rows into the tables, and sums fine samples into the coarser ones."""
        self._changing(at for at, *_ in rows.marks)
        self._changing(at for _, at, *_ in rows.hosts)
        self._changing(at for _, at, *_ in rows.samples)
        self._changing(last_seen for *_, last_seen in rows.terms)
        with self._change() as db:
            db.executemany("INSERT OR IGNORE INTO marks VALUES (?, ?, ?, ?)", rows.marks)
            db.executemany("INSERT OR IGNORE INTO hosts VALUES (?, ?, ?, ?, ?)", rows.hosts)
            db.executemany("INSERT OR IGNORE INTO host_names VALUES (?)", [row[:1] for row in rows.hosts])
            db.executemany(
                "INSERT INTO terms VALUES (?, ?, ?, ?) ON CONFLICT (term) DO UPDATE "
                "SET since = min(since, excluded.since), last_seen = max(last_seen, excluded.last_seen)",
                rows.terms,
            )
            db.executemany(f"INSERT INTO samples VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?) {_IF_FULLER}", rows.samples)
            for fine, coarse in zip(STEPS, list(STEPS)[1:], strict=False):
                db.executemany(
                    f"INSERT INTO samples SELECT {coarse}, :at, {_SUMS} FROM samples "
                    f"WHERE step = {fine} AND at >= :at AND at < :at + {coarse} GROUP BY step {_IF_FULLER}",
                    [{"at": at} for at in {row[1] - row[1] % coarse for row in rows.samples}],
                )

    def merge(self, pieces: Sequence[bytes]) -> None:
        """Writes another master's rows, except those of the period that was deleted here for its size."""
        [(cut,)] = self._all("SELECT coalesce(max(before), 0) FROM cuts")
        for piece in pieces:
            start, rows = msgspec.msgpack.decode(piece, type=tuple[int, HistoryRows])
            if start >= cut:
                self.write(rows)

    def trim(self, now: float, keep_s: float) -> None:
        """Deletes rows older than `keep_s`, and the oldest tenth of the period if the file is too large.

        Each host keeps its last row before the cut, which tells its state from then on.
        """
        if self.used_bytes() > MAX_BYTES:
            keep_s = min(keep_s, 0.9 * (now - self.oldest(now)))
            self._db.execute("INSERT INTO cuts VALUES (?)", (now - keep_s,))
        before = {"before": now - keep_s}
        with self._change() as db:
            steps = [(step, now - min(keep_s, most_s)) for step, most_s in STEPS.items()]
            db.executemany("DELETE FROM samples WHERE step = ? AND at < ?", steps)
            db.execute("DELETE FROM marks WHERE at < :before", before)
            db.execute("DELETE FROM terms WHERE last_seen < :before", before)
            newer = "SELECT 1 FROM hosts AS next WHERE next.host = hosts.host AND at > hosts.at AND at < :before"
            db.execute(f"DELETE FROM hosts WHERE at < :before AND EXISTS ({newer})", before)

    def piece(self, number: int) -> bytes:
        """Returns the start of a period and its rows, for another master."""
        start = number * self.PIECE
        sources = ("marks WHERE", "at"), ("hosts WHERE", "at"), ("terms WHERE", "last_seen"), (_SAMPLES, "at")
        marks, hosts, terms, samples = (
            self._all(f"SELECT * FROM {source} {at} >= ? AND {at} < ?", start, start + self.PIECE)
            for source, at in sources
        )
        return msgspec.msgpack.encode((start, HistoryRows(marks, hosts, terms, samples)))

    def oldest(self, now: float) -> float:
        """Returns the earliest moment that is recorded."""
        sql = "SELECT min(at) FROM marks UNION SELECT min(at) + step - 1 FROM samples WHERE step = ?"
        return float(min([now, *(at for (at,) in self._all(sql, max(STEPS)) if at is not None)]))

    def bins(self, since: int, step_s: int, count: int) -> list[list[float | None]]:
        """Returns six columns of `count` bins of time each. A bin without samples is None.

        The columns are the means of running tasks, queued tasks, slots and hosts that are up, and the sums of finished
        and failed tasks. `step_s` must be a power of two, and `since` a multiple of it.
        """
        columns: list[list[float | None]] = [[None] * count for _ in range(6)]
        sql = f"SELECT (at - ?) / ? AS bin, {_SUMS} FROM samples WHERE step = ? AND at >= ? AND at < ? GROUP BY bin"
        step = max(each for each in STEPS if each <= step_s)
        for place, seconds, *sums in self._all(sql, since, step_s, step, since, since + count * step_s):
            for number, total in enumerate(sums):
                columns[number][place] = total if number >= 4 else round(total / seconds, 1)
        return columns

    def peaks(self, since: int, until: float) -> dict[str, float]:
        """Returns the most running tasks, queued tasks and hosts that are up in any sample within a period."""
        names = "running", "queued", "hosts_up"
        highest = ", ".join(f"max(({name} + seconds - 1) / seconds)" for name in names)
        [row] = self._all(f"SELECT {highest} FROM {_SAMPLES} at >= ? AND at + step <= ?", since, until)
        return {name: peak or 0 for name, peak in zip(names, row, strict=True)}

    def marks(
        self, since: float, until: float, limit: int, host: str = "", kind: str = "", without: str = ""
    ) -> list[Mark]:
        """Returns the newest events (marks) of a period, newest first.

        If given, `host` selects one host, `kind` a prefix of the kind, and `without` leaves out one kind.
        """
        where: list[str] = ["at >= ? AND at <= ? AND kind != ?"]
        values: list[object] = [since, until, without]
        if host:
            where.append("host = ?")
            values.append(host)
        if kind:
            where.append("kind >= ? AND kind < ?")
            values += [kind, kind + "~"]
        sql = f"SELECT * FROM marks WHERE {' AND '.join(where)} ORDER BY at DESC LIMIT ?"
        return [Mark(*row) for row in self._all(sql, *values, limit)]

    def terms(self, until: float, limit: int) -> list[tuple[int, str, float, float]]:
        """Returns the latest terms that had begun by then, newest first."""
        return self._all("SELECT * FROM terms WHERE since <= ? ORDER BY term DESC LIMIT ?", until, limit)

    def hosts_at(self, at: float) -> list[tuple[str, str, str, int]]:
        """Returns the name, state, reason and slots that each host had at the moment `at`."""
        sql = """
            SELECT name, state, reason, slots FROM host_names CROSS JOIN hosts
            ON host = name AND at = (SELECT max(at) FROM hosts WHERE host = name AND at <= ?) WHERE state != 'removed'
        """
        return self._all(sql, at)

    def _all(self, sql: str, *values: object) -> list[Any]:
        return self._db.execute(sql, values).fetchall()
