"""The file of curves: its cursor, its limits and its backup."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

from depalma.master.backup.databases import export_archive, import_archive
from depalma.master.jobarchive.curves import Cursor, CurveDatabase, CurveRow

ROWS = [CurveRow((1, task, 1), 1.0 + task // 50, bytes(2_000)) for task in range(450)]


def rows_after(database: CurveDatabase, cursor: Cursor) -> list[CurveRow]:
    page = database.after(cursor)
    return page.rows and page.rows + rows_after(database, page.cursor)


def test_a_backup_has_all_curves_and_a_restored_file_is_read_from_its_start(tmp_path: Path) -> None:
    with closing(CurveDatabase(tmp_path / CurveDatabase.FILE)) as database:
        database.add(ROWS[:-1])
        earlier = dict(export_archive(tmp_path, ()))
        database.add(ROWS)
        cursor = database.after(Cursor()).cursor
    later = dict(export_archive(tmp_path, earlier))
    assert sum(data is not None for data in later.values()) == 1
    (tmp_path / "new").mkdir()
    import_archive(tmp_path / "new", [data or earlier[name] for name, data in later.items()])
    with closing(CurveDatabase(tmp_path / "new" / CurveDatabase.FILE)) as restored:
        assert rows_after(restored, cursor) == ROWS


def test_the_oldest_curves_make_room_and_do_not_come_back(tmp_path: Path) -> None:
    with closing(CurveDatabase(tmp_path / CurveDatabase.FILE)) as database:
        database.add(ROWS)
        database.trim(2.5, 10**9)
        assert rows_after(database, Cursor()) == ROWS[100:]
        assert database.trim(0, 300_000) <= 300_000
        database.add(ROWS)
        assert rows_after(database, Cursor()) == ROWS[-100:]
