"""Measures submitted and finished tasks a second, and the mean run time of each job's tasks."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable

from depalma.master.scheduler.call_series import CallSeries
from depalma.model import Report

#: Weight of a new batch in the moving average: run times change slowly, and outliers should not dominate.
_WEIGHT = 0.2
_WINDOW_S = 10.0


class _Window:
    """Counts what has happened in the last _WINDOW_S."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._counts: deque[tuple[float, int]] = deque()
        self._sum = 0

    def __len__(self) -> int:
        return len(self._counts)

    def add(self, number: int) -> None:
        now = self._clock()
        self._counts.append((now, number))
        self._sum += number
        self._trim(now)  # here too, since the rate may never be read

    def per_s(self) -> float:
        self._trim(self._clock())
        return self._sum / _WINDOW_S

    def _trim(self, now: float) -> None:
        while self._counts and self._counts[0][0] < now - _WINDOW_S:
            self._sum -= self._counts.popleft()[1]


class Rates:
    """The measurements of one master. They are not replicated, and only decide how many tasks are assigned ahead."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self.mean_s: dict[int, float] = {}  #: job → mean run time of its tasks
        self.series = CallSeries(self.mean_s)  #: shares run times among jobs of one series of calls
        self.finished_total = 0
        self.submitted_total = 0
        self._finished = _Window(clock)
        self._submitted = _Window(clock)

    def begin(self) -> None:
        """Starts a new leadership without old run times: those of jobs that have ended meanwhile would never be
        dropped."""
        self.mean_s.clear()
        self.series = CallSeries(self.mean_s)

    def note_reports(self, reports: Iterable[Report], is_timed: Callable[[int], bool] = lambda _: True) -> None:
        """Counts finished attempts, and updates the moving average of the run time of each job that `is_timed`."""
        sums: dict[int, tuple[float, int]] = {}
        number = 0
        for report in reports:
            number += 1
            if report.started_at is not None and report.finished_at is not None:
                total, count = sums.get(report.job, (0.0, 0))
                sums[report.job] = (total + max(0.0, report.finished_at - report.started_at), count + 1)
        for job, (total, count) in sums.items():
            if not is_timed(job):
                continue
            mean = total / count
            known = self.mean_s.get(job)
            self.mean_s[job] = mean if known is None else known + _WEIGHT * (mean - known)
            self.series.note_run_time(job, mean)
        self.finished_total += number
        self._finished.add(number)

    def note_submitted(self, tasks: int) -> None:
        self.submitted_total += tasks
        self._submitted.add(tasks)

    def forget_job(self, job: int) -> None:
        """Drops the run times of a job that has ended."""
        self.mean_s.pop(job, None)
        self.series.forget(job)

    def finished_per_s(self) -> float:
        """Returns tasks finished a second, over the last ten seconds."""
        return self._finished.per_s()

    def submitted_per_s(self) -> float:
        """Returns tasks submitted a second, over the last ten seconds."""
        return self._submitted.per_s()
