"""A graph as tables of samples and steps, over HTTP, in the terminal and in Python; and sweeps by state."""

from __future__ import annotations

import asyncio
import json
import time
from typing import Any

import pytest

from depalma import items
from depalma.master.api.views import samples
from depalma.master.state.commands import CancelJobs, ReuseTasks, SubmitGraph
from depalma.model import Dependency, JobSpec, Payload
from depalma.model.jobs import GraphStep
from depalma.model.output.reported_values import packed_values
from depalma.model.submission.followers import FOLLOWS
from depalma.model.submission.reuse import KEY_BYTES
from tests.unit.api import test_option_paths
from tests.unit.api.test_graph_as_one import archive, ctl, end
from tests.unit.api.test_option_paths import Lab

lab = test_option_paths.lab


def step(name: str, *names: str, **fields: Any) -> JobSpec:
    if names:
        arguments = Payload(inline=items.pack([one.encode() for one in names]))
        fields |= {"count": len(names), "arguments": arguments, "by": "{}"}
    graph = GraphStep(name="calls", step=name)
    return JobSpec(kind="command", name=name, user="ann", argv=("true",), graph=graph, **fields)


def submit(bench: Any, *steps: JobSpec) -> list[int]:
    return list(bench.master.apply(SubmitGraph("", steps, time.time())).value)


def outcomes(answer: Any) -> list[dict[str, list[str | None]]]:
    return [
        {row["sample"]: [cell and cell["outcome"] for cell in row["cells"]] for row in table["rows"]}
        for table in answer["tables"]
    ]


@pytest.fixture
def jobs(bench: Any, lab: Lab) -> list[int]:
    """Lanes, two steps over samples in different orders, and a merge. The sample `b` has failed."""
    lanes, call, check, _ = ids = submit(
        bench, step("align", "a_1", "a_2"), step("call", "a", "b"), step("check", "c", "a"), step("merge")
    )
    bench.host_up()
    end(bench, lanes, 0)
    end(bench, call, 0)
    end(bench, call, 1, outcome="failed", exit_code=7, error="the disk is secretly full")
    end(bench, check, 1)
    return ids


async def test_steps_with_samples_in_common_share_a_table(bench: Any, jobs: list[int]) -> None:
    answer = await bench.get(f"/v1/jobs/{jobs[-1]}/samples")

    assert [table["steps"] for table in answer["tables"]] == [["align"], ["call", "check"]]
    assert outcomes(answer) == [
        {"a_1": ["ran"], "a_2": ["queued"]},
        {"a": ["ran", "ran"], "b": ["failed", None], "c": [None, "queued"]},
    ]
    a, b, _ = answer["tables"][1]["rows"]
    assert [cell["task"] for cell in a["cells"]] == [f"{jobs[1]}.0", f"{jobs[2]}.1"]
    assert b["cells"][0]["reason"] == "the disk is secretly full"


@pytest.mark.parametrize(
    ("query", "found", "totals"),
    [
        ("state=failed,timed_out", [[], ["b"]], [0, 1]),
        ("state=succeeded", [["a_1"], ["a"]], [1, 1]),
        ("state=reused", [[], []], [0, 0]),
        ("state=queued&q=_", [["a_2"], []], [1, 0]),
        ("offset=2&limit=1", [[], ["c"]], [2, 3]),
    ],
)
async def test_filters_and_pages_hold_for_each_table(bench: Any, jobs, query, found, totals) -> None:
    answer = await bench.get(f"/v1/jobs/{jobs[0]}/samples?{query}")

    assert list(map(list, outcomes(answer))) == found
    assert [table["total"] for table in answer["tables"]] == totals


async def test_bad_requests_are_refused(bench: Any, jobs: list[int]) -> None:
    assert (await bench.get("/v1/jobs/1/samples", 404))["detail"] == "job 1 is in no graph"
    assert "reused" in (await bench.get(f"/v1/jobs/{jobs[0]}/samples?state=broken", 400))["detail"]


