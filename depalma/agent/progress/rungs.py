"""Picks out the reports at which a trial is compared with the others (model/halving.py). [pure]"""

from __future__ import annotations

from msgspec import Struct

from depalma.model.halving import Rungs, rung_of


class RungRecord(Struct):
    """The first value that an attempt has reported at each rung."""

    name: str  #: of the value that its job is pruned by
    reports: int = 0  #: how often that was reported, which stands in for a missing step
    values: dict[int, float | None] = {}

    @property
    def rungs(self) -> Rungs:
        """The values as they are sent."""
        return tuple(self.values.items())

    def take(self, value: float | None, step: float | None, progress: float | None) -> None:
        """Takes the next report of the value, with the step and the progress that were reported by then."""
        self.reports += 1
        rung = rung_of(self.reports if step is None else step, progress)
        if rung is not None:
            self.values.setdefault(rung, value)
