"""What the tables find is what a plain look at every job finds, whichever index is taken."""

from __future__ import annotations

import itertools
import random
from collections.abc import Iterator
from fnmatch import fnmatchcase
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from depalma.master.jobarchive import database as tables
from depalma.master.jobarchive.database import Database, Dropped
from depalma.master.jobarchive.ranges import count, shown, without
from depalma.master.jobarchive.record import Head, Record
from depalma.master.state.queries.job_matches import JobQuery

STATES = ("succeeded", "failed", "cancelled")
NAMES = ("train-1", "train-2", "build", "a[1]", "*", "", "é-x", "Train-1")
TAGS = ("a", "b", "line\nbreak")


def record(job: int, rng: random.Random, *, finished: float | None = None) -> Record:
    state, tags = rng.choice(STATES), tuple(sorted(set(rng.choices(TAGS, k=rng.randrange(3)))))
    head = Head("command", 0, tags, "", 0, (1, 0, 0, 0, 0), 0, "", "true", 1.0, 0, 0, ())
    ended = rng.uniform(100, 1000) if finished is None else finished
    return Record(
        job, rng.choice(NAMES), rng.choice(["ann", "bob"]), state, ended - 10, ended - 5, ended, 1, tags,
        msgspec.msgpack.encode(head), b"x" * 50,
    )  # fmt: skip


@pytest.fixture
def database(tmp_path: Path) -> Iterator[Database]:
    made = Database(tmp_path / "jobs.sqlite")
    yield made
    made.close()


def wanted(rng: random.Random) -> JobQuery:
    def perhaps(value: object) -> object:
        return value if rng.random() < 0.4 else None

    patterns = (*NAMES, "train-*", "t*1", "*", "?rain-[12]", "[!t]*", "*-*", "nothing", "a[[]1]", "train-[!1]")
    return JobQuery(
        states=frozenset(rng.sample(STATES, 2)) if rng.random() < 0.4 else frozenset(),
        tag=perhaps(rng.choice(TAGS)),  # type: ignore[arg-type]
        user=perhaps(rng.choice(["ann", "bob", "eve"])),  # type: ignore[arg-type]
        name=perhaps(rng.choice(patterns)),  # type: ignore[arg-type]
        ended_since=perhaps(rng.uniform(0, 1100)),  # type: ignore[arg-type]
        ended_before=perhaps(rng.uniform(0, 1100)),  # type: ignore[arg-type]
        submitted_before=perhaps(rng.uniform(0, 1100)),  # type: ignore[arg-type]
    )


def fits(wanted: JobQuery, each: Record) -> bool:
    name = wanted.name
    return (
        (not wanted.states or each.state in wanted.states)
        and (wanted.tag is None or wanted.tag in each.tags)
        and (wanted.user is None or each.user == wanted.user)
        and (name is None or each.name == name or fnmatchcase(each.name, name))
        and (wanted.ended_since is None or each.finished_at >= wanted.ended_since)
        and (wanted.ended_before is None or each.finished_at < wanted.ended_before)
        and (wanted.submitted_before is None or each.submitted_at < wanted.submitted_before)
    )


@pytest.mark.parametrize("last", ["\ud7ff", "\U0010ffff", "\x7f", "z"])
def test_a_name_may_begin_with_any_character(database: Database, last: str) -> None:
    row = msgspec.structs.replace(record(1, random.Random(1)), name=f"a{last}b")
    database.write([row])
    assert [each.id for each in database.search(JobQuery(name=f"a{last}*"), 10, 10).records] == [1]
    assert not database.search(JobQuery(name=f"b{last}*"), 10, 10).records


@pytest.mark.parametrize(("few", "at_once"), [(0, 7), (0, 1000), (20, 25), (10_000, 100_000)])
def test_every_plan_finds_the_same_page_by_page(
    database: Database, monkeypatch: pytest.MonkeyPatch, few: int, at_once: int
) -> None:
    monkeypatch.setattr(tables, "FEW", few)
    monkeypatch.setattr(tables, "IDS_AT_ONCE", at_once)
    rng = random.Random(few + at_once)
    rows = [record(job, rng) for job in sorted(rng.sample(range(1, 300), 120))]
    database.write(rows)
    for _ in range(150):
        asked = wanted(rng)
        found: list[int] = []
        before, calls = 2**53, 0
        while before:
            page = database.search(asked, before, 10)
            assert len(page.records) <= 10
            assert page.looked_to < before
            found += [each.id for each in page.records]
            before, calls = page.looked_to, calls + 1
        assert found == [each.id for each in rows[::-1] if fits(asked, each)], asked
        assert calls <= 2 + 300 // at_once + len(found) // 10


