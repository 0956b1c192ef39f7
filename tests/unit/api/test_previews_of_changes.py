"""The dry runs of changes to jobs, tasks and schedules say what then happens."""

from __future__ import annotations

import asyncio
import base64
import json
import time

import pytest

from depalma.client.connecting.login import login_name
from depalma.master.state.commands import CancelJobs, StartTasks
from depalma.model import Dependency
from tests.unit.api.test_job_previews import ABORTED, questions
from tests.unit.api.test_option_paths import Lab, lab
from tests.unit.api.writes.jobs import JOB, SCHEDULE, ended, running

__all__ = ["lab", "questions"]


def with_ages(bench, *ages_s: float, **spec) -> int:
    """Returns a job with a limit of two hours, whose first tasks have run for so long."""
    job = bench.submit(**{"count": len(ages_s), "timeout_s": 7200, **spec})
    bench.assign(job, *range(len(ages_s)))
    starts = tuple((job, task, 1, time.time() - age_s) for task, age_s in enumerate(ages_s))
    for task, age_s in enumerate(ages_s):
        bench.master.state.jobs[job].running[task].assigned_at -= age_s
    bench.master.apply(StartTasks("h1", "h1-1", starts, time.time()))
    return job


@pytest.mark.parametrize("verb", ["set", "retry"])
async def test_a_new_time_limit_names_the_tasks_that_it_kills(bench, verb: str) -> None:
    bench.host_up()
    job = with_ages(bench, 900, 5, 700)

    async def losses(limit: str) -> list[str]:
        body = {"jobs": [job], "changes": {"timeout_s": limit}}
        return (await bench.post(f"/v1/jobs/{verb}?dry_run=1", body))["loses"]

    assert await losses("10m") == ["The running tasks 1.0, 1.2 will be killed, for being over the new time limit."]
    assert await losses("1h") == await losses("0") == []


async def test_a_limit_that_was_shown_as_harmless_kills_nothing(bench) -> None:
    bench.host_up()
    job = with_ages(bench, 5)
    body = {"jobs": [job], "changes": {"timeout_s": "10m"}}
    digest = (await bench.post("/v1/jobs/set?dry_run=1", body))["digest"]
    bench.master.state.jobs[job].running[0].started_at -= 600
    assert (await bench.post(f"/v1/jobs/set?shown={digest}", body, 409))["code"] == "preview_changed"


async def test_a_request_that_no_host_can_meet_is_named_beforehand(bench) -> None:
    bench.host_up()
    job = bench.submit()

    async def doubts(cpus: int) -> list[str]:
        new = await bench.post("/v1/jobs?dry_run=1", JOB | {"cpus": cpus})
        changed = await bench.post("/v1/jobs/set?dry_run=1", {"jobs": [job], "changes": {"cpus": cpus}})
        return [text.partition(":")[0] for text in new["will_not"] + changed["will_not"]]

    assert await doubts(64) == ["No host can run it", "No host can then run job 1"]
    assert await doubts(2) == []


async def test_a_terminal_asks_only_before_a_limit_that_kills(lab: Lab, bench, questions) -> None:
    bench.host_up()
    job = with_ages(bench, 900, user=login_name())
    await asyncio.to_thread(lab.ctl, "set", job, "--timeout", "1h")
    assert "will be killed" in await asyncio.to_thread(lab.ctl, "set", job, "--timeout", "2", code=ABORTED)
    assert (questions, bench.master.state.jobs[job].spec.timeout_s) == (["Set 1 job?"], 3600)
    await asyncio.to_thread(lab.ctl, "set", job, "--timeout", "2", "--yes")
    assert bench.master.state.jobs[job].spec.timeout_s == 2


async def test_a_forecast_counts_with_the_limit_that_is_tried(bench, agent) -> None:
    job = with_ages(bench, 60, 60, 60, 60, count=6)
    assert (await bench.get(f"/v1/jobs/{job}/why"))["starts_about"] > time.time() + 3600
    assert (await bench.get(f"/v1/jobs/{job}/why?timeout_s=10s"))["starts_about"] < time.time() + 60