async def test_who_may_not_read_the_steps_gets_neither_names_nor_errors(bench: Any, jobs: list[int]) -> None:
    token = (await bench.post("/v1/users", {"name": "vera", "role": "viewer"}, 201))["token"]
    path, headers = f"/v1/jobs/{jobs[0]}/samples", {"Authorization": f"Bearer {token}"}
    await bench.get(path)  # The names are now in the master's cache.

    answer = await bench.get(path, headers=headers)

    assert outcomes(answer) == [
        {"0": ["ran"], "1": ["queued"]},
        {"0": ["ran"], "1": ["failed"]},
        {"0": ["queued"], "1": ["ran"]},
    ]
    assert "secretly" not in json.dumps(answer)
    assert outcomes(await bench.get(f"{path}?q=a", headers=headers)) == [{}, {}, {}]


async def test_steps_without_their_names_share_rows_only_if_they_have_the_same_items(bench: Any, lab: Lab) -> None:
    def follower(name: str, giver: int) -> JobSpec:
        return step(
            name, "a", "b", each_file=FOLLOWS, after=(Dependency(giver, each=True, gives_tasks=True, by_name=True),)
        )

    ids = submit(bench, step("align", "a_1", "a_2", "b_1"), follower("merge", -1), follower("call", -2))
    token = (await bench.post("/v1/users", {"name": "vera", "role": "viewer"}, 201))["token"]

    answer = await bench.get(f"/v1/jobs/{ids[0]}/samples", headers={"Authorization": f"Bearer {token}"})

    assert [table["steps"] for table in answer["tables"]] == [["align"], ["merge", "call"]]


async def test_an_archived_step_keeps_its_column(bench: Any, jobs: list[int]) -> None:
    await archive(bench, jobs[1])

    assert outcomes(await bench.get(f"/v1/jobs/{jobs[1]}/samples"))[1]["b"] == ["failed", None]


async def test_a_graph_beyond_the_limits_says_so(bench: Any, lab: Lab) -> None:
    ids = submit(bench, step("huge", count=samples.MAX_TASKS + 1), step("array", count=2, first_index=5))

    answer = await bench.get(f"/v1/jobs/{ids[0]}/samples")

    assert (outcomes(answer), answer["more"]) == ([{"5": ["queued"], "6": ["queued"]}], True)


async def test_the_terminal_and_python_show_the_same_table(lab: Lab, jobs: list[int]) -> None:
    graph = f"graph:{jobs[0]}"
    lines = [line.split() for line in (await ctl(lab, f"show {graph} --report samples")).splitlines()]
    assert ["SAMPLE", "call", "check", "REASON"] in lines
    assert ["b", "failed", "-", "call", f"({jobs[1]}.1):", "the", "disk", "is", "secretly", "full"] in lines

    rows = await asyncio.to_thread(lab.client.samples, graph, state="failed")

    assert [list(row.values()) for row in rows] == [
        ["b", "call", f"{jobs[1]}.1", "failed", "the disk is secretly full"]
    ]
    assert json.loads(await ctl(lab, f"show {jobs[2]} --report samples --tasks failed -o json")) == rows
    csv = await ctl(lab, f"show {graph} --report samples --tasks failed -o csv")
    assert csv.splitlines() == [",".join(rows[0]), ",".join(rows[0].values())]
    assert "needs --report samples" in await ctl(lab, f"show {jobs[1]} --tasks ran", code=2)


async def test_python_reads_all_pages(bench: Any, lab: Lab) -> None:
    names = [f"s{number}" for number in range(2100)]
    first, _ = submit(bench, step("one", *names), step("few", "x", "y"))

    rows = await asyncio.to_thread(lab.client.samples, first)

    assert [row["sample"] for row in rows] == [*names, "x", "y"]


