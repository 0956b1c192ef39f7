"""Work that begins without a turn of the event loop keeps its order, its errors and its cancellation."""

from __future__ import annotations

import asyncio
import gc
import random
from collections.abc import AsyncIterator
from typing import Any

import pytest

from depalma.eager import EagerWriter, start_eagerly


@pytest.fixture(autouse=True)
async def _nothing_is_left_unseen() -> AsyncIterator[None]:
    """An error that nobody has retrieved would end a master or an agent."""
    told: list[dict[str, Any]] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: told.append(context))
    yield
    await asyncio.sleep(0)
    gc.collect(1)
    assert not told


async def value_of(future: asyncio.Future[int], steps: list[object]) -> None:
    steps.append("began")
    try:
        steps.append(await future)
        await asyncio.sleep(0)
    finally:
        steps.append("ended")


async def test_what_need_not_wait_is_done_at_once() -> None:
    done = asyncio.Event()

    async def work() -> None:
        done.set()

    assert start_eagerly(work()) is None
    assert done.is_set()


@pytest.mark.parametrize("turns", [0, 1, 2])
async def test_what_waits_goes_on_as_a_task_beside_others_that_wait_for_the_same(turns: int) -> None:
    future, first, second = asyncio.Future(), [], []
    rests = start_eagerly(value_of(future, first)), asyncio.create_task(value_of(future, second))
    assert (first, second) == (["began"], [])
    for _ in range(turns):
        await asyncio.sleep(0)
    future.set_result(7)
    await asyncio.gather(*rests)
    assert first == second == ["began", 7, "ended"]


@pytest.mark.parametrize("turns", [0, 1])
@pytest.mark.parametrize("has_failed", [False, True])
async def test_a_cancellation_reaches_it_also_before_its_task_has_run(turns: int, has_failed: bool) -> None:
    future, steps = asyncio.Future(), []
    rest = start_eagerly(value_of(future, steps))
    for _ in range(turns):
        await asyncio.sleep(0)
    if has_failed:
        future.set_exception(ConnectionError())
    rest.cancel()
    await asyncio.gather(rest, return_exceptions=True)
    assert steps == ["began", "ended"]
    assert future.done()


async def test_an_early_error_comes_as_a_late_one_does() -> None:
    async def work() -> None:
        raise ZeroDivisionError

    rest = start_eagerly(work())
    with pytest.raises(ZeroDivisionError):
        await rest


@pytest.mark.parametrize("seed", range(20))
async def test_writes_never_overlap_and_nothing_stays_queued(seed: int) -> None:
    chance, writer, queued, written = random.Random(seed), EagerWriter(), [], []

    async def write() -> None:
        taken, queued[:] = queued[:], []
        for number in taken:
            for _ in range(chance.choice([0, 0, 0, 1, 3])):
                await asyncio.sleep(0)
            written.append(number)

    serving = asyncio.create_task(writer.serve(write))
    at_once = 0
    for number in range(200):
        queued.append(number)
        chance.choice([writer.wake, writer.write_now])()
        at_once += number in written
        for _ in range(chance.choice([0, 1, 5])):
            await asyncio.sleep(0)
    for _ in range(1000):
        await asyncio.sleep(0)
    serving.cancel()
    assert written == list(range(200))
    assert at_once


@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_the_error_of_a_write_goes_to_who_serves(is_cancelled: bool) -> None:
    writer = EagerWriter()

    async def write() -> None:
        raise ConnectionResetError

    serving = asyncio.create_task(writer.serve(write))
    await asyncio.sleep(0)
    writer.write_now()
    if is_cancelled:
        serving.cancel()
    with pytest.raises(asyncio.CancelledError if is_cancelled else ConnectionResetError):
        await serving
    writer.write_now()  # nobody serves: nothing is written
