"""A search or a range removes no kept job, and a search those of a colleague only if that user is named."""

from __future__ import annotations

import asyncio

from depalma.client.connecting.login import login_name
from depalma.master.state.commands import SetJobs
from depalma.model import Dependency
from depalma.model.submission.job_changes import JobChanges
from tests.unit.api.test_option_paths import Lab, lab

__all__ = ["lab"]


async def test_only_the_own_failed_jobs_go(lab: Lab, bench, monkeypatch) -> None:
    async def removed_by(*words: str, code: int = 0) -> list[int]:
        await asyncio.to_thread(lab.ctl, "jobs", "--failed", "--do", "rm", *words, code=code)
        return [job.id for job in lab.master.state.jobs.values() if job.removed]

    def ended(user: str, outcome: str, **options) -> int:
        job = bench.submit(user=user, name=f"of-{user}", **options)
        bench.assign(job, 0)
        bench.finish(job, 0, outcome=outcome)
        return job

    monkeypatch.setattr("depalma.client.routes.jobs.PAGE", 2)
    bench.host_up()
    assert await removed_by("-o", "json") == []
    own = [ended(login_name(), "failed") for _ in range(4)]
    ended(login_name(), "succeeded")
    source = Dependency(ended(login_name(), "failed"), when="any", files=".")
    ended(login_name(), "failed", keep=True, after=(source,))
    of_colleague = ended("colleague", "failed")

    assert await removed_by("--name", "", code=2) == []
    assert await removed_by("--name", "of-colleague", code=5) == []
    assert await removed_by() == own
    assert await removed_by("--user", "colleague") == [*own, of_colleague]


async def test_only_its_name_removes_a_kept_job(lab: Lab, bench) -> None:
    async def removed_by(*words: str, code: int = 0) -> list[int]:
        await asyncio.to_thread(lab.ctl, "rm", *words, code=code)
        return [job.id for job in lab.master.state.jobs.values() if job.removed]

    bench.host_up()
    for options in (None, {}, {"keep": True, "after": (Dependency(2, files="."),)}, {"keep": True}, {}, {}):
        job = 1 if options is None else bench.submit(**options)  # The lab has job 1.
        bench.assign(job, 0)
        bench.finish(job, 0)
    bench.submit(keep=True)  # It has not ended, which would be a refusal if it were not spared.

    planned = await bench.post("/v1/jobs/remove", {"jobs": [4], "unless_kept": [1, 2, 3, 4], "dry_run": True})
    assert (planned["removed"], planned["kept"], planned["spared"]) == ([1, 4], [4], [2, 3])
    assert await removed_by("3-3", code=5) == []
    assert await removed_by("-y", "1-5") == [1, 5]
    done = await asyncio.to_thread(lab.client.remove_jobs, range(1, 8))
    assert (done.removed, done.spared) == ((6,), (2, 3, 4, 7))
    assert await removed_by("2-4,4") == [1, 4, 5, 6]
    assert (await asyncio.to_thread(lab.client.remove_jobs, 3)).removed == (3,)


async def test_a_job_that_becomes_kept_while_its_range_is_measured_is_spared(bench, monkeypatch) -> None:
    measure = bench.master.blobs.copies.file_sizes

    async def keep_and_measure():
        bench.master.apply(SetJobs("", (job,), 1.0, changes=JobChanges(keep=True)))
        return await measure()

    bench.host_up()
    job = bench.submit()
    bench.assign(job, 0)
    bench.finish(job, 0)
    monkeypatch.setattr(bench.master.blobs.copies, "file_sizes", keep_and_measure)
    done = await bench.post("/v1/jobs/remove", {"unless_kept": [job]})
    assert (done["removed"], done["spared"]) == ([], [job])
