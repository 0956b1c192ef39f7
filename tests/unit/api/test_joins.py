"""A job takes the files of very many tasks, or is refused as soon as it is known that they are too many."""

from __future__ import annotations

import asyncio
import time
from itertools import batched
from typing import TYPE_CHECKING, Any

import msgspec
import pytest

from depalma import items
from depalma.master.blobs.data_locations import DataLocations
from depalma.master.leader.job_outputs import attempt_outputs, template_outputs
from depalma.master.state.commands import CancelJobs, FinishTasks
from depalma.model import Dependency, Payload, Report
from depalma.model.data.each_file import MAX_FILES
from depalma.model.jobs import Columns
from depalma.model.protocols.agents import HOST_HEADER, JobOutput

if TYPE_CHECKING:
    from conftest import Bench  # type: ignore[import-not-found]

COMMAND = {"kind": "command", "argv": ["true"]}
WAY_OUT = "divide the tasks among several jobs"


def joining(job: int, **more: Any) -> dict[str, Any]:
    return {**COMMAND, "after": [{"job": job, "files": ".", **more}]}


async def succeeded_map(bench: Bench, names: list[str]) -> int:
    """Returns a job in which each task has its name and an archive of its own."""
    packed = items.pack([name.encode() for name in names])
    arguments = Payload(digest=await bench.master.blobs.put_bytes(packed), size_bytes=len(packed))
    job = bench.submit(count=len(names), arguments=arguments, columns=Columns(), by="{}", outputs=("o",))
    for tasks in batched(range(len(names)), 1000, strict=False):
        bench.assign(job, *tasks)
        archives = {task: Payload(digest=f"{task:064x}", size_bytes=9) for task in tasks}
        reports = tuple(Report(job, task, 1, "succeeded", outputs=archive) for task, archive in archives.items())
        bench.master.apply(FinishTasks("h1", "h1-1", reports, time.time()))
    return job


async def ask(bench: Bench, host: str, **wanted: int) -> tuple[int, bytes]:
    headers = {"Authorization": f"Bearer {'a' * 40}", HOST_HEADER: host}
    async with bench.http.post(f"{bench.url}/v1/agent/job-outputs", json=wanted, headers=headers) as answer:
        return answer.status, await answer.read()


@pytest.mark.parametrize("path", ["/v1/jobs", "/v1/trials"])
async def test_too_large_a_job_is_refused_as_an_input(bench: Bench, path: str) -> None:
    large = bench.submit(count=MAX_FILES + 1)
    problem = await bench.post(path, joining(large), 400)
    assert "has 100,001 tasks" in problem["detail"]
    assert WAY_OUT in problem["detail"]
    for spec in (joining(large, task=7), joining(bench.submit(count=MAX_FILES))):
        await bench.post(path, spec, 201 if path == "/v1/jobs" else 200)


@pytest.mark.parametrize("path", ["/v1/graphs", "/v1/graph-trials"])
async def test_too_large_a_step_is_refused_before_it_runs(bench: Bench, path: str) -> None:
    first = {**COMMAND, "name": "first", "count": MAX_FILES + 1}
    for_each = {**COMMAND, "each_file": {"pattern": "*"}, "after": [{"job": -1, "gives_tasks": True}]}
    for second in (joining(-1), for_each):
        problem = await bench.post(path, {"jobs": [first, {**second, "name": "second"}]}, 400)
        assert "'first' has 100,001 tasks" in problem["detail"]
    assert not bench.master.state.jobs


async def test_an_open_job_cannot_outgrow_the_job_that_waits_to_join_it(bench: Bench) -> None:
    one = {"count": 1, "arguments": msgspec.to_builtins(Payload(inline=items.pack([b"x"])))}
    growing = bench.submit(count=MAX_FILES - 1, open=True)
    join = bench.submit(after=(Dependency(growing, files="."),))
    for _ in range(2):  # A repeated request adds nothing.
        await bench.post(f"/v1/jobs/{growing}/tasks", one, headers={"Idempotency-Key": "k"})
    problem = await bench.post(f"/v1/jobs/{growing}/tasks", one, 409)
    assert f"job {join} waits for the files" in problem["detail"]
    bench.master.apply(CancelJobs("", (join,), time.time()))
    await bench.post(f"/v1/jobs/{growing}/tasks", one)


@pytest.mark.parametrize("when", ["ok", "any"])
async def test_only_the_host_of_a_join_gets_its_list_which_is_in_the_order_of_names(bench: Bench, when: Any) -> None:
    bench.host_up("h1")
    bench.host_up("h2")
    names = [f"s{number:03}" for number in reversed(range(150))]
    join = bench.submit(after=(Dependency(await succeeded_map(bench, names), when, files="in"),))
    bench.assign(join, 0)
    jobs, wanted = bench.master.state.jobs, {"job": join} | ({} if when == "ok" else {"task": 0})

    in_frames = (*template_outputs(jobs, jobs[join]), *await attempt_outputs(bench.master.blobs, jobs, jobs[join], 0))
    outputs = msgspec.msgpack.decode((await ask(bench, "h1", **wanted))[1], type=list[JobOutput])

    assert in_frames == (JobOutput(join, is_asked_for=True),)
    assert [(one.directory, int(one.digest, 16)) for one in outputs] == [
        (f"in/{name}", names.index(name)) for name in sorted(names)
    ]
    assert (await ask(bench, "h2", **wanted))[0] == 403


@pytest.mark.long
async def test_the_largest_join_is_listed_in_linear_time_and_without_a_long_pause(bench: Bench) -> None:
    bench.host_up("h1")
    bench.master.blobs.limit_bytes = 2**30
    spent_s = []
    for count in (MAX_FILES // 10, MAX_FILES):
        source = await succeeded_map(bench, [f"{number * 7919 % count:0255}" for number in range(count)])
        join = bench.submit(after=(Dependency(source, files="."),))
        bench.assign(join, 0)
        began_s, longest_s, asking = time.thread_time(), 0.0, asyncio.create_task(ask(bench, "h1", job=join))
        while not asking.done():
            before_s = time.thread_time()
            await asyncio.sleep(0)
            longest_s = max(longest_s, time.thread_time() - before_s)
        spent_s.append(time.thread_time() - began_s)
        assert len(msgspec.msgpack.decode(asking.result()[1], type=list[JobOutput])) == count
    assert longest_s < spent_s[1] / 5
    assert spent_s[1] < 25 * spent_s[0]


def test_a_host_that_packs_a_data_set_may_fetch_all_of_its_archives() -> None:
    locations, digests = DataLocations(), frozenset(map(str, range(MAX_FILES)))
    locations.allow_all("h1", digests)
    assert all(locations.is_allowed("h1", digest) for digest in digests)
    assert not locations.is_allowed("h2", "0")
