"""Tells hosts that the `cwd` of a job with an image means the user's own directory, and not the image's."""

from __future__ import annotations

import os
from pathlib import Path

from depalma.errors import ConfigError
from depalma.model.images import HOST_CWD
from depalma.model.in_task import JOB_IMAGE
from depalma.model.job_paths import HostCwd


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
