"""Figures over all tasks of a job: when they ran, what they used, which failed. [pure]

Each finished task is read once; later questions cost what has ended since. Generators yield between slices of work,
and the job may change meanwhile.
"""

from __future__ import annotations

import re
from array import array
from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import cached_property, partial
from itertools import accumulate, pairwise
from math import ceil, floor, fsum, inf, isfinite, log2
from operator import sub

from depalma.master.state.completions import Columns, FinishedTask
from depalma.master.state.jobs import Job
from depalma.master.state.task_states import FAILURES, SUCCEEDED, WORDS
from depalma.model.api.cluster_views import PastTask
from depalma.model.api.job_views import JobUsage, Measured, TaskMap, Timeline
from depalma.model.task_states import FAILURE_STATES, states_of

#: Rows of one slice: less than a millisecond.
ROWS = 1_000
_SMALL_RUN = 500
#: The bytes of the ends that are neither successes nor failures.
_STOPPED = tuple(code for code, word in enumerate(WORDS) if word in states_of("withdrawn", "cut_short"))
_NO_SPAN = (inf, -inf)
_NOT_MEASURED = array("f", [-1.0]).tobytes()
_LEAST_STEP_S = 2.0**-10
#: Reads a run's timestamps again from the job's columns, so that the run need not keep a copy.
_Source = Callable[[], Iterable[float]]
#: The state, exit code, signal and message of a task.
_Key = tuple[str, int | None, int | None, str]
_MAX_GROUPS = 1_000
EXAMPLES = 5
_MESSAGE_CHARACTERS = 300
_ERROR_CHARACTERS = 4_000
#: What differs between tasks that fail for one reason: quoted text, file names, and words with a digit.
_VARYING = re.compile(r"""(?<!\w)'[^']*'|"[^"]*"|(?<![\w./-])[\w.-]*(?:[\d/]|\.[a-z]{1,4}\b(?!\.))[\w./-]*""")


class _Run:
    """A batch of timestamps, relative to an origin. Most batches lie within one bin, where count and sum suffice."""

    def __init__(self, moments: list[float], origin: float, source: _Source | None = None) -> None:
        self.count = len(moments)
        self.moments: _Source = source or partial(iter, array("d", moments))
        self._origin = origin
        ordered = sorted(moments)  # they are nearly in order, so this takes half as long as min and max
        self.first, self.last = ordered[0] - origin, ordered[-1] - origin
        self.total = fsum(ordered) - len(ordered) * origin

    @cached_property
    def in_order(self) -> tuple[array[float], array[float]]:
        """The sorted timestamps relative to the origin, and their prefix sums. Needed only if the run spans several
        bins.
        """
        origin = self._origin
        ordered = sorted([at - origin for at in self.moments()])
        return array("d", ordered), array("d", list(accumulate(ordered, initial=0.0)))


class Times:
    """A collection of timestamps that can be counted in bins, whose edges are seconds after an origin."""

    def __init__(self, origin: float) -> None:
        self._origin = origin
        self._runs: list[_Run] = []

    def add(self, moments: Iterable[float], source: _Source | None = None) -> tuple[float, float]:
        """Adds timestamps in seconds since the epoch, and returns the earliest and the latest. Small runs
        are merged."""
        if not (column := list(moments)):
            return _NO_SPAN
        run = new = _Run(column, self._origin, source)
        if self._runs and self._runs[-1].count < _SMALL_RUN:
            run = _Run([*column, *self._runs.pop().moments()], self._origin)
        self._runs.append(run)
        return self._origin + new.first, self._origin + new.last

    def copy(self, *others: Times) -> Times:
        """Returns the moments so far, with those of others that have the same origin."""
        made = Times(self._origin)
        made._runs = [run for times in (self, *others) for run in times._runs]
        return made

    def binned(self, edges: Sequence[float]) -> Generator[None, None, tuple[list[int], list[float]]]:
        """Returns two lists with an item for each bin between the rising `edges`.

        The first has the number of timestamps in the bin. The second has the number of timestamps that have passed,
        averaged over the bin's duration.
        """
        if not self._runs:
            return [0] * (len(edges) - 1), [0.0] * (len(edges) - 1)
        counts, sums = [0] * len(edges), [0.0] * len(edges)  # of what is before each edge, and not before the last
        for run in self._runs:
            low, high = bisect_right(edges, run.first), bisect_right(edges, run.last)
            if low == high < len(edges):
                counts[low] += run.count
                sums[low] += run.total
            elif low < high:
                (ordered, totals), done = run.in_order, 0
                for edge in range(low, min(len(edges), high + 1)):
                    place = bisect_left(ordered, edges[edge], done)
                    counts[edge] += place - done
                    sums[edge] += totals[place] - totals[done]
                    done = place
                yield
        bins = zip(accumulate(counts), counts[1:], sums[1:], pairwise(edges), strict=False)
        return counts[1:], [before + (n * end - total) / (end - begin) for before, n, total, (begin, end) in bins]


