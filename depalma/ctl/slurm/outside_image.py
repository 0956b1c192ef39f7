"""Lets a Slurm script in an image reach its logs and its submit directory on the host.

Slurm opens the logs before Pyxis enters the image. Ours are opened by the script's prologue, which runs inside, so the
host mounts their directories there (`host_log` in on_host/job.sh).

In all functions, `values` are Slurm's options, and `cwd` is the job's working directory, or empty if it has none.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import PurePosixPath
from shlex import join, quote
from typing import NamedTuple

from depalma.model.images import OUTSIDE_DIRECTORIES, outside_prefix

LOG_OPTIONS = ("output", "error")
_NO_FILES = ("/dev/null", "/dev/std", "/dev/fd/", "/proc/")


class _HostLog(NamedTuple):
    directory: str  #: to be mounted; the prologue makes any that are missing below it
    pattern: str  #: as an absolute path


def _host_log(pattern: str, values: Mapping[str, str], cwd: str) -> _HostLog | None:
    """Returns None if the pattern leads to the right place as it is."""
    if pattern in ("", "none", "all") or pattern.startswith(_NO_FILES):
        return None
    starts_in_image = "container-workdir" in values
    base = os.path.abspath(values.get("chdir", "") if starts_in_image else cwd)
    path = PurePosixPath(os.path.normpath(os.path.join(base, pattern)))
    # A directory such as `logs` is often a link to a larger disk.
    is_below_base = PurePosixPath(os.path.realpath(path.parent)).is_relative_to(os.path.realpath(base))
    parents = path.parents[:-1]  # without `/`
    if not parents or (is_below_base and not starts_in_image and not os.path.isabs(pattern)):
        return None
    directory = next(filter(os.path.isdir, parents), parents[-1])
    return _HostLog(str(directory), os.path.normpath(os.path.join(base.replace("%", "%%"), pattern)))


def mount_variables(values: Mapping[str, str], cwd: str) -> dict[str, str]:
    """Returns the variable that asks for the mounts, if any are needed."""
    logs = (_host_log(os.path.expanduser(values.get(name, "")), values, cwd) for name in LOG_OPTIONS)
    directories = {log.directory for log in logs if log}
    if cwd and os.getcwd() != "/":  # A job without one starts in the submit directory, which is mounted for that.
        directories.add(os.getcwd())
    return {OUTSIDE_DIRECTORIES: "\n".join(sorted(directories))} if directories else {}


def log_word(pattern: str, values: Mapping[str, str], cwd: str) -> str:
    """Returns the word of the shell that gives the pattern of a log."""
    log = _host_log(os.path.expanduser(pattern), values, cwd)
    if log is None:
        return quote(pattern)
    arguments = outside_prefix(log.directory), log.directory, log.pattern, pattern
    return f'"$(host_log {join(arguments)})"'
