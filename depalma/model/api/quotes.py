"""What a sentence may quote to the caller for whom it is made. [pure]

Everybody may learn why a job waits or that it has failed, but not its errors or the names of its data. A function that
puts such a text into a sentence takes `Quotes`, and hides the text unless it is told otherwise.
tests/unit/api/test_visibility.py searches all answers for missed ones.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple, TypeVar

from depalma.model.api.users import HIDDEN
from depalma.model.api.visibility import PUBLIC_DETAILS

T = TypeVar("T")
_EVENTS_OF_JOBS = ("job.", "task.", "schedule.")


class Quotes(NamedTuple):
    """Which private texts a caller may read."""

    job: bool  #: those of the job that the sentence is about
    code_log: bool  #: the commands of the code log, and their output

    def of_job(self, text: str) -> str:
        """Returns a private text of the job, or what stands in for it. An empty text stays empty."""
        return text if self.job or not text else HIDDEN

    def of_event(self, kind: str, detail: Mapping[str, T]) -> dict[str, T | str]:
        """Returns the details of an event, with the private ones hidden."""
        private: set[str] = set()
        if kind.startswith(_EVENTS_OF_JOBS) and not self.job:
            private = set(detail) - PUBLIC_DETAILS
            if kind == "task.requeued" and detail.get("state") == "succeeded":  # Its gang ended with another's error.
                private.add("reason")
        elif kind.startswith("code.") and not self.code_log and detail.get("reason"):
            private = {"reason"}
        return {key: HIDDEN if key in private else value for key, value in detail.items()}


NO_QUOTES = Quotes(job=False, code_log=False)
ALL_QUOTES = Quotes(job=True, code_log=True)
