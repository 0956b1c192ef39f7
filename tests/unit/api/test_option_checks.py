"""The API checks the options that the state takes as they are, and the variables that were options once."""

from __future__ import annotations

from typing import Any

import pytest

from tests.unit.api.conftest import Bench

JOB = {"kind": "command", "argv": ["true"]}


@pytest.mark.parametrize(
    ("fields", "named"),
    [
        ({"env": {"DEPALMA_MAIL_TYPE": "end"}}, "mail_type"),
        ({"env": {"DEPALMA_MAIL_USER": "ann"}}, "mail_user"),
        ({"env": {"DEPALMA_KEEP_STATE": "1"}}, "keep_state"),
        ({"env": {"DEPALMA_LOG_LEVELS": "root=20"}}, "log_levels"),
        ({"mail_type": ["ende"]}, "mail_type"),
        ({"mail_user": ["ann@lab.example\nBcc: bob@lab.example"]}, "mail_user"),
        ({"log_levels": {"root": 1 << 64}}, "log_levels"),
        ({"keep_state": "x" * 200_000}, "keep_state"),
        ({"outside_image": {"submit_directory": {"path": "/a\0"}}}, "outside_image"),
    ],
)
async def test_every_way_to_submit_refuses_a_bad_option(bench: Bench, fields: dict[str, Any], named: str) -> None:
    earlier = (await bench.post("/v1/jobs", JOB, 201))["id"]
    bodies = {
        "/v1/jobs": JOB | fields,
        "/v1/trials": JOB | fields,
        "/v1/schedules": {"name": "a", "cron": "@daily", "job": JOB | fields},
        f"/v1/jobs/{earlier}/like": {"changes": fields},
    }
    for path, body in bodies.items():
        refusal = await bench.post(path, body, 400)
        assert refusal["code"] == "bad_field"
        assert named in refusal["detail"]


async def test_the_variables_of_a_submitting_task_are_no_options(bench: Bench) -> None:
    env = {"DEPALMA_PARENT": "1.0.1.7", "DEPALMA_HOST_CWD": "/a", "A": "b"}
    spec = bench.master.state.jobs[(await bench.post("/v1/jobs", JOB | {"env": env}, 201))["id"]].spec
    assert (spec.env, spec.parent, spec.host_cwd) == ({"A": "b"}, None, None)


async def test_a_copy_keeps_its_mail_but_not_its_parent_or_its_workers(bench: Bench) -> None:
    parent = {"job": 1, "task": 0, "attempt": 1, "fence": 7}
    job = {"kind": "function", "function": "m:f", "mail_type": ["end"], "parent": parent, "private_workers": "abc"}
    earlier = (await bench.post("/v1/jobs", job, 201))["id"]
    copy = bench.master.state.jobs[(await bench.post(f"/v1/jobs/{earlier}/like", {}, 201))["id"]].spec
    assert (copy.mail_type, copy.parent) == (("end",), None)
    assert copy.private_workers not in ("", "abc")
