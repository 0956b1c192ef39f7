"""Futures are cancelled wherever their tasks are, free what was consumed, and go together in a burst."""

from __future__ import annotations

import asyncio
import concurrent.futures
import gc
import time
import weakref
from concurrent.futures import CancelledError
from typing import Any

import pytest

from depalma import AsyncClient, Client, JobCancelled, LocalCluster, NoLeader, Rejected, progress
from tests.system.one_master import small_cluster  # noqa: F401

FOR_EVER = 600


def states(client: Client, job: int | None) -> list[str]:
    return [task.state for task in client.job(job).tasks()] if job else []


@pytest.fixture
def bursts(monkeypatch: pytest.MonkeyPatch) -> None:
    """However slow this machine is."""
    monkeypatch.setattr("depalma.client.submission.single_calls.BURST_GAP_S", FOR_EVER)


def test_queued_and_running_calls_are_cancelled_one_by_one(client: Client, wait_until: Any, value: Any) -> None:
    with client.executor(max_workers=2) as ex:
        running, other, queued = (ex.submit(time.sleep, FOR_EVER) for _ in range(3))
        last = ex.submit(abs, -1)
        wait_until(lambda: states(client, ex.job_id), ["running", "running", "queued", "queued"].__eq__)
        assert queued.cancel()
        assert running.cancel()
        assert not concurrent.futures.wait([running, queued], 0).not_done
        with pytest.raises(CancelledError):
            running.result()
        assert last.result(60) == 1
        assert states(client, ex.job_id) == ["cancelled", "running", "cancelled", "succeeded"]
        answer = value("cancel", other.task_id, last.task_id)
        assert answer == {"cancelled": [other.task_id], "already_over": [last.task_id]}
        assert isinstance(other.exception(60), JobCancelled)


def test_a_failing_map_does_not_wait_for_the_rest(client: Client) -> None:
    with pytest.raises(ValueError, match="non-negative"), client.executor() as ex:
        list(ex.map(time.sleep, [-1, *[FOR_EVER] * 1500]))
    counts = client.job(ex.job_id).wait(60).view().tasks
    assert (counts.failed, counts.cancelled) == (1, counts.total - 1)


@pytest.mark.parametrize("kind", ["command", "function"])
def test_a_task_of_a_suspended_job_is_cancelled(client: Client, wait_until: Any, kind: str) -> None:
    if kind == "command":
        job = client.command(["sleep", str(FOR_EVER)], array=2, grace_s=0.2)
    else:
        job = client.map(time.sleep, [FOR_EVER] * 2, grace_s=0.2)
    wait_until(lambda: states(client, job.id), ["running", "running"].__eq__)
    job.suspend()
    assert client.cancel_tasks(f"{job.id}.1") == [f"{job.id}.1"]
    wait_until(lambda: states(client, job.id), ["suspended", "cancelled"].__eq__)
    job.cancel()


def test_results_and_arguments_are_freed(client: Client, wait_until: Any) -> None:
    with client.executor() as ex:
        argument = {1}
        left = [weakref.ref(argument), weakref.ref(ex.submit(argument.union, argument).result(60))]
        del argument
        left += [weakref.ref(value) for value in ex.map(set, [[n] for n in range(100)])]
        left.append(weakref.ref(client.submit(set).result(60)))
        wait_until(lambda: all(reference() is None for reference in left))


def test_any_keyword_reaches_the_function(client: Client) -> None:
    with client.executor() as ex:
        for submit in (ex.submit, client.submit):
            for function in (dict, lambda **given: given, "builtins:dict"):
                assert submit(function, self=1, fn=2, name=3).result(60) == {"self": 1, "fn": 2, "name": 3}


def test_an_executor_outlives_a_job_that_was_closed_but_not_one_that_was_cancelled(client: Client) -> None:
    with client.executor() as ex:
        first = ex.submit(abs, -1)
        first.result(60)
        client.job(first.job_id).close()
        assert ex.submit(abs, -2).result(60) == 2
        client.cancel(ex.job_id)
        assert isinstance(ex.submit(abs, -3).exception(60), Rejected)


