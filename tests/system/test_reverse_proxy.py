"""Clients work through a real nginx, or say what to configure.

The masters speak TLS and these clients lack the cluster's CA, so nothing here can succeed by going around the proxy.
"""

from __future__ import annotations

import json
import os
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from depalma import AsyncClient, Client, LocalCluster
from depalma.errors import DepalmaError, NoLeader, Rejected
from tests.nginx import Nginx, running_nginx
from tests.system.calm import START_S, STEADY

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def cluster(start_cluster: Callable[..., LocalCluster]) -> Iterator[LocalCluster]:
    with start_cluster(masters=3, agents=1, slots=2, settings={**STEADY, "api_tls": "on"}, start_s=START_S) as made:
        yield made


@pytest.fixture(scope="module")
def nginx(cluster: LocalCluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nginx]:
    with running_nginx(cluster.masters, tmp_path_factory.mktemp("nginx")) as running:
        yield running


@pytest.fixture
def through(cluster: LocalCluster, nginx: Nginx) -> Callable[[str], Client]:
    return lambda url: Client([url], token_file=cluster.token_file, ca=nginx.ca)


def test_results_and_events_are_streamed_over_http_1_0(nginx: Nginx, through: Any, cluster: LocalCluster) -> None:
    with through(nginx.bare) as client:
        assert [client.submit(abs, -number).result(60) for number in range(5)] == list(range(5))
    token = Path(cluster.token_file).read_text().strip()
    url = f"{nginx.bare}/v1/events?follow=1&after=0&consistency=stale"
    request = urllib.request.Request(
        url, headers={"Authorization": f"Bearer {token}", "Accept": "application/x-ndjson"}
    )
    with urllib.request.urlopen(request, timeout=60) as events:
        assert json.loads(events.readline())["index"] == 1


def test_a_client_stays_with_the_proxy(nginx: Nginx, through: Any, wait_until: Any) -> None:
    with through(nginx.bare) as client:
        for _ in range(3):
            client.get("/v1/groups")
    wait_until(lambda: nginx.access_log.read_text().count("GET /v1/groups") == 3)


def test_large_values_go_through_the_proxy_both_ways(nginx: Nginx, through: Any, wait_until: Any) -> None:
    data = os.urandom(9_000_000)
    with through(nginx.documented) as client:
        assert list(client.map(bytes.swapcase, [data]).results()) == [data.swapcase()]

    def batches(method: str) -> int:
        return sum(method in line and "/chunks?" in line for line in nginx.access_log.read_text().splitlines())

    wait_until(lambda: min(batches("PUT"), batches("GET")) >= 3)


def test_a_body_limit_is_named(nginx: Nginx, through: Any) -> None:
    with through(nginx.bare) as client, pytest.raises(Rejected, match="client_max_body_size") as refusal:
        client.submit(len, bytes(3_000_000)).result(60)
    assert refusal.value.code == "too_large"


@pytest.mark.parametrize(
    ("path", "message"),
    [
        ("/moved", "redirects to https://localhost"),
        ("/nothing", "HTTP 404, and not from a master"),
        ("/login", "HTTP 200, and not from a master"),
        ("/not-removed", "there is nothing at '/not-removed/v1/jobs'"),
    ],
)
def test_a_wrong_address_is_explained(nginx: Nginx, ctl: Any, path: str, message: str) -> None:
    done = ctl("--masters", nginx.bare + path, "jobs", code=None)
    assert done.returncode != 0
    assert message in done.stderr
    assert "<html>" not in done.stderr


def test_a_redirected_write_is_no_success(nginx: Nginx, through: Any) -> None:
    with through(f"{nginx.bare}/moved") as client, pytest.raises(DepalmaError, match="redirects to"):
        client.remove_webhook("any")


