"""The outcomes of a job's tasks, in the order in which they ended. [pure]

A job may have millions of tasks, and every master holds their outcomes in memory. An object per task would cost 400 MB
a million, so the outcomes are rows in arrays. Readers follow a job with cursors into the order of completion, and
deleting the row of a retried task would shift these. So a row is never deleted, only *withdrawn*. A row *counts* while
`_ordinals` points to it. A *place* is a position in the order of completion, which includes the range of cancelled
tasks; a *row* is a position in the arrays, which do not.

Columns, not objects: a finished task takes some 45 bytes and its result. What most tasks of a job share (host, exit
code, code index and digest …) is a `SharedOutcome`, stored once. Queued tasks that were cancelled with their job have
nothing to tell: they are one range, of which a job has at most one.
"""

from __future__ import annotations

import sys
from array import array
from collections.abc import Callable, Iterator, Sequence
from itertools import compress
from sys import intern
from typing import Any, overload

from msgspec import Struct
from msgspec.structs import astuple, replace

from depalma.master.state.steps import BATCH, Steps, batches
from depalma.master.state.unmet_needs import UnmetNeed
from depalma.model import Payload, TaskState
from depalma.model.data.working_directory import DirectoryReport
from depalma.model.machines.gpus import GpuUse
from depalma.model.output.progress import LastValues
from depalma.model.output.tail import OutputTail
from depalma.model.output.task_warnings import WarnedTask, most_varied


class SharedOutcome(Struct, frozen=True, array_like=True, gc=False):
    """What a final attempt has in common with many others."""

    attempt: int
    host: str
    exit_code: int | None
    signal: int | None
    error: str
    code_index: int
    code_digest: str
    reason: str  #: why it was placed there
    error_code: str = ""
    outputs: Payload | None = None
    alternative: int = 0
    directory: DirectoryReport | None = None
    values: LastValues = ()
    gpu: GpuUse | None = None
    warnings: tuple[str, ...] = ()
    unmet_need: UnmetNeed | None = None
    checkpoint_problem: str = ""
    exception: str | None = None


#: The fields of a SharedOutcome, in order.
OutcomeKey = tuple[
    int, str, int | None, int | None, str, int, str, str, str, Payload | None, int, DirectoryReport | None, LastValues,
    GpuUse | None, tuple[str, ...], UnmetNeed | None, str, str | None,
]  # fmt: skip


class FinishedTask(Struct, frozen=True, gc=False):
    """The record of a finished task. `attempt` 0 and no host: it never left the queue."""

    state: TaskState
    attempt: int
    host: str
    exit_code: int | None
    signal: int | None
    error: str
    result: Payload | None
    started_at: float | None
    finished_at: float
    code_index: int
    code_digest: str
    reason: str
    error_code: str = ""
    outputs: Payload | None = None
    tail: OutputTail | None = None
    alternative: int = 0
    directory: DirectoryReport | None = None
    values: LastValues = ()
    gpu: GpuUse | None = None
    warnings: tuple[str, ...] = ()
    unmet_need: UnmetNeed | None = None  #: if it was cancelled because of another job or task
    checkpoint_problem: str = ""
    exception: str | None = None  #: see `Report`


class CompletionsRecord(Struct, frozen=True, array_like=True, gc=False):
    """Some rows of the columns as they stand in a snapshot (little endian)."""

    tasks: bytes
    started: bytes
    finished: bytes
    outcomes: bytes
    results: list[Payload | None]
    table: list[SharedOutcome]
    bulk_at: int
    bulk_first: int
    bulk_count: int
    bulk_time: float
    tails: list[OutputTail | None] = []  #: of these rows; empty = none of the job's has one
    usage: bytes = b""  #: of these rows, up to the job's last one that was measured


class Columns(Struct, frozen=True, gc=False):
    """A copy of some rows of the completions, without those that a retry has withdrawn."""

    tasks: Sequence[int]
    started: Sequence[float]  #: NaN = unknown
    finished: Sequence[float]
    cpu_s: Sequence[float]  #: negative = not measured, as all rows beyond its end
    peak_memory_bytes: Sequence[float]


