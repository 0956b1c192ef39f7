"""Finds the files that calls write into their worker's image. They cannot leave a root that is in use.

So the files of earlier jobs stay, and each search has to pass them. That must not slow down thousands of short calls.
Once a worker has warned its user, it therefore rests between two searches.
"""

from __future__ import annotations

from time import clock_gettime_ns, monotonic, thread_time  # by name: a task may patch the module

from depalma.agent.monitor.image_changes import ImageChanges
from depalma.agent.monitor.image_search import ImageSearch, lost_files_warning

#: CLOCK_REALTIME_COARSE, by which Linux stamps files. It is a few milliseconds behind `time.time`.
_CLOCK_OF_FILES = 5
#: The rest is so many times as long as the search before it.
_REST_FACTOR = 20


class DroppedFiles:
    """The written files of the worker with this scratch directory."""

    def __init__(self, scratch: str) -> None:
        changes = ImageChanges(scratch)
        self._image, self._cwd = ImageSearch(changes), changes.kept_directory()
        self._job_began_ns = self._searched_ns = 0
        self._has_warned = self._has_warned_job = False
        self._rests_until_s = 0.0

    def begin_job(self) -> None:
        """Takes all files so far for those of earlier jobs."""
        self._job_began_ns, self._has_warned_job = clock_gettime_ns(_CLOCK_OF_FILES), False

    def after_call(self) -> str:
        """Returns a warning about the files of the current job, at most once; otherwise an empty text."""
        if self._has_warned_job or monotonic() < self._rests_until_s:
            return ""
        # Before the first warning there is no file that a call could overwrite, so only new entries matter.
        if not (self._has_warned or self._image.has_new_entries(self._searched_ns)):
            return ""
        began_s, self._searched_ns = thread_time(), clock_gettime_ns(_CLOCK_OF_FILES)
        lost = self._image.lost_files_of_call(self._cwd, self._job_began_ns)
        if self._has_warned:
            self._rests_until_s = monotonic() + _REST_FACTOR * (thread_time() - began_s)
        if not lost:
            return ""
        self._has_warned = self._has_warned_job = True
        return lost_files_warning(lost)

    def would_hide_others(self) -> bool:
        """Returns whether the current job has left so many files that those of the next one would not be found."""
        return self._has_warned_job and self._image.is_too_full_to_search(self._cwd)
