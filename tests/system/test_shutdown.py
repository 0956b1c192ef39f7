"""A machine shuts down as Ubuntu does: SIGTERM to the agent, and five seconds later SIGKILL to all that is left."""

from __future__ import annotations

import contextlib
import os
import signal
from collections.abc import Iterator

import psutil
import pytest

from depalma import Client, DepalmaError, LocalCluster
from depalma.client.jobs.handles import JobHandle
from depalma.client.transfers import blobs
from tests.system.calm import START_S, STEADY
from tests.system.test_blob_faults import FOR_HOSTS, MIB, files_of, is_downloaded, submit_checksum

pytestmark = [pytest.mark.long, pytest.mark.timeout(180)]

UBUNTU_S = 5.0
DEAF = "trap '' TERM; echo up; sleep 600"


@pytest.fixture
def cluster(fresh_cluster, request) -> Iterator[LocalCluster]:
    # With this lease, the masters wait longer than Ubuntu for a host that is frozen.
    settings = {**STEADY, "lease_s": 24.0, "max_blob_bytes": 10 * MIB, "host_data_bytes": 400 * MIB}
    settings["copies"] = getattr(request, "param", 1)
    made = fresh_cluster(masters=1, agents=2, slots=4, settings=settings, start_s=START_S)
    yield made
    for process in made.processes:
        if process.pid is not None:
            made.resume(process.id)


def long_task(client: Client, wait_until, host: str, script: str, **options) -> JobHandle:
    """Starts a task that the masters would wait ten minutes for, if its host fell silent."""
    job = client.command(["sh", "-c", script], on_host=host, survive_s=600, **options)
    wait_until(lambda: job.tasks("running") and "up" in job.logs())
    return job


def power_off(cluster: LocalCluster, host: str) -> None:
    agent = psutil.Process(next(each.pid for each in cluster.processes if each.id == host))
    with pytest.raises(DepalmaError, match="still runs"):
        cluster.kill(host, signal.SIGTERM, timeout_s=UBUNTU_S)
    processes = [agent, *agent.children(recursive=True)]
    for number in signal.SIGSTOP, signal.SIGKILL:  # None of them sees the end of another.
        for process in processes:
            with contextlib.suppress(psutil.NoSuchProcess):
                process.send_signal(number)
    cluster.kill(host)


def value_on_one_host(cluster: LocalCluster, client: Client) -> tuple[bytes, str, str]:
    """Returns a value that is too large for the masters, its holder, and the other host."""
    data = os.urandom(FOR_HOSTS)
    submit_checksum(client, client._run(blobs.upload(data)), hold=True)
    (holder,) = files_of(cluster, data, ".kept")
    return data, holder, "h2" if holder == "h1" else "h1"


def test_tasks_are_ended_and_reported_before_large_values_are_handed_over(cluster, client, wait_until):
    _, holder, other = value_on_one_host(cluster, client)
    moved, cancelled = (long_task(client, wait_until, holder, DEAF, grace_s=600) for _ in range(2))
    function = client.map(lambda _: signal.pause(), [0], on_host=holder, survive_s=600)
    wait_until(lambda: client.host(holder).running == 3)
    cancelled.cancel()
    cluster.pause(other)  # So the value cannot be handed over in time.

    power_off(cluster, holder)

    assert [job.tasks()[0].state for job in (moved, function, cancelled)] == ["queued", "queued", "cancelled"]


def test_values_are_still_handed_over_if_there_is_time(cluster, client, wait_until):
    data, holder, _ = value_on_one_host(cluster, client)
    long_task(client, wait_until, holder, DEAF)

    cluster.kill(holder, signal.SIGTERM, timeout_s=60)

    assert is_downloaded(client, data)


@pytest.mark.parametrize("cluster", [2], indirect=True, ids=["two copies"])
def test_a_task_whose_last_checkpoint_is_cut_off_does_not_wait_for_its_deadline(cluster, client, wait_until):
    script = f"trap 'head -c {FOR_HOSTS} /dev/urandom > ckpt/state; exit 0' TERM; echo up; sleep 600 & wait"
    job = long_task(client, wait_until, "h1", script, checkpoint="ckpt")
    cluster.pause("h2")  # So the checkpoint cannot be stored in time.

    power_off(cluster, "h1")

    assert job.tasks("running")
    wait_until(lambda: job.tasks("queued"))
