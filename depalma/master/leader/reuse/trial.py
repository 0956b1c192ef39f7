"""Dry run of jobs with `reuse`: which of their tasks would be reused if they were submitted now."""

from __future__ import annotations

from collections import ChainMap
from collections.abc import Mapping, Sequence
from contextlib import suppress
from graphlib import TopologicalSorter

from depalma.common.event_loop import in_slices
from depalma.master.blobs.service import BlobService
from depalma.master.leader.file_matches import NoFiles
from depalma.master.leader.file_tasks import find_files
from depalma.master.leader.pairing import NoPartners, pairing_of
from depalma.master.leader.reuse.comparison import Comparer, due_tasks
from depalma.master.leader.reuse.differences import Explainer
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.handlers.graphs import with_ids
from depalma.master.state.handlers.reuse import apply_comparison
from depalma.master.state.jobs import Job
from depalma.master.state.queue.awaited_ends import end_of
from depalma.master.state.queue.best_tasks import NoBest, choose
from depalma.master.state.queue.dependencies import is_met_by, seeks_partners
from depalma.master.state.queue.inherited_checkpoints import NoCheckpoint, inherit
from depalma.master.state.steps import Steps
from depalma.model import JobSpec
from depalma.model.submission.reuse import ReuseForecast, with_all_files_kept

#: The jobs of a dry run get ids from here on, which no real job has.
_FIRST_ID = 1 << 62


async def forecasts_of(
    state: ClusterState, blobs: BlobService, comparer: Comparer, specs: Sequence[JobSpec], submitted_by: str
) -> list[ReuseForecast]:
    """Plays a valid graph through on jobs that are not in the state. Errors: contents.UNREADABLE, NoMajority."""
    tried: dict[int, Job] = {}
    for job_id, spec in enumerate(specs, _FIRST_ID):
        tried[job_id] = Job(job_id, with_all_files_kept(with_ids(spec, _FIRST_ID)), state.code_index_for(spec), 0.0)
        tried[job_id].set_submitter(submitted_by)
    jobs, earlier = ChainMap(tried, state.jobs), list(reversed(state.jobs.values()))
    before = {job.id: [one.job for one in job.spec.after if one.job in tried] for job in tried.values()}
    forecasts: dict[int, ReuseForecast] = {}
    for job in map(tried.__getitem__, TopologicalSorter(before).static_order()):
        try:
            await _meet_dependencies(blobs, jobs, job)
        except (NoFiles, NoPartners) as error:
            forecasts[job.id] = _without_reuse(job, f"It fails: {error}.")
            continue
        if not job.spec.reuse:
            forecasts[job.id] = _without_reuse(job, "It runs, since it does not ask for reuse.")
            continue
        numbering = comparer.numbering_of(jobs, job)
        while not job.waits and (tasks := due_tasks(job)):
            await in_slices(apply_comparison(jobs, job, await comparer.compare(numbering, tasks)))
        if not (job.queued or job.open):
            job.end(0.0)
        forecasts[job.id] = await Explainer(comparer, jobs, earlier, job).forecast()
    return [forecasts[job_id] for job_id in tried]


def _without_reuse(job: Job, line: str) -> ReuseForecast:
    tasks = None if job.awaits_tasks else job.total
    return ReuseForecast(name=job.spec.name, tasks=tasks, reused=0, running=tasks or 0, lines=[line])


async def _meet_dependencies(blobs: BlobService, jobs: Mapping[int, Job], job: Job) -> None:
    """Leaves a trial job waiting only for what has not ended, by now or by reuse. Time and holds play no part.

    It gets its tasks and their partners if these are known by then. Errors: NoFiles, NoPartners.
    """
    job.wake()
    job.release()
    job.wait_for(job.spec.after)
    for one in job.spec.after:
        if one in job.unmet and not one.each and is_met_by(one, end_of(jobs[one.job], one.task)):
            with suppress(NoCheckpoint, NoBest):
                if one.is_on_whole_job:
                    await in_slices(choose(job, jobs[one.job]))
                if one.checkpoint:
                    inherit(job, one, jobs[one.job], marks_origin=True)
                job.met(one)
    has_pattern = job.spec.each_file and job.spec.each_file.pattern
    if job.spec.reuse and job.awaits_tasks and has_pattern and not job.waits_for_jobs:
        found = await find_files(blobs, jobs, job.spec)
        job.take_tasks(found.count, found.arguments, found.each_file)
    if seeks_partners(jobs, job):
        job.pair(await pairing_of(blobs, jobs, job))
    if job.spec.reuse and job.pairs is not None:
        await in_slices(_meet_partners(jobs, job))


def _meet_partners(jobs: Mapping[int, Job], job: Job) -> Steps[None]:
    """Lets a trial job's tasks no longer wait for the jobs in which all their partners have ended as they should."""
    for bit, one in enumerate(one for one in job.spec.after if one.each):
        source = jobs[one.job]
        for position in range(job.total):
            partners = job.partners_in(source, job.first + position)
            if all(is_met_by(one, end_of(source, partner)) for partner in partners):
                job.met_by_task(position, 1 << bit)
            yield
