"""`CurveArchive`: the thinned curves of ended attempts on one master, which it keeps equal to those of the others."""

from __future__ import annotations

import logging
import zlib
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec import Struct

from depalma.master.jobarchive.database import Connection
from depalma.master.jobarchive.files import ArchiveFile, ArchivePaused
from depalma.master.jobarchive.peers import Peers
from depalma.master.jobarchive.replication import ReplicatedStore
from depalma.model import AttemptRef
from depalma.model.output.progress import AttemptCurves, thinned

log = logging.getLogger(__name__)

#: The archive keeps at most so many points of a curve.
ARCHIVED_POINTS = 96
#: Rows of one block in a backup.
_BLOCK_ROWS = 200


class CurveRow(Struct, frozen=True, array_like=True, gc=False):
    """The packed curves of an attempt. Empty `data` records that its host had none."""

    attempt: AttemptRef
    copied_at: float
    data: bytes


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
    CREATE TABLE trimmed (until REAL NOT NULL);
    INSERT INTO trimmed VALUES (0);
    """
    SOURCES = ("SELECT copied AS place, CAST(copied * 1e6 AS INTEGER) AS mark FROM curves",)
    PIECE, SECTION = 1, 8192

    def add(self, rows: Sequence[CurveRow]) -> None:
        """Writes the rows that are new."""
        self._changing(row.copied_at for row in rows)
        with self._change() as db:
            # Rows that were deleted here are not taken back, or masters would pass them around for ever.
            (until,) = db.execute("SELECT until FROM trimmed").fetchone()
            values = [(*row.attempt, row.copied_at, row.data) for row in rows if row.copied_at > until]
            db.executemany("INSERT OR IGNORE INTO curves VALUES (NULL, random() >> 32, ?, ?, ?, ?, ?)", values)

    def merge(self, pieces: Sequence[bytes]) -> None:
        """Writes those of another master's rows that are new."""
        self.add([row for piece in pieces for row in msgspec.msgpack.decode(piece, type=list[CurveRow])])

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

    def piece(self, number: int) -> bytes:
        """Returns the rows that were copied within one second, for another master."""
        return msgspec.msgpack.encode(self._rows("copied", number, number + 1))

    def blocks(self) -> list[tuple[int, int]]:
        """Returns the number of each block of rows, and a sum that changes with its contents."""
        return self._db.execute("SELECT row / ?, sum(stamp) FROM curves GROUP BY 1", (_BLOCK_ROWS,)).fetchall()

    def block(self, number: int) -> list[CurveRow]:
        """Returns the rows of a block."""
        return self._rows("row", number * _BLOCK_ROWS, (number + 1) * _BLOCK_ROWS)

    def _rows(self, column: str, first: int, end: int) -> list[CurveRow]:
        sql = f"SELECT job, task, attempt, copied, data FROM curves WHERE {column} >= ? AND {column} < ?"
        return [CurveRow(row[:3], *row[3:]) for row in self._db.execute(sql, (first, end))]


class CurveArchive(ReplicatedStore):
    """The archived curves of one master. Its file is created when the first curve arrives.

    Errors of `add`, `lacking` and `trim`: ArchivePaused.
    """

    NAME = "archive of curves"
    COMPARE_S = 5.0  # Only the leader copies curves from the hosts, which may be gone soon.

    def __init__(self, directory: Path, peers: Peers, wall: Callable[[], float], reserve_bytes: int) -> None:
        self.size_bytes = 0
        self._file = ArchiveFile(directory, CurveDatabase, on_new=self.suspect, reserve_bytes=reserve_bytes)
        super().__init__(self._file, peers)
        self._wall = wall

    async def add(self, curves: Mapping[AttemptRef, AttemptCurves]) -> None:
        """Thins the curves of attempts that have ended, and writes them."""
        at = self._wall()
        rows = (CurveRow(ref, at, _packed(series)) for ref, series in curves.items())
        await self._file.write(lambda database: database.add(list(rows)))

    async def lacking(self, attempts: Collection[AttemptRef]) -> list[AttemptRef]:
        """Returns those of the attempts that were never added."""
        return await self._file.read(lambda database: database.lacking(attempts))

    async def of(self, attempts: Collection[AttemptRef]) -> dict[AttemptRef, AttemptCurves]:
        """Returns the curves of those attempts that can be read here."""
        if attempts and self._file.path.exists():
            with suppress(ArchivePaused):  # It was logged when the pause began.
                return await self._file.read(lambda database: _unpacked(database.data(attempts)))
        return {}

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
