"""`jobs --do rm` removes the jobs that were found, but those of a colleague only if that user is named."""

from __future__ import annotations

import asyncio

from depalma.client.login import login_name
from depalma.model import Dependency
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
