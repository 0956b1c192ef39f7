"""How often each watched view is computed, so that all of them together take a bounded part of the processor."""

from __future__ import annotations

import time
import types
from collections.abc import Awaitable, Generator, Sequence
from typing import Any

TICK_S = 0.25
#: Every socket gets a frame this often, also when nothing has changed.
BEAT_S = 1.0
#: The share of one CPU that computing and sending watched views may take: usually, and on a busy master.
BUDGET = 0.03
LEAST_BUDGET = 0.003
#: Between these rates of finished tasks a second, the budget falls from BUDGET to LEAST_BUDGET, since the leader then
#: limits the throughput. Its CPU load would not show that: a thousand agents alone take half a CPU.
_BUSY_PER_S = (500, 2_000)
#: What a message to one watcher costs.
SEND_S = 0.00005
MAX_PAUSE_S = 10.0


def budget_at(finished_per_s: float) -> float:
    """Returns the share of a CPU that watched views may take. It shrinks as more tasks finish a second."""
    low, high = _BUSY_PER_S
    return BUDGET + (LEAST_BUDGET - BUDGET) * min(1.0, max(0.0, (finished_per_s - low) / (high - low)))


def stretched_s(pace_s: float, budget: float) -> float:
    """Lengthens a slow view's own pace in proportion as the budget shrinks.

    Such a view works in threads and on other machines, where its cost is not measured.
    """
    return min(MAX_PAUSE_S, pace_s * BUDGET / budget) if BEAT_S <= pace_s < MAX_PAUSE_S else pace_s


def is_due(waited_s: float, pause_s: float, *, beat: bool) -> bool:
    """Returns whether a watched view is computed at this tick, `waited_s` after its last computation.

    A slow view waits for a `beat`, the tick once a second at which every socket gets a frame anyway.
    """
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
    """Awaits `work`, and returns the CPU seconds that it took, without those of other tasks that ran while it waited.

    It drives the coroutine step by step, as `await` would, and times each step.
    """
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
