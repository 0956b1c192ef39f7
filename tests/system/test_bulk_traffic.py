"""Large blobs on a cluster with TLS: the ways that they take, and when each master has them."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from depalma import Client, LocalCluster
from depalma.client.http.transport import Request
from depalma.client.transfers import blobs
from depalma.model import Payload
from tests.system.calm import START_S, STEADY

MIB = 2**20
WaitUntil = Callable[..., Any]


@pytest.fixture(scope="module")
def cluster(start_cluster: Callable[..., LocalCluster], wait_until: WaitUntil) -> Iterator[LocalCluster]:
    settings = {**STEADY, "max_blob_bytes": 64 * MIB, "api_tls": "on", "copies": 1}
    made = start_cluster(masters=3, agents=1, slots=1, settings=settings, start_s=START_S)
    yield made
    assert made.stop() == []


@pytest.mark.parametrize("kind", ["plain, as 0.3 sends it", "on masters", "on a host"])
def test_a_large_blob_comes_back_whole(client: Client, kind: str) -> None:
    data = os.urandom(65 * MIB if kind == "on a host" else 64 * MIB)

    if kind.startswith("plain"):
        payload = Payload(digest=hashlib.sha256(data).hexdigest(), size_bytes=len(data))
        client.request(Request("PUT", f"/v1/blobs/{payload.digest}", data))
    else:
        payload = client._run(blobs.upload(data))
    received = client._run(blobs.download_whole(payload))
    at_once = client.request(Request("GET", f"/v1/blobs/{payload.digest}", wait_s=30))

    assert (bytes(received) == data, at_once.body == data) == (True, True)


def test_a_result_is_on_a_majority_whichever_follower_is_frozen_and_later_on_all(
    cluster: LocalCluster, client: Client, wait_until: WaitUntil
) -> None:
    def files(size_bytes: int) -> list[Path]:
        complete = (path for path in cluster.directory.glob("m*/blobs/*/*") if not path.suffix)
        return [path for path in complete if path.stat().st_size // MIB == size_bytes // MIB]

    followers = sorted({"m1", "m2", "m3"} - {cluster.leader()})
    for follower, size_bytes in zip(followers, (2 * MIB, 3 * MIB), strict=True):
        cluster.pause(follower)
        try:
            assert len(client.submit(os.urandom, size_bytes).result(60)) == size_bytes
            assert len(files(size_bytes)) == 2
        finally:
            cluster.resume(follower)
    client.submit(os.urandom, 4 * MIB).result(60)

    wait_until(lambda: [len(files(count * MIB)) for count in (2, 3, 4)], [3, 3, 3].__eq__, timeout_s=90)
