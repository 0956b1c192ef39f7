"""Lets a Slurm script in an image reach its submit directory, and the files of its standard streams, on the host.

Slurm opens those files before Pyxis enters the image. Ours are opened by the script's prologue, which runs inside, so
the host mounts their directories there (agent/images/launcher.py), and the prologue finds the mounts.

In all functions, `values` are Slurm's options, and `start` is a result of `start_of`.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import PurePosixPath
from typing import Any

import msgspec

from depalma.client.submission import submit_directory
from depalma.ctl.slurm.options import STREAM_OPTIONS
from depalma.model.data.job_paths import HostFile, OutsideImage

IN_SUBMIT_DIRECTORY, _IN_SCRATCH = ".", ""
_NO_FILES = ("/dev/null", "/dev/zero", "/dev/std", "/dev/fd/", "/proc/")


def start_of(spec: Mapping[str, Any]) -> str:
    """Returns the directory in which a job's tasks start: its `cwd`, or else one of two markers.

    `IN_SUBMIT_DIRECTORY` stands for the directory of the submission, and `_IN_SCRATCH` for a scratch directory.
    """
    return spec.get("cwd") or (IN_SUBMIT_DIRECTORY if "submit_directory" in spec else _IN_SCRATCH)


def _host_file(pattern: str, values: Mapping[str, str], start: str) -> HostFile | None:
    """Returns the directory to mount into the image for the file of a stream, and the file's absolute pattern.

    Returns None if the pattern leads to the right place inside the image as it is.
    """
    if pattern in ("", "none", "all") or pattern.startswith(_NO_FILES):
        return None
    if start == _IN_SCRATCH and not os.path.isabs(pattern) and ".." not in pattern.split("/"):
        return None  # It may be one of the job's own inputs or outputs.
    starts_in_base = "container-workdir" not in values
    base = os.path.abspath(start if starts_in_base else values.get("chdir", ""))
    top, rest = _behind_links(base, pattern)
    path = PurePosixPath(os.path.normpath(os.path.join(top, rest)))
    # A directory such as `logs` is often a link to a larger disk.
    is_below_base = PurePosixPath(os.path.realpath(path.parent)).is_relative_to(os.path.realpath(base))
    parents = path.parents[:-1]  # without `/`
    if not parents or (starts_in_base and is_below_base and not os.path.isabs(pattern)):
        return None
    directory = next(filter(os.path.isdir, parents), parents[-1])
    return HostFile(str(directory), os.path.normpath(os.path.join(top.replace("%", "%%"), rest)))


def _behind_links(base: str, pattern: str) -> tuple[str, str]:
    """Returns a directory and a pattern in it for the same file. After a link, `..` is the parent of its target."""
    before, upwards, rest = os.path.join(base, pattern).rpartition("/../")
    if upwards and os.path.isdir(before):
        return os.path.realpath(before + upwards), rest.lstrip("/")
    return base, pattern


def outside_image(values: Mapping[str, str], start: str) -> dict[str, Any]:
    """Returns the JSON of the option that asks the host to mount the streams' directories and the submit directory."""
    directories = {file.directory for file in host_files(values, start).values()}
    here = submit_directory.current()
    if here is not None and here.path == "/":
        here = None
    if here is not None and start != IN_SUBMIT_DIRECTORY:  # The directory where a task starts is mounted anyway.
        directories.add(here.path)
    return dict(msgspec.to_builtins(OutsideImage(tuple(sorted(directories)), here)))


def host_files(values: Mapping[str, str], start: str) -> dict[str, HostFile]:
    """Returns the files of the streams that lie outside of the image, by their options."""
    files = {name: _host_file(os.path.expanduser(values.get(name, "")), values, start) for name in STREAM_OPTIONS}
    return {name: file for name, file in files.items() if file}
