"""States of a task: one byte each in the job, one word each for humans, and the table of legal moves. [pure]

`held` is no byte of its own: it is what `queued` is called while its job is held, so holding a job of a million
tasks changes one flag. `suspended` is what everything that has not ended is called while its job is suspended.
"""

from __future__ import annotations

from typing import Final

from depalma.model.task_states import (
    CUT_SHORT_STATES,
    DONE_STATES,
    FAILURE_STATES,
    FINAL_STATES,
    STATES,
    UNDONE_STATES,
    TaskState,
)

QUEUED: Final = 0  #: zero, so that a fresh bytearray is a job of queued tasks
ASSIGNED: Final = 1
RUNNING: Final = 2
SUCCEEDED: Final = 3
FAILED: Final = 4
CANCELLED: Final = 5
TIMED_OUT: Final = 6
LOST: Final = 7
BLOCKED: Final = 8  #: waits for a task of another job; of a whole job that waits, tasks are QUEUED (see Job.unmet)
PRUNED: Final = 9

#: The word of each byte.
WORDS: Final[tuple[TaskState, ...]] = (
    "queued",
    "assigned",
    "running",
    "succeeded",
    "failed",
    "cancelled",
    "timed_out",
    "lost",
    "blocked",
    "pruned",
)
_CODES: Final[dict[str, int]] = {word: code for code, word in enumerate(WORDS)}
#: Turns the bytes of blocked tasks into those of queued ones.
UNBLOCKED: Final = bytes(QUEUED if code == BLOCKED else code for code in range(256))
#: The bytes of the sets of states in `model/task_states.py`, which says what they mean.
FINAL_CODES: Final = tuple(code for code, word in enumerate(WORDS) if word in FINAL_STATES)
FAILURES: Final = tuple(_CODES[word] for word in FAILURE_STATES)
DONE_CODES: Final = tuple(_CODES[word] for word in DONE_STATES)
UNDONE_CODES: Final = tuple(_CODES[word] for word in UNDONE_STATES)
CUT_SHORT_CODES: Final = tuple(_CODES[word] for word in CUT_SHORT_STATES)
#: The field of `TaskCounts` for the byte of each final state.
COUNTED_AS: Final = {code: count for code in FINAL_CODES if (count := STATES[WORDS[code]].counted_as)}
#: Turns the bytes of everything that has not ended into those of queued tasks.
UNENDED: Final = bytes(code if code in FINAL_CODES else QUEUED for code in range(256))
#: Bytes that a final state may follow from an agent's report.
OUTCOMES: Final[dict[str, int]] = {WORDS[code]: code for code in FINAL_CODES if code != LOST}

_AGAIN = "FinishTasks: returned, moved, or failed with retries left; HostLost or HostUp of a new incarnation"
_LOST = "HostLost, HostUp of a new incarnation or FinishTasks: moved, and the task may not run again"
_CANCELLED = "FinishTasks: cancelled; or its host was lost, or a retry was due, after it or its job was cancelled"
_NO_RETRY = "FinishTasks, no retry left"
_CANCELLED_WAITING = (
    "CancelJobs, CancelTasks; what it waited for ended otherwise than it asked for; PassTime: its start deadline"
)
_BACK_OFF = "FinishTasks: failed with retries left, and a back-off; its gang has not ended; a result is missing"
_GANG = "FinishTasks, HostLost or HostUp: another one of its gang goes back to the queue"
_AGAIN_HELD = "as to queued, in a job that is held meanwhile"
_RETRIED = "RetryJobs"
_RETRIED_HELD = "RetryJobs, in a job that is held"
_RETRIED_GANG = "RetryJobs of a cancelled job, or as another one of its gang failed"
_RETRIED_SUSPENDED = "RetryJobs, in a job that is suspended"
_BROUGHT_BACK = "RetryJobs of what it waited for"
_WAITS_AGAIN = "RetryJobs of a cancelled job that waits for another one"
_NO_BEST = "the job whose best task it takes has none"
_DISMISSED = "CloseJob, if it is a pilot"
_PRUNED = "any end but a success, after ReachRungs or PruneTasks has marked it"
_PRUNED_WAITING = "the partner whose success it waited for was pruned"
_AS_UNSUSPENDED = "the same causes as for a task that is not suspended"
_SUSPENDED = "SuspendJobs"
_RESUMED = "ResumeJobs"

