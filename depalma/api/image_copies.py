"""What the copy of a job keeps when it gets another image, or none."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from depalma.api.problems import Problem
from depalma.model import JobSpec
from depalma.model.job_paths import HostCwd


def completed_changes(earlier: JobSpec, changes: dict[str, Any]) -> dict[str, Any]:
    """Completes changes that name an image, or remove it.

    Removing the image also removes the entry point. The earlier digest without platforms means the same image, with
    the packages, interpreter and choice of entry point that are stated. Errors: Problem.
    """
    image = changes["image"]
    if image is None:
        project = earlier.project if earlier.image and "project" not in changes else None
        if project is not None and project.interpreter[:1] not in ("", "/"):
            raise Problem("bad_field", "the project has used the packages of its image; send the project again")
        return {"entrypoint": None} | changes
    if earlier.image is None:
        # The earlier job ran in the host's directory, which one of the same path in the image must not hide.
        keeps_cwd = earlier.cwd not in ("", "/") and "cwd" not in changes
        return {"host_cwd": HostCwd(earlier.cwd)} | changes if keeps_cwd else changes
    if image.digest and image.digest == earlier.image.digest and not image.platforms:
        image = replace(image, reference=earlier.image.reference, platforms=earlier.image.platforms)
    if changes.keys().isdisjoint({"kind", "function"}):  # The stored function needs the same version of Python.
        image = replace(image, python=image.python or earlier.image.python)
    return changes | {"image": image}
