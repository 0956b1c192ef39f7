"""`depalma.report()`: appends a line to a file that the agent reads. Standard library only.

Nothing is buffered, so the last values survive a kill. Nothing is waited for, so a slow or absent agent costs no time.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import suppress
from functools import lru_cache
from typing import SupportsFloat

from depalma.model.in_task import MAX_NAME_BYTES, REPORT_DIRECTORY, report_file_name
from depalma.model.nesting import own_attempt

#: The open file of this task. Threads that report for the first time together may each add one.
_descriptors: list[int] = []


def report(metrics: Mapping[str, SupportsFloat] | None = None, /, **values: SupportsFloat) -> None:
    """Tells the cluster how far this task is, and any other numbers: `depalma.report(progress=0.4, loss=0.31)`.

    `progress` goes from 0 to 1, and gives a bar with an estimated end. Each other name gets a curve with `step` as its
    axis, and its last value stays with the task. Names may also come in a dict: `report({"val/loss": 0.4}, step=7)`.
    A call takes a few microseconds, so a loop may make one at every step. Outside a task it only checks its arguments.
    Errors: TypeError for a value that is no number; ValueError for a name with a space or `=`.
    """
    if metrics is not None:
        if not isinstance(metrics, Mapping):
            raise TypeError(f"report takes a dict or keywords such as loss=0.3, but got {type(metrics).__name__}")
        values = {**metrics, **values}
    line_format = _line_format(*values)
    try:
        line = line_format % tuple(values.values())
    except TypeError:
        kinds = ", ".join(f"{name}={type(value).__name__}" for name, value in values.items())
        raise TypeError(f"report takes one number for each name, but got {kinds}") from None
    try:
        if _descriptors or _open():
            os.write(_descriptors[0], line)
    except OSError:
        pass  # a full disk must not end the work that is reported on


@lru_cache(maxsize=256)
def _line_format(*names: str) -> bytes:
    """Returns the %-format of a report with these names, after checking them.

    It is cached, because loops report at every step.
    """
    for name in names:
        if not isinstance(name, str):
            raise TypeError(f"report: the name {name!r} must be a str")
        if name.split() != [name] or "=" in name or len(name.encode()) > MAX_NAME_BYTES:
            raise ValueError(f"report: the name {name!r} must have 1 to {MAX_NAME_BYTES} bytes, and no space or '='")
    return " ".join(name.replace("%", "%%") + "=%.17g" for name in names).encode() + b"\n"


def _open() -> bool:
    """Opens the file of this attempt. Returns False outside a task. Errors: OSError."""
    directory = os.environ.get(REPORT_DIRECTORY)
    if not directory:
        return False
    path = os.path.join(directory, report_file_name(own_attempt(os.environ)))
    _descriptors.append(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600))
    return True


def end_task() -> None:
    """Closes the file of reports, since this process may run another task next."""
    while _descriptors:
        with suppress(OSError):
            os.close(_descriptors.pop())


if hasattr(os, "register_at_fork"):  # not on Windows
    os.register_at_fork(after_in_child=end_task)
