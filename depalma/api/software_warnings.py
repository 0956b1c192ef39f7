"""Says where the copy of a job with another image or project runs other software than its user may expect."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Mapping
from typing import Any

from depalma.api.problems import Problem
from depalma.model import JobSpec
from depalma.model.images import ANY_PYTHON, IMAGE_PYTHON, Image, packages_without
from depalma.model.typed_commands import first_word

_NAME_IT_AGAIN = "name the script again, with any files of --input"


def software_warnings(earlier: JobSpec, copy: JobSpec, changes: Mapping[str, Any]) -> Iterator[str]:
    """Yields the warnings. Errors: Problem if the stored script or function needs the earlier Python."""
    if lost := " ".join(_lost_options(earlier, copy)):
        yield f"with another image or project, the copy does not inherit {lost}"
    if copy.script and "inputs" not in changes:
        yield from _of_stored_script(earlier, copy)
    if copy.kind == earlier.kind == "function":
        _check_stored_function(earlier, copy)


def _lost_options(earlier: JobSpec, copy: JobSpec) -> Iterator[str]:
    """Yields the packages and the interpreter that were chosen for the earlier image or project, and are not now.

    They are not inherited, since a new image or lock is often made to contain them.
    """
    image = copy.image or Image(reference="")
    if earlier.image is not None:
        yield from (f"--with {shlex.quote(package)}" for package in packages_without(earlier.image, image.packages))
    elif _has_added_packages(earlier) and not _has_added_packages(copy):
        yield "--with ..."  # A project does not record their names.
    defaults = ("", IMAGE_PYTHON)
    if _interpreter(earlier) not in defaults and _interpreter(copy) in defaults:
        yield f"--python {shlex.quote(_interpreter(earlier))}"
    elif _version(earlier) and _version(copy) not in ("", _version(earlier)):
        yield f"Python {_version(earlier)}, but has {_version(copy)}"


def _has_added_packages(spec: JobSpec) -> bool:
    if spec.image is not None:
        return bool(spec.image.packages)
    return spec.project is not None and spec.project.packages_from.endswith("added packages")


def _of_stored_script(earlier: JobSpec, copy: JobSpec) -> Iterator[str]:
    """A script is stored apart from the project, together with its interpreter. Errors: Problem."""
    if _interpreter(copy) != _interpreter(earlier) and first_word(copy).endswith(".py"):
        raise Problem("bad_field", f"the script was stored with its Python; for another one, {_NAME_IT_AGAIN}")
    source = copy.project and copy.project.source
    if source and source != (earlier.project and earlier.project.source):
        yield f"the copy runs its script as it was stored, without your edits to it; for these, {_NAME_IT_AGAIN}"


def _check_stored_function(earlier: JobSpec, copy: JobSpec) -> None:
    """Bytecode crashes or computes wrongly on another version of Python. Errors: Problem."""
    needed = earlier.image.python if earlier.image else _version(earlier) or earlier.python
    if needed in ("", ANY_PYTHON) or needed == (copy.image.python if copy.image else _version(copy)):
        return
    if _interpreter(copy) != _interpreter(earlier) or copy.image or earlier.image or _version(copy):
        raise Problem(
            "bad_field",
            f"the function was sent from Python {needed}, and the copy may get another version, which cannot run its "
            "code; run your program again instead",
        )


def _interpreter(spec: JobSpec) -> str:
    """Returns the Python that a job's image or project chooses; empty if it has neither."""
    if spec.image is not None:
        return spec.image.interpreter
    return "" if spec.project is None else spec.project.interpreter or IMAGE_PYTHON


def _version(spec: JobSpec) -> str:
    """Returns the version of Python that a job's project records, such as `3.12`; empty if it records none."""
    return ".".join(spec.project.python.rstrip("t").split(".")[:2]) if spec.project else ""
