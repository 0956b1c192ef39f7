"""The names of items."""

from __future__ import annotations

import random
import re

import pytest

from depalma.model.jobs import Columns, EachFile, JobSpec
from depalma.model.submission.item_names import (
    default_by,
    groups_of,
    has_names,
    mixed_problem,
    name_of,
    namer,
)
from depalma.model.submission.map_rows import Row, argument_of
from tests.support.seeds import SEED

SHEET = Columns(count=3, names=("sample", "lane", "the file"), in_rows=True)
LANES: list[Row] = [("a", "1", "raw/a1.fq"), ("b", "1", "raw/b1.fq"), ("a", "2", "raw/a2.fq")]


@pytest.mark.parametrize(
    ("by", "name"),
    [("sample", "a"), ("{sample}_{lane}", "a_1"), ("the file", "raw_a1.fq"), ("{the file/.}", "a1"), ("x{2}", "x1")],
)
def test_a_name_is_a_cell_or_a_filled_text(by: str, name: str) -> None:
    spec = JobSpec(kind="command", by=by, columns=SHEET)
    assert has_names(spec)
    assert name_of(spec, argument_of(SHEET, LANES[0], 7).encode()) == name


def test_a_job_with_own_files_and_no_by_has_the_directories_of_0_7() -> None:
    spec = JobSpec(kind="command", each_file=EachFile(), columns=SHEET)
    assert name_of(spec, argument_of(SHEET, ("a", "..", "/raw/./a.fq")).encode()) == "a/raw/a.fq"
    assert name_of(JobSpec(kind="command", each_file=EachFile()), b"a\xff") == "a\\xff"
    assert not has_names(JobSpec(kind="command", columns=SHEET))


@pytest.mark.parametrize(
    ("rows", "by"),
    [
        (LANES[:2], "{sample}"),
        (LANES, "{sample}_{lane}"),
        ([("a", "1", "x"), ("a", "1", "y")], "{sample}_{3}"),
        ([LANES[0], LANES[0]], ""),
        ([("a", "b_c", ""), ("a_b", "c", ""), ("a", "d", "")], ""),
        ([("a", "", ""), ("a/b", "", "")], "{sample}"),
        ([("a_b", "", ""), ("a/b", "", "")], ""),
        ([("a" * 256, "", "")], ""),
        ([("", "", "")], ""),
    ],
)
def test_the_default_name_has_the_columns_that_tell_rows_apart(rows: list[Row], by: str) -> None:
    assert default_by(SHEET, rows) == by


def test_a_column_without_a_heading_names_rows_only_if_the_others_cannot() -> None:
    columns = Columns(count=2, names=("", "sample"))
    assert default_by(columns, [("0", "a"), ("1", "b")]) == "{sample}"
    assert default_by(columns, [("0", "a"), ("1", "a")]) == "{sample}_{1}"


def test_default_names_are_distinct_visible_directories() -> None:
    chance = random.Random(SEED)
    for _ in range(500):
        rows = [
            tuple("".join(chance.choices("ab_/.", k=chance.randrange(4))) for _ in range(3))
            for _ in range(chance.randrange(1, 6))
        ]
        if by := default_by(SHEET, rows):
            names = list(map(namer(by, SHEET), rows))
            assert all(re.fullmatch("[^./][^/]*", name) for name in names)
            assert list(groups_of(by, SHEET, rows).members) == names


def test_a_group_knows_the_columns_in_which_its_rows_differ() -> None:
    groups = groups_of("sample", SHEET, LANES)
    assert groups == ({"a": [0, 2], "b": [1]}, {1: (0, 2), 2: (0, 2)})
    assert mixed_problem(groups, SHEET, LANES, 1) == (
        "{lane} has no single value for the task 'a': it is '1' in row 1, and '2' in row 3"
    )


@pytest.mark.parametrize(
    ("by", "cells", "message"),
    [
        ("smaple", "a", "no column has the name 'smaple'; there are 'sample', 'lane'"),
        ("{sample}_{lame}", "a", "no column has the name 'lame'"),
        ("{#}", "a", "no part of an item"),
        ("{4}", "a", "only 3 columns"),
        ("sample", "a,", "row 2 has no value"),
        ("sample", "_a,.a", "two items have the name '_a'"),
        ("sample", "a/b,a_b", "two items have the name 'a_b'"),
    ],
)
def test_unusable_names_are_refused(by: str, cells: str, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        groups_of(by, SHEET, [(cell, "", "") for cell in cells.split(",")])