class _Figure:
    """The count, sum and maximum of one measurement over tasks. Negative and NaN values mean not measured."""

    def __init__(self) -> None:
        self._count, self._total, self._max, self._max_task = 0, 0.0, -1.0, 0

    def add(self, tasks: Sequence[int], values: Sequence[float]) -> None:
        """Adds one value for each of `tasks`, skipping those not measured, and remembers the task with the maximum."""
        if isinstance(values, array) and values.tobytes() == _NOT_MEASURED * len(values):
            return  # as for short calls, which the largest jobs consist of
        known, total = values, sum(values)
        if not (isfinite(total) and min(values, default=0.0) >= 0.0):
            known = [value for value in values if value >= 0.0]
            total = sum(known)
        self._count += len(known)
        self._total += total
        if known and (most := max(known)) > self._max:
            self._max, self._max_task = most, tasks[values.index(most)]

    def view(self, job: int) -> Measured | None:
        """Returns count, sum, mean and maximum, and which task has the maximum; None without any value."""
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
        self._disk, self._gpu_busy_s, self._gpu_memory = _Figure(), _Figure(), _Figure()
        self._error_codes: set[str] = set()
        self._spans: dict[int, tuple[float, float]] = {}  #: first row of a slice → its first start and last end

    def is_of(self, job: Job) -> bool:
        """Returns whether these cached figures are still valid for the job. A retry invalidates them by withdrawing
        rows.
        """
        return job is self.job and self._withdrawn == len(job.done) - job.done.ended

    def update(self) -> Generator[None]:
        """Adds the tasks that have ended since the last update, in slices of `ROWS` rows."""
        rows = self.job.done.rows
        while self.rows < rows:
            first = self.rows - self.rows % ROWS
            stop = min(rows, first + ROWS)
            self._read(first, partial(self.job.done.columns, self.rows, stop))
            if self.job.done.has_directories or self.job.done.has_gpu_use or self.job.first_bad >= 0:
                self._read_outcomes(stop)
            self.rows = stop
            yield

    def _read_outcomes(self, stop: int) -> None:
        """Adds the disk use, GPU use and error codes of the unread rows up to `stop`."""
        outcomes = self.job.done.outcomes_in(self.rows, stop)
        if any(one.directory or one.error_code or one.gpu for one in outcomes):
            ends = {index: one for index, one, _, _ in self.job.done.attempts(self.rows, stop)}
            self._disk.add(list(ends), [(one.directory and one.directory.disk_bytes) or -1 for one in ends.values()])
            self._error_codes.update(one.error_code for one in ends.values() if one.error_code)
            uses = {index: one.gpu for index, one in ends.items() if one.gpu}
            self._gpu_busy_s.add(list(uses), [-1 if use.busy_s is None else use.busy_s for use in uses.values()])
            self._gpu_memory.add(list(uses), [use.peak_memory_bytes or -1 for use in uses.values()])

    def _read(self, first: int, columns: Callable[[], Columns]) -> None:
        """Adds the run times, usage, starts and ends of some rows, which belong to the slice that begins at row
        `first`.
        """
        if not (rows := columns()).tasks:
            return
        job, started, finished = self.job, list(rows.started), list(rows.finished)
        self._run_s.add(rows.tasks, list(map(sub, finished, started, strict=False)))
        self._cpu_s.add(rows.tasks, rows.cpu_s)
        self._memory.add(rows.tasks, rows.peak_memory_bytes)
        states, lowest, others = job.states, job.first, []
        if job.tally[SUCCEEDED] < job.done.ended - job.done.bulk_count:
            others = [row for row, index in enumerate(rows.tasks) if states[index - lowest] != SUCCEEDED]
        failed = [row for row in others if states[rows.tasks[row] - lowest] in FAILURES]
        cancelled = {row for row in others if states[rows.tasks[row] - lowest] in _STOPPED}
        never = {row for row in cancelled if not isfinite(started[row])}
        have_all_started = isfinite(sum(started))
        if not have_all_started:
            started = [at if isfinite(at) else finished[row] for row, at in enumerate(started) if row not in never]
        succeeded = finished[:]
        for row in reversed(others):
            del succeeded[row]
        self.failed_tasks.extend(rows.tasks[row] for row in failed)
        self._never_started.add(finished[row] for row in never)
        spans = [
            self._spans.get(first, _NO_SPAN),
            self._started.add(started, (lambda: columns().started) if have_all_started else None),
            self._succeeded.add(succeeded, None if others else lambda: columns().finished),
            self._failed.add(finished[row] for row in failed),
            self._cancelled.add(finished[row] for row in cancelled - never),
        ]
        self._spans[first] = min(begin for begin, _ in spans), max(end for _, end in spans)

    def usage(self) -> JobUsage:
        """Returns what the final attempts have used."""
        spec = self.job.spec
        run, cpu, memory, disk = (one.view(self.job.id) for one in (self._run_s, self._cpu_s, self._memory, self._disk))
        asked, codes = (spec.cpus, spec.memory_bytes, spec.timeout_s), tuple(sorted(self._error_codes))
        gpu = self._gpu_busy_s.view(self.job.id), self._gpu_memory.view(self.job.id), spec.gpu_memory_bytes
        return JobUsage(*asked, run, cpu, memory, disk, spec.scratch_bytes, codes, *gpu)

    def slices_at(self, at: float) -> list[int]:
        """Returns the first row of each slice of `ROWS` finished tasks of which one may have run at time `at`."""
        return [first for first, (begin, end) in self._spans.items() if begin <= at < end]

    def timeline(self, since: float, until: float, bins: int, now: float) -> Generator[None, None, Timeline]:
        """Returns how many of the job's tasks waited, ran, started and ended over time, in at most `bins` (2 or more)
        bins.

        The period is cut to the job's lifetime. Waiting and running tasks are differences of cumulative counts.
        """
        job, origin = self.job, self.job.submitted_at
        begun, returned, retried, dropped = Times(origin), Times(origin), Times(origin), Times(origin)
        histories = list(job.histories.values())
        for first in range(0, len(histories), _SMALL_RUN):
            past = [each for one in histories[first : first + _SMALL_RUN] for each in one.attempts if each.started_at]
            begun.add(each.started_at for each in past if each.started_at)
            returned.add(each.finished_at for each in past)
            retried.add(each.finished_at for each in past if each.state in FAILURE_STATES)
            yield
        yield from self.update()
        begun.add(each.started_at for each in job.running.values() if each.started_at is not None)
        dropped.add([job.done.bulk_time] if job.done.bulk_count else [])
        end = max([job.finished_at or now, *(last for _, last in self._spans.values())]) + _LEAST_STEP_S
        step_s, edges = _edges(max(0.0, since - origin), min(until, end) - origin, bins)
        total, together, each_bin = job.total, job.done.bulk_count, range(len(edges) - 1)
        # Copies, all of this moment: another request may read further tasks while these are counted.
        kinds = (self._started, self._succeeded, self._failed, self._cancelled, self._never_started)
        binned = []
        for times in [kinds[0].copy(begun), *(each.copy() for each in kinds[1:]), returned, retried, dropped]:
            binned.append((yield from times.binned(edges)))
        started, succeeded, failed, _, _, _, failed_before, _ = (counts for counts, _ in binned)
        left_queue, well, badly, stopped, never, back, _, bulk = (means for _, means in binned)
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
            failed=[final + more for final, more in zip(failed, failed_before, strict=True)],
        )


