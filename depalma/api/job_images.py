"""Pins the image of a job that names only a reference, as those of the web UI and of plain HTTP do."""

from __future__ import annotations

from msgspec.structs import replace

from depalma.api.context import Api
from depalma.api.problems import Problem
from depalma.images.errors import ImageError
from depalma.images.references import parse_reference
from depalma.model.images import ImageAnswer
from depalma.model.jobs import JobSpec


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

    Errors: Problem bad_field if no host can get the image without a login.
    """
    if spec.image is None or spec.image.digest or not spec.image.reference:
        return spec
    found = await find_image(api, spec.image.reference)
    if found.image is None:
        remedy = "look it up with your login" if found.is_throttled else "bring it from your machine"
        raise Problem("bad_field", f"image: {found.problem}. `depalmactl submit` can {remedy}")
    return replace(spec, image=replace(spec.image, digest=found.image.digest, platforms=found.image.platforms))
