"""Finds the agents on this machine that joined with an invitation. One that was started by hand has no record."""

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
    """An agent that runs."""

    host: str
    config: Path
    python: str
    process: psutil.Process

    def stop(self, patience_s: float) -> None:
        """Stops it, by force after the time; its monitor ends the tasks."""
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
    """Yields the agents of a cluster that run here."""
    state = Path.home() / ".local/state/depalma"
    for file in sorted((state / "joined" / directory_name(cluster)).glob("*/cluster.yaml")):
        # Most machines have none, and these imports would be a quarter of each order that they get.
        import psutil

        from depalma import config as cluster_file

        host = file.parent.name
        try:
            config = cluster_file.load(file)
            lock = (config.host(host).directory / "lock").resolve()
            process = psutil.Process(int(lock.read_text().split()[0]))
            # The pid may be from before a reboot, or from another machine.
            if config.cluster == cluster and any(opened.path == str(lock) for opened in process.open_files()):
                yield JoinedAgent(host, file, _interpreter(process), process)
        except (OSError, ValueError, IndexError, ConfigError, psutil.Error):
            continue  # it does not run here


def _interpreter(process: psutil.Process) -> str:
    """Returns it as it was called: behind its links, the virtual environment is unknown."""
    called = process.cmdline()[0]
    if "/" not in called:
        called = shutil.which(called, path=process.environ().get("PATH")) or process.exe()
    return os.path.join(process.cwd(), called)
