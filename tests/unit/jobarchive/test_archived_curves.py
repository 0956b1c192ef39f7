"""The file of curves: its copies on other masters, its limits and its backup."""

from __future__ import annotations

import time
from contextlib import closing
from functools import partial
from pathlib import Path

from depalma.master.backup.databases import export_archive, import_archive
from depalma.master.jobarchive.curves import CurveArchive, CurveDatabase, CurveRow
from tests.support.other_masters import OtherMasters

ROWS = [CurveRow((1, task, 1), 1.0 + task // 50, bytes(2_000)) for task in range(450)]


def rows_of(database: CurveDatabase) -> list[CurveRow]:
    return sorted((row for number, _ in database.blocks() for row in database.block(number)), key=lambda r: r.attempt)


async def test_masters_get_each_new_curve_once_also_from_a_file_that_was_put_back(tmp_path: Path) -> None:
    for name in ("own", "other"):
        (tmp_path / name).mkdir()
    peers = OtherMasters({"m2": CurveArchive(tmp_path / "other", OtherMasters({}), time.time, 0)})
    own = CurveArchive(tmp_path / "own", peers, time.time, 0)
    assert await own.compare()
    assert not list(tmp_path.glob("*/*")), "there is no file until there is a curve"
    for rows in (ROWS[200:300], ROWS[300:]):
        await peers.stores["m2"]._file.write(partial(CurveDatabase.add, rows=rows))
        assert await own.compare()
    await peers.stores["m2"].close()
    (tmp_path / "other" / CurveDatabase.FILE).unlink()
    with closing(CurveDatabase(tmp_path / "other" / CurveDatabase.FILE)) as database:
        database.add(ROWS[:250])
    peers.stores = {"m2": CurveArchive(tmp_path / "other", OtherMasters({}), time.time, 0)}
    assert await own.compare()
    found = await own._file.read(rows_of)
    await own.close()
    await peers.stores["m2"].close()
    assert found == ROWS
    assert [each.pieces for each in peers.asked if each.pieces] == [(5, 6), (7, 8, 9), (1, 2, 3, 4)]


def test_a_backup_has_all_curves(tmp_path: Path) -> None:
    with closing(CurveDatabase(tmp_path / CurveDatabase.FILE)) as database:
        database.add(ROWS[:-1])
        earlier = dict(export_archive(tmp_path, ()))
        database.add(ROWS)
    later = dict(export_archive(tmp_path, earlier))
    assert sum(data is not None for data in later.values()) == 1
    (tmp_path / "new").mkdir()
    import_archive(tmp_path / "new", [data or earlier[name] for name, data in later.items()])
    with closing(CurveDatabase(tmp_path / "new" / CurveDatabase.FILE)) as restored:
        assert rows_of(restored) == ROWS


def test_the_oldest_curves_make_room_and_do_not_come_back(tmp_path: Path) -> None:
    with closing(CurveDatabase(tmp_path / CurveDatabase.FILE)) as database:
        database.add(ROWS)
        database.trim(2.5, 10**9)
        assert rows_of(database) == ROWS[100:]
        assert database.trim(0, 300_000) <= 300_000
        database.add(ROWS)
        assert rows_of(database) == ROWS[-100:]
