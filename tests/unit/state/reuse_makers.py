"""Commands about reuse, for tests and for the fuzzer. Tasks of equal position have equal keys here."""

from __future__ import annotations

from depalma.master.leader.reuse.comparison import due_tasks
from depalma.master.state import commands as c
from depalma.master.state.handlers.reuse import has_reusable_result
from depalma.model import Dependency, JobSpec
from depalma.model.submission.reads import STAMP_BYTES
from depalma.model.submission.reuse import KEY_BYTES


def comparison(bench, job):
    tasks = due_tasks(job)
    keys = {task: (task - job.first).to_bytes(KEY_BYTES) for task in tasks}
    equal = {
        task: (task, earlier.id, earlier.first + task - job.first)
        for earlier in bench.state.jobs.values()
        for task in tasks
        if has_reusable_result(earlier, earlier.first + task - job.first, keys[task])
    }
    stamps = b"".join(key[-STAMP_BYTES:] for key in keys.values()) * len(job.spec.reads)
    return c.ReuseTasks(job.id, tuple(tasks), b"".join(keys.values()), tuple(equal.values()), bench.now, stamps)


def reuse(fuzzer):
    rng, bench = fuzzer.rng, fuzzer.bench
    if due := [job for job in bench.state.jobs.values() if job.awaits_keys]:
        return comparison(bench, rng.choice(due))
    after = (Dependency(fuzzer.job_id(), rng.choice(["ok", "any"]), each=rng.random() < 0.7),)
    more = rng.choice([{}, {"gang": 2}, {"after": after}, {"open": True}, {"checkpoint": "ckpt"}, {"reads": ("/a",)}])
    spec = JobSpec(kind="command", argv=("true",), count=rng.choice([2, 4]), reuse=True, **more)
    return c.SubmitJob(fuzzer.request(), spec, bench.now)
