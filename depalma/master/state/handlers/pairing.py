"""The command that gives tasks the partners which the leader has found by their names. [pure]"""

from __future__ import annotations

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import Applied, LogCommandRejected, PairTasks
from depalma.master.state.commands.base import no_such_job
from depalma.master.state.handlers.table import handler
from depalma.master.state.handlers.validation import arguments_problem, bad_field, range_problem, text_problem
from depalma.master.state.jobs import Job
from depalma.master.state.queue.dependencies import seeks_partners, settle_in_steps, watch
from depalma.master.state.steps import Steps, batches
from depalma.master.state.task_states import BLOCKED
from depalma.model.data.each_file import MAX_FILES


@handler
def pair_tasks(state: ClusterState, command: PairTasks) -> Steps[Applied | LogCommandRejected]:
    """Gives a job its partners, and a follower also its tasks; or fails the job. What has ended counts at once."""
    job = state.jobs.get(command.job)
    if job is None:
        return no_such_job(command.job)
    if not seeks_partners(state.jobs, job):
        return LogCommandRejected("job_closed", f"job {job.id} does not wait for its partners to be found")
    if wrong := text_problem("problem", command.problem) if command.problem else _pairing_problem(state, job, command):
        return wrong
    if command.problem:
        for positions in batches(job.positions_of(BLOCKED)):
            job.fail_queued(positions, command.at, command.problem)
            yield
    else:
        job.pair(command.pairing)
        yield from watch(state, job, command.at)
    yield from settle_in_steps(state, job, command.at)
    return Applied(None, state.version)


def _pairing_problem(state: ClusterState, job: Job, command: PairTasks) -> LogCommandRejected | None:
    """Refuses tasks for a job that has its own, and tables that name tasks which are not there."""
    pairing, count = command.pairing, job.total
    if (pairing.arguments is not None) != job.awaits_tasks:
        return bad_field("pairing.arguments", "arguments or none", "exactly if the job has no tasks of its own")
    if pairing.arguments is not None:
        count = pairing.count
        wrong = range_problem("pairing.count", count, 1, MAX_FILES)
        if wrong := wrong or arguments_problem("pairing.arguments", pairing.arguments, count):
            return wrong
    totals = {one.job: state.jobs[one.job].total for one in job.spec.after if one.by_name}
    for table in pairing.tables:
        total = totals.pop(table.job, 0)
        length, lowest, end = (count, 0, total) if table.is_shared else (total, -1, count)
        positions = table.positions
        if not total or len(positions) != length or min(positions) < lowest or max(positions) >= end:
            return bad_field("pairing.tables", table.job, "one for a job that is followed by name, with all its tasks")
    return None
