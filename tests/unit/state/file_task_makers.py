"""Random commands for a cluster whose jobs have a task for each file."""

from __future__ import annotations

from typing import Any

from depalma.master.state import commands as c
from depalma.model import Dependency, JobSpec, Payload, Report
from depalma.model.jobs import EachFile

TREE = Payload(digest="c" * 64, size_bytes=9)


def for_files_of(job: int, when: Any = "ok") -> dict[str, Any]:
    """Returns the fields of a job with a task for each file of another."""
    return {"each_file": EachFile(pattern="*"), "after": (Dependency(job, when, gives_tasks=True),)}


def for_tasks_of(job: int, *others: Dependency) -> dict[str, Any]:
    """Returns the fields of a job that gets the tasks of another, and follows it task by task."""
    return {"each_file": EachFile(paths=()), "after": (Dependency(job, each=True, gives_tasks=True), *others)}


def file_tasks(fuzzer: Any) -> c.AnyLogCommand:
    """Returns the tasks, or the failure, of a job that mostly waits for them; or else such jobs."""
    rng, now = fuzzer.rng, fuzzer.bench.now
    seeking = [job.id for job in fuzzer.bench.state.jobs.values() if job.seeks_files]
    if rng.random() < (0.8 if seeking else 0.1):
        count, problem = rng.randint(1, 4), rng.choice(["", "", "no file matches"])
        return c.AddFileTasks(
            rng.choice(seeking or [fuzzer.job_id()]), TREE, fuzzer.packed(count), count, now, "", problem
        )
    other = Dependency(rng.choice([-1, -2, fuzzer.job_id()]), rng.choice(["ok", "any"]), each=rng.random() < 0.7)
    steps = [
        for_tasks_of(rng.choice([-3, fuzzer.job_id()])),
        for_files_of(fuzzer.job_id(), rng.choice(["ok", "any", "any"])),
        for_tasks_of(-2) | {"after": (Dependency(-2, rng.choice(["ok", "any"]), each=True, gives_tasks=True),)},
        for_tasks_of(-3, other),
    ]
    specs = (JobSpec(kind="command", argv=("x",), **step, **_timing(fuzzer)) for step in steps)
    return c.SubmitGraph(fuzzer.request(), tuple(specs), now)


def _timing(fuzzer: Any) -> dict[str, Any]:
    at = fuzzer.bench.now + 5
    return fuzzer.rng.choice(
        [*[{}] * 8, {"hold": True}, {"start_at": at}, {"task_start_within_s": 9.0}, {"retries": 1}]
    )


def step_of_file_tasks(fuzzer: Any) -> c.AnyLogCommand:
    """Returns the next command for a cluster with the host h1."""
    rng, bench = fuzzer.rng, fuzzer.bench
    bench.tick(rng.choice([0.0, 0.5, 2.0]))
    if rng.random() < 0.3:
        return rng.choice([fuzzer.cancel, fuzzer.forget, fuzzer.steer, *[fuzzer.retry] * 3, fuzzer.pass_time])()
    if any(job.seeks_files for job in bench.state.jobs.values()) and rng.random() < 0.5:
        return file_tasks(fuzzer)
    outcomes = ["succeeded"] * 4 + ["failed"]
    if reports := tuple(Report(*ref, rng.choice(outcomes)) for ref in bench.state.hosts["h1"].attempts):
        return c.FinishTasks("h1", "h1-1", reports, bench.now)
    return next(iter(bench.plan()), None) or rng.choice([fuzzer.submit, *[lambda: file_tasks(fuzzer)] * 3])()
