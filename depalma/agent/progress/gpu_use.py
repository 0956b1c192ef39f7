"""Adds up what an attempt does with its cards, and says when that is a reason to end it. [pure]"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import Struct

from depalma.model.machines.gpu_fractions import WHOLE
from depalma.model.machines.gpus import Card, CardUse, GpuUse
from depalma.model.text.amounts import size_text

#: After this share of its `--idle-gpu`, a task's user is told.
_WARNING_SHARE = 0.75


class GpuRecord(Struct):
    """What is known of one attempt. None = never measured."""

    now: tuple[CardUse, ...] = ()  #: of each of its cards
    busy_s: float | None = None
    peak_memory_bytes: int | None = None
    idle_s: float = 0.0  #: for how long it has been seen to use none of its cards, without a break

    def take(self, uses: Sequence[CardUse], span_s: float) -> None:
        """Adds a reading of the attempt's cards, which stands for `span_s` seconds of its running time."""
        self.now = tuple(uses)
        for use in uses:
            if use.busy_percent is not None:
                self.busy_s = (self.busy_s or 0.0) + span_s * use.busy_percent / 100
            if use.memory_bytes is not None:
                self.peak_memory_bytes = max(self.peak_memory_bytes or 0, use.memory_bytes)
        self.idle_s = self.idle_s + span_s if all(use.busy_percent == 0 for use in uses) else 0.0

    def total(self) -> GpuUse:
        """Returns the busy time and the peak memory, for the attempt's report."""
        return GpuUse(self.busy_s and round(self.busy_s, 1), self.peak_memory_bytes)

    def excess(self, card: Card, parts: int) -> str:
        """Returns both amounts in words if the attempt uses more than its `parts` (hundredths) of a shared card."""
        limit_bytes, used_bytes = card.memory_bytes * parts // WHOLE, self.now[0].memory_bytes or 0
        if parts == WHOLE or not 0 < limit_bytes < used_bytes:
            return ""
        used, limit = size_text(used_bytes), size_text(limit_bytes)
        return f"it used {used}, and its part of the card is {limit}"

    def warning(self, limit_s: float) -> str:
        """Returns a line for the user while the attempt is near its limit of idleness; empty otherwise."""
        warned_s = _WARNING_SHARE * limit_s
        if not 0 < warned_s <= self.idle_s:
            return ""
        return f"this task has not used its GPU for {warned_s:.0f} s, and is ended after {limit_s:g} s (--idle-gpu)"

    def idleness(self, limit_s: float) -> str:
        """Returns the reason to end the attempt if its GPUs have been idle for `limit_s`; else an empty string."""
        return f"its GPU was idle for {limit_s:g} s (--idle-gpu)" if 0 < limit_s <= self.idle_s else ""
