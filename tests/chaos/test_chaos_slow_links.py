"""Hosts and users behind links on which a transfer takes longer than a lease."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from chaos.cluster import ChaosCluster
from chaos.network import Network
from chaos.waiting import wait_until
from chaos.wire import slow_wire
from depalma.client.client import Client

pytestmark = pytest.mark.timeout(240)
SETTINGS = {"lease_s": 6.0, "api_tls": "prefer"}
Started = tuple[ChaosCluster, Client]


@pytest.fixture
def started(needs: Callable[..., None], tmp_path: Path) -> Iterator[Started]:
    needs("tc")
    with Network(["m1", "h1", "laptop"]) as network:
        cluster = ChaosCluster(network, tmp_path, masters=1, agents=1, settings=SETTINGS)
        with cluster.started() as client:
            yield cluster, client


def test_heartbeats_pass_large_orders(started: Started) -> None:
    cluster, client = started
    cluster.network.throttle("h1", 200_000, queue_s=0.1)

    job = client.map(len, [os.urandom(60_000) for _ in range(4)])

    assert job.wait(60).state == "succeeded"
    assert "cut off" not in cluster.log("h1")


def test_heartbeats_pass_output_that_somebody_reads(started: Started, tmp_path: Path) -> None:
    cluster, client = started
    script = "yes | head -c 1000000; touch printed; while ! test -e release; do sleep 0.2; done"
    job = client.command(["sh", "-c", script], cwd=tmp_path)
    wait_until((tmp_path / "printed").exists, within_s=60, what="the task has printed")
    cluster.network.throttle("h1", 1_000_000, queue_s=0.1)

    cluster.get("m1", f"/v1/tasks/{job.id}.0/logs", timeout_s=60)
    wait_until(lambda: cluster.network.sent_bytes("h1") > 1_000_000, within_s=60, what="all is sent", every_s=0.5)
    (tmp_path / "release").touch()

    assert job.wait(60).state == "succeeded"
    assert "cut off" not in cluster.log("h1")
    assert "is silent" not in cluster.log("h1")


def test_a_result_arrives_although_its_host_roams_while_it_sends(started: Started) -> None:
    cluster, client = started
    cluster.network.throttle("h1", 2_000_000)
    future = client.submit(os.urandom, 20_000_000)
    wait_until(lambda: cluster.network.sent_bytes("h1") > 300_000, within_s=60, what="the upload", every_s=0.3)

    cluster.network.move("h1")
    cluster.network.unthrottle("h1")

    assert len(future.result(70)) == 20_000_000


def test_a_user_uploads_for_longer_than_a_master_may_be_silent(started: Started) -> None:
    cluster, _ = started
    data = os.urandom(4_000_000)
    cluster.network.throttle("laptop", 4_000_000, queue_s=0.1)

    with cluster.network.visiting("laptop"), cluster.client(deadline_s=6.0) as client:
        digest = client.submit(lambda given: hashlib.sha256(given).digest(), data).result(60)

    assert digest == hashlib.sha256(data).digest()


def test_a_host_works_with_round_trips_of_a_second(needs: Callable[..., None], tmp_path: Path) -> None:
    needs()
    with Network(["m1", "h1"]) as network, slow_wire(network, delay_ms=550, loss_percent=0, seed=1):
        cluster = ChaosCluster(network, tmp_path, masters=1, agents=1, settings={**SETTINGS, "lease_s": 10.0})
        with network.visiting("m1"), cluster.started() as client:
            data = os.urandom(100_000)
            assert client.submit(lambda given: given[:9000], data).result(90) == data[:9000]
            assert "cut off" not in cluster.log("h1")
