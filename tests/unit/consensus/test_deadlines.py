"""One timer keeps the timeouts of all callers."""

from __future__ import annotations

import asyncio

import pytest

from depalma.consensus import OutcomeUnknown
from depalma.consensus.deadlines import Deadlines


async def test_each_caller_fails_at_its_own_time_whoever_came_first() -> None:
    loop = asyncio.get_running_loop()
    deadlines, began = Deadlines(loop), loop.time()
    patient, answered, hasty, later = (loop.create_future() for _ in range(4))
    for future, timeout_s in ((patient, 600), (answered, 0.01), (hasty, 0.02), (later, 0.1)):
        deadlines.add(future, timeout_s)
    answered.set_result(1)

    for future, timeout_s in ((hasty, 0.02), (later, 0.1)):
        with pytest.raises(OutcomeUnknown, match=f"within {timeout_s} s"):
            await future
        assert loop.time() - began >= timeout_s - 0.001
    assert not patient.done()
    deadlines.close()
