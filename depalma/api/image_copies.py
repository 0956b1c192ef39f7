"""What the copy of a job keeps when it gets another image, or none."""

from __future__ import annotations

import shlex
from typing import Any

from msgspec.structs import replace

from depalma.model import JobSpec
from depalma.model.images import HOST_CWD, IMAGE_PYTHON, Image, packages_without


def completed_changes(earlier: JobSpec, changes: dict[str, Any]) -> dict[str, Any]:
    """Completes changes that name an image, or remove it.

    Removing the image also removes the entry point. The earlier digest without platforms means the same image, with
    the packages, interpreter and choice of entry point that are stated.
    """
    image = changes["image"]
    if image is None:
        return {"entrypoint": None} | changes
    if earlier.image is None:
        # The earlier job ran in the host's directory, which one of the same path in the image must not hide.
        keeps_cwd = earlier.cwd not in ("", "/") and "cwd" not in changes
        return changes | {"env": {HOST_CWD: earlier.cwd} | changes.get("env", {})} if keeps_cwd else changes
    if image.digest and image.digest == earlier.image.digest and not image.platforms:
        image = replace(image, reference=earlier.image.reference, platforms=earlier.image.platforms)
    if changes.keys().isdisjoint({"kind", "function"}):  # The stored function needs the same version of Python.
        image = replace(image, python=image.python or earlier.image.python)
    return changes | {"image": image}


def warning_of_lost_additions(earlier: JobSpec, copy: JobSpec) -> str:
    """Returns a warning if the copy lacks packages or the interpreter that were chosen for the earlier image.

    They are not inherited, since a new image is often made to contain them.
    """
    if earlier.image is None:
        return ""
    image = copy.image or Image(reference="")
    lost = [f"--with {shlex.quote(package)}" for package in packages_without(earlier.image, image.packages)]
    if earlier.image.interpreter != IMAGE_PYTHON and image.interpreter == IMAGE_PYTHON:
        lost.append(f"--python {shlex.quote(earlier.image.interpreter)}")
    return f"the copy does not inherit {' '.join(lost)}, which belonged to the earlier image" if lost else ""
