"""Refuses a submitted job whose tasks would not each have a directory of their own among its results."""

from __future__ import annotations

import asyncio

from depalma import items
from depalma.common.files import names
from depalma.master.api.problems import Problem, bad_field, shown
from depalma.master.blobs.service import BlobService
from depalma.model.data.each_file import MAX_FILES
from depalma.model.jobs import Columns, JobSpec
from depalma.model.submission.item_names import by_problem, clash_problem, has_names, name_of, names_problem


async def check_names(blobs: BlobService, spec: JobSpec) -> None:
    """Checks `by` and the names that it gives, as far as the job has its arguments. Errors: Problem."""
    has_items = spec.kind == "command" and (spec.arguments is not None or spec.each_file is not None)
    if spec.by and (spec.open or not has_items):
        raise bad_field("by", spec.by, "only for a command with arguments, a table or files, or that follows one")
    # A follower's `by` names the columns of the job that it follows, and is checked with these.
    is_follower = spec.each_file is not None and not spec.each_file.paths
    if spec.by and not is_follower and (problem := by_problem(spec.by, spec.columns or Columns())):
        raise Problem("bad_field", f"by: {problem}")
    if has_names(spec) and (packed := spec.arguments) is not None:
        if spec.count > MAX_FILES:
            raise bad_field("arguments", f"{spec.count:,} tasks", f"at most {MAX_FILES:,} with names or own files")
        await asyncio.to_thread(_check, spec, await blobs.read(packed.digest) if packed.digest else packed.inline)


def _check(spec: JobSpec, packed: bytes) -> None:
    found = [name_of(spec, items.read(packed, position)) for position in range(spec.count)]
    if spec.by:
        problem = names_problem(found)
    else:  # The path of a file may be longer than another name.
        long = (f"{shown(name)} is {wrong}" for name in found if (wrong := names.path_problem(name)))
        problem = next(long, "") or clash_problem(found)
    if problem:
        raise Problem("bad_field", f"arguments: results are kept under the names of the items, and {problem}")
