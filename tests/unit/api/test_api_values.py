"""Names, times and schedules over HTTP, as users write them."""

from __future__ import annotations

import time

from depalma.master.state.commands import CancelJobs, ForgetJobs

JOB = {"kind": "command", "argv": ["cat", "gru\u0308n"]}


async def test_a_name_is_the_same_however_its_accents_are_coded(bench):
    names = {"name": "gru\u0308n", "user": "gru\u0308n", "tags": ("gru\u0308n",)}
    stored_earlier = bench.submit(**names)
    job = (await bench.post("/v1/jobs", JOB | names, 201))["id"]
    spec = bench.master.state.jobs[job].spec
    assert (spec.name, spec.user, spec.tags, spec.argv) == ("grün", "grün", ("grün",), ("cat", "gru\u0308n"))
    bench.master.apply(CancelJobs("", (stored_earlier,), time.time()))
    for is_archived in (False, True):
        if is_archived:
            bench.master.apply(ForgetJobs((stored_earlier,), time.time()))
        for query in ("name=grün", "name=gru\u0308*", "user=grün", "tag=grün", "tag=gru\u0308n"):
            for route in ("jobs?all=1", "search/jobs?archive=1"):
                found = (await bench.get(f"/v1/{route}&{query}"))["jobs"]
                assert [one["id"] for one in found] == [job, stored_earlier], (route, query, is_archived)


async def test_times_in_a_query(bench):
    bench.submit()
    for until, found in (("20991201", 1), ("2099-12-01T03:00Z", 1), ("2 days ago", 0), ("1000", 0)):
        assert len((await bench.get(f"/v1/jobs?until={until}"))["jobs"]) == found, until
    assert "1h30m or 1h30s" in (await bench.get("/v1/jobs?since=1h30", 400))["detail"]


async def test_a_week_that_ends_on_sunday_enters_the_log_as_every_release_reads_it(bench):
    made = await bench.post("/v1/schedules", {"name": "n", "cron": "0 3 * * fri-sun", "job": JOB}, 201)
    assert made["cron"] == "0 3 * * fri-7"


async def test_durations_and_sizes_in_a_body_may_be_texts(bench):
    job = (await bench.post("/v1/jobs", JOB | {"memory_bytes": "2 GB ", "timeout_s": "2 h"}, 201))["id"]
    spec = bench.master.state.jobs[job].spec
    assert (spec.memory_bytes, spec.timeout_s) == (2 << 30, 7200)
    await bench.post("/v1/jobs/set", {"jobs": [job], "changes": {"memory_max_bytes": 0, "memory_bytes": "1G..4G"}}, 200)
    spec = bench.master.state.jobs[job].spec
    assert (spec.memory_bytes, spec.memory_max_bytes) == (1 << 30, 4 << 30)


async def test_a_text_that_is_no_duration_or_size_is_refused_as_on_the_command_line(bench):
    for fields, said in (
        ({"memory_bytes": "4"}, "memory_bytes: '4' is ambiguous: write 4M or 4G"),
        ({"gpu_memory_bytes": "4096"}, "gpu_memory_bytes: '4096' is ambiguous"),
        ({"timeout_s": "1h30"}, "timeout_s: '1h30' is ambiguous"),
        ({"timeout_s": "x" * 100_000}, "…' is not a duration"),
        ({"retries": 1.5}, "retries: 1.5 given; allowed: a whole number"),
    ):
        assert said in (await bench.post("/v1/jobs", JOB | fields, 400))["detail"]