def _edges(since: float, until: float, bins: int) -> tuple[float, list[float]]:
    """Returns the width and the edges of at most `bins` bins from `since` to `until`.

    The width is a power of two and the edges are its multiples, so that bins do not shift while the job goes on.
    """
    if until <= since:
        return _LEAST_STEP_S, [since]
    step_s = 2.0 ** ceil(log2(max(_LEAST_STEP_S, (until - since) / (bins - 1))))
    return step_s, [*(n * step_s for n in range(floor(since / step_s), ceil(until / step_s))), until]


def _mean(value: float) -> float:
    """Rounds a mean number of tasks to two decimals, and raises a negative one to 0."""
    return int(value * 100 + 0.5) / 100 if value > 0 else 0


def ran_at(job: Job, at: float, slices: Iterable[int]) -> Generator[None, None, list[PastTask]]:
    """Returns the attempts of a job that ran at the time `at`: live, final and earlier ones.

    Final attempts are searched only in the slices of `ROWS` rows that begin at `slices` (see `JobFigures.slices_at`).
    """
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
    """Yields the job's live attempts that had started by the time `at`."""
    for index, attempt in job.running.items():
        if attempt.started_at is not None and attempt.started_at <= at:
            yield PastTask(f"{job.id}.{index}", attempt.host, attempt.number, attempt.started_at, None, "running")


