"""Lets the periodic work of a process fall together. Waking it costs more than all that its timers then do."""

from __future__ import annotations

import asyncio

#: The shortest period of the loops of a master that sleep here. Longer ones are multiples of it.
IDLE_PERIOD_S = 0.2


def until_multiple_s(every_s: float, phase_s: float = 0.0) -> float:
    """Returns the time until the event loop's clock, plus the phase, is next a multiple of `every_s`."""
    early_s = 0.002  # a timer may fire this much too early, and must not run twice then
    return every_s + early_s - (asyncio.get_running_loop().time() + early_s + phase_s) % every_s


async def sleep_aligned(every_s: float = IDLE_PERIOD_S) -> None:
    """Sleeps until the next multiple of the period, so the first time for less than a period."""
    await asyncio.sleep(until_multiple_s(every_s))
