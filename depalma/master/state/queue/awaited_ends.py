"""Says how a job, or one task of it, has ended for those who wait for it or take its files. [pure]"""

from __future__ import annotations

from typing import TYPE_CHECKING

from depalma.master.state.task_states import FINAL_CODES, SUCCEEDED, WORDS

if TYPE_CHECKING:
    from depalma.master.state.jobs import Job

#: The end of a task that its job, which is over, has never had.
ABSENT = "absent"


def end_of(job: Job, task: int | None) -> str:
    """Returns the final state of a task, or with None that of the job; empty while it has none."""
    if task is None:
        return job.state() if job.is_final else ""
    if not job.has(task):
        return ABSENT if job.is_final else ""
    if job.spec.gang and not job.is_final:  # A member that has succeeded runs again if another one fails.
        return ""
    code = job.states[task - job.first]
    return WORDS[code] if code in FINAL_CODES else ""


def advice_on_parts(job: Job) -> str:
    """Returns how to go on from a job of which only some tasks have succeeded, to be appended to a refusal."""
    succeeded = job.tally[SUCCEEDED]
    if not 0 < succeeded < job.total:
        return ""
    example = f"job:{job.id}.{job.first + job.states.index(SUCCEEDED)}"
    return (
        f". {succeeded} of its {job.total} tasks succeeded: {example} takes the files of one, "
        f"and a job with --after {job.id}:any --input job:{job.id} gets all that exist"
    )
