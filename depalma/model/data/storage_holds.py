"""Why further tasks do not start until stored data is removed (ADR 0056). [pure]"""

from __future__ import annotations

from typing import NamedTuple

#: More is stored than the quota allows. Only work that has begun goes on.
OVER_QUOTA = "over_quota"
#: Ended tasks wait for room. Jobs that may store something do not go on.
RESULTS_WAIT = "results_wait"
#: Ended tasks wait for room while other tasks wait for the jobs that they have submitted. Further such parents would
#: only take slots, so no outer job goes on.
PARENTS_WAIT = "parents_wait"
CAUSES = (RESULTS_WAIT, PARENTS_WAIT, OVER_QUOTA)


class StorageHold(NamedTuple):
    """Whose tasks do not start, and why."""

    cause: str
    kind: str  #: `user`, `tag` or `group`
    name: str
