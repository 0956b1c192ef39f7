"""What follows when a call that skips the log has not succeeded: another try, or the end of its dependents. [pure]"""

from __future__ import annotations

from collections import Counter

from depalma.client.direct.records import Call, Ending, Value
from depalma.model.protocols.results import TaskResult
from depalma.model.task_states import FAILURE_STATES

#: The ending of a try whose pilot has ended in good order but without an answer, and how many of these a call may have.
UNANSWERED, _MOST_UNANSWERED = "unanswered", 10
_MOST_LOSSES = 50


def may_repeat(call: Call, *more: str) -> bool:
    """Returns whether a call may run again after its tries have ended as noted, and as in `more`.

    The allowances are those of a task. Further options of retries need the log (model/attempts/pilots.py).
    """
    spec, endings = call.lane.spec, (*call.endings, *more)
    last, counts = endings[-1], Counter(endings)
    if last == UNANSWERED:
        return counts[last] < _MOST_UNANSWERED
    if last == "lost":
        return counts[last] <= (_MOST_LOSSES if spec.lost_retries < 0 else spec.lost_retries)
    if last == "timed_out" and spec.timeout_retries >= 0:
        return counts[last] <= spec.timeout_retries
    timeouts = counts["timed_out"] if spec.timeout_retries < 0 else 0
    return last in FAILURE_STATES and counts["failed"] + timeouts <= spec.retries


def for_dependents(value: Value) -> Ending:
    """Returns how the calls end that need a value which will never exist. Their futures raise its error."""
    assert value.failure is not None
    if isinstance(value.failure, BaseException) or value.failure[1].cause is not None:
        return value.failure
    job, result = value.failure
    why = "depends on a call that has failed"
    return job, TaskResult(result.task, "cancelled", error=why, result=result.result, cause=value.failure)
