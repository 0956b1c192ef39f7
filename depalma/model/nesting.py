"""The variables by which a task knows itself and finds its cluster, so that it can submit jobs. [pure]"""

from __future__ import annotations

from collections.abc import Mapping

#: Of a task whose job has a `parent`: `JOB.TASK.ATTEMPT.FENCE` of that.
PARENT = "DEPALMA_PARENT"
#: Of a task: whose job it is.
JOB_USER = "DEPALMA_JOB_USER"
#: Of a task: the name of the abstract Unix socket at which its agent answers with a `TaskAccess`.
AGENT_SOCKET = "DEPALMA_AGENT_SOCKET"
#: The variables that name a cluster.
CLUSTER_VARIABLES = ("DEPALMA_MASTERS", "DEPALMA_CONTEXT")
#: A task's id, `JOB.TASK`, where its DEPALMA_TASK_INDEX is another number or is not set.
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
