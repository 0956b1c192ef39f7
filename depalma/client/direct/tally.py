"""Counts how the calls of an executor end, which only the program knows and has to say when it closes their job."""

from __future__ import annotations

import threading
from collections import Counter, defaultdict

from msgspec.structs import replace

from depalma.client.direct.records import Ending
from depalma.errors import JobCancelled
from depalma.model.attempts.pilots import CallCounts


class Tally:
    """The calls by the `pilots_of` of their job. `word` is for any thread, and the rest for that of the program."""

    def __init__(self) -> None:
        self.unended = Counter[str]()
        self._ended = defaultdict[str, CallCounts](CallCounts)
        self._lock = threading.Lock()

    def note_end(self, name: str, ending: Ending, *, is_cancelled: bool) -> None:
        """Counts a call. One that has not run since its source has failed counts as failed, without a line."""
        with self._lock:
            counts = self._ended[name]
            result = ending[1] if isinstance(ending, tuple) else None
            state = (result.cause[1] if result.cause else result).state if result else ""
            if is_cancelled or isinstance(ending, JobCancelled) or state == "cancelled":
                counts = replace(counts, cancelled=counts.cancelled + 1)
            elif state == "succeeded":
                counts = replace(counts, succeeded=counts.succeeded + 1)
            elif result and result.cause:
                counts = replace(counts, failed=counts.failed + 1)
            else:
                counts = counts.with_failure((result.error or state) if result else repr(ending))
            self._ended[name] = counts
            self.unended[name] -= 1

    def word(self, name: str) -> CallCounts | None:
        """Returns how the calls since the last word have ended; None while one of them has not."""
        with self._lock:
            return None if self.unended[name] else replace(self._ended.pop(name, CallCounts()), is_final=True)
