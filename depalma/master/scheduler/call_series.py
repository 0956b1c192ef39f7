"""Lets the single calls of a loop share what is known of their run time. [pure]

Only tasks that are known to be short are queued ahead on hosts. Each `client.submit` is a job of one task, of which
nothing is known until it is over, so each would cost two commits of its own. Calls of one user and function that came
in bursts are therefore measured together, like the tasks of one job.
"""

from __future__ import annotations

from typing import NamedTuple

from depalma.model import JobSpec

#: Nothing is assumed of a series before so many of its calls have ended.
LEAST_CALLS = 8
_WEIGHT = 0.1
#: Shorter calls count as this long: their times are mostly noise.
_SHORTEST_S = 0.001


class SeriesKey(NamedTuple):
    """What the calls of a series have in common."""

    user: str
    name: str


def series_of(spec: JobSpec) -> SeriesKey | None:
    """Returns the series that a job may belong to; None unless it is a single call from outside the cluster."""
    is_single_call = spec.kind == "function" and spec.count == 1 and not spec.open and spec.parent is None
    return SeriesKey(spec.user, spec.name) if is_single_call else None


class _Series:
    def __init__(self, key: SeriesKey) -> None:
        self.key = key
        self.jobs: set[int] = set()
        self.ended = 0
        self.mean_s = 0.0
        self.told_s = 0.0  #: the mean that was last published to the dispatcher; 0 = none yet


class CallSeries:
    """Enters the run time of each series into `mean_s`, for all of its jobs. A series ends with its last job."""

    def __init__(self, mean_s: dict[int, float]) -> None:
        self._mean_s = mean_s
        self._by_key: dict[SeriesKey, _Series] = {}
        self._by_job: dict[int, _Series] = {}

    def add(self, job: int, spec: JobSpec) -> None:
        """Adds an unfinished job of a burst to its series, so that it shares the series' mean run time."""
        key = series_of(spec)
        if key is None or job in self._by_job:
            return
        if key not in self._by_key:
            self._by_key[key] = _Series(key)
        series = self._by_job[job] = self._by_key[key]
        series.jobs.add(job)
        if series.told_s:
            self._mean_s[job] = series.told_s

    def note_run_time(self, job: int, seconds: float) -> None:
        """Updates the moving average of the job's series, if it has one, with the run time of a task."""
        series = self._by_job.get(job)
        if series is None:
            return
        series.ended += 1
        series.mean_s += max(_WEIGHT, 1 / series.ended) * (max(seconds, _SHORTEST_S) - series.mean_s)
        # This touches every job of the series, so small changes are not passed on.
        if series.ended >= LEAST_CALLS and not series.told_s / 2 < series.mean_s < series.told_s * 2:
            series.told_s = series.mean_s
            self._mean_s.update(dict.fromkeys(series.jobs, series.mean_s))

    def forget(self, job: int) -> None:
        """Removes an ended job from its series, and drops the series with its last job."""
        series = self._by_job.pop(job, None)
        if series is not None:
            series.jobs.remove(job)
            if not series.jobs:
                del self._by_key[series.key]
