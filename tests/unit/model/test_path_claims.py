"""The table of claims on paths is complete and is that of the manual, and submissions are judged by it."""

from __future__ import annotations

from itertools import product
from pathlib import Path

import pytest

from depalma.model.hub import HubPin
from depalma.model.jobs import DataVersion, Dependency, JobSpec, Payload, Project
from depalma.model.path_claims import OPPOSITE, RULES, Kind, Meaning, Position, claims_problem
from depalma.state.handlers.validation import spec_problem

ONCE_IN_A_JOB = (Kind.PROJECT, Kind.HUB_CACHE, Kind.CHECKPOINT)
BLOB = Payload(digest="a" * 64)
RAW = DataVersion("raw")
IN_APP = Project(source=BLOB, directory="app", import_paths=(".depalma-packages/metadata",))


def from_hub(name: str) -> DataVersion:
    return DataVersion(f"hf://{name}", tree=BLOB, hub=HubPin("a" * 40, "b" * 64))


def test_each_pair_of_kinds_has_one_rule_for_each_position() -> None:
    cases_of_rules = [set(product(rule.first, rule.positions, rule.second)) for rule in RULES]
    for first, position, second in product(Kind, Position, Kind):
        both_ways = {(first, position, second), (second, OPPOSITE[position], first)}
        expected = 0 if first is second and first in ONCE_IN_A_JOB else 1
        assert sum(bool(cases & both_ways) for cases in cases_of_rules) == expected, (first, position, second)


def test_only_a_data_set_or_a_checkpoint_leads_to_a_refusal() -> None:
    """`claims_problem` does not look at other jobs."""
    for rule in RULES:
        if rule.meaning is Meaning.REFUSED:
            assert all({Kind.DATA_SET, Kind.CHECKPOINT} & set(pair) for pair in product(rule.first, rule.second))


def manual_table() -> str:
    rows = []
    for rule in RULES:
        first, second = (", ".join(kind.value for kind in kinds) for kinds in (rule.first, rule.second))
        where = "overlaps" if len(rule.positions) == len(Position) else " or ".join(one.value for one in rule.positions)
        rows.append(f"| {first} | {where} | {second} | {rule.meaning.value} |\n")
    return "".join(rows)


def test_the_manual_has_the_table() -> None:
    assert f"---|\n{manual_table()}\n" in (Path(__file__).parents[3] / "docs/reference/files.md").read_text()


@pytest.mark.parametrize(
    ("fields", "is_refused"),
    [
        ({"data": (RAW,), "checkpoint": "raw"}, True),
        ({"data": (RAW,), "checkpoint": "raw/a/b"}, True),
        ({"data": (RAW,), "checkpoint": "raw2"}, False),
        ({"data": (RAW,), "checkpoint": "app/raw", "project": IN_APP}, True),
        ({"data": (RAW,), "checkpoint": "raw", "project": IN_APP}, False),
        ({"data": (RAW,), "checkpoint": "app", "project": IN_APP, "inputs": BLOB}, False),
        ({"data": (RAW,), "after": (Dependency(1, files="raw/more"),)}, True),
        ({"data": (RAW,), "after": (Dependency(1, files="."), Dependency(2, files="."))}, False),
        ({"data": (RAW,), "outputs": ("raw/*", "**")}, False),
        ({"data": (RAW,), "stdout": "./raw/log"}, True),
        ({"data": (RAW,), "stdout": "raw/log", "cwd": "/work"}, False),
        ({"data": (RAW, from_hub("datasets/raw/text"))}, True),
        ({"data": (RAW, from_hub("raw/model"))}, False),
        ({"data": (from_hub("datasets/org/text@a"), from_hub("datasets/org/text@b"))}, False),
        ({"data": (DataVersion("raw", path=".depalma"),), "script": True}, True),
        ({"data": (DataVersion("raw", path=".depalma/hub"), from_hub("org/model"))}, True),
        ({"checkpoint": ".depalma-packages/bin", "project": IN_APP}, True),
        ({"checkpoint": "ckpt", "stderr": "ckpt"}, True),
        ({"checkpoint": "ckpt", "stderr": "ckpt/log", "stdout": "ckpt/log", "outputs": ("ckpt",)}, False),
    ],
)
def test_refusals_leave_the_replay_of_logs_alone(fields: dict[str, object], is_refused: bool) -> None:
    spec = JobSpec(**{"kind": "command", "argv": ("true",)} | fields)

    assert bool(claims_problem(spec)) == is_refused
    assert spec_problem(spec) is None
