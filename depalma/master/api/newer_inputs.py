"""Warns that the copy of a job keeps inputs whose names have come to mean something newer.

A copy reads what the earlier job has read, so that a result can be reproduced. Whoever has just mended the step before
it expects the opposite.
"""

from __future__ import annotations

import posixpath
import shlex
from collections.abc import Iterator

from msgspec.structs import replace

from depalma.master.api.context import Api
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.jobs import Job
from depalma.master.state.queue.dependencies import doomed
from depalma.master.state.queue.inherited_checkpoints import NoCheckpoint, versions_for
from depalma.model.jobs import DataVersion, Dependency, JobSpec
from depalma.model.submission.best_tasks import best_text


def warning_of_newer_inputs(api: Api, copy: JobSpec) -> str:
    """Returns a warning if a copied job keeps inputs or data sets of which newer ones exist under the same name.

    The warning ends with the options that take the newer ones. It is empty if nothing is newer.
    """
    facts: list[str] = []
    replacements: dict[Dependency, Job] = {}
    for one in copy.after:
        if namesakes := list(_newer_namesakes(api, copy, one)):
            usable = next((job for job in namesakes if _can_replace(api.state, job, one, copy)), None)
            facts.append(_fact(one, usable or namesakes[0], is_usable=usable is not None))
            if usable is not None:
                replacements[one] = usable
    options = _job_options(api, copy, replacements)

    if newer_data := [(data, version) for data in copy.data if (version := _newer_version(api, data))]:
        facts += [
            f"the copy keeps version {data.version} of the data set {data.name}, whose newest is {version}"
            for data, version in newer_data
        ]
        for data in copy.data:  # One `--data` replaces all.
            options += ["--data", f"{data.name}={data.path}" if data.path else data.name]
    advice = [f"to take what is newer, add: {shlex.join(options)}"] if options else []
    return "; ".join([*dict.fromkeys(facts), *advice])


def checkpoint_option(copy: JobSpec, source: str) -> list[str]:
    """Returns the `--checkpoint` option with which a copy starts from the checkpoint of the job or task `source`."""
    directory = posixpath.relpath(f"/{copy.checkpoint}", f"/{copy.project.directory if copy.project else ''}")
    return ["--checkpoint", f"{directory}=job:{source}"]


def _newer_namesakes(api: Api, copy: JobSpec, dependency: Dependency) -> Iterator[Job]:
    """Yields the caller's later jobs that have the name by which a copied job refers to its input, newest first."""
    newest = api.access.job_named(dependency.job_name) if dependency.job_name else None
    if newest is None or not (dependency.files or dependency.checkpoint):
        return
    for job in reversed(api.state.jobs.values()):
        if job.id <= dependency.job:
            return
        if (job.spec.name, job.spec.user) == (newest.spec.name, newest.spec.user):
            # A step may have the name of its own input, as a training that goes on has. Its runs are no newer inputs.
            is_same_step = job.spec.name == copy.name and any(one.job == dependency.job for one in job.spec.after)
            if not is_same_step and api.caller.may_read(job):
                yield job


def _can_replace(state: ClusterState, job: Job, dependency: Dependency, copy: JobSpec) -> bool:
    """Returns whether `job` could replace the source of a dependency without the copy being refused or cancelled."""
    if dependency.best:  # The newer job has a best task of its own.
        dependency = replace(dependency, task=None, checkpoint_task=None)
    if job.removed or (dependency.task is not None and not job.has(dependency.task)):
        return False
    if dependency.checkpoint:
        try:
            versions_for(copy, dependency, job)
        except NoCheckpoint:
            return False
    if dependency.each:
        return job.spec.indices == copy.indices and not job.cancelled
    return not doomed(state, replace(copy, after=(replace(dependency, job=job.id),)))


def _fact(dependency: Dependency, newer: Job, *, is_usable: bool) -> str:
    """Returns the sentence that the copy keeps an input or checkpoint although a newer job has the same name."""
    kept = f"the copy keeps the {'input' if dependency.files else 'checkpoint'} from {dependency.source}"
    fact = f"{kept}, but the newer job {newer.id} is named {dependency.job_name} too"
    return fact if is_usable else f"{fact} (it cannot take that place; see: depalmactl show {newer.id})"


def _job_options(api: Api, copy: JobSpec, replacements: dict[Dependency, Job]) -> list[str]:
    """Returns the options that take the newer jobs. One `--input job:` replaces all, so the others are repeated."""
    replaces_inputs = any(one.files for one in replacements)
    options = []
    for one in copy.after:
        job = _as_typed(api, copy, replacements[one].id if one in replacements else one.job, one.job_name)
        if one.files and replaces_inputs:
            place = "" if one.files == "." else f"={one.files}"
            options += ["--input", f"job:{_with_task(job, one.task, one.best)}{place}"]
            if one.each or one.when != "ok":
                options += ["--after-each" if one.each else "--after", f"{job}:{one.when}"]
        if one.checkpoint and one in replacements:
            options += checkpoint_option(copy, _with_task(job, one.checkpoint_task, one.best))
    return options


def _as_typed(api: Api, copy: JobSpec, job_id: int, name: str) -> str:
    """Returns how a suggested option refers to a job: by its name if that will still mean this job, or else by its id.

    The name is preferred because only inputs that were given by name cause warnings in later copies.
    """
    named = api.access.job_named(name) if name and name != copy.name else None
    return name if named is not None and named.id == job_id else str(job_id)


def _with_task(job: str, task: int | None, best: str | None) -> str:
    return f"{job}.{best_text(best)}" if best else job if task is None else f"{job}.{task}"


def _newer_version(api: Api, data: DataVersion) -> int:
    """Returns the newest version of a data set if its files differ from `data` and the caller may read it, else 0."""
    newest = api.state.data_sets.get(data.name)
    if newest is None or data.tree is None or newest.tree.digest == data.tree.digest:
        return 0
    return newest.version if api.caller.reads_data(newest.user, newest.readers) else 0
