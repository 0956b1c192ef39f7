"""`CurveArchive`: the thinned curves of ended attempts on one master, which it keeps equal to those of the others."""

from __future__ import annotations

import asyncio
import logging
import time
import zlib
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path

import msgspec
from msgspec import Struct

from depalma.master.jobarchive.database import Connection
from depalma.master.jobarchive.files import ArchiveFile, ArchivePaused
from depalma.master.jobarchive.peers import CURVES_PATH, Peers, ask
from depalma.model import AttemptRef
from depalma.model.output.progress import AttemptCurves, thinned

log = logging.getLogger(__name__)

#: The archive keeps at most so many points of a curve.
ARCHIVED_POINTS = 96
_ANSWER_S = 10.0
#: A master that has not answered is left alone for so long.
_ASK_AGAIN_S = 30.0
#: Rows of one answer to another master, and of one block in a backup.
_ROWS_AT_ONCE = 200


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
    """One connection to the file of curves. Rows are only appended, and deleted oldest first. Synchronous."""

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
        return self._db.execute("SELECT row / ?, sum(stamp) FROM curves GROUP BY 1", (_ROWS_AT_ONCE,)).fetchall()

    def block(self, number: int) -> list[CurveRow]:
        """Returns the rows of a block."""
        return self._page("row >= ? AND row < ?", number * _ROWS_AT_ONCE, (number + 1) * _ROWS_AT_ONCE).rows

    def _page(self, condition: str, *values: int) -> CurvePage:
        """Returns up to _ROWS_AT_ONCE rows that meet an SQL condition, and the cursor at the last of them."""
        sql = f"SELECT row, stamp, job, task, attempt, copied, data FROM curves WHERE {condition} ORDER BY row LIMIT ?"
        found = self._db.execute(sql, (*values, _ROWS_AT_ONCE)).fetchall()
        rows = [CurveRow((job, task, attempt), copied, data) for _, _, job, task, attempt, copied, data in found]
        return CurvePage(rows, Cursor(*found[-1][:2]) if found else Cursor())


class CurveArchive:
    """The archived curves of one master. Its file is created when the first curve arrives.

    Errors of every method but `of` and `close`: ArchivePaused.
    """

    def __init__(self, directory: Path, peers: Peers, wall: Callable[[], float], reserve_bytes: int) -> None:
        self.size_bytes = 0
        # A new file has no cursors, so it is filled from the other masters without further notice.
        self._file = ArchiveFile(directory, CurveDatabase, on_new=lambda: None, reserve_bytes=reserve_bytes)
        self._peers = peers
        self._wall = wall
        self._silent_until_s: dict[str, float] = {}

    async def add(self, curves: Mapping[AttemptRef, AttemptCurves]) -> None:
        """Thins the curves of attempts that have ended, and writes them."""
        at = self._wall()
        rows = (CurveRow(ref, at, _packed(series)) for ref, series in curves.items())
        await self._file.write(lambda database: database.add(rows))

    async def lacking(self, attempts: Collection[AttemptRef]) -> list[AttemptRef]:
        """Returns those of the attempts that were never added."""
        return await self._file.read(lambda database: database.lacking(attempts))

    async def of(self, attempts: Collection[AttemptRef]) -> dict[AttemptRef, AttemptCurves]:
        """Returns the curves of those attempts that can be read here."""
        if attempts and self._file.path.exists():
            with suppress(ArchivePaused):  # It was logged when the pause began.
                return await self._file.read(lambda database: _unpacked(database.data(attempts)))
        return {}

    async def after(self, cursor: Cursor) -> CurvePage:
        """Returns the next rows for another master."""
        if not self._file.path.exists():
            return CurvePage([], Cursor())
        return await self._file.read(lambda database: database.after(cursor))

    async def catch_up(self) -> None:
        """Copies the curves that the other masters have archived since they were last asked. Skips silent masters."""
        for peer in list(self._peers.peers()):
            if time.monotonic() >= self._silent_until_s.get(peer, 0.0):
                await self._catch_up_with(peer)

    async def _catch_up_with(self, peer: str) -> None:
        """Fetches a peer's new rows page by page. A peer that does not answer is left alone for _ASK_AGAIN_S."""
        has_file = self._file.path.exists()
        cursor = await self._file.read(lambda database: database.cursor_of(peer)) if has_file else Cursor()
        while (page := await self._page_of(peer, cursor)) and page.rows:
            cursor = page.cursor
            await self._file.write(partial(CurveDatabase.add, rows=page.rows, source=(peer, cursor)))
        if page is None:
            self._silent_until_s[peer] = time.monotonic() + _ASK_AGAIN_S

    async def _page_of(self, peer: str, cursor: Cursor) -> CurvePage | None:
        """Asks another master for its archived curves after `cursor`; None if it does not answer in time."""
        try:
            async with asyncio.timeout(_ANSWER_S):
                return await ask(self._peers, peer, CURVES_PATH, msgspec.msgpack.encode(cursor), CurvePage)
        except TimeoutError:
            return None

    async def trim(self, copied_before: float, limit_bytes: int) -> None:
        """Deletes the oldest curves, by age and by size."""
        if self._file.path.exists():
            self.size_bytes = await self._file.tidy(lambda database: database.trim(copied_before, limit_bytes))

    async def close(self) -> None:
        await self._file.close()


def _packed(series: AttemptCurves) -> bytes:
    """Thins an attempt's curves and compresses them. An attempt that has reported no values gives no bytes."""
    if not series.curves:
        return b""
    kept = AttemptCurves(has_checkpoint=series.has_checkpoint)
    kept.cpus, kept.memory_bytes = thinned(series.cpus, ARCHIVED_POINTS), thinned(series.memory_bytes, ARCHIVED_POINTS)
    for name in series.curves:
        kept.extend(name, thinned(series.readings(name), ARCHIVED_POINTS))
    return zlib.compress(msgspec.msgpack.encode(kept))


def _unpacked(packed: Mapping[AttemptRef, bytes]) -> dict[AttemptRef, AttemptCurves]:
    """Decodes the stored curves of attempts. Damaged ones are logged and left out."""
    found = {}
    for ref, data in packed.items():
        try:
            found[ref] = msgspec.msgpack.decode(zlib.decompress(data), type=AttemptCurves) if data else AttemptCurves()
        except (zlib.error, msgspec.MsgspecError) as error:
            log.error("the archived curves of task %d.%d, attempt %d, are damaged: %s", *ref, error)
    return found
