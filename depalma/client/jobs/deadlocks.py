"""In a task: ends the wait for a nested job that needs what waiting tasks hold (`state/queries/deadlocks.py`).

The job is left in the queue: a task that has submitted its successor, and does not wait for it, notices nothing.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Container

from depalma.client.api_call import ApiCall
from depalma.client.routes import jobs as job_routes
from depalma.errors import DepalmaError
from depalma.model import JobSpec
from depalma.model.jobs import wants_gpus

_FIRST_PAUSE_S, _LONGEST_PAUSE_S = 1.5, 60.0
#: The latest jobs that this process has submitted from a task, and that need resources which the task may hold.
at_risk: deque[int] = deque(maxlen=1000)


def note(job: int, spec: JobSpec) -> None:
    """Remembers a job that was just submitted if it can deadlock: it is nested, and needs memory, GPUs or resources."""
    if spec.parent and (spec.memory_bytes or wants_gpus(spec) or spec.resources or spec.alternatives):
        at_risk.append(job)


class DeadlockWatch:
    """Asks the leader during one wait whether the awaited jobs are deadlocked, at growing intervals."""

    def __init__(self) -> None:
        self._pause_s = _FIRST_PAUSE_S
        self._asked_s = time.monotonic()

    def look(self, awaited: Container[int]) -> ApiCall[dict[int, DepalmaError]]:
        """Asks the leader which of the awaited jobs need resources that waiting tasks hold, and returns their errors.

        It returns none if the last question was too recent. The pause between questions grows.
        """
        errors: dict[int, DepalmaError] = {}
        if time.monotonic() < self._asked_s + self._pause_s:
            return errors
        self._asked_s = time.monotonic()
        for job in [job for job in at_risk.copy() if job in awaited]:
            self._pause_s = min(2 * self._pause_s, _LONGEST_PAUSE_S)
            answer = yield from job_routes.explanation_unless_refused(job)
            if not (answer and answer["deadlock"]):
                break  # a task is not stuck while one of its jobs can go on
            errors[job] = DepalmaError(f"{answer['deadlock']}. Job {job} stays queued")
        return errors
