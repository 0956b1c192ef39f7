"""What a job keeps about the sources of its tasks. `queue/sources.py` has the rules. [pure]"""

from __future__ import annotations

from bisect import bisect_right
from operator import attrgetter

from msgspec import Struct

from depalma.model.submission.sources import Source, SourceGroup

_FIRST = attrgetter("first")


class JobSources(Struct, array_like=True):
    """The sources of a job's tasks. Jobs are named by their ids here, and positions count from the job's first task."""

    groups: list[SourceGroup] = []  #: in the order of their tasks
    #: For the number of each group that waits, the places of the sources that have not ended, as an ordered set.
    missing: dict[int, dict[int, None]] = {}

    def group_of(self, position: int) -> int | None:
        """Returns the number of the group of tasks that take the same results as this one; None if it takes none."""
        number = bisect_right(self.groups, position, key=_FIRST) - 1
        if number < 0 or position >= self.groups[number].first + self.groups[number].count:
            return None
        return number

    def of_task(self, position: int) -> tuple[Source, ...]:
        """Returns the tasks whose results the task at `position` takes as arguments."""
        number = self.group_of(position)
        return () if number is None else self.groups[number].sources
