"""A task with a name never starts from the checkpoint of a task with another name."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from depalma import items
from depalma.model import Payload
from tests.unit.api.conftest import Bench

SAVES = {"kind": "command", "argv": ["train", "{}"], "checkpoint": "ckpt", "columns": {}}


def over(*names: str, **fields: Any) -> dict[str, Any]:
    packed = Payload(inline=items.pack([name.encode() for name in names]))
    return SAVES | {"arguments": msgspec.to_builtins(packed), "count": len(names), "by": "{}"} | fields


def takes(job: int, **fields: Any) -> dict[str, Any]:
    return {"job": job, "when": "any", "checkpoint": True} | fields


@pytest.mark.parametrize("follows", [False, True])
async def test_other_names_at_equal_indices_are_refused(bench: Bench, follows: bool) -> None:
    first = (await bench.post("/v1/jobs", over("a", "b", "c"), 201))["id"]
    after = [takes(first), *[{"job": first, "each": True}] * follows]

    refusal = await bench.post("/v1/jobs", over("a", "c", "b", after=after), 400)

    assert f"'c' would start from the checkpoint of 'b' in job {first}" in refusal["detail"]
    await bench.post("/v1/jobs", over("a", "b", after=after), 201)


async def test_a_chosen_task_an_only_task_and_arrays_need_no_equal_names(bench: Bench) -> None:
    sources = over("a", "b"), over("a"), SAVES | {"argv": ["train"], "count": 2}
    named, single, array = [(await bench.post("/v1/jobs", source, 201))["id"] for source in sources]

    for dependency in (takes(named, checkpoint_task=1), takes(single), takes(array)):
        await bench.post("/v1/jobs", over("x", "y", after=[dependency]), 201)
    await bench.post("/v1/jobs", sources[2] | {"after": [takes(named)]}, 201)


async def test_groups_are_compared_by_their_own_names(bench: Bench) -> None:
    groups = SAVES | {"name": "groups", "by": "{.}", "after": [{"job": -1, "each": True}]}
    steps = [over("x.1", "y.1", "x.2"), groups]

    refusal = await bench.post("/v1/graphs", {"jobs": [*steps, over("y", "x", after=[takes(-2)])]}, 400)

    assert "'y' would start from the checkpoint of 'x' in groups" in refusal["detail"]
    await bench.post("/v1/graphs", {"jobs": [*steps, over("x", "y", after=[takes(-2)])]}, 201)


async def test_names_that_are_found_later_are_refused(bench: Bench) -> None:
    split = {"kind": "command", "argv": ["split"], "outputs": ["*"]}
    late = SAVES | {"name": "late", "each_file": {"pattern": "*"}, "after": [{"job": -1, "gives_tasks": True}]}

    refusal = await bench.post("/v1/graphs", {"jobs": [split, late, over("a", "b", after=[takes(-2)])]}, 400)

    assert "the items of late are not known yet" in refusal["detail"]


@pytest.mark.parametrize("dependency", [{"when": "any", "checkpoint": True}, {"each": True}])
@pytest.mark.parametrize(
    ("first", "second"),
    [({"by": ""}, {"by": ""}), ({"by": "", "open": True}, {}), ({}, {"by": ""})],
)
async def test_maps_without_names_are_not_paired_by_position(bench: Bench, dependency, first, second) -> None:
    after = [{"job": (await bench.post("/v1/jobs", over("a", "b", **first), 201))["id"]} | dependency]

    refusal = await bench.post("/v1/jobs", over("b", "a", after=after, **second), 400)

    assert "have no names by which to pair them" in refusal["detail"]
    await bench.post("/v1/jobs", over("a", "b", after=after, by=""), 400 if first.get("open") else 201)


async def test_row_numbers_do_not_pair_checkpoints(bench: Bench) -> None:
    columns = {"count": 2, "names": ["id", "sample"], "in_rows": True, "has_default_by": True}
    first = await bench.post("/v1/jobs", over("_1=1 _2=a", "_1=2 _2=b", by="{id}", columns=columns), 201)
    second = over("_1=1 _2=b", "_1=2 _2=a", by="{id}", columns=columns, after=[takes(first["id"])])

    assert "partners differ in {sample}" in (await bench.post("/v1/jobs", second, 400))["detail"]
