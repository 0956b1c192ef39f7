"""The views of jobs, hosts and output, against what the plain lists of the API say."""

from __future__ import annotations

import time
from collections import Counter
from random import Random
from typing import Any

import pytest

from depalma import items
from depalma.master.state.commands import ForgetJobs, HostLost
from depalma.master.state.machine import digest_of
from depalma.master.state.queries.job_matches import SORTS
from depalma.model import Payload
from depalma.model.output.tail import AttemptTail, OutputTail, pack
from tests.unit.api.conftest import Agent, Bench


def ids(found: Any) -> list[int]:
    return [job["id"] for job in found["jobs"]]


def run(bench: Bench, job: int, task: int, outcome: str = "succeeded", **report: Any) -> None:
    bench.assign(job, task)
    bench.finish(job, task, outcome=outcome, **report)


async def test_a_search_stays_right_while_jobs_change_and_move_to_the_archive(bench: Bench) -> None:
    rng = Random(1)
    bench.host_up()
    for _ in range(4):
        for _ in range(12):
            name, user = rng.choice(["Über a", "über b", "other"]), rng.choice(["ann", "bob"])
            job = bench.submit(name=name, user=user, priority=rng.randrange(3), count=rng.choice([1, 1, 2]))
            run(bench, job, 0, rng.choice(["succeeded", "failed"]))
        await bench.post("/v1/jobs/hold", {"jobs": rng.sample(list(bench.master.state.jobs), 5)})
        bench.master.apply(ForgetJobs(tuple(rng.sample(list(bench.master.state.jobs), 5)), time.time()))
        matching = [job for job in (await bench.get("/v1/jobs?all=1"))["jobs"] if job["name"] != "other"]
        for sort in SORTS:
            rows = [{**job, "tasks": job["tasks"]["total"]} for job in matching if job["state"] != "succeeded"]
            keys = sorted((job[sort] if sort in job else job[f"{sort}_at"] or 1e18, job["id"]) for job in rows)
            query = f"q=ÜBER&archive=1&state=failed,held,queued&sort=-{sort}&offset=2&limit=9"
            found = await bench.get(f"/v1/search/jobs?{query}")
            assert ids(found) == [job for _, job in keys[::-1][2:11]], sort
            assert (found["total"], found["states"]) == (len(keys), Counter(job["state"] for job in matching))
    assert any(job["archived"] for job in matching)


async def test_a_bulk_action_takes_what_was_found_once_and_leaves_the_rest(bench: Bench) -> None:
    for number in range(2_100):
        bench.submit(user="ann" if number % 100 else "bob", tags=("sweep",))
    token = (await bench.post("/v1/users", {"name": "ann"}, 201))["token"]
    headers = {"Authorization": f"Bearer {token}", "Idempotency-Key": "k" * 128}
    body = {"action": "hold", "search": {"tag": "sweep"}, "newest": 2_099, "without": [5]}
    done = await bench.post("/v1/jobs/bulk", body, headers=headers)
    assert (done["matched"], done["changed"], done["not_allowed"]) == (2_098, 2_077, 21)
    await bench.post("/v1/jobs/release", {"jobs": [1_500]})
    assert await bench.post("/v1/jobs/bulk", body, headers=headers) == done
    assert ids(await bench.get("/v1/search/jobs?state=queued&user=ann")) == [2_100, 1_500, 5]
    await bench.post("/v1/jobs/cancel", {"jobs": [5]})
    assert (await bench.post("/v1/jobs/bulk", {"action": "retry", "search": {}, "newest": 9}))["matched"] == 9
    assert "tga" in (await bench.post("/v1/jobs/bulk", {**body, "search": {"tga": "sweep"}}, 400))["detail"]


