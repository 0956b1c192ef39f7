"""Finds the agents on this machine that joined with an invitation.

Such an agent may have been started by hand, and then has no record by which keeper.py could find it.
"""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import time
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from depalma.errors import ConfigError

if TYPE_CHECKING:
    import psutil


class JoinedAgent(NamedTuple):
    """A running agent that joined with an invitation."""

    host: str
    config: Path
    python: str
    process: psutil.Process

    def stop(self, patience_s: float) -> None:
        """Sends the agent SIGTERM, and SIGKILL after `patience_s`. Its monitor ends the tasks."""
        import psutil

        with contextlib.suppress(psutil.NoSuchProcess):
            self.process.terminate()
            deadline = time.monotonic() + patience_s
            while self.process.status() != psutil.STATUS_ZOMBIE and time.monotonic() < deadline:
                time.sleep(0.05)
            self.process.kill()


def directory_name(cluster: str) -> str:
    """Returns the name that `depalma-agent --join` gives the cluster's directory."""
    return re.sub(r"[^A-Za-z0-9_-]", "_", cluster)


def running(cluster: str) -> Iterator[JoinedAgent]:
    """Yields the joined agents of a cluster that run on this machine, found by the pids in their lock files."""
    state = Path.home() / ".local/state/depalma"
    for file in sorted((state / "joined" / directory_name(cluster)).glob("*/cluster.yaml")):
        # Most machines have no joined agent, and these imports would take a quarter of the time of each request.
        import psutil

        from depalma.common import config as cluster_file

        host = file.parent.name
        try:
            config = cluster_file.load(file)
            lock = (config.host(host).directory / "lock").resolve()
            process = psutil.Process(int(lock.read_text().split()[0]))
            # The pid may be from before a reboot, or from another machine.
            if config.cluster == cluster and any(opened.path == str(lock) for opened in process.open_files()):
                yield JoinedAgent(host, file, _interpreter(process), process)
        except OSError, ValueError, IndexError, ConfigError, psutil.Error:
            continue  # This agent does not run on this machine.


def _interpreter(process: psutil.Process) -> str:
    """Returns the absolute path by which the process's Python was started.

    Symbolic links are not resolved, because that would lead out of the virtual environment.
    """
    called = process.cmdline()[0]
    if "/" not in called:
        called = shutil.which(called, path=process.environ().get("PATH")) or process.exe()
    return os.path.join(process.cwd(), called)
