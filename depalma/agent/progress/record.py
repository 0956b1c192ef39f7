"""Turns the lines that an attempt has reported into last values, curves and an estimated end. [pure]"""

from __future__ import annotations

from math import isfinite

from msgspec import Struct, field

from depalma.agent.gpus.use import GpuRecord
from depalma.model.in_task import MAX_NAME_BYTES
from depalma.model.progress import MAX_POINTS, PROGRESS, AttemptCurves, LastValues, Point, thinned

#: Names that an attempt may have beside `progress`. Further ones are ignored.
MAX_NAMES = 16
#: An end that is further away says nothing: ten years.
_LONGEST_S = 3e8


class AttemptRecord(Struct):
    """What the host knows of one attempt. It is saved beside its output."""

    read_at: float  #: when lines were last looked for
    read_bytes: int = 0  #: how much of its file of lines was taken
    values: dict[str, float | None] = {}
    series: AttemptCurves = field(default_factory=AttemptCurves)
    #: Its running time and progress: at the first report, or the last step backwards; and at the latest one.
    first_progress: Point | None = None
    last_progress: Point | None = None
    gpu: GpuRecord | None = None

    @property
    def last_values(self) -> LastValues:
        """The values as they are sent."""
        return tuple(self.values.items())

    def take(self, lines: bytes, at: float, running_s: float) -> None:
        """Takes whole lines that were written between `read_at` and `at`, when it has run for `running_s`."""
        since = min(at, self.read_at)
        for name, numbers in parse(lines).items():
            is_full = len(self.values) - (PROGRESS in self.values) >= MAX_NAMES
            if is_full and name != PROGRESS and name not in self.values:
                continue
            self.values[name] = numbers[-1] if isfinite(numbers[-1]) else None
            points = _spread(list(filter(isfinite, numbers)), since, at)
            self.series.curves[name] = thinned(self.series.curves.get(name, []) + points)
            if name == PROGRESS and points:
                self._note_progress(running_s, points[-1][1])

    def _note_progress(self, running_s: float, fraction: float) -> None:
        # The speed is not counted from 0: a task may load for minutes, or resume from a checkpoint at 80 %.
        if self.last_progress is None or fraction < self.last_progress[1]:
            self.first_progress = running_s, fraction
        self.last_progress = running_s, fraction

    def total_s(self) -> float | None:
        """Returns the running time at which it will be done at its mean speed; None until its progress has grown."""
        if self.first_progress is None or self.last_progress is None:
            return None
        (first_s, first), (last_s, last) = self.first_progress, self.last_progress
        if last <= first:
            return None
        total_s = last_s + max(0.0, 1 - last) * (last_s - first_s) / (last - first)
        return total_s if total_s < _LONGEST_S else None


def parse(lines: bytes) -> dict[str, list[float]]:
    """Returns the numbers of each name, from words such as `loss=0.31`. All other words are ignored."""
    numbers: dict[bytes, list[float]] = {}
    for word in lines.split():
        name, _, text = word.partition(b"=")
        if text and 0 < len(name) <= MAX_NAME_BYTES:
            try:
                number = float(text)
            except ValueError:
                continue
            numbers.setdefault(name, []).append(number)
    return {name.decode(errors="replace"): found for name, found in numbers.items()}


def _spread(numbers: list[float], since: float, until: float) -> list[Point]:
    """Lines have no times, so they are spread evenly over the span. Of very many, the extremes and a sample count."""
    if not numbers:
        return []
    sample = range(0, len(numbers), 1 + len(numbers) // MAX_POINTS)
    places = {*sample, len(numbers) - 1, numbers.index(min(numbers)), numbers.index(max(numbers))}
    step_s = (until - since) / len(numbers)
    return [(since + (place + 1) * step_s, numbers[place]) for place in sorted(places)]
