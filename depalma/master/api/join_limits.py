"""Refuses too many tasks for each file, or too many to be joined, as soon as their number is known."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress

from depalma.common.blob_files.errors import BadBlob, UnknownBlob
from depalma.errors import ArchiveError
from depalma.master.api.problems import Problem
from depalma.master.api.services import RequestContext
from depalma.master.leader.file_matches import NoFiles, task_paths
from depalma.master.leader.file_tasks import tree_index
from depalma.master.leader.job_outputs import TOO_MANY
from depalma.master.state.commands import AddTasks
from depalma.model import JobSpec
from depalma.model.data.each_file import MAX_FILES, lacks_tasks, source_text


def _joined_jobs(spec: JobSpec) -> set[int]:
    """Returns the jobs of which a job takes the files of all tasks together."""
    return {one.job for one in spec.after if (one.files or one.gives_tasks) and one.is_on_whole_job}


async def check_limits(api: RequestContext, spec: JobSpec, graph: Sequence[JobSpec]) -> None:
    """Refuses a job that joins too many tasks, or whose pattern cannot give it tasks. Errors: Problem.

    Its data sets must be pinned. Jobs that get their tasks later never get too many.
    """
    for job_id in _joined_jobs(spec):
        if -len(graph) <= job_id < 0:
            name, count = repr(graph[-1 - job_id].name), graph[-1 - job_id].count
        else:
            job = api.state.jobs.get(job_id)
            name, count = str(job_id), job.total if job and api.caller.may_read(job) else 0
        if count > MAX_FILES:
            raise Problem("bad_field", f"inputs: job {name} has {count:,} tasks, and {TOO_MANY}")
    if (own := spec.each_file) and own.data and own.tree and lacks_tasks(spec):
        try:
            with suppress(BadBlob, UnknownBlob, OSError):  # The job can wait for a host that has the data set.
                await asyncio.to_thread(task_paths, await tree_index(api.services.blobs, own.tree), own.pattern)
        except (NoFiles, ArchiveError) as error:
            raise Problem("bad_field", f"each_file: {source_text(spec)}: {error}") from None


def check_growth(api: RequestContext, command: AddTasks) -> None:
    """Refuses tasks for an open job that would then be too large for a job that waits to join it. Errors: Problem."""
    job = api.state.jobs.get(command.job)
    if job is None or job.total + command.count <= MAX_FILES or api.state.dedup.peek("add_tasks", command.request):
        return
    for waiter in api.state.dependents.whole.get(job.id, ()) if api.caller.may_read(job) else ():
        joining = api.state.jobs[waiter]
        # Another user's job must not keep this one from growing.
        if joining.spec.user == job.spec.user and job.id in _joined_jobs(joining.spec):
            raise Problem("rejected", f"job {waiter} waits for the files of job {job.id}, and {TOO_MANY}")
