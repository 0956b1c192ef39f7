"""The SQLite table of archived curves. Rows are only appended, and deleted oldest first. Synchronous."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import Struct

from depalma.jobarchive.database import Connection
from depalma.model import AttemptRef

#: Rows of one answer to another master, and of one block in a backup.
ROWS_AT_ONCE = 200


class CurveRow(Struct, frozen=True, array_like=True, gc=False):
    """The packed curves of an attempt. Empty `data` records that its host had none."""

    attempt: AttemptRef
    copied_at: float
    data: bytes


class Cursor(Struct, frozen=True):
    """The last row that was read of another master. Its random stamp shows whether that is still the same file."""

    row: int = 0
    stamp: int = 0


class CurvePage(Struct, frozen=True):
    """A page of rows, and the cursor for the next page."""

    rows: list[CurveRow]
    cursor: Cursor


class CurveDatabase(Connection):
    """One connection to the file of curves."""

    FILE = "curves.sqlite"
    WHAT = "archive of curves"
    TABLES = """
    CREATE TABLE curves (
        row INTEGER PRIMARY KEY, stamp INTEGER NOT NULL, job INTEGER NOT NULL, task INTEGER NOT NULL,
        attempt INTEGER NOT NULL, copied REAL NOT NULL, data BLOB NOT NULL, UNIQUE (job, task, attempt)
    );
    CREATE INDEX curves_copied ON curves (copied);
    CREATE TABLE cursors (peer TEXT PRIMARY KEY, row INTEGER NOT NULL, stamp INTEGER NOT NULL) WITHOUT ROWID;
    CREATE TABLE trimmed (until REAL NOT NULL);
    INSERT INTO trimmed VALUES (0);
    """

    def add(self, rows: Iterable[CurveRow], source: tuple[str, Cursor] | None = None) -> None:
        """Writes the rows that are new. `source` is the master that they came from, and the cursor to store for it."""
        with self._change() as db:
            # Rows that were deleted here are not taken back, or masters would pass them around for ever.
            (until,) = db.execute("SELECT until FROM trimmed").fetchone()
            values = [(*row.attempt, row.copied_at, row.data) for row in rows if row.copied_at > until]
            db.executemany("INSERT OR IGNORE INTO curves VALUES (NULL, random() >> 32, ?, ?, ?, ?, ?)", values)
            if source is not None:
                peer, cursor = source
                db.execute("INSERT OR REPLACE INTO cursors VALUES (?, ?, ?)", (peer, cursor.row, cursor.stamp))

    def trim(self, copied_before: float, limit_bytes: int) -> int:
        """Deletes rows that are too old, and the oldest while the file exceeds the limit. Returns its size."""
        while (oldest := self._db.execute("SELECT min(copied) FROM curves").fetchone()[0]) is not None:
            if oldest >= copied_before and self.used_bytes() <= limit_bytes:
                break
            with self._change() as db:
                db.execute("DELETE FROM curves WHERE copied <= ?", (max(oldest, copied_before),))
                db.execute("UPDATE trimmed SET until = ?", (oldest,))
            self._db.executescript("PRAGMA incremental_vacuum")
        return self.used_bytes()

    def data(self, attempts: Iterable[AttemptRef]) -> dict[AttemptRef, bytes]:
        """Returns the packed curves of those attempts that have a row."""
        sql = "SELECT data FROM curves WHERE job = ? AND task = ? AND attempt = ?"
        return {ref: data for ref in attempts for (data,) in self._db.execute(sql, ref)}

    def lacking(self, attempts: Iterable[AttemptRef]) -> list[AttemptRef]:
        """Returns those of the attempts that have no row."""
        sql = "SELECT 1 FROM curves WHERE job = ? AND task = ? AND attempt = ?"
        return [ref for ref in attempts if not self._db.execute(sql, ref).fetchall()]

    def cursor_of(self, peer: str) -> Cursor:
        """Returns the cursor up to which another master's rows have been fetched."""
        return Cursor(*self._db.execute("SELECT row, stamp FROM cursors WHERE peer = ?", (peer,)).fetchone() or ())

    def after(self, cursor: Cursor) -> CurvePage:
        """Returns the rows after a cursor.

        A cursor from a file that has since been replaced starts at the beginning.
        """
        known = self._db.execute("SELECT 1 FROM curves WHERE row = ? AND stamp = ?", (cursor.row, cursor.stamp))
        return self._page("row > ?", cursor.row if known.fetchall() else 0)

    def blocks(self) -> list[tuple[int, int]]:
        """Returns the number of each block of rows, and a sum that changes with its contents."""
        return self._db.execute("SELECT row / ?, sum(stamp) FROM curves GROUP BY 1", (ROWS_AT_ONCE,)).fetchall()

    def block(self, number: int) -> list[CurveRow]:
        """Returns the rows of a block."""
        return self._page("row >= ? AND row < ?", number * ROWS_AT_ONCE, (number + 1) * ROWS_AT_ONCE).rows

    def _page(self, condition: str, *values: int) -> CurvePage:
        """Returns up to ROWS_AT_ONCE rows that meet an SQL condition, and the cursor at the last of them."""
        sql = f"SELECT row, stamp, job, task, attempt, copied, data FROM curves WHERE {condition} ORDER BY row LIMIT ?"
        found = self._db.execute(sql, (*values, ROWS_AT_ONCE)).fetchall()
        rows = [CurveRow((job, task, attempt), copied, data) for _, _, job, task, attempt, copied, data in found]
        return CurvePage(rows, Cursor(*found[-1][:2]) if found else Cursor())
