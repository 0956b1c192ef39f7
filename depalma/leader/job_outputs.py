"""Finds the output files of other jobs that a job takes as inputs (`--input job:42`)."""

from __future__ import annotations

import posixpath

from depalma.model import JobSpec
from depalma.model.protocol import JobOutput
from depalma.state.cluster_state import ClusterState

#: The outputs of so many tasks can be listed without a pause, and fit into one frame.
MAX_SOURCE_TASKS = 10_000


def job_outputs_for(state: ClusterState, spec: JobSpec) -> tuple[JobOutput, ...]:
    """Returns the archives and their directories: as with `result --output`, each of several tasks has its own."""
    outputs: list[JobOutput] = []
    tasks = 0
    for dependency in spec.after:
        if not dependency.files:
            continue
        source = state.jobs.get(dependency.job)
        if source is None:  # only if a finished job is retried much later
            return (JobOutput(dependency.job, problem="that job is no longer kept"),)
        if source.removed:
            return (JobOutput(source.id, problem="they were removed"),)
        tasks += source.total
        if tasks > MAX_SOURCE_TASKS:
            return (JobOutput(source.id, problem=f"a job can take the files of at most {MAX_SOURCE_TASKS:,} tasks"),)
        for index in range(source.first, source.first + source.total):
            outcome = source.outcome(index)
            if outcome is not None and outcome.outputs is not None:
                directory = dependency.files if source.total == 1 else f"{dependency.files}/{index}"
                outputs.append(JobOutput(source.id, outcome.outputs.digest, posixpath.normpath(directory)))
    return tuple(outputs)
