"""Pins what a submission leaves open: the image behind a reference, and the directory in which commands run."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from depalma.common.images.errors import ImageError
from depalma.common.images.references import parse_reference
from depalma.master.api.context import Api
from depalma.master.api.problems import Problem
from depalma.master.leader.shared_directories import Undecided, settled_directories
from depalma.model.data.job_paths import SubmitDirectory
from depalma.model.data.submit_directory import may_run_at_caller
from depalma.model.jobs import JobSpec
from depalma.model.software.images import ImageAnswer
from depalma.upgrades.stored_names import spec_as_stored


async def find_image(api: Api, reference: str) -> ImageAnswer:
    """Asks hosts to resolve an image reference, and returns their answer. Errors: Problem."""
    try:
        if reference:
            parse_reference(reference)
    except ImageError as error:
        raise Problem("bad_field", f"image: {error}") from None
    return await api.services.sessions.environments.find_image(reference)


async def with_pinned_image(api: Api, spec: JobSpec) -> JobSpec:
    """Returns the spec with its image pinned to a digest, if it names only a reference.

    Jobs of the web UI and of plain HTTP do.

    Errors: Problem bad_field if no host can get the image without a login.
    """
    if spec.image is None or spec.image.digest or not spec.image.reference:
        return spec
    found = await find_image(api, spec.image.reference)
    if found.image is None:
        remedy = "look it up with your login" if found.is_throttled else "bring it from your machine"
        raise Problem("bad_field", f"image: {found.problem}. `depalmactl submit` can {remedy}")
    return replace(spec, image=replace(spec.image, digest=found.image.digest, platforms=found.image.platforms))


async def with_settled_directories(api: Api, specs: Sequence[JobSpec]) -> tuple[JobSpec, ...]:
    """Returns the valid specs of one submission, with the choice in each `submit_directory`. Errors: Problem.

    The choice is whether a command runs in its caller's directory, and on which hosts.
    """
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
