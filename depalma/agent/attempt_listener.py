"""The interface by which a feature of the agent follows attempts. `sampler.py` calls it."""

from __future__ import annotations

from typing import NamedTuple

from depalma.agent.core.events import LocalAttempt
from depalma.agent.core.slot_executors import SlotExecutor
from depalma.model.protocols.agents import Welcome


class Running(NamedTuple):
    """An attempt that runs now."""

    attempt: LocalAttempt
    executor: SlotExecutor
    running_s: float  #: not counting the time for which it was suspended


class AttemptListener:
    """A feature overrides what it needs. It acts by giving the core events, such as `WarnUser` and `LimitReached`."""

    def welcomed(self, welcome: Welcome) -> None:
        """Hears that a leader has accepted the agent. That leader may know nothing of what was sent before."""

    async def started(self, attempt: LocalAttempt) -> None:
        """Runs as a task of its own once a sample has seen the attempt, so that most short attempts cost nothing.

        It runs again if the attempt moves to another worker before it has really begun.
        """

    async def sampled(self, running: list[Running]) -> None:
        """Is called once a second, unless the last call has not returned yet. A slow listener delays no other."""

    def ended(self, attempts: dict[LocalAttempt, float]) -> None:
        """Hears of all ends, with the seconds that each attempt ran, before the core makes the reports."""
