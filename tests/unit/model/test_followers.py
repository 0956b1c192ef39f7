"""The items of followers, and the partners of items, against plain loops over random sheets."""

from __future__ import annotations

import random

import pytest

from depalma.model.jobs import Columns, JobSpec
from depalma.model.submission.followers import Items, as_follower, items_of_follower, partners
from depalma.model.submission.item_names import namer
from depalma.model.submission.map_rows import NamedRow
from tests.support.seeds import SEED


def sheet(by: str, names: tuple[str, ...], rows: list[tuple[str, ...]]) -> Items:
    columns = Columns(count=len(rows[0]), names=names, in_rows=True)
    spec = JobSpec(kind="command", argv=("x",), columns=columns, by=by)
    return Items("the sheet", spec, [NamedRow(row, namer(by, columns)(row)) for row in rows])


def follower(giver: Items, by: str = "") -> Items:
    return items_of_follower("it", as_follower(JobSpec(kind="command", argv=("x",), by=by), giver.spec), giver)


def pairs(own: Items, other: Items) -> set[tuple[str, str]]:
    positions, is_shared = partners(own, other, takes_all=True)
    links = enumerate(positions) if is_shared else ((task, at) for at, task in enumerate(positions))
    return {(own.rows[task].name, other.rows[partner].name) for task, partner in links}


@pytest.mark.parametrize("seed", range(SEED, SEED + 20))
def test_lanes_and_samples_find_each_other_in_any_order(seed: int) -> None:
    rng = random.Random(seed)
    rows = rng.sample([(sample, lane) for sample in ("a", "a_1", "b c", "d") for lane in "123"], rng.randint(1, 12))
    lanes = sheet("{sample}-{lane}", ("sample", "lane"), rows)
    notes = sheet("sample", ("note", "sample"), [("x", sample) for sample in sorted(dict(rows))])
    samples = follower(follower(lanes, "sample"))
    members = {(sample, f"{sample}-{lane}") for sample, lane in rows}

    assert [row.name for row in samples.rows] == list(dict(rows))
    assert pairs(samples, lanes) == pairs(notes, lanes) == members
    assert pairs(samples, notes) == pairs(notes, samples) == {(sample, sample) for sample, _ in rows}
    assert pairs(lanes, samples) == pairs(follower(lanes), notes) == {(lane, sample) for sample, lane in members}


def test_the_name_of_a_file_is_not_made_twice() -> None:
    files = sheet("{/.}", (), [("in/a.1.fq",), ("in/a.2.fq",)])
    others = sheet("{.}", (), [("a.2.bam",), ("a.1.bam",)])

    assert pairs(follower(files), files) == pairs(others, files) == {("a.1", "a.1"), ("a.2", "a.2")}
    assert pairs(follower(files, "{.}"), others) == {("a", "a.1"), ("a", "a.2")}
