"""A daemon's log: kept short, and searched for why the daemon ended."""

from __future__ import annotations

import contextlib
import os
import re
import time
from pathlib import Path
from typing import BinaryIO

LIMIT_BYTES = 8 * 1024 * 1024
STARTING = "starting the daemon"
_NAME = "depalma.common.service"
_LEVEL = re.compile(r"\S+ \S+ (DEBUG|INFO|WARNING|ERROR|CRITICAL) ")
_LAST_LINES = 40


def appending(log: Path) -> BinaryIO:
    """Opens the log with O_APPEND, so that writing goes on at the file's start after `trim` has truncated it."""
    return os.fdopen(os.open(log, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600), "ab", buffering=0)


def say(log: Path, level: str, text: str) -> None:
    """Appends a line to the log in the daemon's own format. A failure to write is ignored."""
    now = time.time()
    stamp = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(now))
    with contextlib.suppress(OSError), appending(log) as stream:
        stream.write(os.fsencode(f"{stamp},{int(now % 1 * 1000):03} {level} {_NAME}: {text}\n"))


def trim(log: Path) -> None:
    """Rotates a log that is too long: copies its end to `log.1`, and truncates it, even on a full disk.

    The file is not renamed, because the daemon keeps it open. Logging through a pipe instead would make the daemon
    depend on the life of the reader.
    """
    with contextlib.suppress(OSError):
        if log.stat().st_size > LIMIT_BYTES:
            kept = _tail(log, LIMIT_BYTES)
            os.truncate(log, 0)
            log.with_name(f"{log.name}.1").write_bytes(kept)


def last_error(log: Path) -> str:
    """Returns the line of the log that best explains why the daemon's last run ended; empty if there is none.

    That is the last ERROR or CRITICAL line since its start, or else a final line that is not in the log's format.
    """
    try:
        text = _tail(log, 64 * 1024).decode(errors="replace")
    except OSError:
        return ""
    lines = [line.strip("\0 ") for line in text.rpartition(f"{_NAME}: {STARTING}\n")[2].splitlines()]
    lines = [line for line in lines if line and f"WARNING {_NAME}: " not in line][-_LAST_LINES:]
    grave = [line for line in lines if " ERROR " in line or " CRITICAL " in line]
    printed = [line for line in lines[-1:] if not _LEVEL.match(line)]  # a usage error, the end of a traceback
    return (grave or printed or [""])[-1][:300]


def _tail(log: Path, size_bytes: int) -> bytes:
    with log.open("rb") as stream:
        stream.seek(max(0, stream.seek(0, os.SEEK_END) - size_bytes))
        return stream.read(size_bytes)
