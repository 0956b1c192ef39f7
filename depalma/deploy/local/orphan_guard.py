"""Stops a local cluster whose program was killed (SIGKILL, a restarted notebook kernel).

Reads lines from stdin: `agent PID STARTED`, `master PID STARTED`, `remove DIRECTORY`, `done`. If stdin closes without
`done`, the program has died, and the guard stops the processes and deletes the directory. Run by file name; standard
library only, so that it is small and starts fast.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import sys
import time

GRACE_S = 5.0


def started(pid: int) -> int:
    """Returns the start time of a living process in kernel ticks; 0 if there is none."""
    try:
        with open(f"/proc/{pid}/stat") as file:
            fields = file.read().rpartition(")")[2].split()
    except OSError, ValueError:
        return 0
    return 0 if fields[0] in "ZX" else int(fields[19])


def alive(processes: dict[int, int]) -> list[int]:
    """Returns the pids that still have their recorded start times, and so have not exited or been reused."""
    return [pid for pid, start in processes.items() if started(pid) == start]


def end(processes: dict[int, int]) -> None:
    """Sends the processes SIGTERM, and SIGKILL after GRACE_S. SIGCONT lets paused ones handle the signal."""
    for number in (signal.SIGTERM, signal.SIGKILL):
        for pid in alive(processes):
            os.kill(pid, number)
            os.kill(pid, signal.SIGCONT)
        deadline = time.monotonic() + GRACE_S
        while alive(processes) and time.monotonic() < deadline:
            time.sleep(0.05)


def remove_directory(directory: str | os.PathLike[str]) -> None:
    """Deletes the directory of a cluster, also the read-only data sets in it."""
    for below, _, _ in os.walk(directory):
        with contextlib.suppress(OSError):
            os.chmod(below, 0o700)
    shutil.rmtree(directory, ignore_errors=True)


def main() -> None:
    """Collects the cluster's processes from stdin, and stops them if stdin closes without `done`."""
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)  # it must outlive its program
    known: dict[str, dict[int, int]] = {"agent": {}, "master": {}}
    directory = ""
    for line in sys.stdin:
        word, *rest = line.split(maxsplit=1)
        if word == "done":
            return
        if word in known:
            pid, start = rest[0].split()
            known[word][int(pid)] = int(start)
        elif word == "remove":
            directory = rest[0].strip()
    for processes in known.values():  # agents first: they report to the masters how their tasks ended
        end(processes)
    if directory:
        remove_directory(directory)


if __name__ == "__main__":
    main()
