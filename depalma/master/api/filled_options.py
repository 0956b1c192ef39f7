"""Checks the replacement strings in the options of a map, however it was submitted."""

from __future__ import annotations

import asyncio

from msgspec.structs import replace

from depalma import items
from depalma.master.api.problems import Problem
from depalma.master.blobs.service import BlobService
from depalma.master.state.commands import AddSchedule, AnyLogCommand, SubmitGraph, SubmitJob
from depalma.model import JobSpec
from depalma.model.submission.cells import fills_options, is_map, options_problem, own_outputs, places_in_options


async def with_option_places(blobs: BlobService, command: AnyLogCommand) -> AnyLogCommand:
    """Sets `option_places` in the jobs that a log command submits, whose columns are known. Errors: Problem."""
    if isinstance(command, SubmitJob | AddSchedule) and (is_map(command.spec) or command.spec.option_places):
        return replace(command, spec=await _checked(blobs, command.spec))
    if isinstance(command, SubmitGraph):
        return replace(command, specs=tuple([await _checked(blobs, one, f"{one.name}: ") for one in command.specs]))
    return command


async def _checked(blobs: BlobService, spec: JobSpec, step: str = "") -> JobSpec:
    if not is_map(spec):
        return replace(spec, option_places=()) if spec.option_places else spec
    try:
        spec = await asyncio.to_thread(_with_places, spec)  # A header may be long.
        if (packed := spec.arguments) and fills_options(spec) and "{" in "".join(spec.outputs):
            arguments = await blobs.read(packed.digest) if packed.digest else packed.inline
            await asyncio.to_thread(_check_outputs, spec, arguments)
    except ValueError as error:
        raise Problem("bad_field", f"{step}{error}") from None
    return spec


def _with_places(spec: JobSpec) -> JobSpec:
    if problem := options_problem(spec):
        raise ValueError(problem)
    if spec.columns and places_in_options(replace(spec, each_file=None, outputs=(), reads=())):
        spec = replace(spec, columns=replace(spec.columns, appends=False))  # Its tasks get values by `env`.
    return replace(spec, option_places=places_in_options(spec))


def _check_outputs(spec: JobSpec, arguments: bytes) -> None:
    for position in range(items.count(arguments)):
        own_outputs(spec, items.read(arguments, position).decode(errors="surrogateescape"))
