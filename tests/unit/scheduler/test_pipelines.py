"""Tasks go to the results that they need, chains take one commit a link, and single calls are measured together."""

from __future__ import annotations

from typing import Any

import pytest

from depalma.master.scheduler.call_series import LEAST_CALLS, CallSeries
from depalma.master.scheduler.first_tasks import FirstTasks
from depalma.master.state import commands as c
from depalma.model import Dependency, JobSpec, Payload, Report
from depalma.model.submission.sources import Source, SourceGroup
from depalma.testing.replay import all_connected
from tests.unit.state.pipeline_makers import CALL, large


def reader_of(bench: Any, *jobs: int, count: int = 1, **spec: Any) -> None:
    bench.submit(count, **CALL, sources=(SourceGroup(0, count, tuple(Source(job, job, 0) for job in jobs)),), **spec)


@pytest.fixture
def results(bench: Any) -> Any:
    """Job 1 has left a large result on h2, and jobs 2 and 3 on h3."""
    for name in ("h1", "h2", "h3"):
        bench.host(name, labels={"name": name})
    for job, host in enumerate(("h2", "h3", "h3"), 1):
        bench.submit(**CALL)
        bench.assign((job, 0, 1), host=host)
        bench.finish((job, 0, 1), host=host, result=large(job))
    return bench


def test_tasks_go_where_most_of_their_data_is_but_do_not_wait_for_that_host(results: Any) -> None:
    reader_of(results, 1, 2, 3, count=5)
    by_task = {ref[1]: host for host, ref in results.dispatch()}
    assert [by_task[task] for task in range(5)] == ["h3", "h3", "h2", "h2", "h1"]


@pytest.mark.parametrize(("mean_s", "has_rival", "on_h3"), [(0.01, False, 4), (0.2, False, 2), (0.01, True, 2)])
def test_a_short_task_waits_for_its_host_if_that_is_faster_and_passes_nobody(
    results: Any, mean_s: float, has_rival: bool, on_h3: int
) -> None:
    reader_of(results, 2, count=2)
    results.dispatch()
    reader_of(results, 2, count=2)
    if has_rival:
        results.submit(on_host="h3", priority=1)
    results.dispatch({4: mean_s, 5: mean_s}, ahead=100)
    assert len(results.state.hosts["h3"].attempts) == on_h3


@pytest.mark.parametrize("option", ["prefer", "labels"])
def test_what_the_job_asks_for_comes_before_its_data(results: Any, option: str) -> None:
    reader_of(results, 2, **{option: ("name=h1",)})
    assert results.dispatch() == [("h1", (4, 0, 1))]


@pytest.mark.parametrize("rival", [None, "queued", "after", "reader"])
def test_the_next_link_is_planned_with_the_result_unless_another_task_may_come_first(bench: Any, rival: Any) -> None:
    bench.host(slots=1)
    bench.submit(**CALL)
    bench.dispatch()
    reader_of(bench, 1)
    if rival == "reader":
        reader_of(bench, 1, priority=1)
    elif rival:
        bench.submit(priority=1, after=(Dependency(1),) if rival == "after" else ())
    finish = c.FinishTasks("h1", "h1-1", (Report(1, 0, 1, "succeeded", result=Payload(inline=b"1")),), bench.now)
    planned = FirstTasks().plan_next(bench.state, all_connected(bench.state), finish, bench.term)
    bench.ok(finish)
    assert bench.plan()
    assert planned == ([] if rival else bench.plan())


def test_single_calls_share_their_run_time_while_their_series_lasts() -> None:
    mean_s: dict[int, float] = {}
    series = CallSeries(mean_s)
    for job in range(20):
        series.add(job, JobSpec(**CALL, name="f"))
    series.add(20, JobSpec(**CALL, name="g"))
    series.add(21, JobSpec(**CALL, name="f", user="other"))
    for job in range(LEAST_CALLS):
        assert not mean_s
        series.note_run_time(job, 0.01)
        series.forget(job)
    series.add(22, JobSpec(**CALL, name="f"))
    assert [mean_s.get(job) for job in range(19, 23)] == [0.01, None, None, 0.01]
    series.note_run_time(10, 60.0)
    assert mean_s[22] > 1, "one long call ends the queueing ahead"
    for job in range(23):
        series.forget(job)
    series.add(23, JobSpec(**CALL, name="f"))
    assert 23 not in mean_s
