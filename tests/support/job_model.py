"""The sequential model of one job, with which the linearizability checker compares histories. Pure.

Operations (key: the name that the client gave the job, which is also its request key):

    submit   (tasks, work)  → True                 `work`: its tasks run; otherwise it is open and held
    add      n              → index of the first new task: a fetch-and-add
    close    None           → True
    cancel   None           → whether the job was live
    read     None           → (tasks, open, final state or "")
    finish   final state    never answered: the end of a job whose tasks run, at an unrecorded time

A refusal (`job_closed`, `unknown_job`) is an answer too.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable
from dataclasses import dataclass
from typing import NamedTuple

from depalma.model import FINAL_STATES, JobView
from tests.support.history import Operation

REFUSED = "refused"


@dataclass(frozen=True, slots=True)
class KnownJob:
    """A job whose id is known."""

    key: str
    id: int
    work: bool


class JobState(NamedTuple):
    """A job's visible state. `state`: "", "cancelling" or a final state."""

    tasks: int = 0
    open: bool = False
    work: bool = False
    state: str = ""

    @property
    def final(self) -> bool:
        """Whether the job has ended."""
        return self.state not in ("", "cancelling")


ABSENT = JobState()


class JobModel:
    """Implements `linearizability.Model`."""

    def initial(self, key: str) -> Hashable:
        """The job does not exist."""
        return ABSENT

    def step(self, state: Hashable, operation: Operation) -> Hashable | None:
        """The next state, or None if the operation's answer does not fit."""
        assert isinstance(state, JobState)
        after, answer = perform(state, operation)
        return after if not operation.known or operation.output == answer else None


def perform(job: JobState, operation: Operation) -> tuple[JobState, object]:
    """Return the state after the operation, and its answer."""
    if operation.kind == "submit":
        tasks, work = operation.input
        return (job if job.tasks else JobState(tasks, not work, work)), True
    if not job.tasks:
        return job, None if operation.kind == "finish" else (REFUSED, "unknown_job")
    match operation.kind:
        case "read":
            return job, (job.tasks, job.open, job.state if job.final else "")
        case "add" if job.open:
            return job._replace(tasks=job.tasks + operation.input), job.tasks
        case "add":
            return job, (REFUSED, "job_closed")
        case "close":
            return job._replace(open=False), True
        case "cancel" if job.final:
            return job, False
        case "cancel":
            return job._replace(open=False, state="cancelling" if job.work else "cancelled"), True
        case "finish" if not job.final and (job.state == "cancelling" or operation.input == "succeeded"):
            return job._replace(state=operation.input), None
        case "finish":
            return job, None
    raise ValueError(f"unknown kind of operation: {operation}")


def with_finishes(operations: Iterable[Operation]) -> list[Operation]:
    """Add to the history, for each job whose tasks run, the possible ends of the job."""
    found = list(operations)
    for operation in list(found):
        if operation.kind == "submit" and operation.input[1]:
            found += [
                Operation("agents", "finish", operation.key, state, operation.invoked_s)
                for state in ("succeeded", "cancelled")
            ]
    return found


def seen(view: JobView) -> tuple[int, bool, str]:
    """The output that `read` records."""
    return (view.tasks.total, view.open, view.state if view.state in FINAL_STATES else "")
