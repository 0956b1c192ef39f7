"""Only calls of a running program can have `durable=False`."""

from __future__ import annotations

import asyncio

import pytest

from depalma.client.submission import specs
from depalma.errors import Rejected
from tests.unit.api.test_copies import lab
from tests.unit.api.test_option_paths import Lab

__all__ = ["lab"]
WHERE = r"only for the calls of a running Python program, in executor\(\) and map\(\)"


async def test_no_job_in_the_log_can_have_it(lab: Lab) -> None:
    spec = {"kind": "function", "function": "m:f", "durable": False}
    for path, body in {"/v1/jobs": spec, "/v1/graphs": {"jobs": [spec]}}.items():
        with pytest.raises(Rejected, match=WHERE):
            await asyncio.to_thread(lab.client.post, path, body)


def test_the_client_refuses_it_where_it_builds_a_spec() -> None:
    assert "durable" not in specs.function_fields({"durable": True})
    with pytest.raises(ValueError, match=WHERE):
        specs.function_fields({"durable": False})
    with pytest.raises(TypeError, match=WHERE):
        specs.fields({"durable": False})
