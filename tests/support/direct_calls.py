"""What the tests of calls that skip the log look at on their hosts."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

import psutil

from depalma import LocalCluster


def held_values(cluster: LocalCluster) -> tuple[int, int]:
    """Returns how many large values the agents have in memory, and how many in files."""
    in_memory = in_files = 0
    for agent in [entry for entry in cluster.processes if entry.role == "agent" and entry.pid]:
        in_files += len(list(Path(agent.dir).glob("blobs/out/*")))
        for path in Path(f"/proc/{agent.pid}/fd").glob("*"):
            with suppress(OSError):
                in_memory += "memfd:depalma-value" in os.readlink(path)
    return in_memory, in_files


def is_alive(pid: int) -> bool:
    try:
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False