async def test_why_a_task_ran_is_no_longer_known_when_the_earlier_job_is_archived(bench: Any) -> None:
    bench.host_up()
    earlier, later = (bench.submit(name="fit", user="ann", reuse=True, argv=(command,)) for command in "ab")
    for job in (earlier, later):
        bench.master.apply(ReuseTasks(job, (0,), bytes([job]) * KEY_BYTES, (), time.time()))
        end(bench, job, 0)
    path = f"/v1/tasks/{later}.0/explain"
    assert f"since job {earlier}, there are changes in the command" in (await bench.get(path))["reuse"][0]

    await archive(bench, earlier)

    gone = f"It is not reused: the files of job {earlier} are gone, so what differs from it is no longer known."
    assert (await bench.get(path))["reuse"] == [gone]


async def test_a_follower_of_cancelled_tasks_is_retried_only_with_them(bench: Any) -> None:
    first = bench.submit(count=2)
    second = bench.submit(count=2, after=(Dependency(first, each=True),))
    await bench.post("/v1/jobs/cancel", {"jobs": [first]})
    alone, why = {"jobs": [second], "cancelled": True}, f"tasks of job {first}, which have not succeeded"

    preview = await bench.post("/v1/jobs/retry?dry_run=1", alone)
    assert not preview["will"]
    assert why in preview["will_not"][0]
    assert why in (await bench.post("/v1/jobs/retry", alone, 409))["detail"]

    both = await bench.post("/v1/jobs/retry", {"jobs": [first, second], "cancelled": True})
    assert both["changed"] == [first, second]


@pytest.fixture
def sweep(bench: Any, lab: Lab) -> int:
    """Task 0 has timed out, task 1 had the lowest loss before it became NaN, task 2 is sound, and task 3 waits."""
    job = bench.submit(count=4)
    bench.host_up()
    end(bench, job, 0, outcome="timed_out", values=packed_values({"loss": 0.7}, {"loss": (0.7, 0.7)}))
    end(bench, job, 1, values=packed_values({"loss": None}, {"loss": (0.1, 0.9)}))
    end(bench, job, 2, values=packed_values({"loss": 0.5}, {"loss": (0.4, 0.9)}))
    return job


async def test_a_sweep_is_filtered_by_state(bench: Any, lab: Lab, sweep: int) -> None:
    page = await bench.get(f"/v1/jobs/{sweep}/progress?all=1&state=timed_out,queued&offset=1")
    assert (page["total"], [task["index"] for task in page["tasks"]]) == (2, [3])
    assert (await ctl(lab, f"show {sweep} --sort loss --tasks succeeded -o name")).split() == [
        f"{sweep}.2",
        f"{sweep}.1",
    ]
    assert [row["index"] for row in await asyncio.to_thread(lab.client.compare, sweep, state="timed_out")] == [0]


async def test_a_filter_does_not_deny_the_successes_that_it_leaves_out(lab: Lab, sweep: int) -> None:
    assert "no task has succeeded" not in await ctl(lab, f"show {sweep} --sort loss --tasks timed_out")


async def test_nan_comes_last_only_as_the_value_that_is_sorted_by(bench: Any, sweep: int) -> None:
    for sort, best in {"loss": 2, "min:loss": 1}.items():
        assert (await bench.get(f"/v1/ranking?jobs={sweep}&sort={sort}"))["tasks"][0]["index"] == best
        assert (await bench.get(f"/v1/tasks/{sweep}.best:{sort}"))["index"] == best


async def test_the_reason_of_a_job_that_was_cancelled_after_a_failure_explains_its_state(bench: Any, sweep) -> None:
    bench.master.apply(CancelJobs("", (sweep,), at=time.time(), by="ann"))

    job = await bench.get(f"/v1/jobs/{sweep}")

    assert (job["state"], job["reason"]) == ("timed_out", f"task {sweep}.0 timed_out; the rest was cancelled by ann")