def test_a_record_comes_back_as_it_was_and_is_replaced_by_a_newer_one(database: Database) -> None:
    rng = random.Random(1)
    rows = [record(job, rng) for job in range(1, 30)]
    database.write(rows)
    back = database.records(5, 20)
    assert [each.id for each in back] == list(range(5, 21))
    assert {each.id: set(each.tags) for each in back} == {each.id: set(each.tags) for each in rows[4:20]}
    assert [msgspec.structs.replace(each, tags=()) for each in back] == [
        msgspec.structs.replace(each, tags=()) for each in rows[4:20]
    ]
    newer = record(7, rng, finished=5000.0)
    database.write([newer])
    assert [each.finished_at for each in database.heads([7, 8, 99])] == [5000.0, rows[7].finished_at]
    assert database.count() == 29


def test_a_failed_write_leaves_nothing(database: Database) -> None:
    rng = random.Random(1)

    def rows() -> Iterator[Record]:
        yield record(1, rng)
        raise OSError("no")

    with pytest.raises(OSError, match="no"):
        database.write(rows())
    assert database.count() == 0
    database.write([record(2, rng)])
    assert database.count() == 1


def test_other_jobs_that_ended_at_the_same_time_have_another_checksum(database: Database) -> None:
    rng, seen = random.Random(1), set()
    choices = list(itertools.combinations(range(1, 9), 3))
    for jobs in choices:
        database.write(record(job, rng, finished=5.0) for job in jobs)
        seen.add(database.section_checksums()[0])
        for job in jobs:
            database.remove(job)
    assert len(seen) == len(choices)
    assert database.section_checksums() == {}


def test_gaps(database: Database) -> None:
    rng = random.Random(1)
    assert database.gaps(1, 9) == [(1, 9)]
    database.write([record(job, rng) for job in (1, 2, 5, 9, 20)])
    assert database.gaps(1, 9) == [(3, 4), (6, 8)]
    assert database.gaps(2, 25) == [(3, 4), (6, 8), (10, 19), (21, 25)]
    assert database.gaps(5, 5) == []


def test_trimming_says_what_went(database: Database) -> None:
    rng = random.Random(1)
    database.write([replace(record(job, rng, finished=float(job)), user="ann") for job in range(1, 11)])
    assert database.dropped() == Dropped()
    assert database.trim(4.0, 2**30, ("days", "bytes"))
    assert not database.trim(4.0, 2**30, ("days", "bytes"))
    assert database.dropped() == Dropped(3, 3.0, "days")
    assert database.trim(4.0, 1, ("days", "bytes"), at_most=2)
    assert database.dropped() == Dropped(4, 4.0, "bytes")
    assert database.gaps(1, 10) == [(1, 4)]
    assert database.search(JobQuery(tag="a"), 5, 10).records == []


def test_the_user_who_takes_the_most_room_loses_first(database: Database) -> None:
    rng = random.Random(1)
    for user, jobs, size_bytes in (("ann", range(1, 201), 100), ("bob", range(201, 301), 20_000)):
        made = (record(job, rng, finished=float(job)) for job in jobs)
        database.write(replace(one, user=user, detail=bytes(size_bytes)) for one in made)
    while database.trim(0.0, 2**20, ("days", "bytes"), at_most=3):
        pass
    ((first, last),) = database.gaps(1, 300)
    assert first == 201
    assert 2**19 < database.used_bytes() <= 2**20
    assert database.dropped() == Dropped(last, float(last), "bytes")


def test_ranges_without_ids() -> None:
    rng = random.Random(3)
    for _ in range(100):
        taken = sorted(rng.sample(range(1, 60), rng.randrange(50)))
        ranges = [(3, 20), (21, 30), (40, 40), (50, 70)]
        left = without(ranges, taken)
        ids = [job for first, last in left for job in range(first, last + 1)]
        assert ids == [job for first, last in ranges for job in range(first, last + 1) if job not in taken]
        assert count(left) == len(ids)
    assert without([(1, 10**12)], range(5, 10**9)) == [(1, 4), (10**9, 10**12)]
    assert shown([(1, 3), (7, 7)]) == "1-3, 7"
    assert shown([(n, n) for n in range(9)], limit=2) == "0, 1, …"


def test_trimming_gives_all_free_pages_back(database: Database) -> None:
    rng = random.Random(1)
    database.write([record(job, rng, finished=1.0) for job in range(1, 1001)])

    assert database.trim(2.0, 2**30, ("days", "bytes"))

    assert database._db.execute("PRAGMA freelist_count").fetchone() == (0,)
