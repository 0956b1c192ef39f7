"""Tells hosts that the `cwd` of a job with an image means the user's own directory, and not the image's."""

from __future__ import annotations

import os
from pathlib import Path

from depalma.model.images import HOST_CWD, REQUIRED_CWD
from depalma.model.job_paths import HostCwd
from depalma.model.nesting import JOB_IMAGE


def host_cwd(cwd: str, *, was_relative: bool) -> HostCwd | None:
    """Returns the option that makes a job with an image use the host's directory `cwd`, and not the image's.

    That is the case for a directory of the user, but not for a path such as `/app`, for which the result is None. A
    `cwd` that was given as a relative path is required, so that the task fails on a host that lacks it.
    """
    if not cwd or cwd == "/":
        return None
    is_required = False
    if JOB_IMAGE in os.environ:  # The directories of a caller that runs in an image may be those of its image.
        own_directories = [os.environ.get(HOST_CWD, "/")]
        is_required = own_directories[0].endswith(REQUIRED_CWD)
    elif was_relative:
        return HostCwd(cwd, is_required=True)
    else:  # A shell has already made absolute paths of `$PWD` and `~`.
        own_directories = [os.getcwd(), os.path.expanduser("~")]
    is_own = any(top != "/" and Path(cwd).resolve().is_relative_to(Path(top).resolve()) for top in own_directories)
    return HostCwd(cwd, is_required) if is_own and os.path.isdir(cwd) else None


def image_cwd_warning(cwd: str, *, was_relative: bool) -> str:
    """Returns a warning if a task gives a job its own directory, although that is a part of its image."""
    if not (JOB_IMAGE in os.environ and os.path.isdir(cwd)):
        return ""
    if not (was_relative or os.path.samefile(cwd, os.curdir)):  # A shell has made an absolute path of `$PWD`.
        return ""
    if os.stat(cwd).st_dev != os.stat("/").st_dev:  # The host's directories are mounted into the image.
        return ""
    return (
        f"{cwd} is a directory of this task's image, so the job starts in a fresh copy of it, and neither sees the "
        "other's files; send them as inputs, or work in a shared folder"
    )
