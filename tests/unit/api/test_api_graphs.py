"""Graphs and dependencies over HTTP."""

from __future__ import annotations

import base64
import io
import tracemalloc
from typing import TYPE_CHECKING, Any

import msgspec
import pytest
from hypothesis import example, given
from hypothesis import settings as settings_of_hypothesis
from hypothesis import strategies as st

from depalma.common.config import Settings
from depalma.master.api.body_entries import MAX_ENTRIES, packed_entries
from depalma.master.state.handlers.validation import MAX_INLINE_BYTES
from depalma.model.jobs import MAX_GRAPH
from depalma.model.submission.sources import MAX_SOURCES

if TYPE_CHECKING:
    from conftest import Bench  # type: ignore[import-not-found]

COMMAND = {"kind": "command", "argv": ["make"]}


async def test_a_graph_is_created_in_one_piece(bench: Bench) -> None:
    jobs = [{**COMMAND, "name": "b", "after": [{"job": -2, "when": "any"}]}, {**COMMAND, "name": "a", "count": 2}]
    headers = {"Idempotency-Key": "k"}
    assert (await bench.post("/v1/graphs", {"jobs": jobs}, 201, headers=headers))["ids"] == [1, 2]
    assert (await bench.post("/v1/graphs", {"jobs": jobs}, 201, headers=headers))["ids"] == [1, 2]
    job = await bench.get("/v1/jobs/1")
    assert (job["state"], job["reason"]) == ("blocked", "waits for job 2 to end")
    assert [row["id"] for row in (await bench.get("/v1/jobs?state=blocked"))["jobs"]] == [1]
    tasks = await bench.get("/v1/jobs/1/tasks?state=blocked")
    assert [task["state"] for task in tasks["tasks"]] == ["blocked"]


async def test_a_cycle_is_named_and_nothing_is_created(bench: Bench) -> None:
    jobs = [
        {**COMMAND, "name": "a", "after": [{"job": -2}]},
        {**COMMAND, "name": "b", "after": [{"job": -1}]},
    ]
    problem = await bench.post("/v1/graphs", {"jobs": jobs}, 400)
    assert problem["detail"].startswith("after: a cycle: a after b after a; allowed: ")
    assert not bench.master.state.jobs
    assert bench.master.state.version == 0, "it went into the log"


async def test_a_cycle_behind_another_dependency_is_refused(bench: Bench) -> None:
    jobs = [
        {**COMMAND, "name": "fetch"},
        {**COMMAND, "name": "fit", "after": [{"job": -1}, {"job": -3}]},
        {**COMMAND, "name": "plot", "after": [{"job": -1}, {"job": -2}]},
    ]
    problem = await bench.post("/v1/graphs", {"jobs": jobs}, 400)
    assert problem["detail"].startswith("after: a cycle: fit after plot after fit; allowed: ")


async def test_bad_members_are_named(bench: Bench) -> None:
    problem = await bench.post("/v1/graphs", {"jobs": [COMMAND, {**COMMAND, "name": "x", "retries": -1}]}, 400)
    assert problem["detail"].startswith("x: retries: -1 given")
    problem = await bench.post("/v1/graphs", {"jobs": [{**COMMAND, "after": [{"job": 4}]}]}, 404)
    assert problem["detail"] == "jobs.0: after: there is no job 4 (or it is no longer kept)"
    problem = await bench.post("/v1/graphs", {"jobs": [{**COMMAND, "after": [{"job": 4, "when": "never"}]}]}, 400)
    assert "jobs.0.after.0.when: 'never' given; allowed: any, fail, ok" in problem["detail"]


async def test_a_job_of_a_graph_takes_as_large_an_input_as_a_job_alone(bench: Bench) -> None:
    job = {**COMMAND, "stdin": {"inline": base64.b64encode(bytes(MAX_INLINE_BYTES + 1)).decode()}}
    await bench.post("/v1/jobs", job, 201)

    await bench.post("/v1/graphs", {"jobs": [job]}, 201)

    alone, in_graph = (bench.master.state.jobs[number].spec.stdin for number in (1, 2))
    assert in_graph == alone
    assert in_graph.size_bytes == MAX_INLINE_BYTES + 1


async def test_a_job_after_another(bench: Bench) -> None:
    await bench.post("/v1/jobs", COMMAND, 201)
    await bench.post("/v1/jobs", {**COMMAND, "after": [{"job": 1, "each": True}]}, 201)
    assert (await bench.get("/v1/tasks/2.0"))["state"] == "blocked"
    await bench.post("/v1/jobs/cancel", {"jobs": [1]})
    job = await bench.get("/v1/jobs/2")
    assert job["state"] == "cancelled"
    assert (await bench.get("/v1/tasks/2.0"))["reason"] == "waited for task 1.0 to succeed; it was cancelled"
    problem = await bench.post("/v1/jobs", {**COMMAND, "after": [{"job": 9}]}, 404)
    assert problem["code"] == "unknown_job"


