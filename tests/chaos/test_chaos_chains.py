"""A value for many hosts goes from one to the next, and around one that is slow or dies."""

from __future__ import annotations

import random
import zlib
from collections.abc import Callable
from pathlib import Path

import pytest

from chaos.cluster import ChaosCluster
from chaos.network import Network
from chaos.waiting import wait_until
from depalma.client.client import Client

HOSTS = ["h1", "h2", "h3", "h4"]
SIZE_BYTES = 24_000_000
LINK_BITS_PER_S, SLOW_BITS_PER_S = 64_000_000, 2_000_000
#: A value is only on the host that has made it.
SETTINGS = {"lease_s": 30.0, "max_blob_bytes": 1 << 20, "copies": 1}


def spread(network: Network, client: Client, seed: int, fault: Callable[[], None]) -> dict[str, float]:
    """Sends a value from h1 through h2, which has the fault midway. Returns how often each machine has sent it."""
    before = {name: network.sent_bytes(name) for name in network.names}

    def times_sent(name: str) -> float:
        return (network.sent_bytes(name) - before[name]) / SIZE_BYTES

    value = client.map(random.Random(seed).randbytes, [SIZE_BYTES], on_host="h1")[0]
    client.map(len, [value], on_host="h2")
    wait_until(lambda: times_sent("h1") > 0.02, within_s=60, what="h2 begins to fetch")
    jobs = [client.map(zlib.crc32, [value], on_host=host) for host in ("h3", "h4")]
    wait_until(lambda: times_sent("h2") > 0.1, within_s=60, what="h2 passes it on")
    fault()
    expected = zlib.crc32(random.Random(seed).randbytes(SIZE_BYTES))
    assert [list(job.results()) for job in jobs] == [[expected], [expected]]
    return {name: times_sent(name) for name in network.names}


@pytest.mark.timeout(240)
def test_a_chain_goes_around_a_slow_and_a_dead_host(needs: Callable[..., None], unseen: None, tmp_path: Path) -> None:
    needs("tc")
    with Network(["m1", *HOSTS]) as network:
        cluster = ChaosCluster(network, tmp_path, masters=1, agents=len(HOSTS), settings=SETTINGS)

        def throttle(host: str, bits_per_s: int) -> None:
            network.throttle(host, bits_per_s, queue_s=0.05)

        def die_in_silence() -> None:
            network.cut("h2", ["m1", *HOSTS])
            cluster.kill("h2")

        with cluster.started() as client:
            for host in HOSTS:
                throttle(host, LINK_BITS_PER_S)
            assert max(spread(network, client, 1, lambda: None).values()) < 1.5

            assert spread(network, client, 2, lambda: throttle("h2", SLOW_BITS_PER_S))["h2"] < 0.8
            assert "cannot be fetched" not in cluster.log("h3") + cluster.log("h4"), "a race, not a timeout, ends it"
            throttle("h2", LINK_BITS_PER_S)
            wait_until(lambda: not client.host("h2").running, within_s=60, what="the slow host has it too")

            assert spread(network, client, 3, die_in_silence)["m1"] < 0.1
