"""Finds the files that calls write into their worker's image. They cannot leave a root that is in use.

So the files of earlier jobs stay, and each search has to pass them. A search after each call is needed, since
a worker does not know which call is the last of a job.
"""

from __future__ import annotations

from time import clock_gettime_ns, sleep, time_ns  # by name: a task may patch the module

from depalma.agent.monitor.image_changes import ImageChanges
from depalma.agent.monitor.image_search import ImageSearch, lost_files_warning

#: CLOCK_REALTIME_COARSE, by which Linux stamps files. It is a few milliseconds behind `time.time`.
CLOCK_OF_FILES = 5
#: The clock of files ticks at least every 10 ms.
_LONGEST_TICK_MS = 10


def _await_tick() -> None:
    """Waits for the next tick of the file clock, so that new files get later times than all existing ones.

    The wait is bounded, in case the clock was set back.
    """
    now_ns = time_ns()
    for _ in range(2 * _LONGEST_TICK_MS):
        if clock_gettime_ns(CLOCK_OF_FILES) > now_ns:
            return
        sleep(0.001)


class DroppedFiles:
    """The written files of the worker with this scratch directory."""

    def __init__(self, scratch: str) -> None:
        changes = ImageChanges(scratch)
        self._image, self._cwd = ImageSearch(changes), changes.kept_directory()
        self._job_began_ns = self._searched_ns = 0
        self._has_warned = self._has_warned_job = False

    def begin_job(self) -> None:
        """Starts a new job. Files written before this call are not blamed on it."""
        if self._has_warned_job:
            _await_tick()
        self._job_began_ns, self._has_warned_job = clock_gettime_ns(CLOCK_OF_FILES), False

    def after_call(self) -> str:
        """Returns a warning about the files of the current job, at most once; otherwise an empty text."""
        if self._has_warned_job:
            return ""
        # Before the first warning there is no file that a call could overwrite, so only new entries matter.
        if not (self._has_warned or self._image.has_new_entries(self._searched_ns)):
            return ""
        self._searched_ns = clock_gettime_ns(CLOCK_OF_FILES)
        lost = self._image.lost_files_of_call(self._cwd, self._job_began_ns)
        if not lost:
            return ""
        self._has_warned = self._has_warned_job = True
        return lost_files_warning(lost)
