"""Names on which a task and its agent agree, such as the variables by which it knows itself and its cluster. [pure]

Standard library only: a project has none of our packages.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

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
#: A worker's copy of its project has the name of its scratch directory, and this.
COPY_SUFFIX = ".project"

#: The variable of a task that holds the absolute path of its checkpoint directory.
CHECKPOINT_VARIABLE = "DEPALMA_CHECKPOINT"
#: Added to the name of the agent's socket for tasks, it gives the socket for checkpoints and warnings.
SOCKET_SUFFIX = "-checkpoints"
#: The variable with the directory in which each attempt may have a file of reported lines.
REPORT_DIRECTORY = "DEPALMA_REPORT_DIR"
#: Set in a job whose tasks get no DEPALMA_TASK_INDEX (model/submission/reuse.py).
HIDES_POSITION = "DEPALMA_HIDES_POSITION"
REPORT_SUFFIX = ".report"
MAX_NAME_BYTES = 128
#: In a task's error, it tells the leader to suspect the host. The monitor cannot import it, so a test compares the two.
OUTPUT_NOT_WRITTEN = "its output could not be written"


def own_attempt(environ: Mapping[str, str]) -> list[str]:
    """Returns the job, task and attempt of a process with this environment; empty texts outside of a task."""
    job = environ.get("DEPALMA_JOB_ID", "")
    job_of_id, _, task = environ.get(TASK_ID, "").partition(".")
    if job_of_id != job:  # It is not set, or came with the environment of the task that submitted this one.
        task = environ.get("DEPALMA_TASK_INDEX", "")
    return [job, task, environ.get("DEPALMA_ATTEMPT", "")]


def report_file_name(attempt: Iterable[int | str]) -> str:
    """Returns the name of an attempt's file in REPORT_DIRECTORY, such as `42.7.1.report`."""
    return ".".join(map(str, attempt)) + REPORT_SUFFIX
