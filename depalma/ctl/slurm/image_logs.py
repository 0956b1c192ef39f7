"""Lets a Slurm script in an image write its logs to the host, as under Pyxis.

Slurm opens them before it enters the image. Ours are opened by the script's prologue, which runs inside, so the host
mounts their directories there (`host_log` in on_host/job.sh).
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import PurePosixPath
from shlex import quote
from typing import Any, NamedTuple

from depalma.model.images import LOG_DIRECTORIES

_NO_FILES = ("/dev/null", "/dev/std", "/dev/fd/", "/proc/")


class _HostLog(NamedTuple):
    directory: str  #: to be mounted; the prologue makes any that are missing below it
    pattern: str  #: as an absolute path


def _host_log(pattern: str, values: Mapping[str, str], spec: Mapping[str, Any]) -> _HostLog | None:
    """Returns None if the pattern leads to the right place as it is."""
    has_other_start = "container-workdir" in values
    is_outside = has_other_start or os.path.normpath(pattern).startswith(("/", ".."))
    if not (spec.get("image") and is_outside) or pattern in ("", "none") or pattern.startswith(_NO_FILES):
        return None
    base = os.path.abspath(values.get("chdir", ".") if has_other_start else spec.get("cwd", "."))
    parents = PurePosixPath(os.path.normpath(os.path.join(base, pattern))).parents[:-1]
    if not parents:
        return None
    directory = next(filter(os.path.isdir, parents), parents[-1])
    return _HostLog(str(directory), os.path.normpath(os.path.join(base.replace("%", "%%"), pattern)))


def log_variables(values: Mapping[str, str], spec: Mapping[str, Any]) -> dict[str, str]:
    """Returns the variable that asks for the mounts, if any are needed. `values` are the script's options."""
    logs = (_host_log(os.path.expanduser(values.get(name, "")), values, spec) for name in ("output", "error"))
    directories = "\n".join(log.directory for log in logs if log)
    return {LOG_DIRECTORIES: directories} if directories else {}


def log_word(pattern: str, values: Mapping[str, str], spec: Mapping[str, Any]) -> str:
    """Returns the word of the shell that gives the pattern of a log."""
    log = _host_log(pattern, values, spec)
    return f'"$(host_log {quote(log.directory)} {quote(log.pattern)} {quote(pattern)})"' if log else quote(pattern)
