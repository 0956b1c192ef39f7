"""The command that sends running tasks back to the queue. [pure]"""

from __future__ import annotations

from depalma.state.cluster_state import ClusterState
from depalma.state.commands import Applied, LogCommandRejected, RequeueTasks
from depalma.state.commands.outcomes import no_such_job
from depalma.state.handlers.validation import text_problem


def requeue_tasks(state: ClusterState, command: RequeueTasks) -> Applied | LogCommandRejected:
    """Marks running tasks for requeuing. The leader ends their attempts, and `finishing.py` queues them again."""
    if known := state.dedup.find("requeue_tasks", command.request):
        return Applied(known.value, state.version)
    if wrong := text_problem("by", command.by):
        return wrong
    job = state.jobs.get(command.job)
    if job is None:
        return no_such_job(command.job)
    if not job.spec.restartable:
        return LogCommandRejected("not_restartable", f"job {job.id} is not restartable, so its tasks cannot run again")
    indices = job.running if command.indices is None else command.indices
    reason = f"queued again by {command.by}" if command.by else "queued again on request"
    marked = {index: reason for index in indices if index in job.running and not job.is_cancelled(index)}
    if marked:
        resumption = job.ensure_resumption()
        resumption.requeuing = resumption.requeuing | marked
        state.changes.jobs.add(job.id)
    state.dedup.keep("requeue_tasks", command.request, len(marked), command.at)
    return Applied(len(marked), state.version)
