"""Examples of the writes on jobs, tasks and schedules."""

import base64

from depalma import items
from depalma.model.protocols import agents
from tests.unit.api.conftest import FACTS, SECRETS
from tests.unit.api.writes.example import Write, example

JOB = {"kind": "command", "line": "echo 1"}
SCHEDULE = {"name": "nightly", "cron": "@daily", "job": JOB}


@example("POST /v1/jobs/cancel")
async def _cancel(bench):
    return Write("/v1/jobs/cancel", {"jobs": [bench.submit()]})


def running(bench, **spec):
    bench.host_up()
    job = bench.submit(**spec)
    bench.assign(job, 0)
    bench.start(job, 0)
    return job


def ended(bench):
    job = running(bench)
    bench.finish(job, 0, outcome="failed")
    return job


def open_job(bench):
    return bench.submit(open=True, count=0)


for _verb in ("hold", "suspend"):

    @example(f"POST /v1/jobs/{_verb}")
    async def _control(bench, verb=_verb):
        return Write(f"/v1/jobs/{verb}", {"jobs": [bench.submit()]})


@example("POST /v1/jobs/release")
async def _release(bench):
    return Write("/v1/jobs/release", {"jobs": [bench.submit(hold=True)]})


@example("POST /v1/jobs/resume")
async def _resume(bench):
    body = {"jobs": [bench.submit()]}
    await bench.post("/v1/jobs/suspend", body)
    return Write("/v1/jobs/resume", body)


for _verb in ("retry", "remove"):

    @example(f"POST /v1/jobs/{_verb}")
    async def _after_the_end(bench, verb=_verb):
        return Write(f"/v1/jobs/{verb}", {"jobs": [ended(bench)]})


@example("POST /v1/jobs/set")
async def _set(bench):
    return Write("/v1/jobs/set", {"jobs": [running(bench)], "changes": {"timeout_s": "1h", "cpus": 2}})


@example("POST /v1/jobs/bulk")
async def _bulk(bench):
    return Write("/v1/jobs/bulk", {"action": "cancel", "search": {}, "newest": bench.submit()})


@example("POST /v1/jobs")
async def _submit(bench):
    return Write("/v1/jobs", JOB)


@example("POST /v1/jobs/{job}/like")
async def _like(bench):
    return Write(f"/v1/jobs/{bench.submit()}/like", {})


@example("POST /v1/graphs")
async def _graph(bench):
    return Write("/v1/graphs", {"jobs": [JOB, {**JOB, "after": [{"job": -1}]}]})


@example("POST /v1/jobs/{job}/tasks")
async def _add_tasks(bench):
    arguments = {"inline": base64.b64encode(items.pack([b"a"])).decode()}
    return Write(f"/v1/jobs/{open_job(bench)}/tasks", {"count": 1, "arguments": arguments})


@example("POST /v1/jobs/{job}/close")
async def _close(bench):
    return Write(f"/v1/jobs/{open_job(bench)}/close")


for _verb in ("cancel", "prune"):

    @example(f"POST /v1/tasks/{_verb}")
    async def _stop(bench, verb=_verb):
        job = running(bench, count=2)
        return Write(f"/v1/tasks/{verb}", {"tasks": [f"{job}.0", f"{job}.1"]})


@example("POST /v1/jobs/{job}/requeue")
async def _requeue(bench):
    return Write(f"/v1/jobs/{running(bench)}/requeue", {})


@example("POST /v1/jobs/{job}/signal")
async def _signal(bench):
    bench.host_up()
    # The connection ends with the bench's client.
    headers = {"Authorization": f"Bearer {SECRETS.agent_token}", agents.HOST_HEADER: "h1"}
    bench.websocket = await bench.http.ws_connect(f"{bench.url}/v1/agent", headers=headers)
    await bench.websocket.send_bytes(agents.encode(agents.Hello(0, "h1", "h1-1", FACTS, 0, (), ())))
    await bench.websocket.receive()
    job = bench.submit()
    bench.assign(job, 0)
    return Write(f"/v1/jobs/{job}/signal", {"signal": "USR1"})


@example("POST /v1/schedules")
async def _add_schedule(bench):
    return Write("/v1/schedules", SCHEDULE)


@example("DELETE /v1/schedules/{schedule}")
async def _remove_schedule(bench):
    await bench.post("/v1/schedules", SCHEDULE, 201)
    return Write("/v1/schedules/nightly")