async def check_against_tasks(bench: Bench, at: float) -> None:
    tasks = (await bench.get("/v1/jobs/1/tasks"))["tasks"]
    cells = await bench.get("/v1/jobs/1/map?cells=45")
    counted = {(word, cell): n for word, column in cells["states"].items() for cell, n in enumerate(column) if n}
    assert counted == Counter((task["state"], (task["index"] - 5) // cells["per_cell"]) for task in tasks)
    attempts = [{**each, "id": task["id"]} for task in tasks for each in task["attempts"]]
    line = await bench.get("/v1/jobs/1/timeline?bins=40")
    assert 19 <= len(line["running"]) <= 40
    assert sum(line["started"]) == len(attempts)
    assert sum(line["failed"]) == sum(each["state"] == "failed" for each in attempts)
    for place, mean in enumerate(line["running"][:-1]):
        begin, end = (line["since"] + edge * line["step_s"] for edge in (place, place + 1))
        busy_s = sum(max(0, min(end, each["finished_at"]) - max(begin, each["started_at"])) for each in attempts)
        ended_s = sum(max(0, end - max(begin, task["finished_at"] or end)) for task in tasks)
        assert mean == pytest.approx(busy_s / line["step_s"], abs=0.01)
        assert line["waiting"][place] == pytest.approx(len(tasks) - (busy_s + ended_s) / line["step_s"], abs=0.01)
    moment = await bench.get(f"/v1/history/moment?at={at}")
    expected = {(each["id"], each["number"]) for each in attempts if each["started_at"] <= at < each["finished_at"]}
    assert {(task["id"], task["attempt"]) for task in moment["tasks"]} == expected != set()
    measured = {task["id"]: task["peak_memory_bytes"] for task in tasks if task["cpu_s"] is not None}
    assert all(peak == 1024 * int(task[2:]) for task, peak in measured.items())
    memory = (await bench.get("/v1/jobs/1/usage"))["peak_memory_bytes"]
    assert (memory["count"], memory["max_task"]) == (len(measured), max(measured, key=measured.__getitem__))
    assert (await bench.get("/v1/jobs/1/failures"))["total"] == sum(task["state"] == "failed" for task in tasks)


async def test_the_figures_of_a_job_agree_with_its_tasks_all_its_life(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("depalma.master.state.queries.job_statistics.ROWS", 16)
    monkeypatch.setattr("depalma.master.state.queries.job_statistics._SMALL_RUN", 20)
    monkeypatch.setattr("depalma.master.api.views.history.ROWS", 16)
    rng, begin, machine = Random(2), time.time() - 1_000, bench.master.machine
    bench.host_up()
    machine.state.jobs[bench.submit(count=203, first_index=5)].submitted_at = begin
    for first in (5, 45, 85):
        for task in range(first, first + 40):
            times = {"started_at": begin + task, "finished_at": begin + task + rng.uniform(0, 50)}
            usage = (0.5, 1024 * task) if task % 3 else None
            run(bench, 1, task, rng.choice(["succeeded", "succeeded", "failed"]), usage=usage, **times)
        await check_against_tasks(bench, begin + first + 20.5)
        if first == 45:
            await bench.post("/v1/jobs/retry", {"jobs": [1]})
    machine.restore(list(machine.snapshot()))
    await bench.post("/v1/jobs/cancel", {"jobs": [1]})
    await check_against_tasks(bench, begin + 70.5)
    bench.master.apply(ForgetJobs((1,), time.time()))
    await check_against_tasks(bench, begin + 70.5)


async def test_failures_are_grouped_by_what_they_said_with_their_arguments(bench: Bench) -> None:
    said = {name: f"cat: {name}: No such file" for name in ("a.txt", "/data/b", "plain")} | {"d": "disk full"}
    packed = items.pack([name.encode() for name in said])
    bench.host_up()
    job = bench.submit(count=4, arguments=Payload(inline=packed, size_bytes=len(packed)))
    for task, text in enumerate(said.values()):
        tail = OutputTail(pack(AttemptTail(b"", 0, text.encode(), len(text))))
        run(bench, job, task, "failed", exit_code=1, error="exit code 1", tail=tail)
    groups = (await bench.get("/v1/jobs/1/failures"))["groups"]
    assert {group["message"]: [each["argument"] for each in group["examples"]] for group in groups} == {
        "exit code 1: cat: a.txt: No such file": ["a.txt", "/data/b", "plain"],
        "exit code 1: disk full": ["d"],
    }


async def test_why_groups_hosts_and_what_if_changes_nothing(bench: Bench, agent: Agent) -> None:
    for name in ("g2", "g10", "g3"):
        bench.host_up(name, ("big",))
    await bench.post("/v1/hosts/g3/drain", {})
    first, job, later = (bench.submit(group="big", memory_bytes=2**40, count=9) for _ in range(3))
    before = digest_of(bench.master.state)

    async def why(query: str) -> tuple[dict[str, int], list[int], bool]:
        found = await bench.get(f"/v1/jobs/{job}/why?{query}")
        assert found["ahead_total"] == len(found["ahead"])
        groups = {group["id"]: group["count"] for group in found["obstacles"]}
        return groups, [each["id"] for each in found["ahead"]], found["starting"] > 0

    assert await why("") == ({"drained": 1, "memory": 2, "group": 1}, [], False), "jobs that cannot start are not ahead"
    assert await why("memory_bytes=1000000000&group=&priority=1") == ({"free": 3, "drained": 1}, [], True)
    assert "cpus" in (await bench.get(f"/v1/jobs/{job}/why?cpus=0", 400))["detail"]
    assert digest_of(bench.master.state) == before
    await bench.post("/v1/jobs/set", {"jobs": [first, job, later], "changes": {"memory_bytes": 0}})
    assert await why("cpus=9&priority=-1") == ({"drained": 1, "slots": 2, "group": 1}, [first, later], False)
    await bench.post("/v1/jobs/set", {"jobs": [later], "priority": 1})
    assert ids(await bench.get("/v1/queue")) == [later, first, job]


async def test_the_summary_and_the_hosts(bench: Bench) -> None:
    for name in ("h10", "h2", "h1"):
        bench.host_up(name)
    bench.master.apply(HostLost("h2", "h2-1", "silent", time.time()))
    running, waiting, failed = bench.submit(count=5, user="ann"), bench.submit(), bench.submit()
    bench.assign(running, 0, 1, host="h10")
    run(bench, failed, 0, "failed")
    found = await bench.get("/v1/summary")
    assert [found[kind][0]["id"] for kind in ("running", "waiting", "failed")] == [running, waiting, failed]
    assert (found["waiting_jobs"], [job["id"] for job in found["waiting"]]) == (2, [waiting, running])
    assert (found["tasks"], found["hosts"]) == ({"queued": 4, "running": 2}, {"up": 2, "lost": 1})
    assert (found["slots"], found["used_slots"], found["troubled"][0]["name"]) == (8, 2, "h2")
    assert (await bench.get("/v1/host-map"))["names"] == ["h1", "h2", "h10"]
    found = await bench.get("/v1/search/hosts?state=up&sort=-running&limit=1")
    assert (found["total"], [host["name"] for host in found["hosts"]]) == (2, ["h10"])
    assert (await bench.get("/v1/hosts/h10/tasks"))["users"] == {"ann": 2}
    assert ids(await bench.get("/v1/search/jobs?host=h10")) == [running]


async def test_output_of_an_agent_that_cannot_search_and_of_one_that_has_lost_it(bench: Bench, agent: Agent) -> None:
    path, job = "/v1/tasks/1.0/output", bench.submit()
    assert (await bench.get(path))["lines"] == []
    agent.output = b"".join(b"line %04d\n" % number for number in range(1_000))
    bench.assign(job, 0)
    for query, numbers in (("", [998, 999]), ("&before=500", [48, 49]), ("&offset=30", [3, 4]), ("&offset=99999", [])):
        assert (await bench.get(f"{path}?limit=25{query}"))["lines"] == [[10 * n, f"line {n:04}"] for n in numbers]
    found = await bench.get(f"{path}/search?q=LINE 07&limit=1")
    assert (found["hits"], found["next"]) == ([[7_000, "line 0700"]], 7_010)
    bench.finish(job, 0, tail=OutputTail(pack(AttemptTail(agent.output[-20:], 10_000, b"", 0))))
    agent.error = "it is no longer kept"
    found = await bench.get(path)
    assert (found["first"], len(found["lines"]), found["ended"]) == (9_980, 2, True)
    found = await bench.get(f"{path}/search?q=0999")
    assert (found["hits"], found["next"]) == ([[9_990, "line 0999"]], None)
    assert "only the last 20" in found["note"]
