"""How often each watched view is computed, so that all of them together take a bounded part of the processor."""

from __future__ import annotations

import time
import types
from collections.abc import Awaitable, Generator, Sequence
from typing import Any

TICK_S = 0.25
#: Every socket gets a frame this often, also when nothing has changed.
BEAT_S = 1.0
#: The part of one processor that computing and sending watched views may take; and on a master that has none to spare.
BUDGET = 0.03
LEAST_BUDGET = 0.003
#: Between so many finished tasks a second, the budget falls from the one to the other: the leader sets their pace then.
#: Its own load would not tell, since a thousand agents alone take half a processor.
_BUSY_PER_S = (500, 2_000)
#: What a message to one watcher costs.
SEND_S = 0.00005
MAX_PAUSE_S = 10.0


def budget_at(finished_per_s: float) -> float:
    """Returns the budget while so many tasks end: views give way to tasks."""
    low, high = _BUSY_PER_S
    return BUDGET + (LEAST_BUDGET - BUDGET) * min(1.0, max(0.0, (finished_per_s - low) / (high - low)))


def stretched_s(pace_s: float, budget: float) -> float:
    """Returns a slow view's own pace at this budget: what it costs in threads and on other machines is not measured."""
    return min(MAX_PAUSE_S, pace_s * BUDGET / budget) if BEAT_S <= pace_s < MAX_PAUSE_S else pace_s


def is_due(waited_s: float, pause_s: float, *, beat: bool) -> bool:
    """Returns whether a view is computed at this tick. Slow ones wait for a beat, whose frame is sent anyway."""
    if pause_s < BEAT_S:
        return waited_s > pause_s - TICK_S / 2
    return beat and waited_s > pause_s - BEAT_S / 2


def pauses_s(views: Sequence[tuple[float, int]], budget: float = BUDGET) -> list[float]:
    """Returns the pause between two computations of each view, given as its cost in seconds and its watchers.

    Every watcher has an equal part of the budget; what cheap views leave goes to the expensive ones.
    """
    pauses = [TICK_S] * len(views)
    watchers = sum(count for _, count in views)
    for place in sorted(range(len(views)), key=lambda place: views[place][0] / views[place][1]):
        cost_s, count = views[place]
        pause_s = max(TICK_S, cost_s * watchers / (budget * count))
        pauses[place] = min(pause_s, MAX_PAUSE_S)
        budget -= cost_s / pause_s
        watchers -= count
    return pauses


@types.coroutine
def cost_of(work: Awaitable[None]) -> Generator[Any, None, float]:
    """Awaits the work; returns its processor seconds, without those of whatever ran while it waited."""
    steps = work.__await__()
    cost_s, error = 0.0, None
    while True:
        began = time.thread_time()
        try:
            waits_for = steps.send(None) if error is None else steps.throw(error)
        except StopIteration:
            return cost_s + time.thread_time() - began
        cost_s += time.thread_time() - began
        try:
            error = None
            yield waits_for
        except BaseException as thrown:
            error = thrown
