"""Fixes for submitted commands whether they run in their caller's directory, and on which hosts."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from depalma.api.context import Api
from depalma.api.problems import Problem
from depalma.leader.shared_directories import Undecided, settled_directories
from depalma.model import JobSpec
from depalma.model.job_paths import SubmitDirectory
from depalma.model.submit_directory import may_run_at_caller
from depalma.upgrades.stored_names import spec_as_stored


async def with_settled_directories(api: Api, specs: Sequence[JobSpec]) -> tuple[JobSpec, ...]:
    """Returns the valid specs of one submission, with the choice in each `submit_directory`. Errors: Problem."""
    places: dict[tuple[SubmitDirectory, str], list[int]] = {}
    for place, spec in enumerate(specs):
        if spec.submit_directory is not None and may_run_at_caller(spec):
            user = spec_as_stored(replace(spec, user=api.caller.submits_as(spec.user)), api.state).user
            places.setdefault((spec.submit_directory, user if api.caller.proven else ""), []).append(place)
    if not places:
        return tuple(specs)
    await api.services.barrier()
    settled = list(specs)
    for (directory, user), listed in places.items():
        if not directory.path.startswith("/"):
            raise Problem("bad_field", "submit_directory: an absolute path is needed, with its inode and changed_at")
        jobs = [spec_as_stored(specs[place], api.state) for place in listed]
        try:
            chosen = await settled_directories(api.state, api.services.sessions.queries, jobs, directory, user)
        except Undecided as error:
            raise Problem("bad_field", str(error)) from None
        for place, one in zip(listed, chosen, strict=True):
            settled[place] = replace(specs[place], submit_directory=one)
    return tuple(settled)
