"""`depalma.report()`: appends a line to a file that the agent reads. Standard library only.

Nothing is buffered, so the last values survive a kill. Nothing is waited for, so a slow or absent agent costs no time.
"""

from __future__ import annotations

import os
import re
import warnings
from collections.abc import Mapping
from contextlib import suppress
from functools import lru_cache
from typing import SupportsFloat

from depalma.model.attempts.in_task import MAX_NAME_BYTES, REPORT_DIRECTORY, own_attempt, report_file_name

_NAME = re.compile(r"[^=\r\n]+")
#: The open file of this task. Threads that report for the first time together may each add one.
_descriptors: list[int] = []


def report(metrics: Mapping[str, SupportsFloat | None] | None = None, /, **values: SupportsFloat | None) -> None:
    """Tells the cluster how far this task is, and any other numbers: `depalma.report(progress=0.4, loss=0.31)`.

    `progress` goes from 0 to 1, and gives a bar with an estimated end. Each other name gets a curve with `step` as its
    axis, and its last, lowest and highest value stay with the task. Names may also come in a dict:
    `report({"val loss": 0.4}, step=7)`. `None` is skipped. Any other name or value that cannot be recorded gives the
    task a warning, or outside a task, a RuntimeWarning. A call takes a few microseconds, so a loop may make one at
    every step. Errors: TypeError if `metrics` is no mapping.
    """
    if metrics is not None:
        if not isinstance(metrics, Mapping):
            raise TypeError(f"report takes a dict or keywords such as loss=0.3, but got {type(metrics).__name__}")
        values = {**metrics, **values}
    unusable: list[str] = []
    try:
        line = _line_format(*values) % tuple(values.values())
    except Exception:  # A value converts itself, and a tensor of several numbers raises a RuntimeError.
        line = b"".join(_line_of(name, value, unusable) for name, value in values.items() if value is not None)
        line = line.replace(b"\n", b" ") + b"\n"
    try:
        if _descriptors or _open():
            os.write(_descriptors[0], line)
        elif unusable:
            warnings.warn(f"depalma.report cannot record {', '.join(unusable)}", RuntimeWarning, stacklevel=2)
    except OSError:
        pass  # a full disk must not end the work that is reported on


@lru_cache(maxsize=256)
def _line_format(*names: str) -> bytes:
    """Returns the %-format of a report with these names. It is cached, because loops report at every step.

    Errors: ValueError if a name cannot be recorded.
    """
    words = []
    for name in names:
        if not (isinstance(name, str) and _NAME.fullmatch(name) and len(name.encode()) <= MAX_NAME_BYTES):
            raise ValueError(name)
        written = name if name.split() == [name] and '"' not in name else '"' + name.replace('"', '""') + '"'
        words.append(written.replace("%", "%%") + "=%.17g")
    return " ".join(words).encode() + b"\n"


def _line_of(name: str, value: object, unusable: list[str]) -> bytes:
    """Returns the line for one value. For an unusable one, it is a word that makes the agent warn the user."""
    try:
        line_format = _line_format.__wrapped__(name)
    except ValueError:
        unusable.append(f"the name {name!r}")
        return b"=<%s>\n" % re.sub(r"[\s,;]", "_", ascii(name)[:MAX_NAME_BYTES]).encode()
    try:
        return line_format % (value,)
    except Exception:
        unusable.append(f"{name}=<{type(value).__name__}>")
        return line_format.removesuffix(b"%.17g\n") % () + f"<{type(value).__name__}>\n".encode()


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