EACH_FORM = pytest.mark.parametrize("form", ["json", "msgpack"])
WITH_LARGE_BODIES = pytest.mark.parametrize("settings", [Settings()], ids=[""])


async def post_encoded(bench: Bench, path: str, form: str, data: bytes, status: int) -> Any:
    headers = {"Content-Type": f"application/{form}"}
    return await bench.call("POST", path, status, data=io.BytesIO(data), headers=headers)


@EACH_FORM
@WITH_LARGE_BODIES
async def test_too_many_entries_are_refused_by_name_before_they_are_decoded(bench: Bench, form: str) -> None:
    many = [{}] * 1_000_000
    await bench.post("/v1/graphs", {"jobs": [COMMAND]}, 201)  # makes what is made only once
    for path, body, said in (
        ("/v1/graphs", {"jobs": many}, f"allowed: 1 to {MAX_GRAPH} in one graph"),
        ("/v1/graphs", {"jobs": [{}] * (MAX_GRAPH + 1)}, f"allowed: 1 to {MAX_GRAPH} in one graph"),
        ("/v1/graphs", {"jobs": [{}] * MAX_GRAPH}, "jobs.0: object missing required field `kind`"),
        ("/v1/graphs", {"jobs": [COMMAND, COMMAND | {"alternatives": many}]}, f"jobs.1: more than {MAX_ENTRIES}"),
        ("/v1/graphs", {"jobs": [COMMAND | {"alternatives": many[:10_000]}] * 100}, "jobs.0: alternatives"),
        ("/v1/graphs", {"jobs": {"a": many}}, "jobs: expected `array`"),
        ("/v1/jobs", COMMAND | {"alternatives": many}, f"body: more than {MAX_ENTRIES}"),
        ("/v1/jobs", COMMAND | {"sources": many * 2}, f"body: more than {MAX_ENTRIES}"),
        ("/v1/jobs", COMMAND | {"sources": [], "alternatives": many}, f"body: more than {MAX_ENTRIES}"),
        ("/v1/jobs", {"argv": [[[[[[[[[[]]]]]]]]]] * 100_000}, ""),
        ("/v1/users/ann/tokens", {"name": many}, f"body: more than {MAX_ENTRIES}"),
    ):
        data = getattr(msgspec, form).encode(body)
        tracemalloc.start()
        try:
            problem = await post_encoded(bench, path, form, data, 400)
            _, peak_bytes = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        assert said in problem["detail"]
        assert peak_bytes < 5 * len(data) + 3_000_000, said


@EACH_FORM
@WITH_LARGE_BODIES
async def test_a_graph_may_have_more_entries_than_one_job(bench: Bench, form: str) -> None:
    jobs = [COMMAND | {"argv": ["x"] * 1000}] * (MAX_ENTRIES // 1000 + 1)
    created = await post_encoded(bench, "/v1/graphs", form, getattr(msgspec, form).encode({"jobs": jobs}), 201)
    assert len(created["ids"]) == len(jobs)


@EACH_FORM
@WITH_LARGE_BODIES
async def test_a_body_has_room_for_as_many_sources_as_a_map_may_have(bench: Bench, form: str) -> None:
    sources = [[task, 1, [[-1, 1, task]]] for task in range(MAX_SOURCES)]
    problem = await post_encoded(
        bench, "/v1/jobs", form, getattr(msgspec, form).encode(COMMAND | {"sources": sources}), 400
    )
    assert "only for functions" in problem["detail"]  # This refusal saves the time that adding them would take.


def entries_of(value: object) -> int:
    inner = list(value.values()) if isinstance(value, dict) else value if isinstance(value, list) else []
    return len(inner) + sum(map(entries_of, inner))


SIZES = st.sampled_from([0, 1, 2, 4, 8, 15, 16, 31, 32, 255, 256, 65_536])
#: The bytes within texts look like the beginnings of arrays.
SCALARS = st.one_of(
    st.none(), st.booleans(), st.floats(), st.integers(-(2**63), 2**64 - 1), SIZES.map(lambda size: "\u0711" * size),
    SIZES.map(lambda size: b"\x91" * size), SIZES.map(lambda size: msgspec.msgpack.Ext(1, b"\x91" * size)),
    st.sampled_from([[0] * 16, dict.fromkeys(range(16))]),
)  # fmt: skip


@settings_of_hypothesis(max_examples=60, deadline=None)
@example([[0] * 65_536, dict.fromkeys(range(65_536))])
@given(st.recursive(SCALARS, lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner), max_leaves=4))
def test_the_entries_of_msgpack_are_counted_exactly(value: object) -> None:
    followed = [value, [0]]
    assert packed_entries(msgspec.msgpack.encode(followed)) == entries_of(followed)
