"""Names for namespaces, mounts and groups that identify the run, so that a later run can remove what a killed one left.

A mark contains the pid and the start time of the run's process, since pids are reused.
"""

from __future__ import annotations

import os
import re
from pathlib import Path

PREFIX = "dpc-"
_MARK = re.compile(rf"{PREFIX}(\d+)-(?:(\d+)-)?")  # earlier releases left the start time out


def mark(pid: int | None = None) -> str:
    """Returns the prefix for all names of this process, or of another one. Errors: ProcessLookupError."""
    pid = os.getpid() if pid is None else pid
    return f"{PREFIX}{pid}-{_started(pid)}-"


def is_own(name: str) -> bool:
    """Returns whether the name belongs to this process."""
    return name.startswith(mark())


def is_left_over(name: str) -> bool:
    """Returns whether the name belongs to a run whose process has ended."""
    found = _MARK.match(name)
    if found is None:
        return False
    try:
        started = _started(int(found[1]))
    except ProcessLookupError:
        return True
    return found[2] is not None and started != int(found[2])


def _started(pid: int) -> int:
    """Returns when a process started, in clock ticks since boot; a zombie counts as ended."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except FileNotFoundError, ProcessLookupError:
        raise ProcessLookupError(pid) from None
    if fields[0] in "ZX":
        raise ProcessLookupError(pid)
    return int(fields[19])
