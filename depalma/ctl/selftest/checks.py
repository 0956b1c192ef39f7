"""The checks of `selftest` that kill no daemon."""

from __future__ import annotations

import contextlib
import json
import statistics
import time

from depalma.client.api_call import ApiCall, run
from depalma.client.http.transport import JSON
from depalma.client.jobs.handles import JobHandle
from depalma.client.routes import submissions
from depalma.client.routes.blobs import Body
from depalma.ctl.render.text_format import count
from depalma.ctl.selftest.context import Failed, Result, Selftest, only_task
from depalma.ctl.session import CliSession

_SINGLES, _ARRAY = 5, 100


def masters(test: Selftest) -> Result:
    """Checks that every master answers and has applied the whole log."""
    views = test.client.masters()
    if away := [master.id for master in views if master.role == "unreachable"]:
        raise Failed(f"no answer from {', '.join(away)}; see: depalmactl doctor")
    return Result("ok", f"{count(len(views), 'master')}, all up to date; {test.leader_of_all()} leads")


def hosts(test: Selftest) -> Result:
    """Checks that a task runs on each host with a free slot, and that its output comes back.

    The hosts that pass are added to `test.working_hosts` for the later checks.
    """
    views = test.client.hosts()
    free = [host.name for host in views if host.state == "up" and host.running < host.slots]
    left_out = {host.name: "busy" if host.state == "up" else host.state for host in views if host.name not in free}
    jobs = {name: test.submit("host", 'echo "$SELFTEST $DEPALMA_HOST"', on_host=name) for name in free}
    deadline = time.monotonic() + test.wait_s
    problems = []
    for name, job in jobs.items():
        with contextlib.suppress(TimeoutError):
            job.wait(max(0.1, deadline - time.monotonic()))
        task = only_task(job)
        if task.state == "queued" and not task.attempt and test.client.host(name).running:
            left_out[name] = "busy"
        elif task.state != "succeeded":
            problems.append(f"{name}: task {task.id} {task.state}: {task.error or '; '.join(job.explain())}")
        elif job.logs().split() != [test.mark, name]:
            problems.append(f"{name}: task {task.id} printed {job.logs()[:80]!r}")
        else:
            test.working_hosts.append(name)
    detail = f"a task ran on {len(test.working_hosts)} of {count(len(views), 'host')}"
    if left_out:
        detail += f"; left out: {', '.join(f'{name} ({why})' for name, why in left_out.items())}"
    if problems or not (test.working_hosts or {"busy", "owner"} & set(left_out.values())):
        raise Failed("; ".join([detail, *problems]))
    return Result("ok" if test.working_hosts else "skip", detail, {"hosts": len(test.working_hosts)})


def repeated_request(test: Selftest, session: CliSession) -> Result:
    """Checks idempotency: a submission that is sent three times with one key must create one job."""
    options = test.options("once")

    def make_body(_is_repeat: bool) -> ApiCall[Body]:
        """Returns the body of the submission.

        It is a generator only because `submissions.submit` expects an API call.
        """
        yield from ()  # The job has no blobs to upload.
        return Body(json.dumps({"kind": "command", "argv": ["true"], **options}).encode(), JSON)

    for _ in range(3):
        run(submissions.submit(make_body), lambda request: session.call(request._replace(key=test.mark)))
    made = len(test.client.jobs(tag=test.mark, name=options["name"]))
    return Result("ok" if made == 1 else "fail", f"a submission that was sent 3 times made {count(made, 'job')}")


def tasks(test: Selftest) -> Result:
    """Checks that each task of an array has exactly one result, and measures latency and throughput."""
    busy = Result("skip", "no host has a free slot")
    if not any(map(test.has_room, test.working_hosts)):
        return busy
    took_s = []
    for size in (*[1] * _SINGLES, _ARRAY):
        began = time.monotonic()
        job = test.submit("tasks", "true", array=size)
        try:
            results = [task.id for task in job.as_completed(test.wait_s)]
        except TimeoutError:
            if _waits_for_others(test, job):
                return busy
            raise Failed(f"job {job.id} is not over after {test.wait_s:g} s: {'; '.join(job.explain())}") from None
        took_s.append(time.monotonic() - began)
        if not len(results) == len(set(results)) == len(job.tasks("succeeded")) == size:
            raise Failed(f"not each task of job {job.id} succeeded once; see: depalmactl show {job.id}")
    single_s, rate = statistics.median(took_s[:-1]), _ARRAY / took_s[-1]
    detail = f"{_ARRAY} tasks, one result each, {rate:.0f} a second; a single one takes {single_s * 1000:.0f} ms"
    return Result("ok", detail, {"tasks_per_s": rate, "single_task_s": single_s})


def _waits_for_others(test: Selftest, job: JobHandle) -> bool:
    """Returns whether a job is late only because other jobs occupy the hosts, which is no fault of the cluster."""
    only_waits = {task.state for task in job.tasks()} <= {"queued", "succeeded"}
    return only_waits and all(test.client.host(name).running for name in test.working_hosts)
