"""Random commands for a cluster whose tasks take each other's results."""

from __future__ import annotations

from typing import Any

from depalma.master.state import commands as c
from depalma.model import JobSpec, Payload, Report
from depalma.model.attempts import faults
from depalma.model.attempts.faults import Fault
from depalma.model.submission.sources import SAME_SUBMISSION, Source, SourceGroup

CALL: dict[str, Any] = {"kind": "function", "function": "module:function", "argv": ()}


def large(number: int) -> Payload:
    return Payload(digest=f"{number:064x}", size_bytes=1 << 24)


def step_of_pipelines(fuzzer: Any) -> c.AnyLogCommand:
    """Returns the next command."""
    rng = fuzzer.rng
    fuzzer.bench.tick(rng.choice([0.0, 0.5, 5.0]))
    if rng.random() < 0.2:
        others = [
            fuzzer.cancel,
            fuzzer.close,
            fuzzer.forget,
            fuzzer.steer,
            fuzzer.retry,
            fuzzer.stand,
            fuzzer.pass_time,
        ]
        return rng.choice(others)()
    return rng.choice([_submit, _add_tasks, *[_run] * 8])(fuzzer)


def _groups(fuzzer: Any, count: int, *other_jobs: int) -> tuple[SourceGroup, ...]:
    rng, groups, first = fuzzer.rng, [], 0
    while first < count:
        size = rng.randint(1, count - first)
        jobs = [fuzzer.job_id(), *other_jobs, *[SAME_SUBMISSION] * first]
        sources = tuple(Source(key, rng.choice(jobs), int(rng.random() < 0.1)) for key in range(rng.randint(0, 2)))
        if sources:
            groups.append(SourceGroup(first, size, sources))
        first += size
    return tuple(groups)


def _spec(fuzzer: Any, *other_jobs: int) -> JobSpec:
    rng = fuzzer.rng
    count = rng.choice([1, 2, 4])
    more = fuzzer.more() | {"gang": 0, "retries": 1} if rng.random() < 0.4 else {}
    sources = _groups(fuzzer, count, *other_jobs)
    return JobSpec(**CALL, count=count, open=rng.random() < 0.3, sources=sources, **more)


def _submit(fuzzer: Any) -> c.AnyLogCommand:
    if fuzzer.rng.random() < 0.7:
        return c.SubmitJob(fuzzer.request(), _spec(fuzzer), fuzzer.bench.now)
    return c.SubmitGraph(fuzzer.request(), (_spec(fuzzer), _spec(fuzzer, -1)), fuzzer.bench.now)


def _add_tasks(fuzzer: Any) -> c.AnyLogCommand:
    return c.AddTasks(fuzzer.request(), fuzzer.job_id(), fuzzer.packed(3), 3, fuzzer.bench.now, _groups(fuzzer, 3))


def _run(fuzzer: Any) -> c.AnyLogCommand:
    """Ends what is on the host, or gives it new tasks."""
    bench = fuzzer.bench
    endings: list[dict[str, Any]] = [
        *[{"outcome": "succeeded", "result": large(1)}] * 5,
        *[{"outcome": "returned", "fault": Fault(faults.MISSING_BLOB, large(1).digest)}] * 2,
        {"outcome": "failed"},
    ]
    reports = tuple(Report(*ref, **fuzzer.rng.choice(endings)) for ref in bench.state.hosts["h1"].attempts)
    if reports:
        return c.FinishTasks("h1", "h1-1", reports, bench.now)
    return next(iter(bench.plan()), None) or _submit(fuzzer)
