"""Where the tasks of a job ran, and what they left there. [pure]"""

from __future__ import annotations

from collections.abc import Generator

from depalma.master.state.jobs import Job
from depalma.model.data.working_directory import JobDirectories, LeftoverFiles, left_files
from depalma.model.submission.slurm_scripts import script_path

_ROWS = 2_000
_NAMED = 3


def directories_of(job: Job) -> Generator[None, None, JobDirectories]:
    """Summarises where a job's finished tasks ran, and which files or processes they left. Yields between slices."""
    offered = None if job.spec.cwd else job.spec.submit_directory
    cwd = offered.path if offered and offered.is_shared else job.spec.cwd
    submit_dir = offered.path if offered and offered.is_shared is None else ""
    hosts: set[str] = set()
    first: dict[str, LeftoverFiles] = {}
    first_killed: dict[str, str] = {}
    tasks = tasks_with_killed = 0
    for start in range(0, job.done.rows if submit_dir or job.done.has_directories else 0, _ROWS):
        for index, outcome, _, _ in job.done.attempts(start, start + _ROWS):
            has_run = outcome.exit_code is not None or outcome.signal is not None
            if submit_dir and has_run and not (outcome.directory and outcome.directory.in_submit_dir):
                hosts.add(outcome.host)
            is_all_stored = outcome.outputs is not None and not job.spec.outputs
            if not (job.removed or is_all_stored) and (left := left_files(outcome.directory)) and left.names:
                tasks += 1
                if tasks <= _NAMED:
                    first[f"{job.id}.{index}"] = left
            if outcome.directory is not None and outcome.directory.has_killed_processes:
                tasks_with_killed += 1
                if tasks_with_killed <= _NAMED:
                    first_killed[f"{job.id}.{index}"] = outcome.error
        yield
    has_checkpoint = job.resumption is not None and any(each.newest for each in job.resumption.checkpoints.values())
    return JobDirectories(
        cwd,
        submit_dir,
        tuple(sorted(hosts)),
        tasks,
        first,
        tasks_with_killed,
        first_killed,
        has_outputs=job.done.has_outputs and not job.removed,
        has_checkpoint=has_checkpoint and not job.removed,
        script=script_path(job.spec.slurm_script) if job.spec.slurm_script else "",
    )
