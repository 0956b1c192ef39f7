"""The results that a client waits for: for each job a cursor, and the sinks that get them. No I/O, no thread.

The stream of results may break at any moment, and continue at another master. No result may be missed or delivered
twice. The replicated state keeps the order in which the tasks of a job ended, so a plain count, the cursor, says what a
client has. A batch says which results it holds (those up to `cursor`), and the registry takes only the new ones.
Clients therefore acknowledge nothing, and masters have nothing to clean up when one disappears (docs/adr/0005).

Results may arrive before the response to their job's submission. They are kept until the job has a sink.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from operator import attrgetter
from typing import Protocol

from depalma.model.protocols.results import RETRIED, ResultBatch, TaskResult


class ResultSink(Protocol):
    """Takes the results of one job. Calls come one at a time and must be quick."""

    def deliver(self, results: Sequence[TaskResult]) -> None:
        """Takes results, each once, in the order in which the tasks ended."""

    def ended(self, state: str) -> None:
        """Is called when the job is over and all its results were delivered.

        `state` is the job's final state, or `unknown` if there is no such job (any more).
        """

    def broken(self, error: Exception) -> None:
        """Is called when no more results will come, because the cluster cannot be reached or refuses."""


_CURSOR = attrgetter("cursor")


class _Reader:
    """One sink of a job, and how many results it has received."""

    __slots__ = ("cursor", "needs_values", "sink")

    def __init__(self, sink: ResultSink, cursor: int, needs_values: Callable[[], bool] | None) -> None:
        self.sink = sink
        self.cursor = cursor
        self.needs_values = needs_values  #: None: always


class _Entry:
    """The sinks of one job, and the results that have arrived before it had any."""

    __slots__ = ("final", "lock", "readers", "unclaimed")

    def __init__(self) -> None:
        # Its own lock, held while a sink is called: a sink may run user code, which may start other jobs.
        self.lock = threading.RLock()
        self.readers: list[_Reader] = []
        self.unclaimed: list[TaskResult] = []  #: the first results, while there is no reader
        self.final = ""  #: the job's final state, if it has ended while there was no reader

    @property
    def cursor(self) -> int:
        """The position of the first result that some sink has not received yet."""
        return min(map(_CURSOR, self.readers), default=len(self.unclaimed))

    @property
    def needs_values(self) -> bool:
        """Whether some sink, or one that is yet to come, wants more than to know how the tasks ended."""
        return not self.readers or any(one.needs_values is None or one.needs_values() for one in self.readers)


class CursorGap(Exception):
    """A batch lacks results or values that a sink needs: the stream must be opened again with the current cursors."""


class ResultRegistry:
    """All jobs of one client whose results are awaited."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._entries: dict[int, _Entry] = {}

    def __len__(self) -> int:
        return len(self._entries)

    def __contains__(self, job: object) -> bool:
        return job in self._entries

    def cursors(self) -> dict[int, int]:
        """Returns for each awaited job how many results have arrived. A stream is opened with these cursors."""
        with self._lock:
            return {job: entry.cursor for job, entry in self._entries.items() if not entry.final}

    def without_values(self) -> set[int]:
        """Returns the awaited jobs whose values no sink needs."""
        with self._lock:
            return {job for job, entry in self._entries.items() if not entry.needs_values}

    def cursor(self, job: int) -> int:
        """Returns how many results of a job are known."""
        entry = self._entries.get(job)
        return entry.cursor if entry else 0

    def claim(self, job: int, sink: ResultSink, needs_values: Callable[[], bool] | None = None) -> bool:
        """Subscribes a sink to a job's results, and delivers those that have arrived before the job had any sink.

        Returns False if other sinks have had results that this one needs: they must be requested again. Results of
        tasks that were retried since are skipped. Once `needs_values` has returned False, results may come without
        their payloads.
        """
        entry = self._entry(job)
        with entry.lock:
            if entry.readers:
                in_step = entry.cursor == 0
                entry.readers.append(_Reader(sink, 0, needs_values))
                return in_step
            unclaimed, entry.unclaimed = entry.unclaimed, []
            entry.readers.append(_Reader(sink, len(unclaimed), needs_values))
            if counting := [result for result in unclaimed if result.state != RETRIED]:
                sink.deliver(counting)
            if entry.final:
                self.discard(job)
                sink.ended(entry.final)
            return True

    def discard(self, job: int) -> None:
        with self._lock:
            self._entries.pop(job, None)

    def accept(self, batch: ResultBatch, *, has_values: bool = True) -> None:
        """Delivers a batch's results to the sinks that have not had them, or keeps them if the job has no sink yet.

        The job's last batch ends its sinks. Errors: CursorGap if results before the batch, or values, are missing.
        """
        if batch.state == "unknown" and batch.job not in self._entries:
            return
        entry = self._entry(batch.job)
        with entry.lock:
            begin = batch.cursor - len(batch.results)
            if begin > entry.cursor:
                raise CursorGap(f"job {batch.job}: results from {begin} on, {entry.cursor} are known")
            if not has_values and entry.needs_values:
                raise CursorGap(f"job {batch.job}: its values are needed, and were not asked for")
            if not entry.readers:
                entry.unclaimed += batch.results[len(entry.unclaimed) - begin :]
                entry.final = batch.state if batch.final else ""
                return
            if batch.final:
                self.discard(batch.job)
            for reader in list(entry.readers):
                new_results = [result for result in batch.results[reader.cursor - begin :] if result.state != RETRIED]
                reader.cursor = max(reader.cursor, batch.cursor)
                if new_results:
                    reader.sink.deliver(new_results)
                if batch.final:
                    reader.sink.ended(batch.state)

    def fail(self, error: Exception) -> None:
        """Tells all sinks that no more results will come."""
        with self._lock:
            entries, self._entries = self._entries, {}
        for entry in entries.values():
            with entry.lock:
                for reader in entry.readers:
                    reader.sink.broken(error)

    def fail_job(self, job: int, error: Exception) -> None:
        """Tells the sinks of one job that no more results will come."""
        entry = self._entry(job)
        with entry.lock:
            self.discard(job)
            for reader in entry.readers:
                reader.sink.broken(error)

    def _entry(self, job: int) -> _Entry:
        with self._lock:
            return self._entries.get(job) or self._entries.setdefault(job, _Entry())
