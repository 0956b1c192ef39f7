"""No task goes back to the queue without end, and the fields of a report decide that, not its words."""

from __future__ import annotations

import pytest

from depalma.master.leader import endless_returns
from depalma.master.leader.endless_returns import MOST_SETBACKS
from depalma.master.state import commands as c
from depalma.master.state.handlers.finishing import MOST_QUICK_LOSSES, QUICK_LOSS_S
from depalma.master.state.jobs import Job
from depalma.master.state.queries.verdict import verdict_of
from depalma.master.state.steps import at_once
from depalma.model.api.quotes import ALL_QUOTES
from depalma.model.attempts import faults
from depalma.model.attempts.faults import Fault
from tests.unit.leader.model_lab import SLOTS, Fate, Lab
from tests.unit.leader.test_bad_hosts import good, virtual


def returned(kind: str) -> Fate:
    return 0.01, {"outcome": "returned", "error": "words that no release has used", "fault": Fault(kind)}


def error_of(job: Job, index: int = 0) -> str:
    outcome = job.outcome(index)
    assert outcome is not None
    return outcome.error


@pytest.mark.parametrize("kind", [faults.UNPREPARED, faults.NOT_READY])
@virtual
async def test_a_task_that_every_host_gives_back_fails_once_and_why_tells_of_it(kind: str) -> None:
    lab = Lab(2, lambda *_: returned(kind))
    job = await lab.submit(retries=5)
    await lab.advance(20)
    line = at_once(verdict_of(lab.state, job, {}, quotes=ALL_QUOTES)).line
    assert line.startswith("Task 1.0 keeps coming back to the queue")
    assert line.endswith("words that no release has used")
    lab.elect()
    lab.leader_services.sessions.on_capacity()  # as when an agent connects

    assert await lab.failed() == 1
    assert MOST_SETBACKS <= job.last_attempt(0) <= MOST_SETBACKS + 1
    assert error_of(job).endswith("times in a row: words that no release has used")

    await lab.advance(1)
    await lab.execute(c.RetryJobs("", (job.id,), lab.wall(), ""))
    await lab.advance(1)
    assert not job.is_final


@virtual
async def test_a_task_goes_on_waiting_for_the_host_that_has_its_input() -> None:
    lab = Lab(2, lambda *_: returned(faults.SOURCE_AWAY))
    job = await lab.submit()
    await lab.advance(3600)
    assert not job.is_final
    assert MOST_SETBACKS < job.last_attempt(0) < 200


@pytest.mark.parametrize("fields", [{"count": 100}, {"count": 2, "gang": 2}])
@virtual
async def test_arrays_and_gangs_end_too(fields: dict[str, int]) -> None:
    lab = Lab(1, lambda *_: returned(faults.UNPREPARED))
    job = await lab.submit(**fields)
    assert await lab.failed() == job.total
    assert lab.wall() - job.submitted_at < 900


@pytest.mark.parametrize(("longest_s", "failed"), [(endless_returns.LONGEST_S, 0), (600, 1)])
@virtual
async def test_a_task_waits_long_but_not_for_ever_for_a_good_host_that_is_busy(
    monkeypatch: pytest.MonkeyPatch, longest_s: float, failed: int
) -> None:
    monkeypatch.setattr(endless_returns, "LONGEST_S", longest_s)
    lab = Lab(2, lambda host, ref: returned(faults.NOT_READY) if host == "h1" else good(1000 if ref[0] == 1 else 1))
    await lab.submit(count=SLOTS, on_host="h2")
    await lab.advance(10)
    job = await lab.submit()
    assert await lab.failed() == failed
    assert job.last_attempt(0) <= MOST_SETBACKS + 2


@virtual
async def test_lack_of_room_is_known_by_its_field() -> None:
    lab = Lab(2, lambda *_: returned(faults.NO_ROOM))
    job = await lab.submit()
    assert await lab.failed() == 1
    assert error_of(job).startswith("its data fits on no host (tried: h1, h2)")


@pytest.mark.parametrize(
    ("lost_retries", "ran_s", "state"), [(-1, 1, "lost"), (-1, QUICK_LOSS_S + 1, "queued"), (99, 1, "queued")]
)
@virtual
async def test_a_task_that_brings_down_its_host_each_time_ends(lost_retries: int, ran_s: float, state: str) -> None:
    lab = Lab(1, lambda *_: good(1))
    job = await lab.submit(lost_retries=lost_retries)
    for attempt in range(1, MOST_QUICK_LOSSES + 1):
        refs = ((job.id, 0, attempt),)
        lab.machine.apply(c.encode(c.AssignTasks(1, "h1", "i1", refs, 0.0, "")), 1)
        lab.machine.apply(c.encode(c.LoseAttempts("h1", "i1", refs, "its agent died", ran_s)), 1)
    assert (job.state(), job.last_attempt(0)) == (state, MOST_QUICK_LOSSES)
