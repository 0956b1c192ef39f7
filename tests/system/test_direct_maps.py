"""`client.map` with `durable=False`, for threads and for asyncio."""

import asyncio
import operator
import signal
import threading

import pytest

from depalma import AsyncClient, JobCancelled, JobFailed
from tests.system.calm import START_S, STEADY

LARGE = 100_000


@pytest.fixture(scope="module")
def cluster(start_cluster):
    with start_cluster(masters=1, agents=1, slots=2, settings=STEADY, start_s=START_S) as made:
        yield made


def test_a_map_is_a_sequence_of_futures_that_further_calls_can_take(client):
    blocks = client.map(bytes, [1, LARGE, 3], durable=False)
    sizes = client.map(len, blocks, durable=False)

    assert list(sizes.results(60)) == [1, LARGE, 3]
    assert (len(sizes), sizes[-1].result(), sizes.wait(60).state) == (3, 3, "succeeded")
    assert sorted((call.index, call.result()) for call in sizes.as_completed(60)) == [(0, 1), (1, LARGE), (2, 3)]
    assert client.map(operator.getitem, [sizes], [1], durable=False)[0].result(60) == LARGE
    assert list(map(len, blocks.results(60))) == [1, LARGE, 3]
    assert client.job(sizes.id).wait(60).view().name == "len"


def test_failed_and_cancelled_calls_raise_as_durable_ones_do(client):
    ratios = client.map(operator.truediv, [1, 1], [0, 2], durable=False)
    error, half = ratios.results(60, return_errors=True)
    assert (isinstance(error, JobFailed), isinstance(error, ZeroDivisionError), half) == (True, True, 0.5)
    assert ratios.state == "failed"

    endless = client.map(lambda _: signal.pause(), [1], durable=False)
    with pytest.raises(TimeoutError):
        endless.wait(0)
    assert endless.cancel()
    with pytest.raises(JobCancelled):
        list(endless.results(60))
    assert endless.state == "cancelled"


def test_what_needs_tasks_is_refused(client):
    sizes = client.map(abs, [1], durable=False)
    with pytest.raises(AttributeError, match="durable=False has no 'retry'"):
        sizes.retry()
    with pytest.raises(ValueError, match="cannot be an argument of a durable call"):
        client.map(abs, sizes)
    for option in ({"open": True}, {"hosts": 2}, {"outputs": ["file"]}):
        with pytest.raises(ValueError, match="whose calls are no tasks"):
            client.map(abs, [1], durable=False, **option)
    with pytest.raises(ValueError, match="shorter"):
        client.map(pow, [1, 2], [1], durable=False)
    with pytest.raises(TypeError, match="lock"):
        client.map(str, [threading.Lock()], durable=False)


def test_a_durable_job_gives_its_values_to_such_calls(client):
    blocks = client.map(bytes, [1, LARGE, 3])
    twin = client.job(blocks.id)

    assert list(client.map(lambda a, b: len(a + b), blocks, twin, durable=False).results(60)) == [2, 2 * LARGE, 6]
    whole = client.map(lambda all, one: len(b"".join(all) + one), [twin], [blocks[2]], durable=False)
    assert whole[0].result(60) == LARGE + 7
    failed = client.map(abs, ["text"])
    assert isinstance(client.map(str, failed, durable=False)[0].exception(60), TypeError)


async def test_asyncio_has_the_same(cluster):
    async with AsyncClient(cluster.masters, token_file=cluster.token_file) as client:
        blocks = await client.map(bytes, [1, LARGE, -1], durable=False)
        sizes = await client.map(len, blocks, durable=False)

        *values, error = [value async for value in sizes.results(return_errors=True)]
        assert (values, isinstance(error, JobFailed)) == ([1, LARGE], True)
        assert list(map(len, await asyncio.gather(*blocks[:2]))) == [1, LARGE]
        ended = {call.index: call async for call in sizes.as_completed()}
        assert (await ended[1].result(), ended[2].state) == (LARGE, "cancelled")
        assert (await blocks.wait(60)).state == "failed"
        assert not await sizes.cancel()


def test_a_map_takes_the_functions_that_a_durable_one_takes(client):
    class Model:
        setups = 0

        def setup(self):
            self.setups += 1

        def __call__(self, _):
            return self.setups

    offset = client.map(abs, [-1], durable=False)[0]
    assert list(client.map(lambda number: number + offset, [1, 2], durable=False).results(60)) == [2, 3]
    assert set(client.map(Model(), range(6), durable=False).results(60)) == {1}
    assert list(client.map("operator:neg", [1], durable=False).results(60)) == [-1]
    assert list(client.map(operator.neg, [1], by_reference=True, durable=False).results(60)) == [-1]
    assert client.map(abs, [], durable=False).wait(60).state == "succeeded"
