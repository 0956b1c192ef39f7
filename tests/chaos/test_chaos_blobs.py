"""Large blobs on networks that are cut or slow, and on disks that are full."""

from __future__ import annotations

import contextlib
import os
import zlib
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from chaos.cluster import ChaosCluster
from chaos.mounts import MountedFileSystems
from chaos.network import HUB, Network
from chaos.waiting import wait_until
from depalma.client.client import Client
from depalma.errors import Rejected

pytestmark = pytest.mark.timeout(240)
MIB = 2**20
HOSTS = ["h1", "h2", "h3"]
#: The budgets are larger than the disks, so that these really run full.
SETTINGS = {"lease_s": 10.0, "master_data_bytes": 2**40, "host_data_bytes": 2**40}
Started = tuple[ChaosCluster, Client]


@pytest.fixture
def started(needs: Callable[..., None], unseen: None, tmp_path: Path) -> Iterator[Started]:
    """A master with room for 8 MiB of blobs, and hosts with room for 40 MiB each."""
    needs("tc")
    with Network(["m1", *HOSTS]) as network, contextlib.closing(MountedFileSystems(tmp_path)) as mounts:
        cluster = ChaosCluster(network, tmp_path, masters=1, agents=3, settings=SETTINGS)
        for name in network.names:
            cluster.folder(name).mkdir(mode=0o700)
            mounts.tmpfs(cluster.folder(name) / "blobs", (40 if name in HOSTS else 8) * MIB)
        with cluster.started() as client:
            yield cluster, client


def keepers(cluster: ChaosCluster) -> list[str]:
    return [name for name in HOSTS if any(cluster.folder(name).glob("blobs/cache/*.kept"))]


def test_the_master_relays_for_a_client_and_hosts_that_reach_no_host(started: Started) -> None:
    cluster, client = started
    for name in HOSTS:
        cluster.network.cut(name, HOSTS)
    cluster.network.block([HUB], *HOSTS)
    data = os.urandom(12 * MIB)

    stored = client.put(data)
    (third,) = set(HOSTS) - set(keepers(cluster))

    assert list(client.map(zlib.crc32, [stored], on_host=third).results()) == [zlib.crc32(data)]
    assert cluster.network.sent_bytes("m1") > 3 * len(data)
    assert list(client.map(bytes, [stored]).results()) == [data]


def test_a_fetch_outlives_a_host_that_is_killed_while_it_sends(started: Started) -> None:
    cluster, client = started
    network, data = cluster.network, os.urandom(12 * MIB)
    stored = client.put(data)
    before = {name: network.sent_bytes(name) for name in keepers(cluster)}
    (third,) = set(HOSTS) - set(before)
    for name in before:
        network.throttle(name, 2_000_000, queue_s=0.1)

    def sent_by(name: str) -> int:
        return network.sent_bytes(name) - before[name]

    job = client.map(zlib.crc32, [stored], on_host=third)
    wait_until(lambda: max(map(sent_by, before)) > 200_000, within_s=60, what="one sends chunks")
    survivor, doomed = sorted(before, key=sent_by)
    cluster.kill(doomed)
    network.unthrottle(doomed)
    network.unthrottle(survivor)

    assert list(job.results()) == [zlib.crc32(data)]
    assert survivor in cluster.log(third).partition("was fetched from")[2]
    assert network.sent_bytes("m1") < 1.5 * len(data)


def test_full_disks_refuse_new_data_and_keep_the_old(started: Started) -> None:
    _, client = started
    data = os.urandom(24 * MIB)
    held = client.map(zlib.crc32, [client.put(data)], hold=True)

    with pytest.raises(Rejected, match="only 1 of the 2 hosts"):
        client.put(os.urandom(24 * MIB))

    held.release()
    assert list(held.results()) == [zlib.crc32(data)]