async def test_other_labels_can_be_tried(lab: Lab, bench) -> None:
    bench.host_up()
    job = bench.submit(labels=("disk=ssd",))
    assert (await bench.get(f"/v1/jobs/{job}/why"))["never_starts"]
    assert not (await bench.get(f"/v1/jobs/{job}/why?labels="))["never_starts"]
    answer = await asyncio.to_thread(lab.ctl, "why", job, "--label", "os in a,b", "--label", "x", "-o", "json")
    assert json.loads(answer)["asked"]["labels"] == "os in a,b\nx"


async def test_the_advice_is_never_less_than_a_task_has_run(bench) -> None:
    bench.host_up()
    job = with_ages(bench, 170)
    await bench.post("/v1/jobs/set", {"jobs": [job], "changes": {"timeout_s": 2}})
    bench.finish(job, 0, outcome="timed_out")
    [advice] = (await bench.get(f"/v1/jobs/{job}"))["advice"]
    assert advice["command"] == f"depalmactl retry {job} --timeout 6m"


async def test_an_ended_job_takes_only_lasting_changes(bench) -> None:
    body = {"jobs": [ended(bench)]}
    kept = await bench.post("/v1/jobs/set?dry_run=1", body | {"changes": {"keep": True}})
    renamed = await bench.post("/v1/jobs/set?dry_run=1", body | {"name": "x"})
    assert (kept["jobs"], kept["will_not"]) == ([1], [])
    assert (renamed["jobs"], renamed["will_not"]) == ([], ["Job 1 cannot be changed: it has ended."])
    assert not bench.master.state.jobs[1].spec.keep


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("jobs", {**JOB, "after": [{"job": 9}]}),
        ("jobs", {**JOB, "cpus": -1}),
        ("graphs", {"jobs": [{**JOB, "code_index": 9}]}),
        ("schedules", SCHEDULE),
        ("jobs/set", {"jobs": [1]}),
        ("jobs/set", {"jobs": [1], "changes": {"cpus": -1}}),
        ("jobs/1/requeue", {}),
        ("jobs/1/signal", {"signal": "USR1"}),
        ("jobs/9/close", None),
        ("tasks/cancel", {"tasks": ["1.7"]}),
        ("tasks/prune", {"tasks": ["9.0"]}),
    ],
)
async def test_a_dry_run_is_refused_like_its_write(bench, path: str, body: object) -> None:
    running(bench, restartable=False)
    await bench.post("/v1/schedules", SCHEDULE, 201)
    answers = []
    for query in ("?dry_run=1", ""):
        async with bench.http.post(f"{bench.url}/v1/{path}{query}", json=body) as answer:
            answers.append((answer.status, (await answer.json())["code"]))
    assert answers[0] == answers[1]


@pytest.mark.parametrize("path", ["jobs", "schedules", "graphs"])
async def test_a_dry_run_stores_no_draft_of_a_script(bench, path: str) -> None:
    script = {"name": "draft", "text": {"inline": base64.b64encode(b"#!/bin/sh\necho draft").decode()}}
    job = {"kind": "command", "argv": ["draft"], "script": script}
    body = {"jobs": job, "schedules": SCHEDULE | {"job": job}, "graphs": {"jobs": [job]}}[path]

    digest = (await bench.post(f"/v1/{path}?dry_run=1", body))["digest"]
    assert await bench.master.blobs.store.digests() == []

    await bench.post(f"/v1/{path}?shown={digest}", body, 201)
    assert len(await bench.master.blobs.store.digests()) == 1


async def test_the_removal_of_a_source_names_the_job_that_is_kept(bench) -> None:
    source = running(bench, user="ann", outputs=("*",))
    bench.finish(source, 0)
    bench.submit(user="bob", keep=True, after=(Dependency(source, files="."),))
    bench.master.apply(CancelJobs("", (2,), time.time()))
    losses = " ".join((await bench.post("/v1/jobs/remove?dry_run=1", {"jobs": [source]}))["loses"])
    assert "The kept job 2 of bob was made from job 1" in losses
    assert "--keep" not in losses


async def test_a_preview_in_python_passes_the_uploads_of_its_call(lab: Lab, bench) -> None:
    job = bench.submit(open=True, count=0)
    handle = await asyncio.to_thread(lab.client.job, job)
    preview = await asyncio.to_thread(lab.client.preview, handle.add, ["x" * 100_000])
    assert "will get 1 more task." in preview.will[0]
    assert bench.master.state.jobs[job].total == 0
