"""Lets a job start from the checkpoint of another (`--checkpoint DIR=job:N`). [pure]

When that job has ended, its newest version becomes a version of the waiting job too. From then on it is stored, sent
to hosts and freed as if the new job had committed it. Until then, `jobs_read_by` protects the earlier job from `rm`.
"""

from __future__ import annotations

from bisect import bisect_left
from typing import TYPE_CHECKING

from msgspec.structs import replace

from depalma.master.state.queue.awaited_ends import end_of
from depalma.master.state.resumption import TaskCheckpoints, Version
from depalma.model.data.checkpoints import INHERITED
from depalma.model.jobs import Dependency, JobSpec
from depalma.model.submission.arrays import indices_of

if TYPE_CHECKING:
    from depalma.master.state.jobs import Job


class NoCheckpoint(Exception):
    """A task could not start from the checkpoint that it asks for. It must not start afresh instead."""


def inherit(job: Job, dependency: Dependency, source: Job, *, marks_origin: bool) -> None:
    """Gives a job's tasks the source's newest checkpoints, unless they have their own already. Errors: NoCheckpoint."""
    if job.resumption is None or len(job.resumption.checkpoints) < job.spec.count // (job.spec.hosts or 1):
        versions, origins = versions_for(job.spec, dependency, source), _origins(job.spec, dependency, source)
        for index, version in versions.items():
            warnings = source.ensure_resumption().checkpoints[origins[index]].all_warnings
            inherited = TaskCheckpoints(replace(version, left_by=0), earlier_warnings=warnings)
            if marks_origin:
                inherited.current, inherited.source = as_inherited(version), (source.id, origins[index])
            job.ensure_resumption().checkpoints.setdefault(index, inherited)


def as_inherited(version: Version) -> Version:
    """Returns a version as another job has it, which takes over the checkpoint directory and nothing else."""
    return replace(version, left_by=0, recorded_origin=INHERITED, values=(), builds_on=None)


def versions_for(spec: JobSpec, dependency: Dependency, source: Job) -> dict[int, Version]:
    """Returns, by task index, the source's checkpoint that each task of `spec` starts from.

    The result is empty while the source has not ended, or its best task is not chosen. Errors: NoCheckpoint.
    """
    if source.removed:
        raise NoCheckpoint(f"the files of job {source.id} were removed")
    if not source.spec.checkpoint:
        raise NoCheckpoint(f"job {source.id} was submitted without --checkpoint")
    if dependency.best is not None and dependency.task is None:
        return {}
    origins = _origins(spec, dependency, source)
    if not end_of(source, dependency.task):
        return {}
    return {index: _newest(source, origin) for index, origin in origins.items()}


def _origins(spec: JobSpec, dependency: Dependency, source: Job) -> dict[int, int]:
    """Maps each task of `spec` to the task of the source whose checkpoint it inherits. Errors: NoCheckpoint.

    All inherit from the task that was named, or from the source's only one; otherwise tasks are paired by array index.
    In a job over several hosts, the versions are those of rank 0.
    """
    positions, source_step = range(0, spec.count, spec.hosts or 1), source.spec.hosts or 1
    chosen = dependency.checkpoint_task
    if chosen is None and source.total == source_step:
        chosen = source.first
    if chosen is not None:
        if not source.has(chosen):
            raise NoCheckpoint(source.no_such_task(chosen))
        return {spec.first_index + position: chosen - (chosen - source.first) % source_step for position in positions}

    choose = f"name the task to start from, as in job:{source.id}.{source.first}"
    if len(positions) == 1 and not (spec.first_index or spec.indices):
        raise NoCheckpoint(f"job {source.id} has {source.total:,} tasks; {choose}")
    own, known = indices_of(spec), source.spec.indices or range(source.first, source.first + source.total)
    origins = {}
    for position in positions:
        found = bisect_left(known, own[position])
        if found == len(known) or known[found] != own[position]:
            raise NoCheckpoint(f"job {source.id} has no task with the index {own[position]}; {choose}")
        origins[spec.first_index + position] = source.first + found
    return origins


def _newest(source: Job, index: int) -> Version:
    versions = source.resumption.checkpoints.get(index) if source.resumption else None
    if versions is None or versions.newest is None:
        raise NoCheckpoint(f"task {source.id}.{index} has committed no checkpoint")
    return versions.newest