def test_the_certificate_must_be_of_the_given_ca_and_for_the_name(nginx: Nginx, cluster: LocalCluster) -> None:
    for url, ca, message in (
        (nginx.documented.replace("localhost", "127.0.0.1"), nginx.ca, "mismatch"),
        (nginx.documented, cluster.ca, "the CA of the proxy's certificate"),
    ):
        with Client([url], token="never sent", ca=ca) as client, pytest.raises(NoLeader, match=message):
            client.jobs()


def test_the_command_line_works_below_a_path_with_tls_ended_at_the_proxy(nginx: Nginx, ctl: Any) -> None:
    env = {"DEPALMA_MASTERS": nginx.documented, "DEPALMA_CA": str(nginx.ca)}
    assert ctl("run", "--", "echo", "hello", env=env).stdout == "hello\n"
    assert ctl("ui", "--print", env=env).stdout.startswith(f"{nginx.documented}/ui/#code=")
    assert "ready (m" in ctl("doctor", env=env, code=None).stdout


async def test_the_asyncio_client_works_there_too(nginx: Nginx, cluster: LocalCluster) -> None:
    async with AsyncClient([nginx.documented], token_file=cluster.token_file, ca=nginx.ca) as client:
        job = await client.map(abs, [-1, -2])
        assert [result async for result in job.results()] == [1, 2]


def test_a_silent_host_is_named_on_every_way_to_the_leader(
    nginx: Nginx, cluster: LocalCluster, ctl: Any, wait_until: Any
) -> None:
    """The leader waits five seconds for the host, which is longer than these clients bear silence."""

    def ask(url: str) -> None:
        ca = cluster.ca if url in cluster.masters else nginx.ca
        with Client([url], token_file=cluster.token_file, ca=ca, deadline_s=3.0) as impatient:
            impatient.get(f"/v1/tasks/{job.id}.0/live-files")

    with cluster.client() as client, ThreadPoolExecutor(5) as threads:
        job = client.command(["sleep", "600"])
        wait_until(lambda: client.get(f"/v1/tasks/{job.id}.0")["state"] == "running")
        cluster.pause("h1")
        try:
            asked = [threads.submit(ask, url) for url in (nginx.documented, nginx.bare, *cluster.masters)]
            words = "--timeout", "3", "result", str(job.id), "--output", "out"
            said = ctl(*words, env={"DEPALMA_CA": cluster.ca}, code=None).stderr
            errors = [str(one.exception()) for one in asked]
        finally:
            cluster.resume("h1")
            job.cancel()
    assert [message for message in (said, *errors) if "host h1: it does not answer" not in message] == []
    wait_until(lambda: nginx.access_log.read_text().count("/live-files") == 2)


def test_exec_finds_the_leader_or_asks_for_websockets(
    nginx: Nginx, through: Any, cluster: LocalCluster, wait_until: Any
) -> None:
    with through(nginx.documented) as client:
        job = client.command(["sleep", "600"])
        wait_until(lambda: client.get(f"/v1/jobs/{job.id}")["state"] == "running")
        for url in cluster.masters:
            assert client.run_in(job.id, ["echo", "inside"]).stdout == b"inside\n"
            # Under another name than its own, a master looks as it does through a tunnel.
            with Client([url.replace("127.0.0.1", "localhost")], token_file=cluster.token_file, ca=cluster.ca) as other:
                assert other.run_in(job.id, ["echo", "inside"]).stdout == b"inside\n"
        with through(nginx.bare) as other, pytest.raises(DepalmaError, match="must pass WebSockets on"):
            other.run_in(job.id, ["true"])
        job.cancel()


def test_large_calls_go_on_through_the_proxy_when_the_leader_is_killed(
    nginx: Nginx, through: Any, cluster: LocalCluster
) -> None:
    """It comes last, as it leaves the cluster with two masters."""
    with through(nginx.documented) as client:
        assert client.submit(len, bytes(3_000_000)).result(60) == 3_000_000
        held = client.map(abs, [-1, -2], hold=True)
        cluster.kill(cluster.leader())
        held.release()
        assert list(held.results()) == [1, 2]
        assert [client.submit(abs, -number).result(60) for number in range(5)] == list(range(5))
