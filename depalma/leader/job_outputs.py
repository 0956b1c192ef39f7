"""Finds the files of a job, for another job (`--input job:42`) or for a data set."""

from __future__ import annotations

import posixpath
from collections.abc import Iterator

from msgspec import Struct

from depalma.model import JobSpec
from depalma.model.blob_protocol import LeftBy
from depalma.model.protocol import JobOutput
from depalma.state.cluster_state import ClusterState
from depalma.state.jobs import Job

#: The outputs of so many tasks can be listed without a pause, and fit into one frame.
MAX_SOURCE_TASKS = 10_000
NO_FILES = "keeps no output files, has left none in a scratch directory, and has no checkpoint"


class JobFiles(Struct):
    """Where the files of a job are. As with `result --output`, each of several tasks has a directory of its own."""

    outputs: list[tuple[str, str]] = []  #: the digest of each archive, and its directory
    checkpoints: list[tuple[str, str]] = []  #: the same, if the job has no outputs
    left: dict[str, list[LeftBy]] = {}  #: by host
    hosts: set[str] = set()  #: where the tasks ran

    def __bool__(self) -> bool:
        return bool(self.outputs or self.checkpoints or self.left)


def files_of(job: Job) -> JobFiles:
    """Returns the files of the ended tasks of a job that has at most `MAX_SOURCE_TASKS`."""
    files = JobFiles()
    for index in range(job.first, job.first + job.total):
        outcome = job.outcome(index)
        if outcome is None:
            continue
        directory = "." if job.total == 1 else str(index)
        files.hosts.add(outcome.host)
        if outcome.outputs is not None:
            files.outputs.append((outcome.outputs.digest, directory))
        if checkpoint := newest_checkpoint(job, index):
            files.checkpoints.append((checkpoint, f"{directory}/{job.spec.checkpoint}"))
        if outcome.directory is not None and outcome.directory.files:
            files.left.setdefault(outcome.host, []).append(LeftBy((job.id, index, outcome.attempt), directory))
    if files.outputs:
        files.checkpoints.clear()
    return files


def newest_checkpoint(job: Job, index: int) -> str:
    """Returns the digest of a task's newest checkpoint; empty if it has none."""
    versions = job.resumption.checkpoints.get(index) if job.resumption and not job.removed else None
    return versions.newest.digest if versions and versions.newest else ""


def job_outputs_for(state: ClusterState, spec: JobSpec) -> tuple[JobOutput, ...]:
    """Returns all that a job takes from other jobs."""
    outputs: list[JobOutput] = []
    tasks = 0
    for dependency in spec.after:
        if not dependency.files:
            continue
        source = state.jobs.get(dependency.job)
        if source is None:  # This happens only if a finished job is retried much later.
            return (JobOutput(dependency.job, problem="that job is no longer kept"),)
        if source.removed:
            return (JobOutput(source.id, problem="they were removed"),)
        tasks += source.total
        if tasks > MAX_SOURCE_TASKS:
            return (JobOutput(source.id, problem=f"a job can take the files of at most {MAX_SOURCE_TASKS:,} tasks"),)
        outputs += _taken_from(source, dependency.files)
    return tuple(outputs)


def _taken_from(source: Job, target: str) -> Iterator[JobOutput]:
    files = files_of(source)
    if not files and not source.spec.outputs:
        yield JobOutput(source.id, problem=f"that job {NO_FILES}")
    for digest, directory in files.outputs:
        yield JobOutput(source.id, digest, posixpath.normpath(f"{target}/{directory}"))
    # Two steps of a project find these files at the same place in it, in whichever subdirectory each has started.
    at_top = target == "." and source.total == 1 and bool(source.spec.project and source.spec.project.source)
    for digest, directory in files.checkpoints:
        yield JobOutput(source.id, digest, posixpath.normpath(f"{target}/{directory}"), at_top=at_top)
    is_optional = bool(source.spec.outputs or files.checkpoints)
    for host in files.left:
        yield JobOutput(source.id, directory=target, at_top=at_top, left_on=host, is_optional=is_optional)


def for_older_agent(outputs: tuple[JobOutput, ...], host: str) -> tuple[JobOutput, ...]:
    """Returns what an agent of 0.4 is sent instead, which cannot fetch the files that a job has left."""
    problem = f"they were not named with --output, so host {host} needs Depalma 0.5 to take them"
    needed = (output for output in outputs if not output.is_optional)
    return tuple(JobOutput(output.job, problem=problem) if output.left_on else output for output in needed)
