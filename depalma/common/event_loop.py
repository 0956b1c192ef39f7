"""Ways to share one event loop: timers that fire together, and long computations that let other work run."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Generator

#: The shortest period of the loops of a master that sleep here. Longer ones are multiples of it.
IDLE_PERIOD_S = 0.2
#: How long a computation may hold the loop before other work gets a turn.
SLICE_S = 0.003


def until_multiple_s(every_s: float, phase_s: float = 0.0) -> float:
    """Returns the time until the event loop's clock, plus the phase, is next a multiple of `every_s`."""
    early_s = 0.002  # a timer may fire this much too early, and must not run twice then
    return every_s + early_s - (asyncio.get_running_loop().time() + early_s + phase_s) % every_s


async def sleep_aligned(every_s: float = IDLE_PERIOD_S) -> None:
    """Sleeps until the next multiple of the period, so the first time for less than a period.

    Waking an idle process costs more than all that its timers then do, so periodic work should fall together.
    """
    await asyncio.sleep(until_multiple_s(every_s))


async def in_slices[T](work: Generator[None, None, T]) -> T:
    """Runs a generator to its end and returns its value, without blocking the event loop for long.

    At the first `yield` after each SLICE_S, other coroutines get a turn.
    """
    until = time.monotonic() + SLICE_S
    while True:
        try:
            next(work)
        except StopIteration as done:
            value: T = done.value
            return value
        if time.monotonic() > until:
            await asyncio.sleep(0)
            until = time.monotonic() + SLICE_S


class Slices:
    """Cuts a loop that has awaits of its own into slices: call `pause_if_due` in each round."""

    def __init__(self) -> None:
        self._until = time.monotonic() + SLICE_S

    async def pause_if_due(self) -> None:
        """Yields to the event loop if this has not done so for SLICE_S."""
        if time.monotonic() > self._until:
            await asyncio.sleep(0)
            self._until = time.monotonic() + SLICE_S
