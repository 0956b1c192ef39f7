"""Submissions whose paths cannot go together are refused."""

from __future__ import annotations

import pytest

from depalma.master.state.handlers.validation import spec_problem
from depalma.model.data.hub import HubPin
from depalma.model.data.path_claims import claims_problem, replaced_paths
from depalma.model.jobs import DataVersion, Dependency, JobSpec, Payload, Project

BLOB = Payload(digest="a" * 64)
RAW = DataVersion("raw")
IN_APP = Project(source=BLOB, directory="app", import_paths=(".depalma-packages/metadata",))


def test_only_outputs_without_wildcards_replace_directories_and_never_the_tasks_own() -> None:
    outputs = ("a[[]1]/app", "a[[]1]", "a[[]1]/app/shards", "a[[]1]/app/*", "**", "run-[12]", "results")
    spec = JobSpec(kind="command", project=Project(source=BLOB, directory="a[1]/app"), outputs=outputs)

    assert replaced_paths(spec) == ("a[1]/app/shards", "results")


def from_hub(name: str) -> DataVersion:
    return DataVersion(f"hf://{name}", tree=BLOB, hub=HubPin("a" * 40, "b" * 64))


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
        ({"checkpoint": "ckpt", "stderr": "ckpt/log", "stdout": "ckpt/log", "outputs": ("ckpt",)}, False),
    ],
)
def test_refusals_leave_the_replay_of_logs_alone(fields: dict[str, object], is_refused: bool) -> None:
    spec = JobSpec(**{"kind": "command", "argv": ("true",)} | fields)

    assert bool(claims_problem(spec)) == is_refused
    assert spec_problem(spec) is None
