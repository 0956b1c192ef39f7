"""Asks hosts to run a job in the current directory, if they share it."""

from __future__ import annotations

import os
import re

from depalma.model.job_paths import SubmitDirectory
from depalma.model.jobs import JobSpec
from depalma.model.submit_directory import needs_other_directory


def runs_here(spec: JobSpec, *, needs_scratch: bool) -> bool:
    """Returns whether a job of `depalmactl` is to run in the submitter's current directory, if the host shares it.

    A script is, and so is a command such as `./step`, unless the job names a directory of its own, or has an option
    that works only in a scratch directory. `needs_scratch` stands for what the spec does not show: `--in-scratch`, and
    inputs that have yet to be uploaded.
    """
    if needs_scratch or needs_other_directory(spec):
        return False
    return spec.script or _is_program_here(spec)


def current() -> SubmitDirectory | None:
    """Returns the current directory, as a job names it to run there; None if no host could find it."""
    try:
        directory, found = os.getcwd(), os.stat(".")
        directory.encode()
    except (OSError, UnicodeEncodeError):
        return None
    return SubmitDirectory(directory, found.st_ino, int(found.st_ctime)) if directory[0] == "/" else None


def _is_program_here(spec: JobSpec) -> bool:
    """Returns whether a command, or its shell line, begins with the relative path of a local file such as `./step`.

    Such a command would not be found in a scratch directory.
    """
    argv = ("sh", "-c", spec.line) if spec.line else spec.argv
    first = argv[2].removeprefix("exec ") if len(argv) > 2 and argv[0].endswith("sh") and argv[1] == "-c" else argv[0]
    names = first, re.split(r"[\s;|&<>]", first.strip(), maxsplit=1)[0]
    return any("/" in name and not name.startswith("/") and os.path.isfile(name) for name in names)
