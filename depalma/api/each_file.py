"""Checks and completes the submission of a job with a task for each file."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from depalma import items
from depalma.api.problems import Problem, bad_field, shown
from depalma.blobs.service import BlobService
from depalma.files import names
from depalma.model.each_file import MAX_FILES, files_name
from depalma.model.jobs import Columns, EachFile, JobSpec
from depalma.model.map_template import TemplateError, refuse_own_arguments
from depalma.model.typed_commands import template_of
from depalma.state.jobs import Job


def with_followed_tasks(jobs: Mapping[int, Job], specs: Sequence[JobSpec]) -> list[JobSpec]:
    """Marks the commands that get their tasks from the job which they follow task by task.

    These are all that say nothing about their tasks, and follow a job with a task for each file. `specs` are a graph,
    or one job.
    """
    marked = list(specs)
    followers: dict[int, list[int]] = {}  #: their places, by the id of the job or by its number in the graph
    for place, spec in enumerate(specs):
        if _states_no_tasks(spec):
            for one in filter(lambda one: one.each, spec.after):
                followers.setdefault(one.job, []).append(place)
    givers = [(job, jobs[job].spec) for job in followers if job in jobs]
    givers += [(-1 - place, spec) for place, spec in enumerate(specs)]
    for job, giver in givers:
        for place in followers.get(job, ()) if giver.each_file and not (giver.first_index or giver.indices) else ():
            if (spec := marked[place]).each_file is None:
                columns = replace(giver.columns or Columns(), literal_braces=(spec.columns or Columns()).literal_braces)
                after = tuple(replace(one, gives_tasks=one.each and one.job == job) for one in spec.after)
                marked[place] = replace(spec, each_file=EachFile(paths=()), columns=columns, after=after)
                givers.append((-1 - place, marked[place]))
    return marked


def _states_no_tasks(spec: JobSpec) -> bool:
    is_array = spec.count != 1 or spec.is_array or spec.first_index or spec.indices
    return spec.kind == "command" and spec.arguments is None and not is_array


async def with_checked_tasks(blobs: BlobService, spec: JobSpec) -> JobSpec:
    """Returns a spec whose command has the replacement strings of a map, after checking it. Errors: Problem."""
    spec = replace(spec, columns=spec.columns or Columns())
    if (packed := spec.arguments) is not None:
        if spec.count > MAX_FILES:
            raise bad_field("arguments", f"{spec.count:,} tasks", f"at most {MAX_FILES:,} with files of their own")
        await asyncio.to_thread(_check_names, spec, await blobs.read(packed.digest) if packed.digest else packed.inline)
    try:
        await asyncio.to_thread(template_of, spec)
        refuse_own_arguments(spec.line)
    except TemplateError as error:
        raise Problem("bad_field", f"{'line' if spec.line else 'argv'}: {error}") from None
    return spec


def _check_names(spec: JobSpec, packed: bytes) -> None:
    """Refuses arguments by which two tasks would have their results in one directory, or a task would have none."""
    taken: set[str] = set()
    why = "the results of a task with files of its own are kept under its values, as a path"
    for position in range(spec.count):
        name = files_name(spec, items.read(packed, position))
        if problem := names.path_problem(name) or ("given twice" if name in taken else ""):
            raise Problem("bad_field", f"arguments: {why}, and {shown(name)} is {problem}")
        taken.add(name)
    for name in taken:
        for parent in taken.intersection(names.parents_of(name)):
            raise Problem("bad_field", f"arguments: {why}, and {shown(name)} lies within {shown(parent)}")
