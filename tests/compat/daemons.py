"""Starts and ends masters and agents. They are forked where possible, since imports are most of a daemon's start."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from chaos.waiting import wait_until
from depalma.deploy.local.forked_daemons import DaemonForkServer, ForkedDaemon

Daemon = ForkedDaemon | subprocess.Popen[bytes]


def start_daemon(
    name: str, config: Path, directory: Path, environment: dict[str, str], log: Path, server: DaemonForkServer | None
) -> Daemon:
    """Starts a master (`m…`) or an agent (`h…`) in a directory, and does not wait for it."""
    module, option = ("depalma.master", "--id") if name.startswith("m") else ("depalma.remote", "--name")
    argv = [sys.executable, "-m", module, "--config", str(config), option, name]
    with log.open("ab") as output:
        if server and (forked := server.start(argv, directory, environment, log)):
            return forked
        return subprocess.Popen(
            argv, env=environment, cwd=directory, stdin=subprocess.DEVNULL, stdout=output, stderr=output,
            start_new_session=True,
        )  # fmt: skip


def end_daemons(daemons: list[Daemon], by: int) -> list[int | None]:
    """Sends a signal to the daemons that still run, and returns the exit codes once all have ended."""
    for daemon in daemons:
        if daemon.poll() is None:
            os.kill(daemon.pid, by)
    return wait_until(
        lambda: [daemon.poll() for daemon in daemons], lambda codes: None not in codes, within_s=60, what="daemons end"
    )