#: Stands for a task's own index in the reason of its cancellation, so that many tasks can share the reason.
OWN_INDEX = "{index}"
#: Most tasks that are sorted in one step.
_MOST_SORTED = 20_000

_NAN = float("nan")
_MOST_USAGE = 1e18


class Completions(Sequence[int]):
    """Task indices in order of completion, identical on all replicas, and the record of each.

    A task that was retried is there more than once; the last of its records counts (see `withdraw`).
    """

    __slots__ = (
        "_finished", "_first", "_last_result", "_ordinals", "_outcome_ids", "_outcomes", "_results", "_started",
        "_table", "_tails", "_tasks", "_usage", "_withdrawn", "bulk_at", "bulk_count", "bulk_first", "bulk_time",
        "has_directories", "has_gpu_use", "has_outputs", "has_values", "has_warnings", "warned_failures",
        "warned_successes",
    )  # fmt: skip

    def __init__(self, first_index: int) -> None:
        self._first = first_index
        self._tasks = array("q")  #: task index
        self._started = array("d")  #: NaN = unknown
        self._finished = array("d")
        self._outcomes = array("I")  #: position in the table
        self._results: list[Payload | None] = []
        self._tails: list[OutputTail | None] = []  #: as long as the columns once there is one; until then empty
        self._usage: array[float] | None = None  #: two numbers a row, up to the last row that was measured
        self._table: list[SharedOutcome] = []
        self._outcome_ids: dict[OutcomeKey, int] = {}
        self._ordinals = array("I")  #: by position of the task: 1 + its place in the columns, 0 = not there
        self._last_result: Payload | None = None
        self._withdrawn = 0  #: places in the order whose record does not count any more
        self.bulk_at = -1  #: where in the order the range of cancelled tasks is; -1 = there is none
        self.bulk_first = 0
        self.bulk_count = 0
        self.bulk_time = 0.0
        self.has_directories = False  #: some outcome says something about its directory
        self.has_gpu_use = False
        self.has_outputs = False  #: some task has stored files
        self.has_values = False  #: some task has reported
        self.has_warnings = False
        #: A few tasks that ended with warnings, the last first, so that no view searches. A retry withdraws the
        #: failures, so they must not displace the successes.
        self.warned_failures: Sequence[WarnedTask] = ()
        self.warned_successes: Sequence[WarnedTask] = ()

    def __len__(self) -> int:
        return len(self._tasks) + self.bulk_count

    @property
    def ended(self) -> int:
        """Returns how many tasks are finished. Records that a retry has withdrawn are not counted."""
        return len(self._tasks) + self.bulk_count - self._withdrawn

    @property
    def has_withdrawn(self) -> bool:
        """Returns whether a task that had ended has ever been queued again."""
        return self._withdrawn > 0

    def lately_s(self, most: int) -> float | None:
        """Returns the mean run time of the last `most` finished tasks; None if none of them has run."""
        times = zip(self._started[-most:], self._finished[-most:], strict=True)
        took_s = [max(0.0, finished - started) for started, finished in times if started == started]  # NaN: unknown
        return sum(took_s) / len(took_s) if took_s else None

    @overload
    def __getitem__(self, place: int) -> int: ...
    @overload
    def __getitem__(self, place: slice) -> list[int]: ...
    def __getitem__(self, place: int | slice) -> int | list[int]:
        if isinstance(place, slice):
            if not self.bulk_count:
                return self._tasks[place].tolist()
            return [self[i] for i in range(*place.indices(len(self)))]
        size = len(self)
        if place < 0:
            place += size
        if not 0 <= place < size:
            raise IndexError(place)
        if not self.bulk_count or place < self.bulk_at:
            return self._tasks[place]
        if place < self.bulk_at + self.bulk_count:
            return self.bulk_first + place - self.bulk_at
        return self._tasks[place - self.bulk_count]

    def __iter__(self) -> Iterator[int]:
        if not self.bulk_count:
            yield from self._tasks
            return
        yield from self._tasks[: self.bulk_at]
        yield from range(self.bulk_first, self.bulk_first + self.bulk_count)
        yield from self._tasks[self.bulk_at :]

    def add(
        self,
        index: int,
        outcome: OutcomeKey,
        started: float | None,
        at: float,
        result: Payload | None,
        tail: OutputTail | None = None,
    ) -> None:
        """Appends the record of a task. `outcome` has the fields of a SharedOutcome, in order."""
        number = self._outcome_ids.get(outcome)
        if number is None:
            number = self._add_outcome(SharedOutcome(*outcome), outcome)
        if self.has_warnings:
            self._note_if_warned(index, number)
        if result is not None:
            # Tasks of a job often give the same small value (None): one object then.
            if result == self._last_result:
                result = self._last_result
            else:
                self._last_result = result
        self._tasks.append(index)
        self._started.append(_NAN if started is None else started)
        self._finished.append(at)
        self._outcomes.append(number)
        self._results.append(result)
        if tail is not None or self._tails:
            self._pad_tails(len(self._tasks) - 1)
            self._tails.append(shared(tail))
        self._set_ordinal(index - self._first, len(self._tasks))

    def add_cancelled(
        self, indices: Sequence[int], last_attempt: int, reason: str, at: float, need: UnmetNeed | None = None
    ) -> None:
        """Appends the records of one or more tasks that were cancelled while they waited; they share one outcome.

        `last_attempt` is the number of their last attempt, and `need` the job or result that they waited for in vain.
        """
        outcome = last_attempt, "", None, None, reason, 0, "", "", "", None, 0, None, (), None, (), need, "", None
        self.add(indices[0], outcome, None, at, None)
        others = indices[1:]
        if not others:
            return
        ordinals, first = self._ordinals, self._first
        self._set_ordinal(max(others) - first, 0)  # makes room for all of them
        for ordinal, index in enumerate(others, len(self._tasks) + 1):
            ordinals[index - first] = ordinal
        self._tasks.extend(others)
        columns: tuple[Any, ...] = self._started, self._finished, self._outcomes, self._results, self._tails
        for column in columns:
            column.extend(column[-1:] * len(others))

    def add_copy(self, index: int, other: Completions, other_index: int, at: float) -> None:
        """Appends the record of a reused task: what another has produced, without where and how that has run.

        It counts as a first attempt without a host, so that readers ask for its output as for any other.
        """
        row = other._ordinals[other_index - other._first] - 1
        outcome = replace(
            other._table[other._outcomes[row]],
            attempt=1, host="", reason="", alternative=0, directory=None, gpu=None, warnings=(),
        )  # fmt: skip
        self.add(index, astuple(outcome), None, at, other._results[row], other._tails[row] if other._tails else None)

    def add_failure(self, index: int, error: str, error_code: str) -> int:
        """Withdraws the record of a task's success, and appends it as a failure. Returns the number of its attempt."""
        row = self._ordinals[index - self._first] - 1
        outcome = replace(self._table[self._outcomes[row]], error=error, error_code=error_code)
        self.withdraw(index)
        tail = self._tails[row] if self._tails else None
        # The result is dropped, since that of a failed call is taken for its exception.
        self.add(index, astuple(outcome), self._started[row], self._finished[row], None, tail)
        if self._usage is not None and (usage := self._usage[2 * row : 2 * row + 2]):
            self._padded_usage(len(self._tasks) - 1).extend(usage)
        return outcome.attempt

    def note_kept_files(self, index: int, outputs: Payload | None) -> None:
        """Gives a finished task its left files as outputs, or with None notes that these are gone.

        Its former outcome stays in the table, since others may share it.
        """
        row = self._ordinals[index - self._first] - 1
        outcome = replace(self._table[self._outcomes[row]], outputs=outputs)
        if outputs is None and outcome.directory is not None:
            outcome = replace(outcome, directory=replace(outcome.directory, is_beyond_keeping=True))
        self._outcomes[row] = self._add_outcome(outcome, astuple(outcome))

    def add_usage(self, cpu_s: float, peak_memory_bytes: int) -> None:
        """Records the CPU time and peak memory (0 = unknown) of the task added last. Ignores impossible values."""
        if 0 <= cpu_s < _MOST_USAGE and 0 <= peak_memory_bytes < _MOST_USAGE:
            self._padded_usage(len(self._tasks) - 1).extend((cpu_s, peak_memory_bytes or -1.0))

    def usage_of(self, index: int) -> tuple[float, int | None] | None:
        """Returns processor seconds and peak memory of a finished task, to seven digits; None if not measured."""
        usage, position = self._usage, index - self._first
        if usage is None or position >= len(self._ordinals):
            return None
        place = 2 * (self._ordinals[position] - 1)
        if not 0 <= place < len(usage) or usage[place] < 0:
            return None
        return round(usage[place], 4), int(usage[place + 1]) if usage[place + 1] > 0 else None

    def add_range(self, first: int, count: int, at: float) -> None:
        """Appends `count` tasks from index `first` on as cancelled in the queue. At most once a job."""
        if count and self.bulk_count:
            raise ValueError("a job has at most one range of cancelled tasks")
        if count:
            self.bulk_at, self.bulk_first, self.bulk_count, self.bulk_time = len(self._tasks), first, count, at

    def find(self, index: int, state: TaskState) -> FinishedTask | None:
        """Returns the record of the task with `state` as its state, or None while it has none."""
        position = index - self._first
        place = self._ordinals[position] - 1 if 0 <= position < len(self._ordinals) else -1
        if place < 0:
            if self.bulk_first <= index < self.bulk_first + self.bulk_count:
                return FinishedTask(state, 0, "", None, None, "", None, None, self.bulk_time, 0, "", "")
            return None
        outcome = self._table[self._outcomes[place]]
        started = self._started[place]
        need = outcome.unmet_need
        return FinishedTask(
            state,
            outcome.attempt,
            outcome.host,
            outcome.exit_code,
            outcome.signal,
            outcome.error if need is None else reason_for(index, outcome.error),
            self._results[place],
            started if started == started else None,
            self._finished[place],
            outcome.code_index,
            outcome.code_digest,
            outcome.reason,
            outcome.error_code,
            outcome.outputs,
            self._tails[place] if self._tails else None,
            outcome.alternative,
            outcome.directory,
            outcome.values,
            outcome.gpu,
            outcome.warnings,
            need,
            outcome.checkpoint_problem,
            outcome.exception,
        )

    def withdraw(self, index: int) -> None:
        """Invalidates the record of a task that is to run again. Its row stays, so that readers' cursors remain valid.

        For tasks in the range of cancelled tasks, use `withdraw_from_range`.
        """
        self._ordinals[index - self._first] = 0
        self._withdrawn += 1

    def withdraw_from_range(self) -> range:
        """Turns the first batch of the range of cancelled tasks into withdrawn rows, for a retry. Returns their
        indices.
        """
        later_rows = len(self._tasks) - self.bulk_at  # of tasks that were running when the job was cancelled
        indices = range(self.bulk_first, self.bulk_first + min(BATCH + later_rows, self.bulk_count))
        self.add_cancelled(indices, 0, "", self.bulk_time)
        for index in indices:
            self.withdraw(index)
        if later_rows:
            self._move_last_rows(len(indices), self.bulk_at)
        self.bulk_at, self.bulk_first = self.bulk_at + len(indices), indices.stop
        self.bulk_count -= len(indices)
        if not self.bulk_count:
            self.bulk_at, self.bulk_first, self.bulk_time = -1, 0, 0.0
        return indices

    def _move_last_rows(self, count: int, row: int) -> None:
        """Moves the last rows, which are withdrawn, to where the range was, so that cursors of readers stay right."""
        for ordinal in range(len(self._tasks) - count, row, -1):
            position = self._tasks[ordinal - 1] - self._first
            if self._ordinals[position] == ordinal:
                self._ordinals[position] += count
        columns: tuple[Any, ...] = (
            self._tasks,
            self._started,
            self._finished,
            self._outcomes,
            self._results,
            self._tails,
        )
        for column in columns:
            column[row:] = column[-count:] + column[row:-count]
        if self._usage is not None and len(self._usage) > 2 * row:
            self._usage[2 * row : 2 * row] = array("f", [-1.0]) * (2 * count)

    def ended_since(self, place: int, wanted: range) -> Iterator[list[int]]:
        """Yields the wanted tasks that have ended at `place` of the order of completion or later, and were not retried.

        They come in batches of one step each, which may be empty.
        """
        if not self.bulk_count:
            yield from self._ended_in(range(place, self.rows), wanted)
            return
        yield from self._ended_in(range(place, self.bulk_at), wanted)
        first_new = self.bulk_first + max(0, place - self.bulk_at)
        yield from batches(range(max(first_new, wanted.start), min(self.bulk_first + self.bulk_count, wanted.stop)))
        yield from self._ended_in(range(max(self.bulk_at, place - self.bulk_count), self.rows), wanted)

    def _ended_in(self, rows: range, wanted: range) -> Iterator[list[int]]:
        """Yields, in batches and in order of completion, the wanted tasks whose current record is in these rows."""
        ordinals, first = self._ordinals, self._first
        if len(wanted) < min(len(rows), _MOST_SORTED):
            # Thousands of small jobs may wait for one huge array: they must not all read all of its rows.
            of_wanted = ordinals[max(0, wanted.start - first) : max(0, wanted.stop - first)]
            yield from batches(self._tasks[ordinal - 1] for ordinal in sorted(of_wanted) if ordinal - 1 in rows)
            return
        for start in rows[::BATCH]:
            numbered = enumerate(self._tasks[start : min(start + BATCH, rows.stop)], start + 1)
            yield [index for ordinal, index in numbered if index in wanted and ordinals[index - first] == ordinal]

    def counts_at(self, place: int) -> bool:
        """Returns whether the record at this place of the order of completion is current, and not withdrawn
        by a retry."""
        if self.bulk_count and place >= self.bulk_at:
            if place < self.bulk_at + self.bulk_count:
                return True
            place -= self.bulk_count
        return self._ordinals[self._tasks[place] - self._first] == place + 1

    @property
    def table(self) -> list[SharedOutcome]:
        """Returns the list of shared outcomes without copying it, so that a forgotten job can be freed
        piece by piece."""
        return self._table

    @property
    def rows(self) -> int:
        """Returns the number of rows, including those that a retry has withdrawn."""
        return len(self._tasks)

    def columns(self, start: int, stop: int) -> Columns:
        """Returns the times and usage of these rows, for statistics. Rows that a retry has withdrawn are left out."""
        part, usage = slice(start, stop), (self._usage or array("f"))[2 * start : 2 * stop]
        tasks, figures = self._tasks[part], (self._started[part], self._finished[part], usage[::2], usage[1::2])
        if not self._withdrawn:
            return Columns(tasks, *figures)
        counts = [self._ordinals[index - self._first] == row for row, index in enumerate(tasks, start + 1)]
        return Columns(list(compress(tasks, counts)), *(list(compress(column, counts)) for column in figures))

    def outcomes_in(self, start: int, stop: int) -> list[SharedOutcome]:
        """Returns the distinct outcomes of these rows, including rows that a retry has withdrawn."""
        return [self._table[number] for number in sorted(set(self._outcomes[start:stop]))]

    def attempts(self, start: int, stop: int) -> Iterator[tuple[int, SharedOutcome, float, float]]:
        """Yields task, outcome, start (NaN if unknown) and end for each of these rows that had a host and is not
        withdrawn.
        """
        ordinals, first, table = self._ordinals, self._first, self._table
        part = slice(start, stop)
        columns = zip(self._tasks[part], self._outcomes[part], self._started[part], self._finished[part], strict=True)
        for row, (index, outcome, started, finished) in enumerate(columns, start + 1):
            if ordinals[index - first] == row and table[outcome].host:
                yield index, table[outcome], started, finished

    def outputs(self, start: int, stop: int) -> list[tuple[int, Payload | None]]:
        """Returns the task and its output files for each of these rows that is not withdrawn."""
        ordinals, first, table = self._ordinals, self._first, self._table
        rows = enumerate(zip(self._tasks[start:stop], self._outcomes[start:stop], strict=True), start + 1)
        return [(index, table[outcome].outputs) for row, (index, outcome) in rows if ordinals[index - first] == row]

    def recount(self, is_final: Callable[[int], bool]) -> None:
        """Works out which rows are withdrawn after a snapshot was loaded, since snapshots do not store that.

        Only the last row of a finished task is current. A task in the cancelled range has no current row: its rows are
        from before a retry.
        """
        ordinals, first = self._ordinals, self._first
        cancelled = range(self.bulk_first, self.bulk_first + self.bulk_count)
        for index in self._tasks:
            if index in cancelled or not is_final(index):
                ordinals[index - first] = 0
        self._withdrawn = sum(ordinals[index - first] != place for place, index in enumerate(self._tasks, 1))

    def seal(self) -> None:
        """Frees the caches that deduplicate outcomes and results, once the job has ended."""
        self._outcome_ids = {}
        self._last_result = None

    def unseal(self) -> Steps[None]:
        """Rebuilds the cache of shared outcomes for a retry, so that it equals that of a replica restored from a
        snapshot.
        """
        for batch in batches(enumerate(self._table)):
            self._outcome_ids.update((astuple(outcome), number) for number, outcome in batch if _is_of_many(outcome))
            yield

    def release(self, count: int) -> int:
        """Frees up to `count` results of a forgotten job, and returns how many. The completions are unusable
        afterwards.
        """
        count = min(count, len(self._results))
        del self._results[len(self._results) - count :]
        del self._tails[len(self._results) :]
        return count

    def blobs(self) -> Iterator[str]:
        """Yields the digests of the blobs that hold results, output files and output tails.

        A task without a blob yields an empty digest, so that the caller can pause between any two tasks.
        """
        yield from (result.digest if result is not None else "" for result in self._results)
        yield from self.printed_blobs()
        yield from (outcome.outputs.digest if outcome.outputs is not None else "" for outcome in self._table)

    def has_left_files(self) -> bool:
        """Returns whether any task has left files on its host."""
        return self.has_directories and any(outcome.directory and outcome.directory.files for outcome in self._table)

    def printed_blobs(self) -> Iterator[str]:
        """Yields the digest of the blob with each task's output tail; an empty string if a task has none."""
        return (tail.digest if tail is not None else "" for tail in self._tails)

    def records(self, size: int) -> Iterator[CompletionsRecord]:
        """Yields the columns for a snapshot, at most `size` rows and outcomes at a time; at least one record."""
        for start in range(0, max(len(self._tasks), len(self._table), 1), size):
            part = slice(start, start + size)
            yield CompletionsRecord(
                _little(self._tasks[part]),
                _little(self._started[part]),
                _little(self._finished[part]),
                _little(self._outcomes[part]),
                self._results[part],
                self._table[part],
                self.bulk_at,
                self.bulk_first,
                self.bulk_count,
                self.bulk_time,
                self._tails[part],
                _little(self._usage[2 * start : 2 * (start + size)]) if self._usage else b"",
            )

    def extend(self, record: CompletionsRecord, seen: dict[Payload, Payload]) -> None:
        """Appends the rows of a snapshot record. `seen` interns the results, so that equal ones are one object."""
        place = len(self._tasks)
        columns: list[tuple[array[int] | array[float], bytes]] = [
            (self._tasks, record.tasks),
            (self._started, record.started),
            (self._finished, record.finished),
            (self._outcomes, record.outcomes),
        ]
        if record.usage:
            columns.append((self._padded_usage(place), record.usage))
        for column, data in columns:
            if sys.byteorder == "big":
                swapped = array(column.typecode, data)
                swapped.byteswap()
                data = swapped.tobytes()
            column.frombytes(data)
        self._results += [result and seen.setdefault(result, result) for result in record.results]
        if record.tails:
            self._pad_tails(place)
            self._tails += map(shared, record.tails)
        for outcome in record.table:
            self._add_outcome(outcome, astuple(outcome))
        for ordinal, index in enumerate(self._tasks[place:], place + 1):
            self._set_ordinal(index - self._first, ordinal)
        if self.has_warnings:
            for index, number in zip(self._tasks[place:], self._outcomes[place:], strict=True):
                if number < len(self._table):  # The outcome of a withdrawn row may be in a later record.
                    self._note_if_warned(index, number)
        self.bulk_at, self.bulk_first = record.bulk_at, record.bulk_first
        self.bulk_count, self.bulk_time = record.bulk_count, record.bulk_time

    def _note_if_warned(self, index: int, outcome_number: int) -> None:
        """Adds a task to a short list of the latest ones with warnings, if its outcome has any."""
        outcome = self._table[outcome_number]
        if not outcome.warnings:
            return
        task = WarnedTask(index, outcome.warnings)
        if outcome.error or outcome.exit_code or outcome.signal:
            self.warned_failures = _with_latest(self.warned_failures, task)
        else:
            self.warned_successes = _with_latest(self.warned_successes, task)

    def _add_outcome(self, outcome: SharedOutcome, key: OutcomeKey) -> int:
        """Appends an outcome to the table and returns its number. It is cached under `key` if others may share it."""
        if _is_of_many(outcome):
            self._outcome_ids[key] = len(self._table)
        self._table.append(outcome)
        self.has_gpu_use |= outcome.gpu is not None
        self.has_outputs |= outcome.outputs is not None
        self.has_values |= bool(outcome.values)
        self.has_warnings |= bool(outcome.warnings)
        self.has_directories |= outcome.directory is not None
        return len(self._table) - 1

    def _padded_usage(self, rows: int) -> array[float]:
        """Returns the usage column, created if need be and filled up to `rows` rows with -1 (not measured)."""
        if self._usage is None:
            self._usage = array("f")
        self._usage += array("f", [-1.0]) * (2 * rows - len(self._usage))
        return self._usage

    def _pad_tails(self, count: int) -> None:
        """Fills the column of output tails with None up to `count` rows, since it is empty until a task has a tail."""
        missing = count - len(self._tails)
        if missing > 0:
            self._tails += [None] * missing

    def _set_ordinal(self, position: int, ordinal: int) -> None:
        """Records which row (counted from 1; 0 = none) has a task's current record, growing the array if need be."""
        ordinals = self._ordinals
        missing = position + 1 - len(ordinals)
        if missing > 0:
            # Grow by half, so that the cost is amortised: tasks finish roughly in the order of their indices.
            ordinals.frombytes(bytes(ordinals.itemsize * (missing + (len(ordinals) >> 1))))
        ordinals[position] = ordinal


def reason_for(index: int, reason: str) -> str:
    """Returns why a waiting task was cancelled, from the reason that it shares with others."""
    return reason.replace(OWN_INDEX, str(index))


def _with_latest(tasks: Sequence[WarnedTask], latest: WarnedTask) -> Sequence[WarnedTask]:
    others = (each for each in tasks if each.task != latest.task)  # A retried task ends twice.
    return most_varied([latest, *others])


def _is_of_many(outcome: SharedOutcome) -> bool:
    """Returns whether other tasks are likely to have the same outcome, so that caching it for reuse pays."""
    is_measured = outcome.gpu is not None and bool(outcome.gpu.busy_s)
    return not is_measured and not outcome.error and outcome.outputs is None and not outcome.values


def shared(tail: OutputTail | None) -> OutputTail | None:
    """Returns an equal output tail with an interned digest, which saves memory when many tails are in one blob."""
    return tail and OutputTail(tail.inline, intern(tail.digest), tail.item, tail.lost)


def _little(column: array[int] | array[float]) -> bytes:
    """Returns the column's bytes in little-endian order, so that snapshots are the same on all machines."""
    if sys.byteorder == "big":
        column = column[:]
        column.byteswap()
    return column.tobytes()
