"""Finds what a command has left running, which would outlast its connection with sshd."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

#: The kernel's flag of a process that has begun to exit. It closes its pipes only after setting it.
_EXITING = 0x4


def is_any_alive(session: int) -> bool:
    """Returns whether a process is in the session that the process with this id has led."""
    with contextlib.suppress(OSError):  # An image may lack /proc.
        return any(_is_alive_in(session, int(name)) for name in os.listdir("/proc") if name.isdigit())
    return False


def _is_alive_in(session: int, pid: int) -> bool:
    """Returns whether a process is in that session, and has not begun to exit."""
    try:
        if os.getsid(pid) != session:
            return False
        flags = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[6]
    except OSError:  # It has ended.
        return False
    return not int(flags) & _EXITING
