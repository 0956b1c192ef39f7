"""What tasks report about themselves, and what they use while they run (docs/progress.md). [pure]

In a chart, an attempt that has resumed continues the line before it, and one that has restarted begins a new line.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable
from itertools import islice
from math import inf
from typing import NamedTuple, TypeVar

from msgspec import Struct
from msgspec.structs import replace

from depalma.model.machines.gpus import CardUse
from depalma.model.output.reported_values import LastValues as LastValues
from depalma.model.submission.pruning import Rungs

#: The name under which a task reports how far it is, from 0 to 1.
PROGRESS = "progress"
#: The name under which a task reports the step that its other numbers belong to.
STEP = "step"
#: The names that curves are drawn against, the preferred one first. Each is a field of `Reading`.
AXES = (STEP, PROGRESS)
#: A curve is thinned to at most this many points.
MAX_POINTS = 256
#: Only the first so many names of an attempt, beside the axes, get curves of that size. These are its *main* curves.
MAIN_CURVES = 16
#: The others are thinned to so many points, are sent only one at a time, and are not archived.
FURTHER_POINTS = 48
#: Most tasks whose curves one request asks for.
MAX_CURVE_TASKS = 20
#: Most attempts whose curves fit into one frame together with their positions.
MAX_ATTEMPTS_IN_FRAME = 50

#: A time in seconds, and the value then.
Point = tuple[float, float]


class Reading(NamedTuple):
    """A reported value, with the step and the progress that its attempt had reported by then, if any."""

    seconds: float
    value: float
    step: float | None
    progress: float | None


_AnyPoint = TypeVar("_AnyPoint", Point, Reading)


class TaskSample(Struct, frozen=True, array_like=True, gc=False):
    """A running attempt as its agent sees it now. Only the leader has samples; they are not replicated."""

    job: int
    task: int
    attempt: int
    counted_since: float  #: its start, moved by the time that it was suspended: the time limit counts from here
    values: LastValues = ()
    ends_at: float | None = None  #: estimated from its progress
    cpus: float | None = None
    memory_bytes: int | None = None
    cards: tuple[CardUse, ...] = ()  #: in the order of its GPUs
    gpu_idle_s: float = 0.0
    warnings: tuple[str, ...] = ()
    idle_s: float | None = None  #: for how long a member of a gang has been idle; asks for a `GangIdle`
    awaits_room: bool = False  #: it has ended, and the store has no room for its results or its last checkpoint
    outcome: str = ""  #: how it has ended, if it has
    rungs: Rungs = ()  #: in a job with `prune`


class AttemptCurves(Struct, array_like=True, gc=False):
    """What a host keeps of one attempt. Times are seconds since the epoch."""

    curves: dict[str, list[Point]] = {}
    cpus: list[Point] = []
    memory_bytes: list[Point] = []
    #: The step and the progress of each point in `curves`.
    positions: dict[str, list[tuple[float | None, float | None]]] = {}
    has_checkpoint: bool = False  #: the attempt was started with a checkpoint

    def readings(self, name: str) -> list[Reading]:
        """Returns the points of a curve with their positions. Stored curves may have none."""
        points = self.curves.get(name, [])
        positions = self.positions.get(name) or [(None, None)] * len(points)
        return [Reading(*point, *position) for point, position in zip(points, positions, strict=False)]

    def main_names(self) -> list[str]:
        """Returns the axes, and the first names beside them."""
        return [*AXES, *islice((name for name in self.curves if name not in AXES), MAIN_CURVES)]

    def only(self, name: str) -> AttemptCurves:
        """Returns the curve of one name, or without a name, the main curves. CPU and memory stay."""
        names = [name] if name else self.main_names()
        curves = {each: self.curves[each] for each in names if each in self.curves}
        positions = {each: self.positions[each] for each in names if each in self.positions}
        return replace(self, curves=curves, positions=positions)

    def extend(self, name: str, added: list[Reading]) -> None:
        """Appends readings to the curve `name`, and downsamples the curve if it has become too long."""
        self.curves.setdefault(name, [])
        readings = thinned(self.readings(name) + added, MAX_POINTS if name in self.main_names() else FURTHER_POINTS)
        self.curves[name] = [(reading.seconds, reading.value) for reading in readings]
        self.positions[name] = [(reading.step, reading.progress) for reading in readings]


class Progress(Struct, frozen=True):
    """How far a task or a job is, by what its tasks have reported."""

    fraction: float | None  #: from 0 to 1
    ends_at: float | None  #: an estimate
    values: dict[str, float | None]  #: the last value of each name; in a job only if it has one task


class CurrentGpuUse(Struct, frozen=True):
    """What running tasks use of their GPUs. None = the driver does not tell."""

    busy_percent: float | None  #: the mean of the GPUs
    memory_bytes: int | None  #: their sum
    idle_s: float  #: the longest time for which one of the tasks has now used none of its GPUs


class CurrentUse(Struct, frozen=True):
    """What the running tasks of a job use together, as of a few seconds ago."""

    tasks: int  #: those that were measured
    cpus: float
    memory_bytes: int
    max_memory_bytes: int  #: of the largest task
    gpu: CurrentGpuUse | None = None
    # Attempts keep what they were given when they started, whatever the job asks for by now.
    given_cpus: float = 0.0
    memory_limit_bytes: int = 0  #: of the largest task; 0 = none


class TaskProgress(Struct, frozen=True):
    """One task of a sweep."""

    task: str
    index: int
    state: str
    host: str
    argument: str
    progress: Progress
    attempt: int = 0  #: the number of its latest attempt, which the times are of
    started_at: float | None = None
    finished_at: float | None = None
    array_index: int | None = None  #: as in `TaskView`
    reused_from: str = ""  #: as in `TaskView`


class Sweep(Struct, frozen=True):
    """A page of the tasks of a job, with what they have reported."""

    names: list[str]
    total: int
    offset: int
    tasks: list[TaskProgress]


class CurveLine(Struct, frozen=True):
    """The curves of an attempt and of those that resumed it. Times leave out the waits between these attempts."""

    attempts: list[int]
    curves: dict[str, list[Reading]]
    cpus: list[Point]
    memory_bytes: list[Point]


class TaskCurves(Struct, frozen=True):
    """The curves of one task: all attempts in a row, in seconds since its first start, and as the lines of a chart."""

    task: str
    curves: dict[str, list[Point]]
    cpus: list[Point]
    memory_bytes: list[Point]
    lines: list[CurveLine] = []  #: one for each time that the task started afresh, oldest first


class JobCurves(Struct, frozen=True):
    """The curves of some tasks."""

    tasks: list[TaskCurves]
    missing: list[str]  #: hosts that did not answer


def thinned(points: list[_AnyPoint], most: int = MAX_POINTS) -> list[_AnyPoint]:
    """Downsamples a curve to at most `most` points.

    It keeps both ends, and the lowest and the highest point in each of equal spans of time. So a spike stays visible
    however often a growing curve is thinned.
    """
    if len(points) <= most:
        return points
    times = [point[0] for point in points]
    begin, end = min(times), max(times)
    span_s = (end - begin) / (most // 3) or 1.0  # leaves a third of the room for new points
    spans: dict[int, list[int]] = {}
    for place, at in enumerate(times):
        spans.setdefault(int((at - begin) / span_s), []).append(place)
    kept = {0, len(points) - 1}
    for places in spans.values():
        places.sort(key=lambda place: points[place][1])
        kept.update((places[0], places[-1]))
    return [points[place] for place in sorted(kept)]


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
