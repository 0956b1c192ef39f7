"""The choice of the best task of a job for another that takes its files or its checkpoint."""

from __future__ import annotations

import random
from typing import Any

import pytest

from depalma.master.state import commands as c
from depalma.master.state.jobs import Job
from depalma.master.state.queries.views import job_reason
from depalma.model import Dependency, JobSpec
from depalma.model.data.checkpoints import Checkpoint
from depalma.model.jobs import merged_dependencies
from depalma.model.output.ranking import standing
from depalma.model.output.reported_values import packed_values
from depalma.model.submission.best_tasks import best_text, split_best
from tests.support.seeds import SEED


def sweep(bench: Any, count: int, **spec: object) -> Job:
    bench.host(slots=count)
    job: Job = bench.submit(count, **spec)
    bench.assign(*((job.id, index, 1) for index in range(count)))
    return job


def end(bench: Any, index: int, outcome: str = "succeeded", attempt: int = 1, **values: float | None) -> None:
    bench.finish((1, index, attempt), outcome=outcome, values=packed_values(values, {}))


def taker(bench: Any, *after: Dependency, **spec: object) -> Job:
    job: Job = bench.submit(after=merged_dependencies(list(after)), **spec)
    return job


def best(order: str, files: str = ".") -> Dependency:
    return Dependency(1, files=files, best=order)


def chosen(job: Job) -> list[int | None]:
    return [one.task for one in job.spec.after if one.best]


def test_the_choice_is_the_first_of_the_ranking(make_bench: Any) -> None:
    rng = random.Random(SEED)
    for _ in range(20):
        bench, order = make_bench(), rng.choice(["loss", "-loss"])
        reports = [{"loss": 0.0}, {"loss": -1.0}, {"loss": 2.0}, {"loss": None}, {}]
        trials = [(rng.choice(["succeeded", "failed"]), rng.choice(reports)) for _ in range(5)]
        trials.insert(rng.randrange(6), ("succeeded", {"loss": 0.0}))
        sweep(bench, 6)
        job = taker(bench, Dependency(1, "any"), best(order))
        for index in rng.sample(range(6), 6):
            assert (job.state(), chosen(job)) == ("blocked", [None])
            end(bench, index, trials[index][0], **trials[index][1])
        first = min(range(6), key=lambda index: standing(index, *trials[index], "loss", descending=order != "loss"))
        assert (job.state(), chosen(job)) == ("queued", [first])


def test_several_inputs_may_be_the_same_task_and_stay_it_through_retries(bench: Any) -> None:
    sweep(bench, 2)
    job = taker(bench, Dependency(1, "any"), Dependency(1, files="all"), best("loss", "a"), best("-acc", "b"))
    bench.check_snapshot()
    end(bench, 0, "failed")
    end(bench, 1, loss=2, acc=0.5)
    bench.cancel(job.id)
    bench.ok(c.RetryJobs("", (1, job.id), bench.tick(), cancelled=True))
    bench.check_snapshot()
    bench.assign((1, 0, 2))
    end(bench, 0, attempt=2, loss=1, acc=0.9)
    assert (job.state(), chosen(job)) == ("queued", [1, 1])


@pytest.mark.parametrize("when", ["ok", "any"])
def test_a_retry_of_the_failed_trials_brings_the_job_back(bench: Any, when: Any) -> None:
    sweep(bench, 1)
    job = taker(bench, Dependency(1, when), best("loss"))
    end(bench, 0, "failed", loss=1)
    assert job.state() == "cancelled"
    bench.ok(c.RetryJobs("", (1,), bench.tick(), revives_dependents=True))
    bench.assign((1, 0, 2))
    end(bench, 0, attempt=2, loss=1)
    assert (job.state(), chosen(job)) == ("queued", [0])


def test_a_name_that_nobody_has_reported_fails_the_job_also_after_a_retry(bench: Any) -> None:
    sweep(bench, 1)
    job = taker(bench, best("los"), count=3)
    end(bench, 0, loss=1, secret=2)
    for _ in range(2):
        assert (job.state(), job.outcome(0).error.partition("; ")[2]) == ("failed", "reported: loss, secret")
        assert "secret" not in job_reason(job)
        bench.check_snapshot()
        bench.ok(c.RetryJobs("", (job.id,), bench.tick(), cancelled=True))


@pytest.mark.parametrize(("order", "state"), [("loss", "queued"), ("-loss", "cancelled")])
def test_a_job_starts_from_the_checkpoint_of_the_best_or_not_at_all(bench: Any, order: str, state: str) -> None:
    source = sweep(bench, 2, checkpoint="ckpt")
    job = taker(bench, Dependency(1, "any", checkpoint=True, best=order), checkpoint="ckpt")
    bench.ok(c.CommitCheckpoint("h1", (1, 1, 1), source.running[1].fence, Checkpoint("a" * 64, 9, 1), bench.tick()))
    end(bench, 0, loss=2)
    end(bench, 1, loss=1)
    assert job.state() == state
    assert state == "cancelled" or job.resumption.checkpoints[0].source == (1, 1)
    bench.check_snapshot()


@pytest.mark.parametrize(
    "after",
    [
        (best("loss"),),
        (Dependency(1), best("loss", "")),
        (Dependency(1), best("a\n")),
        (Dependency(1), best("x" * 999)),
    ],
)
def test_what_could_never_be_chosen_is_refused(bench: Any, after: tuple[Dependency, ...]) -> None:
    bench.submit()
    wrong = JobSpec(kind="command", argv=("true",), after=after)
    assert bench.refused(c.SubmitJob("", wrong, bench.tick())).message.startswith("after.best")


def test_any_job_and_order_are_read_as_they_were_written() -> None:
    rng = random.Random(SEED)
    for _ in range(500):
        job = "".join(rng.choices(["a", "4", ".", ".best", " "], k=rng.randint(1, 4)))
        order = "".join(rng.choices(["-", "min:", "val/", ".", ".best", "3", " "], k=rng.randint(0, 4)))
        assert split_best(f"{job}.{best_text(order)}") == (job, order)
        assert split_best(f"{job}.3") == (f"{job}.3", None)
