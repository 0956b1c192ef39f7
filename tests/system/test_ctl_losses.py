"""`depalmactl` and the Python client tell what a drain will lose, from the master's dry run."""

from __future__ import annotations

import os
import pty
import subprocess
import sys

import pytest

from depalma import Client
from tests.system.one_master import small_cluster  # noqa: F401


@pytest.mark.long
def test_a_drain_asks_at_a_terminal_only_if_it_loses_work(
    client: Client, environment: dict[str, str], wait_until
) -> None:
    def drain(answer: str, *options: str) -> subprocess.CompletedProcess[str]:
        keyboard, terminal = pty.openpty()
        try:
            os.write(keyboard, answer.encode())
            command = [sys.executable, "-m", "depalma.ctl", "host", "drain", "h1", *options]
            return subprocess.run(command, env=environment, stdin=terminal, capture_output=True, text=True, timeout=60)
        finally:
            os.close(keyboard)
            os.close(terminal)

    job = client.command(["sleep", "600"], on_host="h1", restartable=False, grace_s=0)
    wait_until(lambda: job.view().started_at)
    (loss,) = client.preview(client.drain_host, "h1", deadline_s=0).loses

    declined = drain("n\n", "--deadline", "0")
    assert loss in declined.stderr
    assert (declined.returncode != 0, client.host("h1").state) == (True, "up")
    assert drain("").stderr == "host h1: draining, 1 task left\n"
    assert drain("y\n", "--deadline", "0", "--wait").returncode == 0
    assert job.view().state == "lost"
