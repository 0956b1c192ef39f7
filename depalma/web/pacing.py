"""How often each watched view is computed, so that all of them together take a bounded part of the processor."""

from __future__ import annotations

import time
import types
from collections.abc import Awaitable, Generator, Sequence
from typing import Any

TICK_S = 0.25
#: The part of one processor that watched views may take.
BUDGET = 0.02
MAX_PAUSE_S = 10.0


def pauses_s(views: Sequence[tuple[float, int]]) -> list[float]:
    """Returns the pause between two computations of each view, given as its cost in seconds and its watchers.

    Every watcher has an equal part of the budget; what cheap views leave goes to the dear ones.
    """
    pauses = [TICK_S] * len(views)
    budget, watchers = BUDGET, sum(count for _, count in views)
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
