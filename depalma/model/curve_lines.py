"""Joins the curves of a task's attempts into the lines of a chart. [pure]

An attempt that has resumed continues the line before it, and an attempt that has restarted begins a new line.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable
from math import inf
from typing import NamedTuple

from depalma.model.progress import AXES, AttemptCurves, CurveLine, Point, Reading, thinned


class RecordedAttempt(NamedTuple):
    """An attempt, and what its host has recorded of it."""

    number: int
    started_at: float | None
    series: AttemptCurves


def lines_of(attempts: Iterable[RecordedAttempt]) -> Generator[None, None, list[CurveLine]]:
    """Returns the lines of a chart for the attempts of one task, which are given oldest first.

    An attempt that has resumed continues the line before it, and any other begins a new one. This is a generator that
    yields before each attempt, so that its caller can let other work run.
    """
    lines: list[CurveLine] = []
    latest = -1  # The place of the last line with reports. An attempt that failed before any report interrupts no line.
    for attempt in attempts:
        yield
        line = _own_line(attempt)
        if not (line.curves or line.memory_bytes):
            continue
        before = _part_to_continue(lines[latest], line, has_checkpoint=attempt.series.has_checkpoint) if lines else None
        if before is not None:
            lines[latest] = _continued(before, line, after_s=_length_s(lines[latest]))
        else:
            lines.append(line)
            if line.curves:
                latest = len(lines) - 1
    return lines


def _own_line(attempt: RecordedAttempt) -> CurveLine:
    """Returns the line of one attempt, with times that count from its start."""
    series, start = attempt.series, attempt.started_at
    if start is None:
        start = min((points[0][0] for points in (*series.curves.values(), series.memory_bytes) if points), default=0.0)
    curves = {
        name: _shifted_readings(series.readings(name), -start)
        for name, points in series.curves.items()
        if points and name not in AXES
    }
    return CurveLine([attempt.number], curves, _shifted(series.cpus, -start), _shifted(series.memory_bytes, -start))


def _part_to_continue(earlier: CurveLine, later: CurveLine, *, has_checkpoint: bool) -> CurveLine | None:
    """Returns the earlier line without the steps that the later one repeats, or None if the later one starts afresh.

    The reported steps or progress decide where both lines have them, because a program may ignore its checkpoint, or
    resume from files of its own. Otherwise an attempt counts as resumed if it was given a checkpoint.
    """
    for axis in AXES:
        done, following = _positions(earlier, axis), _positions(later, axis)
        if not done or not following:
            continue
        # Two fresh starts may first report at slightly different steps. So without a checkpoint, an attempt counts as
        # resumed only if it begins beyond the middle of the earlier line.
        resumed, threshold = min(following), min(done) if has_checkpoint else (min(done) + max(done)) / 2
        if resumed <= threshold:
            return None
        curves = {
            name: [reading for reading in readings if _position(reading, axis) <= resumed]
            for name, readings in earlier.curves.items()
        }
        return CurveLine(earlier.attempts, curves, earlier.cpus, earlier.memory_bytes)
    return earlier if has_checkpoint else None


def _position(reading: Reading, axis: str) -> float:
    """Returns the step or the progress of a reading. A reading without one comes before all others."""
    position: float | None = getattr(reading, axis)
    return -inf if position is None else position


def _positions(line: CurveLine, axis: str) -> list[float]:
    """Returns the steps or the progress values of all readings of a line that have one."""
    positions = (_position(reading, axis) for readings in line.curves.values() for reading in readings)
    return [position for position in positions if position > -inf]


def _length_s(line: CurveLine) -> float:
    """Returns the time of the last reported value or memory sample of a line."""
    reported_s = [readings[-1].seconds for readings in line.curves.values() if readings]
    return max([*reported_s, line.memory_bytes[-1][0] if line.memory_bytes else 0.0])


def _continued(earlier: CurveLine, later: CurveLine, after_s: float) -> CurveLine:
    """Appends the line of a resumed attempt to the earlier line, with its times shifted by `after_s`."""
    curves = dict(earlier.curves)
    for name, readings in later.curves.items():
        curves[name] = thinned(curves.get(name, []) + _shifted_readings(readings, after_s))
    return CurveLine(
        attempts=earlier.attempts + later.attempts,
        curves=curves,
        cpus=thinned(earlier.cpus + _shifted(later.cpus, after_s)),
        memory_bytes=thinned(earlier.memory_bytes + _shifted(later.memory_bytes, after_s)),
    )


def _shifted(points: list[Point], by_s: float) -> list[Point]:
    return [(round(max(0.0, seconds + by_s), 4), value) for seconds, value in points]


def _shifted_readings(readings: list[Reading], by_s: float) -> list[Reading]:
    return [Reading(round(max(0.0, one.seconds + by_s), 4), one.value, one.step, one.progress) for one in readings]
