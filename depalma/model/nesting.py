"""How a job says that a task has submitted it, and how a task finds its cluster. [pure]

The parent is a variable of the job and no field of its spec: masters and agents of every release can read that.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import TYPE_CHECKING

from depalma.model.characters import ascii_int

if TYPE_CHECKING:
    from depalma.model.jobs import AttemptRef

#: Of a job: `JOB.TASK.ATTEMPT.FENCE` of the task that submitted it. The fence tells it from one of another cluster.
PARENT = "DEPALMA_PARENT"
#: Of a task: whose job it is.
JOB_USER = "DEPALMA_JOB_USER"
#: Of a task: the name of the abstract Unix socket at which its agent answers with a `TaskAccess`.
AGENT_SOCKET = "DEPALMA_AGENT_SOCKET"
#: The variables that name a cluster.
CLUSTER_VARIABLES = ("DEPALMA_MASTERS", "DEPALMA_CONTEXT")
#: How the line of `explain` begins that says why a nested job can never start; `job N ` follows.
DEADLOCK = "deadlock: "
#: Of a task in an array with gaps: its id, `JOB.TASK`, which cannot be told from its DEPALMA_TASK_INDEX.
TASK_ID = "DEPALMA_TASK_ID"
#: Of a task: the JSON of its job's `Project`, which the jobs that it submits get too.
JOB_PROJECT = "DEPALMA_JOB_PROJECT"
#: Of a task: likewise its `Image`.
JOB_IMAGE = "DEPALMA_JOB_IMAGE"


def own_attempt(environ: Mapping[str, str]) -> list[str]:
    """Returns the job, task and attempt of a process with this environment; empty texts outside of a task."""
    job = environ.get("DEPALMA_JOB_ID", "")
    job_of_id, _, task = environ.get(TASK_ID, "").partition(".")
    if job_of_id != job:  # It is not set, or came with the environment of the task that submitted this one.
        task = environ.get("DEPALMA_TASK_INDEX", "")
    return [job, task, environ.get("DEPALMA_ATTEMPT", "")]


def parent_variables(environ: Mapping[str, str]) -> dict[str, str]:
    """Returns the variable that marks a job as submitted by the task with this environment; none outside of a task."""
    if AGENT_SOCKET not in environ:
        return {}
    return {PARENT: ".".join([*own_attempt(environ), environ.get("DEPALMA_FENCE", "")])}


def parent_of(text: str) -> tuple[AttemptRef, int] | None:
    """Returns the attempt and the fence that a value of PARENT names; None if it is anything else."""
    if not re.fullmatch(r"([0-9]{1,20}\.){3}[0-9]{1,20}", text):
        return None
    job, task, attempt, fence = map(ascii_int, text.split("."))
    return (job, task, attempt), fence
