"""The umask and the `ulimit` values that the tasks of a step get from their srun, on whichever node they run."""

from __future__ import annotations

import contextlib
import os
import resource
from collections.abc import Mapping

#: Those on processes and locked memory are left out, since they follow from the size of each host.
_PASSED_ON = ("RLIMIT_STACK", "RLIMIT_NOFILE", "RLIMIT_CORE", "RLIMIT_FSIZE", "RLIMIT_AS", "RLIMIT_CPU")


def of_this_process() -> dict[str, int]:
    """Returns the umask and the soft limits, by name."""
    mask = os.umask(0o077)  # It cannot be read without setting it.
    os.umask(mask)
    return {"umask": mask} | {name: resource.getrlimit(getattr(resource, name))[0] for name in _PASSED_ON}


def adopt(limits: Mapping[str, int]) -> None:
    """Sets what `of_this_process` has returned elsewhere, as far as this host's hard limits allow."""
    os.umask(limits["umask"])
    for name in _PASSED_ON:
        number = getattr(resource, name)
        try:
            resource.setrlimit(number, (limits[name], resource.getrlimit(number)[1]))
        except ValueError:
            _raise_to_hard_limit(number)


def raise_file_limit() -> None:
    """Makes room for several descriptors for each task."""
    _raise_to_hard_limit(resource.RLIMIT_NOFILE)


def _raise_to_hard_limit(number: int) -> None:
    _, hard = resource.getrlimit(number)
    with contextlib.suppress(ValueError):  # a hard limit above what the kernel allows
        resource.setrlimit(number, (hard, hard))
