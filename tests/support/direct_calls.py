"""What the tests of calls that skip the log look at on their hosts."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

import psutil

from depalma import LocalCluster


def agents_of(cluster: LocalCluster) -> list[psutil.Process]:
    found = []
    for entry in cluster.processes:
        with suppress(psutil.NoSuchProcess):
            found += [psutil.Process(entry.pid)] if entry.name.startswith("h") else []
    return found


def held_values(cluster: LocalCluster) -> tuple[int, int]:
    """Returns how many large values the agents have in memory, and how many in files."""
    in_memory = 0
    for agent in agents_of(cluster):
        for path in Path(f"/proc/{agent.pid}/fd").glob("*"):
            with suppress(OSError):
                in_memory += "memfd:depalma-value" in os.readlink(path)
    return in_memory, len(list(Path(cluster.directory).glob("**/blobs/out/*")))


def is_alive(pid: int) -> bool:
    try:
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False