#: Every legal move of a task and what makes it. A pair that is not here never happens.
TRANSITIONS: Final[dict[tuple[TaskState, TaskState], str]] = {
    ("held", "cancelled"): _CANCELLED_WAITING,
    ("held", "failed"): _NO_BEST,
    ("held", "succeeded"): _DISMISSED,
    ("blocked", "succeeded"): _DISMISSED,
    ("held", "queued"): "ReleaseJobs",
    ("held", "blocked"): "ReleaseJobs, and what it waits for has not ended",
    ("blocked", "held"): "HoldJobs",
    ("blocked", "queued"): "what it waited for ended as it asked for; PassTime: its time has come",
    ("blocked", "cancelled"): _CANCELLED_WAITING,
    ("blocked", "failed"): f"AddFileTasks: no file was found for the job; PairTasks: a task has no partner; {_NO_BEST}",
    ("queued", "held"): "HoldJobs",
    ("queued", "blocked"): "FinishTasks: a task with the same sources has missed a result",
    ("queued", "assigned"): "AssignTasks",
    ("queued", "cancelled"): "CancelJobs, CancelTasks; PassTime: its start deadline",
    ("queued", "failed"): "FailQueuedTasks",
    ("queued", "succeeded"): f"ReuseTasks; {_DISMISSED}",
    ("assigned", "running"): "StartTasks",
    ("assigned", "queued"): _AGAIN,
    ("assigned", "succeeded"): "FinishTasks",
    ("assigned", "failed"): _NO_RETRY,
    ("assigned", "timed_out"): _NO_RETRY,
    ("assigned", "cancelled"): _CANCELLED,
    ("assigned", "lost"): _LOST,
    ("running", "queued"): _AGAIN,
    ("running", "succeeded"): "FinishTasks",
    ("running", "failed"): _NO_RETRY,
    ("running", "timed_out"): _NO_RETRY,
    ("running", "cancelled"): _CANCELLED,
    ("running", "lost"): _LOST,
    ("assigned", "blocked"): _BACK_OFF,
    ("running", "blocked"): _BACK_OFF,
    ("succeeded", "blocked"): f"{_GANG}, after a back-off",
    ("succeeded", "queued"): f"{_GANG}; RetryJobs",
    ("succeeded", "failed"): "its job ends, and no task has any of the named outputs",
    ("succeeded", "suspended"): "as to queued, in a job that is suspended",
    ("succeeded", "cancelled"): "as to queued, but the result of one of its sources cannot be had any more",
    ("succeeded", "held"): "as to queued, in a job that is held",
    ("cancelled", "blocked"): _BROUGHT_BACK,
    ("cancelled", "suspended"): f"{_BROUGHT_BACK}, in a job that is suspended",
    ("cancelled", "failed"): f"RetryJobs, if {_NO_BEST}",
    ("cancelled", "queued"): _RETRIED_GANG,
    ("cancelled", "held"): f"{_RETRIED_GANG}, or of what it waited for, in a job that is held",
    ("assigned", "held"): _AGAIN_HELD,
    ("running", "held"): _AGAIN_HELD,
    ("failed", "queued"): _RETRIED,
    ("timed_out", "queued"): _RETRIED,
    ("lost", "queued"): _RETRIED,
    ("failed", "blocked"): _WAITS_AGAIN,
    ("timed_out", "blocked"): _WAITS_AGAIN,
    ("lost", "blocked"): _WAITS_AGAIN,
    ("failed", "held"): _RETRIED_HELD,
    ("timed_out", "held"): _RETRIED_HELD,
    ("lost", "held"): _RETRIED_HELD,
    ("held", "suspended"): _SUSPENDED,
    ("blocked", "suspended"): _SUSPENDED,
    ("queued", "suspended"): _SUSPENDED,
    ("assigned", "suspended"): _SUSPENDED,
    ("running", "suspended"): _SUSPENDED,
    ("suspended", "held"): _RESUMED,
    ("suspended", "blocked"): _RESUMED,
    ("suspended", "queued"): _RESUMED,
    ("suspended", "assigned"): "ResumeJobs; CancelJobs, until it is dead",
    ("suspended", "running"): "ResumeJobs; CancelJobs, until it is dead",
    ("suspended", "succeeded"): "FinishTasks",
    ("suspended", "failed"): _NO_RETRY,
    ("suspended", "timed_out"): _NO_RETRY,
    ("suspended", "cancelled"): _AS_UNSUSPENDED,
    ("suspended", "lost"): _LOST,
    ("failed", "suspended"): _RETRIED_SUSPENDED,
    ("timed_out", "suspended"): _RETRIED_SUSPENDED,
    ("lost", "suspended"): _RETRIED_SUSPENDED,
    ("assigned", "pruned"): _PRUNED,
    ("running", "pruned"): _PRUNED,
    ("blocked", "pruned"): _PRUNED_WAITING,
    ("held", "pruned"): _PRUNED_WAITING,
    ("suspended", "pruned"): _AS_UNSUSPENDED,
    ("cancelled", "pruned"): f"{_BROUGHT_BACK}, if {_PRUNED_WAITING}",
}
