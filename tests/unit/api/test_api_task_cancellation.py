"""Single tasks are cancelled over HTTP."""

from __future__ import annotations

from typing import Any


async def test_the_answer_names_those_that_were_not_over(bench: Any) -> None:
    job = bench.submit(count=3)
    assert await bench.post("/v1/tasks/cancel", {"tasks": [f"{job}.1"], "by": "ann"}) == {"cancelled": [f"{job}.1"]}
    assert await bench.post("/v1/tasks/cancel", {"tasks": [f"{job}.1", f"{job}.2"]}) == {"cancelled": [f"{job}.2"]}
    assert (await bench.get(f"/v1/tasks/{job}.1"))["error"] == "cancelled by ann"


async def test_a_bad_request_cancels_nothing(bench: Any) -> None:
    good = f"{bench.submit()}.0"
    for tasks in ([], [good, "1"], [good, "1.-1"], [good, "1." + "9" * 30], [good, 1.0], [good] * 10_001):
        assert "tasks" in (await bench.post("/v1/tasks/cancel", {"tasks": tasks}, 400))["detail"]
    assert (await bench.post("/v1/tasks/cancel", {"tasks": [good, "1.1"]}, 404))["code"] == "unknown_task"
    assert (await bench.get(f"/v1/tasks/{good}"))["state"] == "queued"
