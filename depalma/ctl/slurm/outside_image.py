"""Lets a Slurm script in an image reach its submit directory, and the files of its standard streams, on the host.

Slurm opens those files before Pyxis enters the image. Ours are opened by the script's prologue, which runs inside, so
the host mounts their directories there (agent/images/launcher.py), and on_host/job.sh finds the mounts.

In all functions, `values` are Slurm's options, and `start` is a result of `start_of`.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from pathlib import PurePosixPath
from shlex import join, quote
from typing import Any, NamedTuple

import msgspec

from depalma.client.submission import submit_directory
from depalma.ctl.slurm.options import STREAM_OPTIONS
from depalma.model.data.job_paths import OutsideImage
from depalma.model.software.images import outside_prefix

IN_SUBMIT_DIRECTORY, _IN_SCRATCH = ".", ""
_NO_FILES = ("/dev/null", "/dev/zero", "/dev/std", "/dev/fd/", "/proc/")


class _HostFile(NamedTuple):
    directory: str  #: to be mounted; the prologue makes any that are missing below it
    pattern: str  #: as an absolute path


def start_of(spec: Mapping[str, Any]) -> str:
    """Returns the directory in which a job's tasks start: its `cwd`, or else one of two markers.

    `IN_SUBMIT_DIRECTORY` stands for the directory of the submission, and `_IN_SCRATCH` for a scratch directory.
    """
    return spec.get("cwd") or (IN_SUBMIT_DIRECTORY if "submit_directory" in spec else _IN_SCRATCH)


def _host_file(pattern: str, values: Mapping[str, str], start: str) -> _HostFile | None:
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
    return _HostFile(str(directory), os.path.normpath(os.path.join(top.replace("%", "%%"), rest)))


def _behind_links(base: str, pattern: str) -> tuple[str, str]:
    """Returns a directory and a pattern in it for the same file. After a link, `..` is the parent of its target."""
    before, upwards, rest = os.path.join(base, pattern).rpartition("/../")
    if upwards and os.path.isdir(before):
        return os.path.realpath(before + upwards), rest.lstrip("/")
    return base, pattern


def outside_image(values: Mapping[str, str], start: str) -> dict[str, Any]:
    """Returns the JSON of the option that asks the host to mount the streams' directories and the submit directory."""
    files = (_host_file(os.path.expanduser(values.get(name, "")), values, start) for name in STREAM_OPTIONS)
    directories = {file.directory for file in files if file}
    here = submit_directory.current()
    if here is not None and here.path == "/":
        here = None
    if here is not None and start != IN_SUBMIT_DIRECTORY:  # The directory where a task starts is mounted anyway.
        directories.add(here.path)
    return dict(msgspec.to_builtins(OutsideImage(tuple(sorted(directories)), here)))


def submit_directory_lines(values: Mapping[str, str], start: str) -> Iterator[str]:
    """Yields the shell line that sets $SLURM_SUBMIT_DIR inside an image, unless the job starts in that directory.

    The line calls a function of on_host/job.sh with the directory's mount, and a substitute for when the task cannot
    use that mount.
    """
    if start != IN_SUBMIT_DIRECTORY:
        substitute = "$DEPALMA_SCRATCH" if "container-workdir" in values else "$PWD"
        # After `cd $SLURM_SUBMIT_DIR`, a job with its own files still expects them and its checkpoint around it.
        reach = "visible" if start == _IN_SCRATCH else "mounted"
        yield f'find_submit_directory {outside_prefix(os.getcwd())} "{substitute}" {reach}'


def stream_word(option: str, pattern: str, values: Mapping[str, str], start: str) -> str:
    """Returns a shell word that expands, inside the image, to the file pattern of --input, --output or --error."""
    pattern = os.path.expanduser(pattern)
    file, path = _host_file(pattern, values, start), PurePosixPath(pattern)
    if file is None:
        return quote(pattern)
    if option == "input" and path.is_absolute():
        substitute = quote(pattern)  # The image may have it.
    else:
        substitute = '"$DEPALMA_SCRATCH"/' + quote(path.name if path.is_absolute() or ".." in path.parts else pattern)
    arguments = option, outside_prefix(file.directory), file.directory, file.pattern
    return f'"$(host_file {join(arguments)} {substitute})"'
