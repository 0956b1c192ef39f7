"""Warnings reach their user wherever output goes, and a gang is idle only as a whole."""

from __future__ import annotations

import time
from collections.abc import Iterator

import pytest

from depalma import Client, LocalCluster
from tests.system.calm import CALM

IDLE = "this task is idle, and ends in 1 s unless it is used (--idle)"


@pytest.fixture(scope="module")
def cluster(start_cluster) -> Iterator[LocalCluster]:
    with start_cluster(masters=1, agents=2, slots=4, settings=CALM) as made:
        yield made


@pytest.fixture
def client(cluster: LocalCluster) -> Iterator[Client]:
    with cluster.client() as made:
        yield made


def test_the_warning_of_idleness_is_in_the_file_the_logs_and_the_views(client, ctl, tmp_path):
    command = client.command(["sleep", "600"], idle_s=2, stderr=str(tmp_path / "log"))
    calls = client.map(time.sleep, [600, 600], idle_s=2)

    assert command.wait(60).view().warnings == command.tasks()[0].warnings == (IDLE,)
    assert (tmp_path / "log").read_text() == f"depalma: {IDLE}\n"
    assert IDLE in ctl("show", str(command.id)).stdout
    assert sorted(calls.wait(60).view().warnings) == [f"task {calls.id}.{index}: {IDLE}" for index in (0, 1)]
    assert IDLE in ctl("show", f"{calls.id}.1").stdout
    assert ctl("logs", "--stderr", f"{calls.id}.1").stdout == f"depalma: {IDLE}\n"


def test_a_warning_outlasts_its_master_and_goes_with_its_cause(cluster, client, wait_until, tmp_path):
    line = f"exec 4>ckpt/state; until [ -e {tmp_path}/go ]; do sleep 0.05; done; exec sleep 600 4>&-"
    job = client.command(["sh", "-c", line], checkpoint="ckpt", checkpoint_every_s=1, stderr=str(tmp_path / "log"))
    (warning,) = wait_until(lambda: job.view().warnings)
    assert "'state' is still open" in warning

    cluster.kill("m1")
    cluster.restart("m1")
    assert wait_until(lambda: job.view().warnings) == (warning,)

    (tmp_path / "go").touch()
    wait_until(lambda: not job.view().warnings)
    assert (tmp_path / "log").read_text().count(warning) == 1
    client.cancel(job)


def test_a_gang_stays_while_any_member_is_used(client, wait_until):
    gangs = [
        client.command(["sleep", "600"], idle_s=6, **shape) for shape in ({"hosts": 2}, {"array": "0-1", "gang": 2})
    ]
    wait_until(lambda: all(task.state == "running" for job in gangs for task in job.tasks()))
    clock = client.command(["sleep", "600"], idle_s=8)
    while clock.state in ("queued", "running"):
        for job in gangs:
            client.run_in(job, ["sleep", "0.2"], task=1)
    assert [job.view().tasks.running for job in gangs] == [2, 2]

    for job in gangs:
        view = job.wait(60).view()
        assert (view.tasks.cancelled, "idle for 6 s" in view.reason) == (2, True)