def test_an_executor_that_is_dropped_finishes_its_calls_and_its_job(client: Client) -> None:
    future = client.executor().submit(abs, -1)
    gc.collect()
    assert future.result(60) == 1
    assert client.job(future.job_id).wait(60).state == "succeeded"


@pytest.mark.usefixtures("bursts")
def test_calls_of_a_burst_share_commits_and_are_there_for_who_looks(client: Client) -> None:
    futures = [client.submit(time.sleep, FOR_EVER), *(client.submit(hex, n) for n in range(300))]
    views = client.jobs(name="hex", limit=1000)
    assert [view.id for view in reversed(views)] == [future.job_id for future in futures[1:]]
    assert len({view.submitted_at for view in views}) < len(views)
    assert client.submit(abs, 1).job_id == futures[-1].job_id + 1
    assert [future.result(60) for future in futures[1:]] == list(map(hex, range(300)))
    for future in (client.submit(time.sleep, FOR_EVER), futures[0]):
        assert future.cancel()
        assert client.job(future.job_id).wait(60).state == "cancelled"


@pytest.mark.usefixtures("bursts")
@pytest.mark.parametrize("is_gathered", [False, True], ids=["a chain in a loop", "gathered"])
async def test_the_async_client_has_bursts_too(
    cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch, is_gathered: bool
) -> None:
    monkeypatch.setattr("depalma.client.submission.single_calls.BATCH_CALLS", 20)
    async with AsyncClient(cluster.masters, token_file=cluster.token_file) as client:
        pending = await client.submit(time.sleep, FOR_EVER)
        if is_gathered:
            futures = await asyncio.gather(*(client.submit(sum, [n, 1]) for n in range(80)))
        else:
            futures = [await client.submit(sum, [0, 1])]
            for _ in range(79):
                futures.append(await client.submit(sum, [futures[-1], 1]))
        *views, before = await client.jobs(limit=81)

        assert before.name == "sleep"
        assert len({view.submitted_at for view in views}) < len(views)
        assert await asyncio.gather(*futures) == list(range(1, 81))
        pending.cancel()
        assert (await (await client.job(before.id)).wait(60)).state == "cancelled"


def test_an_async_client_goes_on_in_the_next_loop(cluster: LocalCluster) -> None:
    client = AsyncClient(cluster.masters, token_file=cluster.token_file)
    job = asyncio.run(client.map(abs, [-1], hold=True))

    async def values() -> list[int]:
        await job.release()
        return [value async for value in job.results()]

    assert asyncio.run(values()) == [1]
    asyncio.run(client.close())


def test_progress_counts_how_tasks_ended(client: Client, capsys: pytest.CaptureFixture[str]) -> None:
    progress(client.map(int, ["1", "x"]), timeout=60)
    progress([client.submit(int, text) for text in ("1", "x", "y")], timeout=60)
    shown = capsys.readouterr().err
    for words in ("0 of 2 tasks", "####] 2 of 2 tasks, 1 failed", "3 of 3 tasks, 2 failed"):
        assert words in shown


@pytest.mark.usefixtures("bursts")
def test_what_is_done_while_the_master_is_dead_takes_effect_or_fails_aloud(
    cluster: LocalCluster, wait_until: Any
) -> None:
    with cluster.client(deadline_s=60) as client, cluster.client() as impatient, client.executor() as ex:
        running = ex.submit(time.sleep, FOR_EVER)
        wait_until(lambda: states(client, ex.job_id), ["running"].__eq__)
        before = [each.submit(time.sleep, FOR_EVER).job_id for each in (client, impatient) for _ in range(10)]
        cluster.pause("h1")  # it hears of the cancellation only when it connects again
        cluster.kill("m1")
        running.cancel()
        burst = [client.submit(oct, n) for n in range(20)]
        impatient._core.connections.deadline_s = 0.1
        assert isinstance(impatient.submit(abs, 1).exception(60), NoLeader)
        with pytest.raises(NoLeader):
            impatient.submit(abs, 1)
        cluster.restart("m1", wait_s=0)
        ex.shutdown()
        client.cancel(*before)
        cluster.resume("h1")
        assert [future.result(60) for future in burst] == list(map(oct, range(20)))
        assert len(client.jobs(name="oct")) == 20
        assert client.job(running.job_id).wait(60).state == "cancelled"
