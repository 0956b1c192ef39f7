"""Periodic work falls together, and the leader's timers do not wait for it."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from depalma.common.event_loop import IDLE_PERIOD_S, sleep_aligned
from depalma.master.leader.timers import keep_time
from depalma.testing.clock import ManualClock, Timeline
from tests.support.sim_loop import SimLoop


@pytest.fixture
def timeline():
    return Timeline(ManualClock())


@pytest.fixture
def loop(timeline):
    return SimLoop(timeline, alive=lambda: True, frozen=lambda: False)


def test_loops_that_began_apart_wake_together_and_once_a_period(timeline, loop):
    woken = {}

    async def repeat(name, every_s):
        for _ in range(5):
            await sleep_aligned(every_s)
            woken.setdefault(name, []).append(round(loop.time(), 6))

    loop.create_task(repeat("slow", 1.0))
    timeline.run_for(0.53)
    loop.create_task(repeat("fast", IDLE_PERIOD_S))
    timeline.run_for(5.0)

    first = woken["fast"][0]
    assert woken["fast"] == pytest.approx([first + IDLE_PERIOD_S * number for number in range(5)])
    assert len(set(woken["fast"]) & set(woken["slow"])) == 1


@pytest.mark.parametrize("taken", [True, False])
def test_a_timer_between_wakeups_is_punctual_and_one_that_stays_due_waits_for_them(timeline, loop, taken):
    due, proposed = [loop.time() + 1.1], []

    async def execute(command):
        proposed.append(loop.time() - due[0])
        if taken:
            due[0] = None

    state = SimpleNamespace(timers=SimpleNamespace(next_at=lambda: due[0]), schedules={})
    task = loop.create_task(keep_time(SimpleNamespace(state=state, wall=loop.time, execute=execute)))
    timeline.run_for(2.05)
    task.cancel()
    timeline.run_for(0.01)

    assert proposed[0] == pytest.approx(0, abs=0.001)
    assert len(proposed) == (1 if taken else 6)
