"""The states of tasks and jobs, and the one table that says what each of them means. [pure]

They stand apart from the structs, since the quick commands of `depalmactl` must not import msgspec. The web page gets
the table from `master/web/files.py`.

A new final state needs its word in `TaskState` and its row here, and its byte and its transitions in
`master/state/task_states.py`. It is then listed, counted, awaited and drawn as its row says.
"""

from typing import Literal, NamedTuple, get_args

TaskState = Literal[
    "held", "blocked", "queued", "assigned", "running", "suspended",
    "succeeded", "failed", "cancelled", "timed_out", "lost", "pruned",
]  # fmt: skip
#: All states, in the order in which help and error messages name them.
STATE_WORDS: tuple[TaskState, ...] = get_args(TaskState)
#: What a graph's table can be filtered by. A task that has succeeded either ran or was reused.
OUTCOMES = (*STATE_WORDS, "ran", "reused")

#: What a state means. All kinds but the first two are final.
Kind = Literal[
    "waiting",  # The task has no host.
    "active",  # It is on a host, or its job is suspended.
    "success",  # It has a result and its output files. Only `succeeded` is of this kind, and readers rely on that.
    "cut_short",  # It was ended early on purpose: it has its output files and no result, and its job may succeed.
    "failure",  # It makes its job fail, and `retry` runs it again.
    "withdrawn",  # It is not wanted any more: it has not failed, but its job does not succeed.
]
#: The fields of `TaskCounts` that count the tasks which have ended.
Count = Literal["succeeded", "failed", "cancelled", "lost", "pruned"]


class Row(NamedTuple):
    """What a state means, and how it is shown."""

    kind: Kind
    colour: str  #: on a terminal
    tone: str  #: the class that colours it on the web page
    icon: str  #: on the web page
    slurm_state: str
    slurm_reason: str = "None"
    counted_as: Count | None = None  #: of a final state
    verb: str = ""  #: of a final state: what happened to the task


#: Within a kind, the state that stands first comes first in lists, and decides the state of a job that has several.
STATES: dict[str, Row] = {
    "queued": Row("waiting", "blue", "idle", "clock", "PENDING", "Resources"),
    "held": Row("waiting", "magenta", "warn", "pause", "PENDING", "JobHeldUser"),
    "blocked": Row("waiting", "magenta", "idle", "lock", "PENDING", "Dependency"),
    "running": Row("active", "cyan", "busy", "play", "RUNNING"),
    "assigned": Row("active", "cyan", "busy", "play", "PENDING", "Resources"),
    "suspended": Row("active", "magenta", "warn", "pause", "SUSPENDED"),
    "succeeded": Row("success", "green", "good", "check", "COMPLETED", counted_as="succeeded", verb="succeeded"),
    "failed": Row("failure", "red", "bad", "cross", "FAILED", "NonZeroExitCode", counted_as="failed", verb="failed"),
    "timed_out": Row("failure", "red", "bad", "clock", "TIMEOUT", "TimeLimit", counted_as="failed", verb="timed out"),
    "lost": Row("failure", "red", "bad", "alert", "NODE_FAIL", "NodeDown", counted_as="lost", verb="was lost"),
    "cancelled": Row("withdrawn", "yellow", "off", "stop", "CANCELLED", counted_as="cancelled", verb="was cancelled"),
    "pruned": Row("cut_short", "yellow", "off", "cut", "COMPLETED", counted_as="pruned", verb="was pruned"),
}


def states_of(*kinds: Kind) -> tuple[str, ...]:
    """Returns the states of these kinds, in the order of the kinds."""
    return tuple(state for kind in kinds for state, row in STATES.items() if row.kind == kind)


def counts_of(*kinds: Kind) -> tuple[Count, ...]:
    """Returns the fields of `TaskCounts` that count the final states of these kinds, in the order of the kinds."""
    return tuple(dict.fromkeys(count for state in states_of(*kinds) if (count := STATES[state].counted_as)))


WAITING_STATES = states_of("waiting")
ACTIVE_STATES = states_of("active")
UNFINISHED_STATES = WAITING_STATES + ACTIVE_STATES
FINAL_STATES: frozenset[str] = frozenset(state for state in STATES if state not in UNFINISHED_STATES)
FAILURE_STATES = states_of("failure")
CUT_SHORT_STATES = states_of("cut_short")
#: The task has done what was wanted of it, and has its output files.
DONE_STATES = states_of("success", "cut_short")
#: The task keeps its job from succeeding.
UNDONE_STATES = states_of("failure", "withdrawn")
#: The program has ended by itself, and its host has reported that. Every other final state is forced on a task.
OWN_ENDS = ("succeeded", "failed")

#: The fields of `TaskCounts` that add up to its total.
COUNTS: tuple[str, ...] = ("queued", "running", *get_args(Count))
FAILURE_COUNTS = counts_of("failure")
