"""Frees what ended jobs have stored. Their records stay. [pure]"""

from __future__ import annotations

from collections.abc import Collection

from depalma.state.cluster_state import ClusterState
from depalma.state.commands import Applied, LogCommandRejected, RemoveJobs
from depalma.state.commands.outcomes import no_such_job
from depalma.state.handlers.validation import text_problem
from depalma.state.queries.lasting_jobs import kept_with_sources
from depalma.state.queue.sources import needed_jobs
from depalma.state.steps import Steps


def remove_jobs(state: ClusterState, command: RemoveJobs) -> Steps[Applied | LogCommandRejected]:
    """Marks ended jobs as removed, which frees their files, results and checkpoints. If one is refused, all are."""
    if known := state.dedup.find("remove", command.request):
        return Applied(known.value, state.version)
    spared = (yield from kept_with_sources(state)).intersection(command.unless_kept) if command.unless_kept else set()
    jobs = [job_id for job_id in command.jobs if job_id not in spared]
    wrong = text_problem("by", command.by) or (yield from removal_problem(state, jobs))
    if wrong:
        return wrong
    removed = []
    for job_id in jobs:
        job = state.jobs[job_id]
        if not job.removed:
            job.remove()
            removed.append(job_id)
            state.changes.jobs.add(job_id)
            state.events.add("job.removed", command.at, job=job_id, detail={"by": command.by})
        yield
    state.dedup.keep("remove", command.request, tuple(removed), command.at)
    return Applied(tuple(removed), state.version)


def removal_problem(state: ClusterState, jobs: Collection[int]) -> Steps[LogCommandRejected | None]:
    """Refuses jobs that are unknown, have not ended, or have results or files that an unfinished job takes."""
    needed = yield from needed_jobs(state)
    for job_id in jobs:
        job = state.jobs.get(job_id)
        if job is None:
            return no_such_job(job_id)
        if not job.is_final:
            return LogCommandRejected("not_finished", f"job {job_id} has not ended; wait for it, or cancel it first")
        if job_id in needed and not job.removed:
            why = f"job {needed[job_id]} has not ended, and needs the files or results of job {job_id}"
            return LogCommandRejected("job_needed", f"{why}; wait for it, or have its user cancel it")
        yield
    return None
