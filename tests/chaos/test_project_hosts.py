"""Projects on hosts that reach no index, or whose disk is too small. Each host has a network namespace."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import pytest

from chaos.cluster import ChaosCluster
from chaos.network import Network
from chaos.shell import run
from chaos.waiting import wait_until
from tests.support.package_server import project_with, serving

pytestmark = pytest.mark.timeout(400)
SETTINGS = {"lease_s": 600.0}


@pytest.mark.usefixtures("unseen")
def test_hosts_without_an_index_and_a_full_disk(needs: Callable[..., None], tmp_path: Path) -> None:
    needs()
    with Network(["m1", "h1", "h2"]) as network, ExitStack() as stack:
        cluster = ChaosCluster(network, tmp_path / "cluster", masters=1, settings=SETTINGS)
        disk = cluster.folder("h1")
        disk.mkdir()
        run("mount", "-t", "tmpfs", "-o", "size=64m", "tmpfs", str(disk))
        stack.callback(run, "umount", "-l", str(disk))
        # Each server is on the loopback device of one machine, which no other machine reaches.
        of_client = stack.enter_context(serving())
        with network.visiting("h2"):
            of_h2 = stack.enter_context(serving())
        client = stack.enter_context(cluster.started())

        for name, server in (("client", of_client), ("h2", of_h2)):
            packages = server.wheel(f"{name}_wheel", data=os.urandom(2_000_000)), server.sdist(f"{name}_source")
            project = project_with(tmp_path / name, *packages)
            for host in ("h1", "h2"):
                job = client.command(
                    ["python", "-c", f"import {name}_wheel, {name}_source"], project=project, on_host=host
                )
                assert list(job.results(100)) == [0]
            assert server.downloads == {f"{name}_wheel": 1, f"{name}_source": 1}

        huge = project_with(tmp_path / "huge", of_client.wheel("huge", data=bytes(80_000_000)))
        (task,) = client.command(["python", "-c", "import huge"], project=huge).wait(100).tasks()
        assert (task.state, task.host, task.attempt) == ("succeeded", "h2", 1)
        assert "is not installed: the disk" in cluster.log("h1")
        (task,) = client.command(["true"], project=huge, on_host="h1").wait(100).tasks()
        assert "cannot be installed on h1: the disk" in task.error
        wait_until(lambda: shutil.disk_usage(disk).free, lambda free: free > 32_000_000, within_s=60, what="room again")
        job = client.command(["python", "-c", "import h2_wheel"], project=project, on_host="h1")
        assert list(job.results(100)) == [0]
