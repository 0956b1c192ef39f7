"""What the copy of a job keeps when it gets another image, project or Python, and when it is refused for that."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from msgspec.structs import replace

from depalma.master.api.problems import Problem
from depalma.model import JobSpec
from depalma.model.data.job_paths import HostCwd
from depalma.model.software.images import ANY_PYTHON, IMAGE_PYTHON
from depalma.model.submission.typed_commands import first_word

_SHELL_SUFFIXES = (".sh", ".bash", ".sbatch", ".slurm")


def check_software(earlier: JobSpec, copy: JobSpec, changes: Mapping[str, Any]) -> None:
    """Errors: Problem bad_field if the copy would run other code, or another Python, than was asked for."""
    if copy.script and not changes.get("script"):
        _check_stored_script(earlier, copy)
    if copy.kind == earlier.kind == "function":
        _check_stored_function(earlier, copy)


def _check_stored_script(earlier: JobSpec, copy: JobSpec) -> None:
    """A script is stored apart from the project. Up to 0.7, it was stored together with its interpreter."""
    source = copy.project and copy.project.source
    if source and source != (earlier.project and earlier.project.source):
        raise Problem("bad_field", "the copy would run its stored script, without your edits; give the script again")
    may_name_python = copy.script is True and not first_word(copy).endswith(_SHELL_SUFFIXES)
    if may_name_python and _interpreter(copy) != _interpreter(earlier):
        raise Problem("bad_field", "the script was stored with its Python; for another one, give the script again")


def _check_stored_function(earlier: JobSpec, copy: JobSpec) -> None:
    """Bytecode needs its own version of Python, and only the client knew whether the job has any."""
    needed = earlier.image.python if earlier.image else _version(earlier) or earlier.python
    if needed in ("", ANY_PYTHON) or needed == (copy.image.python if copy.image else _version(copy)):
        return
    if _interpreter(copy) != _interpreter(earlier) or copy.image or earlier.image or _version(copy):
        why = f"the function was sent from Python {needed}, and the copy may have another version"
        raise Problem("bad_field", f"{why}; run your program again instead")


def _interpreter(spec: JobSpec) -> str:
    """Returns the Python that a job's image or project chooses; empty if it has neither."""
    if spec.image is not None:
        return spec.image.interpreter
    return "" if spec.project is None else spec.project.interpreter or IMAGE_PYTHON


def _version(spec: JobSpec) -> str:
    """Returns the version of Python that a job's project records, such as `3.12`; empty if it records none."""
    return ".".join(spec.project.python.rstrip("t").split(".")[:2]) if spec.project else ""


def completed_image_changes(earlier: JobSpec, changes: dict[str, Any]) -> dict[str, Any]:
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
