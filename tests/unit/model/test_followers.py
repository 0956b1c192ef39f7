"""The items of followers, and the partners of items, against plain loops over random sheets."""

from __future__ import annotations

import random

import pytest
from msgspec.structs import replace

from depalma.model.jobs import Columns, JobSpec
from depalma.model.submission.followers import Items, as_follower, items_of_follower, partners
from depalma.model.submission.item_names import default_by, namer
from depalma.model.submission.map_rows import NamedRow
from tests.support.seeds import SEED


def sheet(by: str, names: tuple[str, ...], rows: list[tuple[str, ...]]) -> Items:
    columns = Columns(count=len(rows[0]), names=names, in_rows=True)
    columns, by = replace(columns, has_default_by=not by), by or default_by(columns, rows)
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


@pytest.mark.parametrize(
    ("by", "heading", "message"),
    [
        ("", "sample", "differ in {sample}: '0' has '[AB]' in .*, but '0' has '[AB]' in .*give both a `by`"),
        ("sample", "sample", None),
        ("", "name", "has no {sample}, and .* has no {name}|has no {name}, and .* has no {sample}"),
    ],
)
def test_different_sheets_are_never_paired_by_row_numbers(by: str, heading: str, message: str | None) -> None:
    first = sheet(by, ("no", "sample"), [("0", "A"), ("1", "B")])
    second = sheet("", ("no", heading, "depth"), [("0", "B", "20"), ("1", "A", "10")])

    for own, other in ((first, second), (second, first), (follower(first), second), (second, follower(first))):
        with pytest.raises(ValueError, match=message or "give both a `by`"):
            pairs(own, other)


def test_steps_over_one_sheet_need_no_by() -> None:
    names, rows = ("sample", "reads", "site"), [("A", "/raw/a", "x"), ("B", "../b", "x")]
    plain = sheet("", names, rows)
    sent = sheet("", names, [("B", "b", "x"), ("A", "raw/a", "x")])
    seeds = sheet("", (*names, "seed"), [(*row, seed) for row in rows for seed in "12"])

    assert pairs(plain, sent) == pairs(follower(sent), plain) == {("A", "A"), ("B", "B")}
    assert pairs(seeds, plain) == {("A_1", "A"), ("A_2", "A"), ("B_1", "B"), ("B_2", "B")}
    assert pairs(follower(plain, "site"), plain) == {("x", "A"), ("x", "B")}


def test_a_column_that_an_earlier_step_has_lost_is_refused_with_its_group() -> None:
    samples = follower(sheet("", ("sample", "lane"), [("a", "1"), ("b", "1"), ("b", "2")]), "sample")

    with pytest.raises(ValueError, match="in the groups of it: 'b_1' has '1' and 'b_2' has '2'"):
        follower(follower(samples), "lane")


def test_the_name_of_a_file_is_not_made_twice() -> None:
    files = sheet("{/.}", (), [("in/a.1.fq",), ("in/a.2.fq",)])
    others = sheet("{.}", (), [("a.2.bam",), ("a.1.bam",)])

    assert pairs(follower(files), files) == pairs(others, files) == {("a.1", "a.1"), ("a.2", "a.2")}
    assert pairs(follower(files, "{.}"), others) == {("a", "a.1"), ("a", "a.2")}


@pytest.mark.parametrize(
    ("by", "one", "other"),
    [("sample", ("WT/KO", "1"), ("WT_KO", "1")), ("{sample}_{lane}", ("a_b", "c"), ("a", "b_c"))],
)
def test_other_values_that_give_the_same_name_are_no_partners(by, one, other) -> None:
    with pytest.raises(ValueError, match=r"partners differ in \{sample}"):
        pairs(sheet(by, ("sample", "lane"), [one]), sheet(by, ("sample", "lane"), [other]))
