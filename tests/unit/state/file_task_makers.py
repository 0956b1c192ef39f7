"""Random commands for a cluster whose jobs have a task for each file."""

from __future__ import annotations

from typing import Any

from depalma.master.state import commands as c
from depalma.master.state.pairs import Pairing, PairTable
from depalma.master.state.queue.dependencies import seeks_partners
from depalma.model import Dependency, JobSpec, Payload, Report
from depalma.model.jobs import EachFile

TREE = Payload(digest="c" * 64, size_bytes=9)


def for_files_of(job: int, when: Any = "ok") -> dict[str, Any]:
    """Returns the fields of a job with a task for each file of another."""
    return {"each_file": EachFile(pattern="*"), "after": (Dependency(job, when, gives_tasks=True),)}


def for_tasks_of(job: int, *others: Dependency) -> dict[str, Any]:
    """Returns the fields of a job that gets the tasks of another, and follows it task by task."""
    return {"each_file": EachFile(paths=()), "after": (Dependency(job, each=True, gives_tasks=True), *others)}


def by_name(job: int, when: Any = "ok", *, gives_tasks: bool = False) -> Dependency:
    """Returns a dependency of each task on its partners by name."""
    return Dependency(job, when, each=True, gives_tasks=gives_tasks, by_name=True)


def follower_of(job: int, *others: Dependency, when: Any = "ok") -> dict[str, Any]:
    """Returns the fields of a job that gets its items from another."""
    return {"each_file": EachFile(paths=()), "after": (by_name(job, when, gives_tasks=True), *others)}


def unpaired(bench: Any) -> list[int]:
    """Returns the jobs that wait for `PairTasks`."""
    return [job.id for job in bench.state.jobs.values() if seeks_partners(bench.state.jobs, job)]


def partners(fuzzer: Any) -> c.AnyLogCommand:
    """Returns the partners, or the failure, of a job that waits for them; or else jobs that follow by name."""
    rng, bench = fuzzer.rng, fuzzer.bench
    if (seeking := unpaired(bench)) and rng.random() < 0.9:
        job = bench.state.jobs[rng.choice(seeking)]
        count = rng.randint(1, 3) if job.awaits_tasks else job.total
        tables = []
        for source in [bench.state.jobs[one.job] for one in job.spec.after if one.by_name and rng.random() < 0.9]:
            if source.total < count or rng.random() < 0.3:
                tables.append(PairTable(source.id, tuple(rng.choices(range(source.total), k=count)), is_shared=True))
            else:
                positions = [*range(count), *rng.choices(range(-1, count), k=source.total - count)]
                tables.append(PairTable(source.id, tuple(rng.sample(positions, len(positions)))))
        pairing = Pairing(tuple(tables), fuzzer.packed(count) if job.awaits_tasks else None, count)
        return c.PairTasks(job.id, pairing, bench.now, rng.choice(["", "", "", "no partner"]))
    when, other = rng.choice(["ok", "ok", "any", "fail"]), fuzzer.job_id()
    steps = [
        rng.choice([{"count": 5, "arguments": fuzzer.packed(5)}, for_files_of(fuzzer.job_id(), "any")]),
        follower_of(-1, *rng.choice([(), (by_name(other),), (Dependency(other, "any", each=True),)]), when=when),
        {"count": 2, "arguments": fuzzer.packed(2), "after": (by_name(-2), by_name(-1, when))},
        {"each_file": EachFile(pattern="*"), "after": (Dependency(other, "any", gives_tasks=True), by_name(-3))},
    ]
    specs = (JobSpec(kind="command", argv=("x",), **step, **_timing(fuzzer)) for step in steps)
    return c.SubmitGraph(fuzzer.request(), tuple(specs), bench.now)


def file_tasks(fuzzer: Any) -> c.AnyLogCommand:
    """Returns the tasks, or the failure, of a job that mostly waits for them; or else such jobs."""
    rng, now = fuzzer.rng, fuzzer.bench.now
    if rng.random() < (0.7 if unpaired(fuzzer.bench) else 0.3):
        return partners(fuzzer)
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
    if (unpaired(bench) or any(job.seeks_files for job in bench.state.jobs.values())) and rng.random() < 0.5:
        return file_tasks(fuzzer)
    outcomes = ["succeeded"] * 4 + ["failed"]
    if reports := tuple(Report(*ref, rng.choice(outcomes)) for ref in bench.state.hosts["h1"].attempts):
        return c.FinishTasks("h1", "h1-1", reports, bench.now)
    return next(iter(bench.plan()), None) or rng.choice([fuzzer.submit, *[lambda: file_tasks(fuzzer)] * 3])()
