"""The search for masters and agents reads few command lines, and still finds a process that becomes one."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from depalma.agent.host import cluster_daemons
from depalma.agent.host.cluster_daemons import ClusterDaemons


@pytest.fixture
def scan():
    """Returns a function that searches once, and returns the pids of the daemons."""
    daemons = ClusterDaemons()

    def again():
        daemons._scan_s = 0.0
        daemons.used()
        return {process.pid for process in daemons._found}

    return again


def test_a_process_that_stays_is_read_twice_and_then_seldom(scan, monkeypatch):
    paths, read = [], cluster_daemons.read
    monkeypatch.setattr(cluster_daemons, "read", lambda path: paths.append(path) or read(path))
    for _ in range(cluster_daemons._ALL_EVERY_SCANS):
        scan()
    assert paths.count(f"/proc/{os.getpid()}/cmdline") == 2


@pytest.mark.parametrize(("scans_before", "scans_after"), [(1, 1), (3, cluster_daemons._ALL_EVERY_SCANS)])
def test_a_process_that_becomes_a_daemon_is_found(scan, tmp_path, scans_before, scans_after):
    (agent := tmp_path / "depalma-agent").write_text("print(flush=True); input()")
    argv = ["sh", "-c", 'read go; exec "$0" -S "$1"', sys.executable, agent]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as process:
        for _ in range(scans_before):
            assert process.pid not in scan()
        process.stdin.write(b"\n")
        process.stdout.readline()
        found = [scan() for _ in range(scans_after)][-1]
        process.stdin.write(b"\n")
    assert process.pid in found
