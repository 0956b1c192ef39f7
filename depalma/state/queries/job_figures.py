"""Figures over all tasks of a job: when they ran, what they used, which failed. [pure]

Each finished task is read once; later questions cost what has ended since. Generators yield between slices of work,
and the job may change meanwhile.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Generator, Iterable, Iterator, Sequence
from itertools import accumulate, pairwise
from math import ceil, floor, isfinite, log2

from depalma.model.cluster_views import PastTask
from depalma.model.job_views import JobUsage, Measured, Timeline
from depalma.state.completions import Columns
from depalma.state.jobs import Job
from depalma.state.task_states import CANCELLED, FAILURES, SUCCEEDED

#: Rows of one slice: a millisecond or two.
ROWS = 4_000
_SMALL_RUN = 500
_LEAST_STEP_S = 2.0**-10


class Times:
    """Many moments, as seconds after an origin, in sorted runs with their running sums."""

    def __init__(self, origin: float) -> None:
        self._origin = origin
        self._runs: list[tuple[array[float], array[float]]] = []

    def add(self, moments: Iterable[float]) -> None:
        """Adds moments, in seconds since the epoch."""
        origin = self._origin
        run = [at - origin for at in moments]
        if not run:
            return
        if self._runs and len(self._runs[-1][0]) < _SMALL_RUN:
            run += self._runs.pop()[0]
        run.sort()
        self._runs.append((array("d", run), array("d", list(accumulate(run, initial=0.0)))))

    def binned(self, edges: Sequence[float]) -> tuple[list[int], list[float]]:
        """Returns for each bin between rising edges: the moments in it, and the mean number of those passed."""
        if not self._runs:
            return [0] * (len(edges) - 1), [0.0] * (len(edges) - 1)
        counts, sums = [0] * len(edges), [0.0] * len(edges)  # of what is before each edge, and not before the last
        for run, totals in self._runs:
            done = 0
            for edge in range(bisect_right(edges, run[0]), min(len(edges), bisect_right(edges, run[-1]) + 1)):
                place = bisect_left(run, edges[edge], done)
                counts[edge] += place - done
                sums[edge] += totals[place] - totals[done]
                done = place
        bins = zip(accumulate(counts), counts[1:], sums[1:], pairwise(edges), strict=False)
        return counts[1:], [before + (n * end - total) / (end - begin) for before, n, total, (begin, end) in bins]


class _Figure:
    def __init__(self) -> None:
        self._count, self._total, self._max, self._max_task = 0, 0.0, -1.0, 0

    def add(self, tasks: Sequence[int], values: Sequence[float]) -> None:
        known = [value for value in values if value >= 0]
        self._count += len(known)
        self._total += sum(known)
        if known and (most := max(known)) > self._max:
            self._max, self._max_task = most, tasks[values.index(most)]

    def view(self, job: int) -> Measured | None:
        if not self._count:
            return None
        total, mean, most = (round(value, 6) for value in (self._total, self._total / self._count, self._max))
        return Measured(self._count, total, mean, most, f"{job}.{self._max_task}")


class JobFigures:
    """What is known of the finished tasks of one job, as of the last `update`."""

    def __init__(self, job: Job) -> None:
        self.job = job
        self.rows = 0  #: that were read
        self.failed_tasks = array("q")  #: in the order of their ends
        self._withdrawn = len(job.done) - job.done.ended
        origin = job.submitted_at
        self._started, self._succeeded, self._failed = Times(origin), Times(origin), Times(origin)
        self._cancelled, self._never_started = Times(origin), Times(origin)
        self._run_s, self._cpu_s, self._memory = _Figure(), _Figure(), _Figure()
        self._spans: dict[int, tuple[float, float]] = {}  #: first row of a slice → its first start and last end

    def is_of(self, job: Job) -> bool:
        """Returns whether what was read still holds: a retry takes ends back."""
        return job is self.job and self._withdrawn == len(job.done) - job.done.ended

    def update(self) -> Generator[None, None, None]:
        """Reads the tasks that have ended since."""
        rows = self.job.done.rows
        while self.rows < rows:
            first = self.rows - self.rows % ROWS
            stop = min(rows, first + ROWS)
            self._read(first, self.job.done.columns(self.rows, stop))
            self.rows = stop
            yield

    def _read(self, first: int, rows: Columns) -> None:
        if not rows.tasks:
            return
        started, finished = list(rows.started), list(rows.finished)
        self._run_s.add(rows.tasks, [end - begin for begin, end in zip(started, finished, strict=True)])
        self._cpu_s.add(rows.tasks, rows.cpu_s)
        self._memory.add(rows.tasks, rows.peak_memory_bytes)
        states, lowest, last = self.job.states, self.job.first, max(finished)
        others = [row for row, index in enumerate(rows.tasks) if states[index - lowest] != SUCCEEDED]
        failed = [row for row in others if states[rows.tasks[row] - lowest] in FAILURES]
        cancelled = {row for row in others if states[rows.tasks[row] - lowest] == CANCELLED}
        never = {row for row in cancelled if not isfinite(started[row])}
        if not isfinite(sum(started)):
            started = [at if isfinite(at) else finished[row] for row, at in enumerate(started) if row not in never]
        self.failed_tasks.extend(rows.tasks[row] for row in failed)
        self._failed.add(finished[row] for row in failed)
        self._cancelled.add(finished[row] for row in cancelled - never)
        self._never_started.add(finished[row] for row in never)
        for row in reversed(others):
            del finished[row]
        self._succeeded.add(finished)
        self._started.add(started)
        begin, end = self._spans.get(first, (last, last))
        self._spans[first] = min(begin, min(started, default=last)), max(end, last)

    def usage(self) -> JobUsage:
        """Returns what the final attempts have used."""
        spec = self.job.spec
        figures = (figure.view(self.job.id) for figure in (self._run_s, self._cpu_s, self._memory))
        return JobUsage(spec.cpus, spec.memory_bytes, spec.timeout_s, *figures)

    def slices_at(self, at: float) -> list[int]:
        """Returns the first rows of the slices that may have a task that ran at a moment."""
        return [first for first, (begin, end) in self._spans.items() if begin <= at < end]

    def timeline(self, since: float, until: float, bins: int, now: float) -> Generator[None, None, Timeline]:
        """Returns at most `bins` bins (2 or more) over the part of a period in which the job was there."""
        job, origin = self.job, self.job.submitted_at
        begun, returned, retried, dropped = Times(origin), Times(origin), Times(origin), Times(origin)
        histories = list(job.histories.values())
        for first in range(0, len(histories), _SMALL_RUN):
            past = [each for one in histories[first : first + _SMALL_RUN] for each in one.attempts if each.started_at]
            begun.add(each.started_at for each in past if each.started_at)
            returned.add(each.finished_at for each in past)
            retried.add(each.finished_at for each in past if each.state in ("failed", "timed_out", "lost"))
            yield
        yield from self.update()
        begun.add(each.started_at for each in job.running.values() if each.started_at is not None)
        dropped.add([job.done.bulk_time] if job.done.bulk_count else [])
        end = max([job.finished_at or now, *(last for _, last in self._spans.values())]) + _LEAST_STEP_S
        step_s, edges = _edges(max(0.0, since - origin), min(until, end) - origin, bins)
        started, left_queue = _sum(edges, self._started, begun)
        succeeded, well = self._succeeded.binned(edges)
        failed, badly = self._failed.binned(edges)
        back, stopped, never, bulk = (
            times.binned(edges)[1] for times in (returned, self._cancelled, self._never_started, dropped)
        )
        total, together, each_bin = job.total, job.done.bulk_count, range(len(started))
        return Timeline(
            submitted_at=origin,
            started_at=job.started_at,
            finished_at=job.finished_at,
            since=origin + edges[0],
            step_s=step_s,
            waiting=[_mean(total - left_queue[n] + back[n] - never[n] - together * bulk[n]) for n in each_bin],
            running=[_mean(left_queue[n] - back[n] - well[n] - badly[n] - stopped[n]) for n in each_bin],
            started=started,
            succeeded=succeeded,
            failed=[final + more for final, more in zip(failed, retried.binned(edges)[0], strict=True)],
        )


def _edges(since: float, until: float, bins: int) -> tuple[float, list[float]]:
    """Steps are powers of two, and edges their multiples: bins stay as they are while the job goes on."""
    if until <= since:
        return _LEAST_STEP_S, [since]
    step_s = 2.0 ** ceil(log2(max(_LEAST_STEP_S, (until - since) / (bins - 1))))
    return step_s, [*(n * step_s for n in range(floor(since / step_s), ceil(until / step_s))), until]


def _sum(edges: Sequence[float], one: Times, other: Times) -> tuple[list[int], list[float]]:
    (counts, means), (more_counts, more_means) = one.binned(edges), other.binned(edges)
    return (
        [a + b for a, b in zip(counts, more_counts, strict=True)],
        [a + b for a, b in zip(means, more_means, strict=True)],
    )


def _mean(value: float) -> float:
    return int(value * 100 + 0.5) / 100 if value > 0 else 0


def ran_at(job: Job, at: float, slices: Iterable[int]) -> Generator[None, None, list[PastTask]]:
    """Returns the attempts of a job that ran at a moment; of final ones, those in these slices of ROWS rows."""
    found = {(each.id, each.attempt): each for each in _still_running(job, at)}
    for first in slices:
        for index, outcome, begin, end in job.done.attempts(first, first + ROWS):
            if begin <= at < end:
                task, number = f"{job.id}.{index}", outcome.attempt
                found[task, number] = PastTask(task, outcome.host, number, begin, end, job.state_of(index))
        yield
    for position in list(job.histories):
        for past in job.histories[position].attempts:
            if past.started_at is not None and past.started_at <= at < past.finished_at:
                task, number = f"{job.id}.{job.first + position}", past.number
                found[task, number] = PastTask(task, past.host, number, past.started_at, past.finished_at, past.state)
        yield
    return list(found.values())


def _still_running(job: Job, at: float) -> Iterator[PastTask]:
    for index, attempt in job.running.items():
        if attempt.started_at is not None and attempt.started_at <= at:
            yield PastTask(f"{job.id}.{index}", attempt.host, attempt.number, attempt.started_at, None, "running")
