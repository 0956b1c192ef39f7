"""Asks hosts to run a job in the current directory, if they share it, and with the caller's umask."""

from __future__ import annotations

import os

from msgspec.structs import replace

from depalma.model.job_paths import SubmitDirectory
from depalma.model.jobs import JobSpec
from depalma.model.submit_directory import needs_other_directory


def runs_here(spec: JobSpec, *, needs_scratch: bool) -> bool:
    """Returns whether a job of `depalmactl` is to run in the submitter's current directory, if hosts share it.

    A script is, and so is a command such as `./step`, unless the job names a directory of its own, or has an option
    that works only in a scratch directory. `needs_scratch` stands for what the spec does not show: `--in-scratch`, and
    inputs that have yet to be uploaded.
    """
    if needs_scratch or needs_other_directory(spec):
        return False
    program = "".join(spec.argv[:1] or spec.line.replace(";", " ").split()[:1])
    return spec.script or ("/" in program and not program.startswith("/") and os.path.isfile(program))


def current() -> SubmitDirectory | None:
    """Returns the current directory, as a job names it to run there.

    It is None if no host could find it, or if it is a task's scratch directory, which passes to the next task.
    """
    try:
        here = os.getcwd()
    except OSError:
        return None
    scratch = os.environ.get("DEPALMA_SCRATCH")
    return None if scratch and f"{here}/".startswith(f"{os.path.realpath(scratch)}/") else _described(here)


def of_cwd(cwd: str, *, was_relative: bool) -> SubmitDirectory | None:
    """Returns the `submit_directory` of a command with a `cwd`; None if this machine has no such directory.

    A relative one means the caller's own, so hosts have to share it. An absolute one may be each host's own.
    """
    directory = _described(cwd) if cwd else None
    return replace(directory, is_shared=True) if directory and was_relative else directory


def _described(path: str) -> SubmitDirectory | None:
    try:
        found = os.stat(path)
        path.encode()
    except (OSError, ValueError):
        return None
    return _with_umask(SubmitDirectory(path, found.st_ino, int(found.st_ctime))) if path[0] == "/" else None


def _with_umask(directory: SubmitDirectory) -> SubmitDirectory:
    """Adds this process's umask, on Linux. Asking `os.umask` would change it under the other threads."""
    try:
        with open("/proc/self/status", "rb") as status:
            fields = {name: values for name, *values in map(bytes.split, status)}
        return replace(directory, umask=int(fields[b"Umask:"][0], 8), uid=int(fields[b"Uid:"][0]))
    except (OSError, KeyError):
        return directory
