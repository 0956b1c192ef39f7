"""The rule of `--prune`: asynchronous successive halving (docs/pruning.md). [pure]

Trials are compared at *rungs*, which are numbered by the powers of three. Rung 2 is a trial's first report from step 9
on, and rung -2 its first from a ninth of its progress on. The host finds the rung of each report, since only it sees
them all. Which rungs count depends on how long a trial is, which only the masters learn.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from math import isnan

from msgspec import Struct

#: One in so many trials goes on at a rung, and the next rung is so many times as far.
FACTOR = 3
#: So many rungs below the highest one count. Earlier values say more about chance than about a trial.
COUNTED_RUNGS = 4
#: Steps beyond 3 ** 39 all belong to this rung.
HIGHEST_RUNG = 39
#: It stands for all reports beyond half of the progress, and nobody is judged there.
BEYOND_HALF = -COUNTED_RUNGS - 1
_WORST = float("inf")

#: The rungs that an attempt has reached, in that order, each with its value there. None stands for NaN and infinity.
Rungs = tuple[tuple[int, float | None], ...]


def rung_of(step: float, progress: float | None) -> int | None:
    """Returns the rung of a report, by its progress if it has one; None if it comes before the first rung."""
    if progress is not None:
        if progress > 0.5:  # It may be the last report, if the program counts from 0.
            return BEYOND_HALF
        return next((-depth for depth in range(1, COUNTED_RUNGS + 1) if progress * FACTOR**depth >= 1), None)
    rung, start = -1, 1
    while start <= step and rung < HIGHEST_RUNG:
        rung, start = rung + 1, start * FACTOR
    return rung if rung >= 0 else None


def _score_of(value: float | None, *, highest_wins: bool) -> float:
    """Returns a reported value as a score, of which the lowest is always the best. NaN is the worst either way."""
    if value is None or isnan(value):
        return _WORST
    return -value if highest_wins else value


class Ladder(Struct, array_like=True, gc=False):
    """The values that the trials of one job have had at the rungs."""

    #: By rung, the best first (see `_score_of`).
    scores: dict[int, list[float]] = {}
    reached: dict[int, dict[int, float]] = {}  #: by task and rung, the same scores
    finish: int = -1  #: the highest rung of a trial that has succeeded

    def enter(self, task: int, rungs: Rungs, *, highest_wins: bool, has_succeeded: bool, mixes: bool = False) -> bool:
        """Records a trial's new rungs, and returns whether it has fallen behind at the last of them.

        A trial is entered and judged once at a rung, so repeats and later attempts change nothing. With `mixes`, rungs
        of steps count also beside those of progress.
        """
        is_behind = False
        for rung, value in rungs:
            is_behind = False  # A trial that is already further is not judged by what it has left behind.
            if not BEYOND_HALF <= rung <= HIGHEST_RUNG:
                continue
            if has_succeeded:
                self.finish = max(self.finish, rung)
            reached = self.reached.setdefault(task, {})
            if rung in reached:
                continue
            score = reached[rung] = _score_of(value, highest_wins=highest_wins)
            scores = self.scores.setdefault(rung, [])
            insort(scores, score)
            if self.counts(rung, mixes=mixes):
                better_trials = bisect_left(scores, score)
                is_behind = score == _WORST or better_trials * FACTOR >= len(scores)
        return is_behind

    def enter_copy(self, task: int, other: Ladder, other_task: int) -> None:
        """Records the scores of a trial that has succeeded in another job, since a task has reused its result."""
        self.enter(task, tuple(other.reached.get(other_task, {}).items()), highest_wins=False, has_succeeded=True)

    def counts(self, rung: int, *, mixes: bool) -> bool:
        """Returns whether trials are pruned at a rung.

        Those of steps count only while no trial has reported progress, and when the length of a trial is known.
        """
        if rung < 0 or (min(self.scores) < 0 and not mixes):
            return BEYOND_HALF < rung < 0
        # A trial that has given up early, with the exit code 0, says nothing about that once another one is further.
        return self.finish - COUNTED_RUNGS <= rung < self.finish and self.finish == max(self.scores)
