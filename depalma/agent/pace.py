"""Lets an agent rest while nothing is due."""

from __future__ import annotations

import asyncio
import functools
import random

from depalma.agent.core.agent_core import AgentCore
from depalma.agent.monitor.clock import boottime
from depalma.common.event_loop import until_multiple_s

_TICK_S = 0.1
_LONGEST_METER_PERIOD_S = 5


def until_wakeup_s(every_s: float = 1.0) -> float:
    """Returns the time until the next multiple of whole seconds: timers that use it wake the process together."""
    return until_multiple_s(every_s, _phase_s())


@functools.cache
def _phase_s() -> float:
    """Returns this process's random offset for timers, so that the agents of one machine do not all wake at once."""
    return random.uniform(0, 60)


async def rest(event: asyncio.Event, most_s: float) -> None:
    """Waits for an event, and sets it itself after `most_s`. `asyncio.timeout` would cost two exceptions."""
    timer = asyncio.get_running_loop().call_later(most_s, event.set)
    try:
        await event.wait()
    finally:
        timer.cancel()


def meter_period_s(heartbeat_s: float) -> int:
    """Returns how often to measure the load and to clean up: a leader learns of it only with heartbeats."""
    return min(max(1, int(heartbeat_s)), _LONGEST_METER_PERIOD_S)


class TickPace:
    """Ticks ten times a second while the core may act on time, and otherwise once."""

    def __init__(self, core: AgentCore) -> None:
        self._core = core
        #: `look` sets this event to cut a slow tick's wait short when the core gets something to time.
        self._stirred = asyncio.Event()

    async def wait(self) -> None:
        """Returns when the next tick is due."""
        if self._is_calm():
            self._stirred.clear()
            await rest(self._stirred, until_wakeup_s())
            if self._is_calm():
                return
        await asyncio.sleep(_TICK_S)

    def look(self) -> None:
        """Switches to fast ticks if the core has got something to time. Call it after the core has handled events."""
        if not self._stirred.is_set() and not self._is_calm():
            self._stirred.set()

    def _is_calm(self) -> bool:
        """Returns whether a tick a second is enough: no eviction, near lease expiry, young attempt or time limit."""
        core = self._core
        if core.owner.end or 0 < core.leases.due_s < boottime() + 1 + _TICK_S:
            return False
        return all(attempt.announced and not attempt.job.spec.timeout_s for attempt in core.attempts.values())
