"""Asks hosts to run a job in the current directory, if they share it, and with the caller's umask.

With an image, hosts are told whether a job's `cwd` means the user's own directory, and not the image's.
"""

from __future__ import annotations

import os
from pathlib import Path

from msgspec.structs import replace

from depalma.errors import ConfigError
from depalma.model.attempts.in_task import JOB_IMAGE
from depalma.model.data.job_paths import HostCwd, SubmitDirectory
from depalma.model.data.submit_directory import needs_other_directory
from depalma.model.jobs import JobSpec
from depalma.model.software.images import HOST_CWD


def runs_here(spec: JobSpec, *, needs_scratch: bool) -> bool:
    """Returns whether a job of `depalmactl` is to run in the submitter's current directory, if hosts share it.

    A script is, and so is a command such as `./step`, unless the job names a directory of its own, or has an option
    that works only in a scratch directory. `needs_scratch` stands for what the spec does not show: `--in-scratch`, and
    inputs that have yet to be uploaded.
    """
    if needs_scratch or needs_other_directory(spec):
        return False
    program = "".join(spec.argv[:1] or spec.line.replace(";", " ").split()[:1])
    return bool(spec.script) or ("/" in program and not program.startswith("/") and os.path.isfile(program))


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


def host_cwd(cwd: str, *, was_relative: bool) -> HostCwd | None:
    """Returns the option that makes a job with an image use the host's directory `cwd`, and not the image's.

    That is the case for a directory of the user, but not for a path such as `/app`, for which the result is None.
    Errors: ConfigError if a task gives a relative path into its own image, which the job would not share.
    """
    if not cwd or cwd == "/":
        return None
    if JOB_IMAGE in os.environ:  # The directories of a caller that runs in an image may be those of its image.
        # The host's directories are mounted into the image.
        if was_relative and os.path.isdir(cwd) and os.stat(cwd).st_dev == os.stat("/").st_dev:
            raise ConfigError(
                f"{cwd} is a directory of this task's image, so the job would not see the task's files there; send "
                "them as inputs, or give the absolute path to start in a fresh copy"
            )
        own_directories = [os.environ.get(HOST_CWD, "/")]
    elif was_relative:
        return HostCwd(cwd, is_required=True)
    else:  # A shell has already made absolute paths of `$PWD` and `~`.
        own_directories = [os.getcwd(), os.path.expanduser("~")]
    is_own = any(top != "/" and Path(cwd).resolve().is_relative_to(Path(top).resolve()) for top in own_directories)
    return HostCwd(cwd, is_required=True) if is_own and os.path.isdir(cwd) else None
