"""Clients read from and write to the holders of a blob, and fall back on the masters (docs/adr/0055)."""

from __future__ import annotations

import asyncio
import os
import pickle
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import msgspec
import pytest

from depalma import AsyncClient, Client, LocalCluster
from depalma.client import api_call
from depalma.client.http import pipeline
from depalma.client.http.connections import HttpConnection
from depalma.client.http.transport import Request
from depalma.client.results import download as result_download
from depalma.client.transfers import blobs
from depalma.client.transfers import chunks as chunk_transfers
from depalma.common.files.chunking import manifest_of
from depalma.errors import Rejected
from depalma.model import Payload
from depalma.model.data.manifests import Bytes, Manifest, chunk_hash
from depalma.model.protocols.blobs import Introduction
from tests.support.rejections import rejected
from tests.system.calm import START_S, STEADY
from tests.system.test_blob_faults import _restart_what_was_killed, files_of, flip_a_bit, upload  # noqa: F401

MIB = 2**20
#: The second is more than twice what is in flight, so a fault at the first chunk strikes in mid-transfer.
FOR_MASTERS, FOR_HOSTS = 9 * MIB, 26 * MIB


@pytest.fixture(scope="module")
def cluster(start_cluster: Callable[..., LocalCluster], wait_until: Callable[..., Any]) -> Iterator[LocalCluster]:
    settings = {**STEADY, "max_blob_bytes": 10 * MIB, "api_tls": "on", "others": "list"}
    made = start_cluster(masters=3, agents=3, slots=1, settings=settings, start_s=START_S)
    yield made
    assert made.stop() == []


