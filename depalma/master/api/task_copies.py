"""The tasks of a copy and their arguments: `--like 42.7` or `--like 42 --array 1,3`."""

from __future__ import annotations

import posixpath
from bisect import bisect_left
from collections.abc import Sequence

from msgspec.structs import replace

from depalma import items
from depalma.master.api.problems import Problem
from depalma.master.blobs.service import BlobService
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.jobs import Job
from depalma.master.state.queue.gangs import positions_with
from depalma.model import JobSpec, Payload
from depalma.model.data import attachments
from depalma.model.jobs import Dependency
from depalma.model.submission.arrays import MAX_LISTED_INDICES, indices_of


async def spec_of_task(state: ClusterState, blobs: BlobService, job: Job, task: int) -> JobSpec:
    """Returns the spec of a job with only this task, or its gang, which keeps its indices and arguments.

    Errors: Problem.
    """
    if not job.has(task):
        raise Problem("unknown_task", job.no_such_task(task))
    spec, positions = job.spec, positions_with(job, task)
    if len(positions) == job.total == spec.count:
        return spec
    if job.sources is not None:
        raise Problem("bad_field", f"the calls of job {job.id} take futures, so a single one cannot be copied")
    return replace(
        spec,
        # With the name `sweep` or `sweep.7`, the copy would be found in place of the sweep or of its task.
        name=spec.name and f"{spec.name}-{task}",
        count=len(positions),
        first_index=0 if spec.indices else job.first + positions.start,
        indices=spec.indices[positions.start : positions.stop],
        is_array=spec.kind == "command" and positions == range(1),
        after=tuple(_dependency_of_task(state, spec, one, task) for one in spec.after),
        arguments=await _arguments_at(blobs, job, positions),
    )


def _dependency_of_task(state: ClusterState, spec: JobSpec, dependency: Dependency, task: int) -> Dependency:
    """Adapts a dependency to the copy of a single task.

    Tasks find their partner in the source job by index. Where that would fail for the copy, the partner is named.
    """
    if dependency.each and not dependency.by_name and spec.indices:
        # Both jobs have the same gaps, and the copy has others.
        same_place = dependency.files and posixpath.normpath(f"{dependency.files}/{spec.indices[task]}")
        return replace(dependency, each=False, task=task, files=same_place)
    source = state.jobs.get(dependency.job)
    looks_like_no_array = task < (spec.hosts or 1) and not spec.indices
    if source and dependency.checkpoint and dependency.checkpoint_task is None and looks_like_no_array:
        return replace(dependency, checkpoint_task=source.first)
    return dependency


async def chosen_arguments(blobs: BlobService, job: Job, copy: JobSpec) -> Payload | None:
    """Returns the arguments of those tasks of a map whose indices the copy has. Errors: Problem."""
    if job.spec.kind != "command" or copy.count > MAX_LISTED_INDICES:
        raise Problem("bad_field", f"only up to {MAX_LISTED_INDICES:,} tasks of a map of commands can be chosen")
    known = indices_of(job.spec)
    positions = []
    for index in indices_of(copy):
        position = bisect_left(known, index)
        if position == len(known) or known[position] != index:
            raise Problem("bad_field", f"job {job.id} has no task with the index {index}")
        positions.append(position)
    return await _arguments_at(blobs, job, positions)


async def _arguments_at(blobs: BlobService, job: Job, positions: Sequence[int]) -> Payload | None:
    """Packs the arguments of some tasks, with the code and data that they refer to. None if they have no arguments."""
    arguments, attached = [], []
    for position in positions:
        packed, place = job.argument_of(job.first + position)
        if packed is None:
            return None
        arguments.append(await blobs.item(packed.digest, place) if packed.digest else items.read(packed.inline, place))
        attached.append(attachments.attached_to(await blobs.attachments(packed), place))
    data = items.pack(arguments, attachments.header(attached))
    return Payload(inline=data, size_bytes=len(data))


async def first_argument(blobs: BlobService, spec: JobSpec) -> str | None:
    """Returns the argument of a command's first task; None if it has none."""
    packed = spec.arguments
    if packed is None or not spec.count:
        return None
    data = await blobs.item(packed.digest, 0) if packed.digest else items.read(packed.inline, 0)
    return data.decode(errors="replace")
