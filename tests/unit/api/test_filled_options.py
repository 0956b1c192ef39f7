"""Every option of a map either gets the task's values, or refuses replacement strings."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from depalma import items
from depalma.model import Payload
from depalma.model.jobs import OPTIONS, Alternative, Columns, DataVersion, Dependency, EachFile, JobSpec
from depalma.model.submission.cells import options_problem, places_in_options
from tests.unit.api.conftest import Bench

MAP = JobSpec(
    kind="command", argv=("echo", "{x}"), columns=Columns(names=("x",)), arguments=Payload(inline=items.pack([b"a"]))
)
WITH_TEXT = {
    option.field: option for option in reversed(OPTIONS.values()) if option.kind in ("text", "texts", "counts")
}
#: How the fields that are not plain texts, or lists of them, hold what was typed.
SPECIAL = {
    "env": {"A": "a{x}"},
    "resources": {"a{x}": 1},
    "limits": {"a{x}": 1},
    "after": (Dependency(1, files="a{x}"),),
    "data": (DataVersion("set", path="a{x}"),),
    "alternatives": (Alternative(gpu_model="a{x}"),),
    "each_file": EachFile(paths=("a{x}",)),
    "entrypoint": "a{x}",
}
#: The client opens these files or parses these numbers, and fails if braces are in the way.
READ_BY_CLIENT = {"inputs", "stdin", "project", "image", "count"}


@pytest.mark.parametrize("field", sorted(WITH_TEXT.keys() - READ_BY_CLIENT - {"by"}))
def test_each_option_is_filled_or_refused(field: str) -> None:
    value = SPECIAL[field] if field in SPECIAL else {"": "a{x}", (): ("a{x}",)}[WITH_TEXT[field].default]
    spec = msgspec.structs.replace(MAP, **{field: value})
    if field in ("env", "outputs", "reads", "each_file"):
        assert (options_problem(spec), places_in_options(spec)) == ("", ("{x}",))
    else:
        assert "{x} is replaced only in" in options_problem(spec)
        assert not options_problem(msgspec.structs.replace(spec, columns=Columns(names=("x",), literal_braces=True)))


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"checkpoint": "runs/{}"}, "--checkpoint: {} is replaced only in"),
        ({"env": {"A": "{y}"}}, "--env: no column has the name {y}"),
        ({"env": {"A": '{"opt": {}}'}}, "--env: {} is not replaced in a variable"),
        ({"env": {"A": "{x} {1/.}"}}, "'SEED={1/.} program'; with --literal-braces"),
        ({"outputs": ["{2}"]}, "--output: {2}: the input has only 1 column"),
        ({"outputs": ["{#}.txt"]}, "--output: {#} is replaced only in the command"),
        ({"outputs": ["{x}"], "arguments": Payload(inline=items.pack([b"../a"]))}, "--output {x} gives '../a'"),
    ],
)
async def test_every_way_to_submit_refuses(bench: Bench, fields: dict[str, Any], message: str) -> None:
    job, fields = msgspec.to_builtins(MAP), msgspec.to_builtins(fields)
    earlier = (await bench.post("/v1/jobs", job, 201))["id"]
    bodies = {
        "/v1/jobs": job | fields,
        "/v1/trials": job | fields,
        "/v1/graphs": {"jobs": [job | fields | {"name": "step"}]},
        "/v1/schedules": {"name": "a", "cron": "@daily", "job": job | fields},
        f"/v1/jobs/{earlier}/like": {"changes": fields},
    }
    for path, body in bodies.items():
        assert message in (await bench.post(path, body, 400))["detail"], path


async def test_braces_that_are_no_replacement_strings_stay(bench: Bench) -> None:
    env = {"A": '{"a": 1}', "B": "${HOME} [0-9]{4} {a,b}"}
    for job in (msgspec.to_builtins(MAP) | {"env": env}, {"kind": "command", "argv": ["true"], "env": {"A": "{}"}}):
        created = await bench.post("/v1/jobs", job | {"option_places": ["{}"]}, 201)
        assert bench.master.state.jobs[created["id"]].spec.option_places == ()


async def test_a_copy_cannot_drop_the_values_that_its_options_use(bench: Bench) -> None:
    job = msgspec.to_builtins(MAP) | {"outputs": ["{x}"]}
    earlier = (await bench.post("/v1/jobs", job, 201))["id"]
    refusal = await bench.post(f"/v1/jobs/{earlier}/like", {"command_line": "make", "task": 0}, 400)
    assert "--env or --output needs {x}" in refusal["detail"]


@pytest.mark.parametrize(
    ("fields", "again"),
    [({"env": {"A": "{x}"}}, 201), ({"env": {"A": "{}"}}, 400), ({"outputs": ("{}.txt",)}, 201)],
)
async def test_no_copy_fills_what_a_job_of_0_7_has_kept(bench: Bench, fields: dict[str, Any], again: int) -> None:
    stored = bench.submit(**msgspec.structs.asdict(MAP) | fields)

    refusal = await bench.post(f"/v1/jobs/{stored}/like", {}, 400)

    assert "is from before 0.8" in refusal["detail"]
    await bench.post(f"/v1/jobs/{stored}/like", {"changes": fields}, again)
