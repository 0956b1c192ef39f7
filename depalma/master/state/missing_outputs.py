"""A job none of whose tasks has any of its named outputs fails. [pure]

A pattern may match nothing in one task, so only the end of the job shows that it is misspelt. One task then fails for
the job, since all who explain or await a job go by its tasks. Failing them all would take too long in a large job.
"""

from __future__ import annotations

from depalma.master.state.jobs import Job
from depalma.master.state.task_states import DONE_CODES, SUCCEEDED
from depalma.model import AttemptRef
from depalma.model.submission.reuse import ALL_FILES

NO_OUTPUTS = "no_outputs"


def names_outputs(job: Job) -> bool:
    """Returns whether a job must have outputs.

    `**` names none, and `reuse` puts it in. An executor's job is exempt: its futures have their answers before it ends.
    """
    spec = job.spec
    return spec.outputs not in ((), ALL_FILES) and not (spec.kind == "function" and spec.open)


def fail_if_without_outputs(job: Job) -> AttemptRef | None:
    """Fails one task of a job that is about to succeed without any named output, and returns its attempt."""
    if job.done.has_outputs or not names_outputs(job) or job.open or job.cancelled or job.is_final:
        return None
    if not job.tally[SUCCEEDED] or sum(job.tally[code] for code in DONE_CODES) < job.total:
        return None
    # If the last task has ended with this very command, nobody has seen it succeed.
    last = job.finished_order[-1]
    index = last if job.states[last - job.first] == SUCCEEDED else job.first + job.states.rindex(SUCCEEDED)
    who = "it has written no file" if job.total == 1 else "no task of the job has written a file"
    error = f"{who} that matches --output {' or '.join(job.spec.outputs)}"
    return job.id, index, job.fail_succeeded(index, error, NO_OUTPUTS)


def has_failed_without_outputs(job: Job) -> bool:
    """Returns whether a job has failed in this way. Its other tasks have then done no better than the failed one."""
    outcome = job.outcome(job.first_bad) if job.first_bad >= 0 else None
    return outcome is not None and outcome.error_code == NO_OUTPUTS