def task_map(job: Job, first: int, count: int, cells: int) -> Generator[None, None, TaskMap]:
    """Counts the states of up to `count` tasks from index `first` on, in at most `cells` cells. Yields
    between slices."""
    start = min(max(0, first - job.first), job.total)
    states = job.states[start : start + count]
    per_cell = max(1, -(-len(states) // cells))
    cells = -(-len(states) // per_cell)
    places = {code: place for code in range(len(WORDS)) if (place := states.find(code)) >= 0}
    words = {code: job.state_of(job.first + start + place) for code, place in places.items()}
    columns: dict[str, list[int]] = {word: [0] * cells for word in words.values()}
    # Tasks run in about the order of their index, so most of a job is a few stretches of one state each.
    stretches = [(0, cells, list(words))] if cells else []
    while stretches:
        low, high, codes = stretches.pop()
        begin, end = low * per_cell, min(high * per_cell, len(states))
        codes = [code for code in codes if states.find(code, begin, end) >= 0]
        if len(codes) == 1:
            columns[words[codes[0]]][low:high] = [per_cell] * (high - low - 1) + [end - (high - 1) * per_cell]
        elif high - low > 16:
            stretches += [(low, (low + high) // 2, codes), ((low + high) // 2, high, codes)]
        else:
            for code in codes:
                for cell in range(low, high):
                    columns[words[code]][cell] += states.count(code, cell * per_cell, (cell + 1) * per_cell)
        yield
    return TaskMap(job.first + start, len(states), per_cell, columns)


@dataclass(slots=True)
class Group:
    """Tasks that failed alike; message and error are those of the first."""

    number: int
    message: str
    state: str
    error: str
    count: int = 0
    hosts: Counter[str] = field(default_factory=Counter)
    examples: list[tuple[int, str]] = field(default_factory=list)  #: task and host


class FailureGroups:
    """Failed tasks by their message, so far. Tasks that would begin more than MAX_GROUPS are only counted."""

    def __init__(self) -> None:
        self.count = 0
        self._groups: dict[_Key, Group] = {}
        self._by_message: dict[_Key, Group] = {}

    def add(self, index: int, record: FinishedTask | None, stderr: str = "", argument: str = "") -> None:
        """Adds a failed task to the group with the same ending and a similar message. Without a `record`, the task was
        retried meanwhile, and is only counted.
        """
        self.count += 1
        if record is None:
            return
        error = stderr.strip() or record.error.strip()
        message = ": ".join(filter(None, (_last_line(record.error), "" if record.exception else _last_line(stderr))))
        ending = record.state, record.exit_code, record.signal
        key = *ending, _general(message, argument)
        # A word of a message may equal the argument by chance, so identical messages count first.
        group = self._by_message.get((*ending, message)) or self._groups.get(key)
        if group is None:
            if len(self._groups) >= _MAX_GROUPS:
                return
            message = message or record.state
            group = self._groups[key] = Group(len(self._groups), message, record.state, error[-_ERROR_CHARACTERS:])
            self._by_message[(*ending, message)] = group
        group.count += 1
        group.hosts[record.host] += 1
        if len(group.examples) < EXAMPLES:
            group.examples.append((index, record.host))

    def largest(self, most: int) -> list[Group]:
        """Returns the groups with the most tasks."""
        return sorted(self._groups.values(), key=lambda group: -group.count)[:most]


def _general(message: str, argument: str) -> str:
    """Returns a message without the words that differ between tasks, and without the punctuation around words."""
    own = set(re.split(r"[\s=']+", argument))
    general = " ".join(word for word in message.split() if word.strip(":,.()") not in own)
    return re.sub(r"[ :,.()]", "", _VARYING.sub("", general))


def _last_line(text: str) -> str:
    return text.strip().rpartition("\n")[2][:_MESSAGE_CHARACTERS]
