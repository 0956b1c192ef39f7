"""Exports the job archive and the history as bytes for backups, and imports them again. All calls block.

The archive is exported in blocks of job ids. A block's name changes with its contents, so a backup reads only the
blocks that it lacks.
"""

from __future__ import annotations

import sqlite3
import zlib
from collections.abc import Container, Iterable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import msgspec

from depalma.errors import DepalmaError
from depalma.master.history.database import HistoryDatabase
from depalma.master.jobarchive.curves import CurveDatabase, CurveRow
from depalma.master.jobarchive.database import Database, Dropped
from depalma.master.jobarchive.record import Record

_BLOCK_IDS = 2_000


class DatabaseFailed(DepalmaError):
    """A file cannot be read or written; the message names it."""


def export_archive(directory: Path, known: Container[str]) -> Iterator[tuple[str, bytes | None]]:
    """Yields the name and the bytes of each block of the archive.

    The bytes are None if the name is `known`. Errors: DatabaseFailed.
    """
    yield from _export_curves(directory / CurveDatabase.FILE, known)
    path = directory / Database.FILE
    if not _has_tables(path):
        return
    with _errors_of(path), closing(Database(path, read_only=True)) as database:
        for first, count, ends in database.blocks(_BLOCK_IDS):
            if (name := f"{first}-{count}-{ends}") in known:
                yield name, None
            else:
                yield name, _packed(database.records(first, first + _BLOCK_IDS - 1))
        yield "dropped", _packed(database.dropped())


def _export_curves(path: Path, known: Container[str]) -> Iterator[tuple[str, bytes | None]]:
    """Yields the blocks of the database of curves, in the same form as `export_archive`."""
    if not _has_tables(path):
        return
    with _errors_of(path), closing(CurveDatabase(path, read_only=True)) as database:
        for number, stamps in database.blocks():
            name = f"curves-{number}-{stamps}"
            # A block of curves is encoded twice, so that the import can tell it from a list of records by its type.
            yield name, None if name in known else _packed(msgspec.msgpack.encode(database.block(number)))


def _has_tables(path: Path) -> bool:
    """Returns whether a database exists and has tables. A new master creates the file a moment before its tables."""
    if not path.exists():
        return False
    with _errors_of(path), closing(sqlite3.connect(path, timeout=10.0)) as database:
        return database.execute("SELECT 1 FROM sqlite_master").fetchone() is not None


def _import_curves(path: Path, block: bytes) -> None:
    with _errors_of(path), closing(CurveDatabase(path)) as database:
        database.add(msgspec.msgpack.decode(block, type=list[CurveRow]))


def import_archive(directory: Path, blocks: Iterable[bytes]) -> None:
    """Adds blocks to the archive of a master that does not run. Errors: DatabaseFailed."""
    path, decoder = directory / Database.FILE, msgspec.msgpack.Decoder(list[Record] | Dropped | bytes)
    with _errors_of(path), closing(Database(path)) as database:
        for block in blocks:
            found = decoder.decode(zlib.decompress(block))
            if isinstance(found, Dropped):
                database.note_dropped(found)
            elif isinstance(found, bytes):
                _import_curves(directory / CurveDatabase.FILE, found)
            else:
                database.write(found)


def export_history(directory: Path) -> bytes | None:
    """Returns a consistent, compressed copy of the history database, or None if there is none.

    Errors: DatabaseFailed.
    """
    path = directory / HistoryDatabase.FILE
    if not path.exists():
        return None
    with _errors_of(path), closing(sqlite3.connect(path)) as source, closing(sqlite3.connect(":memory:")) as copy:
        source.backup(copy)
        return zlib.compress(copy.serialize(), 1)


def import_history(directory: Path, data: bytes) -> None:
    """Writes an exported history into the directory of a stopped master, unless that has a history already.

    Errors: OSError.
    """
    path = directory / HistoryDatabase.FILE
    if not path.exists():
        path.write_bytes(zlib.decompress(data))


def _packed(value: list[Record] | Dropped | bytes) -> bytes:
    return zlib.compress(msgspec.msgpack.encode(value), 1)


@contextmanager
def _errors_of(path: Path) -> Iterator[None]:
    """Turns errors of SQLite into DatabaseFailed, with the name of the file."""
    try:
        yield
    except sqlite3.Error as error:
        raise DatabaseFailed(f"{path}: {error}") from error
