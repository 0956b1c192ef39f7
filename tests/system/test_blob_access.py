"""Knowing a digest gives no access, also where users may read each other's jobs, as they may by default."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from depalma import Client, LocalCluster
from depalma.client.http.transport import Request
from depalma.client.transfers import blobs
from depalma.errors import Rejected
from depalma.model import Payload
from tests.system.calm import START_S, STEADY
from tests.system.test_blob_faults import submit_checksum

PLAIN, CHUNKED = 10_000, 2_000_000
Call = Callable[..., Any]


@pytest.fixture(scope="module")
def cluster(start_cluster: Call, wait_until: Call) -> Iterator[LocalCluster]:
    with start_cluster(masters=3, agents=1, slots=1, settings=STEADY, start_s=START_S) as made:
        yield made


@pytest.fixture(scope="module")
def tokens(cluster: LocalCluster) -> dict[str, str]:
    with cluster.client() as admin:
        return {name: admin.add_user(name).token for name in ("ada", "bob")}


@pytest.fixture
def ada(cluster: LocalCluster, tokens: dict[str, str]) -> Iterator[Client]:
    with Client(cluster.masters, token=tokens["ada"]) as client:
        yield client


def serving_masters(cluster: LocalCluster, token: str, payload: Payload) -> int:
    """Returns how many masters send a blob to the holder of a token, who says that it is host h1."""
    count = 0
    for url in cluster.masters:
        with Client([url], token=token) as client:
            try:
                answer = client.request(
                    Request("GET", f"/v1/blobs/{payload.digest}", headers=(("Depalma-Host", "h1"),))
                )
                count += len(answer.body) == payload.size_bytes
            except Rejected as error:
                if "that you may read" not in str(error):
                    raise
    return count


@pytest.mark.parametrize("size_bytes", [PLAIN, CHUNKED])
def test_an_upload_stays_private_when_a_job_with_readers_names_it(
    cluster: LocalCluster, tokens: dict[str, str], ada: Client, size_bytes: int
) -> None:
    payload = ada._run(blobs.upload(os.urandom(size_bytes)))
    assert [serving_masters(cluster, token, payload) for token in tokens.values()] == [3, 0]
    with Client(cluster.masters, token=tokens["bob"]) as bob:
        with pytest.raises(Rejected, match="that you may read"):
            submit_checksum(bob, payload)

        submit_checksum(ada, payload, hold=True, readers=["bob"])

        assert serving_masters(cluster, tokens["bob"], payload) == 0


def test_an_agent_reads_a_small_blob_only_for_a_task_of_its_own(
    cluster: LocalCluster, ada: Client, wait_until: Call
) -> None:
    token = (cluster.directory / "secrets/agent.token").read_text().strip()
    payload = ada._run(blobs.upload(os.urandom(PLAIN)))
    job = ada.job(submit_checksum(ada, payload, hold=True, argv=["sleep", "600"]))
    assert serving_masters(cluster, token, payload) == 0

    job.release()

    wait_until(lambda: serving_masters(cluster, token, payload) == 3)
    job.cancel()


def test_results_reach_their_user_and_the_next_task(ada: Client) -> None:
    first = ada.submit(os.urandom, PLAIN)
    assert ada.submit(len, first).result(60) == len(first.result(60)) == PLAIN


def test_an_upload_counts_on_a_leader_that_missed_it_and_after_restarts(cluster: LocalCluster, ada: Client) -> None:
    leader = cluster.leader()
    absent, witness = {"m1", "m2", "m3"} - {leader}
    cluster.kill(absent)
    payloads = [ada._run(blobs.upload(os.urandom(size_bytes))) for size_bytes in (PLAIN, CHUNKED)]
    cluster.kill(leader)
    cluster.kill(witness)
    cluster.restart(witness, wait_s=0)
    cluster.restart(absent)
    with cluster.client() as admin:
        admin.transfer(absent)

    for payload in payloads:
        assert ada.job(submit_checksum(ada, payload)).wait(60).view().state == "succeeded"
