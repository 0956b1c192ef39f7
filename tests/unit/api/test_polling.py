"""Requests that are repeated while long work is pending."""

import asyncio
import contextlib

import pytest

from depalma.common.blob_files.errors import Unreachable
from depalma.common.blob_files.shared_tasks import SharedTasks
from depalma.master.api import long_responses

POLL_S = 0.1
ROUND_TRIP_S = 0.002


async def test_a_failure_that_takes_as_long_as_a_poll_is_reported(monkeypatch):
    monkeypatch.setattr(long_responses, "POLL_S", POLL_S)
    tasks = SharedTasks()

    async def connect():
        await asyncio.sleep(POLL_S)
        raise Unreachable("the connection has timed out")

    async def poll():
        for _ in range(100):
            with contextlib.suppress(TimeoutError):
                await long_responses.within_one_poll(tasks.run("blob", connect))
            await asyncio.sleep(ROUND_TRIP_S)

    with pytest.raises(Unreachable):
        await poll()
