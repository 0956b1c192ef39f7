"""What the copy of a job keeps when it gets another image, or none."""

from __future__ import annotations

import shlex
from typing import Any

from msgspec.structs import replace

from depalma.api.problems import Problem
from depalma.model import JobSpec
from depalma.model.images import ANY_PYTHON, HOST_CWD, IMAGE_PYTHON, Image, packages_without
from depalma.model.jobs import shown_argv
from depalma.model.typed_commands import has_script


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
        return changes | {"env": {HOST_CWD: earlier.cwd} | changes.get("env", {})} if keeps_cwd else changes
    if image.digest and image.digest == earlier.image.digest and not image.platforms:
        image = replace(image, reference=earlier.image.reference, platforms=earlier.image.platforms)
    return changes | {"image": image}


def with_python_of_function(earlier: JobSpec, copy: JobSpec) -> JobSpec:
    """Returns the copy with the version of Python that its stored function needs, in the field where hosts check it."""
    keeps_function = copy.kind == earlier.kind == "function" and copy.function == earlier.function
    if not keeps_function or copy.image == earlier.image:
        return copy
    if earlier.image is not None:
        needed = earlier.image.python
    elif earlier.project is not None:
        needed = ".".join(earlier.project.python.rstrip("t").split(".")[:2])
    else:
        needed = earlier.python
    if copy.image is not None:
        return replace(copy, python="", image=replace(copy.image, python=copy.image.python or needed or ANY_PYTHON))
    return copy if needed == ANY_PYTHON or copy.project else replace(copy, python=needed)


def warning_of_stored_python(earlier: JobSpec, copy: JobSpec, changes: dict[str, Any]) -> str:
    """Returns a warning if the copy chooses another Python than the one that was stored with its script.

    Errors: Problem if it is certain that the copy would ignore its `--python`.
    """
    if not has_script(copy) or "inputs" in changes or _python_for_script(copy) == _python_for_script(earlier):
        return ""
    name = "".join(shown_argv(copy)[:1])  # Only the client has read the script's first line.
    advice = "name the script again, with any files of --input"
    if name.endswith(".py") and earlier.image and copy.image and copy.image.interpreter != IMAGE_PYTHON:
        raise Problem("bad_field", f"the script was stored with its Python; for another --python, {advice}")
    if name.endswith(".sh"):
        return ""
    return f"a script in Python keeps the interpreter with which it was stored; to change that, {advice}"


def _python_for_script(spec: JobSpec) -> str:
    """Returns what a new job like this would run a Python script with; empty if its first line decides."""
    if spec.image is not None:
        return spec.image.interpreter
    return "" if spec.project is None else spec.project.interpreter or "python3"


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