@pytest.fixture
def asked(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The holders to which pipelined batches are addressed, in order. A master that relays has an empty name."""
    names, send = [], pipeline.Pipeline.send

    def send_and_note(self: pipeline.Pipeline, *arguments: Any) -> None:
        names.append(self._holder.name)
        send(self, *arguments)

    monkeypatch.setattr(pipeline.Pipeline, "send", send_and_note)
    monkeypatch.setattr(pipeline, "ATTEMPT_S", 30)  # On a busy machine, a slow handshake would look like a firewall.
    return names


def user(cluster: LocalCluster, admin: Client, name: str) -> Client:
    return Client(cluster.masters, token=admin.add_user(name).token, ca=cluster.ca)


def download(client: Client, digest: str, at_first_chunk: Callable[[], object] = bool) -> str:
    """Returns the digest of what has arrived."""
    chunks = []

    def write(data: Bytes) -> None:
        if not chunks:
            at_first_chunk()
        chunks.append((chunk_hash(data), len(data)))

    client._run(blobs.download(Payload(digest=digest), write))
    return Manifest.of(chunks).digest


def stored(client: Client, data: bytes) -> str:
    return client._run(blobs.upload(data)).digest


def introduction(client: Client, method: str, digest: str) -> Introduction:
    answer = client.request(Request(method, f"/v1/blobs/{digest}/holder", wait_s=30))
    return msgspec.json.decode(answer.body, type=Introduction)


def status_at(host: Introduction, method: str, digest: str, body: bytes = b"", ticket: str | None = None) -> int:
    headers = {"Authorization": f"Bearer {host.ticket if ticket is None else ticket}"}
    with closing(HttpConnection.to_host(host.url, host.certificate, timeout_s=30)) as connection:
        return connection.exchange(Request(method, f"/v1/blobs/{digest}/chunks?numbers=0", body), headers).status


def test_a_users_chunks_go_to_a_host_and_come_from_one(cluster: LocalCluster, client: Client, asked: list[str]) -> None:
    data = os.urandom(FOR_HOSTS)
    manifest = manifest_of(data)

    with user(cluster, client, "ada") as ada:
        assert upload(ada, data) == len(data)
        holders = files_of(cluster, data, ".kept")
        assert download(ada, manifest.digest) == manifest.digest

    assert len(holders) == 2
    assert set(asked) <= holders.keys()
    assert len(asked) == 2 * len(list(manifest.batches(range(len(manifest)))))


def test_an_async_client_gets_a_result_from_a_host(cluster: LocalCluster, asked: list[str]) -> None:
    async def compute() -> bytes:
        async with AsyncClient(cluster.masters, token_file=cluster.token_file, ca=cluster.ca) as client:
            job = await client.map(bytes, [FOR_HOSTS], on_host="h2")
            return b"".join([value async for value in job.results()])

    assert asyncio.run(compute()).count(0) == FOR_HOSTS
    assert asked
    assert all(asked), "no master relays it"


@pytest.mark.parametrize("size_bytes", [10, 300_000, 2 * MIB], ids=["inline", "plain", "chunked"])
def test_the_bytes_of_a_result_come_whole(client: Client, size_bytes: int) -> None:
    job = client.map(bytes, [size_bytes]).wait(60)

    assert pickle.loads(api_call.run(result_download.bytes_of(f"{job.id}.0"), client.request)).count(0) == size_bytes


def test_a_follower_serves_what_only_masters_have(cluster: LocalCluster, client: Client, asked: list[str]) -> None:
    digest = client._run(blobs.upload(os.urandom(FOR_MASTERS), for_masters=True)).digest
    asked.clear()

    assert download(client, digest) == digest
    assert asked
    assert set(asked) <= set(cluster.masters) - {client.endpoints.leader}


def test_a_ticket_is_for_one_blob_and_one_direction(cluster: LocalCluster, client: Client) -> None:
    data = os.urandom(11 * MIB)
    manifest, digest = manifest_of(data), stored(client, data)
    reading = introduction(client, "GET", digest)

    assert status_at(reading, "GET", digest) == 200
    assert status_at(reading, "GET", digest, ticket="") == 403
    assert status_at(reading, "PUT", digest, b"x") == 403
    assert status_at(reading, "GET", manifest_of(b"other").digest) == 403
    with user(cluster, client, "bob") as bob:
        with pytest.raises(Rejected, match="send its manifest first"):
            introduction(bob, "POST", digest)
        # Bob knows the manifest and one chunk. The host has all the others, but they do not count for him.
        bob.request(Request("PUT", f"/v1/blobs/{digest}/manifest", manifest.encoded, wait_s=30))
        writing = introduction(bob, "POST", digest)
        assert status_at(writing, "GET", digest) == 403
        assert status_at(writing, "PUT", digest, bytes(manifest[0].size_bytes)) == 404
        assert status_at(writing, "PUT", digest, data[: manifest[0].size_bytes]) == 200
        with pytest.raises(Rejected, match=f"{len(manifest) - 1} chunks .* have not been sent"):
            bob.request(Request("POST", f"/v1/blobs/{digest}/commit", wait_s=30))
        with pytest.raises(Rejected, match="that you may read"):
            introduction(bob, "GET", digest)


def test_a_revoked_token_ends_a_download_with_its_leg(
    cluster: LocalCluster, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(chunk_transfers, "LEG_S", 0.0)
    with user(cluster, client, "eve") as eve:
        digest = stored(eve, os.urandom(FOR_HOSTS))
        assert download(eve, digest) == digest

        with pytest.raises(Rejected, match="token"):
            download(eve, digest, lambda: client.request(Request("DELETE", "/v1/users/eve/tokens")))


def test_damage_that_the_holder_cannot_see_is_noticed(cluster: LocalCluster, client: Client, asked: list[str]) -> None:
    data = os.urandom(FOR_HOSTS)
    digest = stored(client, data)
    # Holders take turns, so the download begins at the one that is not named now.
    sound = introduction(client, "GET", digest).name
    (path,) = (path for name, path in files_of(cluster, data).items() if name != sound)
    before = path.stat()
    flip_a_bit(path)
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
    asked.clear()

    assert download(client, digest) == digest
    assert asked[0] != asked[-1] == sound


def test_a_data_set_that_is_removed_while_it_is_read_arrives_whole(
    cluster: LocalCluster, client: Client, tmp_path: Path, wait_until: Callable[..., Any]
) -> None:
    for name in ("read", "unread"):
        (tmp_path / "file").write_bytes(os.urandom(FOR_HOSTS))
        client.add_data(name, tmp_path)
    read, unread = (each.tree.digest for each in client.data_sets())

    def remove_both() -> None:
        client.remove_data("read")
        client.remove_data("unread")
        wait_until(lambda: not any(cluster.directory.glob(f"*/blobs/*/{unread}")))

    assert download(client, read, remove_both) == read


def test_a_blob_that_is_deleted_everywhere_while_it_is_read_is_an_error(cluster: LocalCluster, client: Client) -> None:
    data = os.urandom(FOR_HOSTS)
    digest = stored(client, data)

    with rejected("unknown_blob"):
        download(client, digest, lambda: [path.unlink() for path in files_of(cluster, data).values()])


def test_a_download_outlives_the_host_that_sends_it(cluster: LocalCluster, client: Client, asked: list[str]) -> None:
    digest = stored(client, os.urandom(FOR_HOSTS))
    asked.clear()

    assert download(client, digest, lambda: cluster.kill(asked[0])) == digest
    assert asked[-1] not in ("", asked[0])


def test_an_upload_outlives_a_host_with_batches_in_flight(
    cluster: LocalCluster, client: Client, asked: list[str]
) -> None:
    data = os.urandom(FOR_HOSTS)

    upload(client, data, lambda: cluster.kill(asked[0]))

    assert [path.read_bytes() == data for path in files_of(cluster, data, "").values()] == [True, True]
    assert len(files_of(cluster, data, ".kept")) == 2
