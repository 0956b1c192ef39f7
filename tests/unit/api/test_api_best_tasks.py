"""Who may ask for the best task of a job, and which jobs count as nested."""

from __future__ import annotations

import time

from depalma.master.state.commands import ForgetJobs
from depalma.model.output.reported_values import packed_values
from tests.unit.api.test_api_users import JOB, Lab
from tests.unit.api.test_api_users import lab as lab


async def test_only_readers_learn_which_task_is_best_also_in_the_archive(lab: Lab) -> None:
    job = await lab.submit("ann", count=2, prune="-val/acc", outputs=["model"])
    lab.bench.assign(job.id, 0, 1)
    lab.bench.finish(job.id, 1, values=packed_values({"val/acc": 0.5}, {}))
    lab.bench.finish(job.id, 0, outcome="failed", values=packed_values({"val/acc": 0.9}, {}))
    after = [{"job": job.id, "when": "any"}, {"job": job.id, "when": "any", "files": ".", "best": "typo"}]
    assert "val/acc" not in str(await lab("bob", "POST /v1/jobs", JOB | {"after": after}, 403))
    for is_archived in (False, True):
        if is_archived:
            await lab.bench.master.archive.keep([job.id])
            lab.bench.master.apply(ForgetJobs((job.id,), time.time()))
        for name in ("best", "best:val%2Facc"):
            assert (await lab("ann", f"GET /v1/tasks/{job.id}.{name}"))["index"] == 1
            await lab("bob", f"GET /v1/tasks/{job.id}.{name}", status=403)


async def test_a_job_is_nested_only_in_one_of_the_same_user(lab: Lab) -> None:
    parent = {"job": 1, "task": 0, "attempt": 1, "fence": 1}
    own, foreign = await lab.submit("ann", parent=parent), await lab.submit("bob", parent=parent)
    assert (await lab("ann", "GET /v1/jobs/1"))["children"] == [own.id]
    assert [(await lab("ada", f"GET /v1/jobs/{job.id}"))["parent"] for job in (own, foreign)] == ["1.0", ""]
