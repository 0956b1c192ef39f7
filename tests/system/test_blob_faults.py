"""Large blobs on real clusters, whose hosts and masters are killed and whose files are damaged."""

from __future__ import annotations

import contextlib
import hashlib
import os
import pickle
import random
import signal
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import pytest

from depalma import Client, LocalCluster
from depalma.client.http.transport import JSON, Request
from depalma.client.transfers import blobs
from depalma.common.files.chunking import manifest_of
from depalma.errors import Rejected
from depalma.master.blobs.store import blob_path
from depalma.model import Payload
from depalma.model.data.manifests import Chunk
from tests.support.rejections import rejected
from tests.system.calm import START_S, STEADY
from tests.system.conftest import Ctl

MIB = 2**20
FOR_MASTERS, FOR_HOSTS = 9 * MIB, 13 * MIB
FOR_PEERS = FOR_MASTERS + 1  #: `upload` sends this the usual way, and the other size straight to the masters
ALL_PLACES = pytest.mark.parametrize(
    "size_bytes", [FOR_MASTERS, FOR_PEERS, FOR_HOSTS], ids=["on masters", "on peers", "on hosts"]
)
WaitUntil = Callable[..., Any]
_random = random.Random(1)


@pytest.fixture(scope="module")
def cluster(start_cluster: Callable[..., LocalCluster], wait_until: WaitUntil) -> Iterator[LocalCluster]:
    settings = {**STEADY, "max_blob_bytes": 10 * MIB, "host_data_bytes": 400 * MIB, "api_tls": "on", "others": "list"}
    made = start_cluster(masters=3, agents=3, slots=1, settings=settings, start_s=START_S)
    yield made
    assert made.stop() == []


@pytest.fixture(autouse=True)
def _restart_what_was_killed(cluster: LocalCluster) -> Iterator[None]:
    yield
    for process in cluster.processes:
        if process.pid is None:
            cluster.restart(process.id)


def upload(client: Client, data: bytes, at_last_chunk: Callable[[], object] = bool) -> int:
    """Returns the bytes that were sent. `at_last_chunk` is called once, when most of the blob has arrived."""
    faults = [at_last_chunk]

    def read(chunk: Chunk) -> bytes:
        if chunk.offset + chunk.size_bytes == len(data) and faults:
            faults.pop()()
        return data[chunk.offset : chunk.offset + chunk.size_bytes]

    return client._run(blobs.upload_chunks(manifest_of(data), read, for_masters=len(data) == FOR_MASTERS))


def is_downloaded(client: Client, data: bytes) -> bool:
    received = bytearray()
    client._run(blobs.download(manifest_of(data).payload, received.extend))
    return received == data


def submit_checksum(client: Client, payload: Payload, **spec: object) -> int:
    body = msgspec.json.encode({"kind": "command", "argv": ["sha256sum"], "stdin": payload, **spec})
    return int(client.request(Request("POST", "/v1/jobs", body, JSON)).json()["id"])


def reaches_a_task(client: Client, data: bytes, **spec: object) -> bool:
    job = client.job(submit_checksum(client, manifest_of(data).payload, **spec))
    job.wait(60)
    return (
        hashlib.sha256(data).hexdigest().encode() in client.request(Request("GET", f"/v1/tasks/{job.id}.0/logs")).body
    )


def files_of(cluster: LocalCluster, data: bytes, suffix: str = "") -> dict[str, Path]:
    """Returns the files of a blob by the running master or host that has them."""
    running = {process.id for process in cluster.processes if process.pid}
    found = cluster.directory.glob(f"*/blobs/*/{manifest_of(data).digest}{suffix}")
    return {path.parents[2].name: path for path in sorted(found) if path.parents[2].name in running}


def flip_a_bit(path: Path) -> None:
    with path.open("r+b") as file:
        file.seek(5 * MIB)
        (byte,) = file.read(1)
        file.seek(5 * MIB)
        file.write(bytes([byte ^ 1]))


@ALL_PLACES
def test_a_new_version_sends_only_what_changed(client: Client, size_bytes: int) -> None:
    first = _random.randbytes(size_bytes)
    second = first[: 3 * MIB] + b"inserted" + first[3 * MIB :]

    assert upload(client, first) == size_bytes
    assert upload(client, first) == 0
    assert upload(client, second) <= 2 * MIB

    assert is_downloaded(client, second)


def test_what_hosts_have_is_not_sent_again_while_the_leader_has_a_part(cluster: LocalCluster, client: Client) -> None:
    data = _random.randbytes(FOR_PEERS)
    upload(client, data)
    with pytest.raises(ZeroDivisionError):  # This leaves the masters with a part, as when they are catching up.
        client._run(blobs.upload_chunks(manifest_of(data), lambda _: bytes(1 // 0), for_masters=True))
    assert files_of(cluster, data, ".part")

    assert upload(client, data) == 0
    assert is_downloaded(client, data)


@ALL_PLACES
def test_every_master_serves_ranges(cluster: LocalCluster, client: Client, size_bytes: int) -> None:
    data = _random.randbytes(size_bytes)
    path = f"/v1/blobs/{client._run(blobs.upload(data)).digest}"

    for url in cluster.masters:
        with Client([url], token_file=cluster.token_file, ca=cluster.ca) as direct:
            answer = direct.request(Request("GET", path, headers=(("Range", f"bytes=7-{5 * MIB}"),), wait_s=30))
        assert (answer.status, answer.body == data[7 : 5 * MIB + 1]) == (206, True)


@ALL_PLACES
def test_an_interrupted_upload_is_resumed(client: Client, size_bytes: int) -> None:
    data = _random.randbytes(size_bytes)
    with pytest.raises(ZeroDivisionError):
        upload(client, data, lambda: 1 / 0)

    assert upload(client, data) <= 4 * MIB

    assert is_downloaded(client, data)


def test_only_the_first_host_fetches_from_the_masters(cluster: LocalCluster, client: Client) -> None:
    data = _random.randbytes(FOR_MASTERS)
    upload(client, data)
    hosts = [host.name for host in client.hosts()]

    assert all(reaches_a_task(client, data, on_host=host) for host in hosts)

    from_a_master = f"blob {manifest_of(data).digest[:12]} was fetched from https:"
    assert [from_a_master in cluster.log(host) for host in hosts] == [True, False, False]


@ALL_PLACES
def test_an_upload_outlives_the_leader(cluster: LocalCluster, client: Client, size_bytes: int) -> None:
    data = _random.randbytes(size_bytes)

    upload(client, data, lambda: cluster.kill(cluster.leader()))

    assert len(files_of(cluster, data)) == 2
    assert reaches_a_task(client, data)


@pytest.mark.parametrize(("size_bytes", "parts"), [(FOR_MASTERS, 3), (FOR_PEERS, 1)], ids=["on masters", "on peers"])
def test_a_user_resumes_their_upload_with_the_next_leader(
    cluster: LocalCluster, client: Client, wait_until: WaitUntil, size_bytes: int, parts: int
) -> None:
    data = _random.randbytes(size_bytes)

    def kill_leader_when_all_have_half() -> None:
        def halves() -> list[bytes]:
            return [path.read_bytes()[: 5 * MIB] for path in files_of(cluster, data, ".part").values()]

        wait_until(lambda: halves() == [data[: 5 * MIB]] * parts)
        cluster.kill(cluster.leader())

    with Client(cluster.masters, token=client.add_user(f"eve{parts}").token, ca=cluster.ca) as eve:
        sent_bytes = upload(eve, data, kill_leader_when_all_have_half)

        assert sent_bytes <= len(data) + 4 * MIB
        assert is_downloaded(eve, data)


@pytest.mark.parametrize("size_bytes", [FOR_PEERS, FOR_HOSTS], ids=["on peers", "on hosts"])
def test_an_upload_outlives_the_host_that_receives_it(
    cluster: LocalCluster, client: Client, wait_until: WaitUntil, size_bytes: int
) -> None:
    data = _random.randbytes(size_bytes)
    wait_until(lambda: len(client.storage().hosts) == 3)

    upload(client, data, lambda: cluster.kill(*files_of(cluster, data, ".part")))

    assert len(files_of(cluster, data, ".kept")) == 2
    assert is_downloaded(client, data)


def test_a_lost_copy_is_made_again(cluster: LocalCluster, client: Client, ctl: Ctl, wait_until: WaitUntil) -> None:
    data = _random.randbytes(FOR_HOSTS)
    job = submit_checksum(client, client._run(blobs.upload(data)), hold=True)
    first, second = files_of(cluster, data, ".kept")

    cluster.kill(first)
    (third,) = wait_until(lambda: files_of(cluster, data, ".kept").keys() - {second})
    cluster.kill(second)

    assert is_downloaded(client, data)
    (blob,) = wait_until(lambda: client.job(job).view().kept_on_hosts, lambda found: found[0].hosts == (third,))
    assert (blob.missing_copies, blob.size_bytes) == (1, FOR_HOSTS)
    assert (
        f"of job {job} has 1 of 2 copies (on {third})"
        in ctl("doctor", code=None, env={"DEPALMA_CA": cluster.ca}).stdout
    )
    with pytest.raises(Rejected, match="the last copy"):
        client.remove_host(third)


def test_a_function_that_the_masters_open_is_on_them_when_its_job_is(cluster: LocalCluster, client: Client) -> None:
    data = pickle.dumps(partial(max, _random.randbytes(2 * MIB)))
    spec = {"kind": "function", "function_pickle": client._run(blobs.upload(data)), "count": 0, "open": True}
    assert len(files_of(cluster, data, ".kept")) == 2

    client.request(Request("POST", "/v1/jobs", msgspec.json.encode(spec), JSON))

    assert len(files_of(cluster, data).keys() & {"m1", "m2", "m3"}) >= 2


def test_removed_data_is_never_reported_as_lost(client: Client) -> None:
    job = submit_checksum(client, client._run(blobs.upload(_random.randbytes(FOR_HOSTS))))
    client.job(job).wait(60)
    (blob,) = client.job(job).view().kept_on_hosts
    assert client.storage().blobs_on_hosts

    client.remove_jobs(job)

    assert blob.id not in [each.id for each in client.storage().too_few_copies]


def test_a_drain_waits_for_another_copy(cluster: LocalCluster, client: Client) -> None:
    data = _random.randbytes(FOR_HOSTS)
    submit_checksum(client, client._run(blobs.upload(data)), hold=True)
    drained, other = files_of(cluster, data, ".kept")
    (third,) = {"h1", "h2", "h3"} - {drained, other}
    cluster.kill(third)

    def announced() -> list[str]:
        return [event.host for event in client.events() if event.kind == "host.drained"]

    assert "copy its data" in client.drain_host(drained).reason
    assert announced() == []

    cluster.restart(third)
    assert client.wait_drained(drained, 60).state == "drained"

    assert files_of(cluster, data, ".kept").keys() >= {other, third}
    assert announced() == [drained]
    client.undrain_host(drained)


def test_holders_that_shut_down_together_hand_over_to_another_host(cluster: LocalCluster, client: Client) -> None:
    data = _random.randbytes(FOR_HOSTS)
    submit_checksum(client, client._run(blobs.upload(data)), hold=True)

    with ThreadPoolExecutor() as threads:
        list(
            threads.map(lambda host: cluster.kill(host, signal.SIGTERM, timeout_s=60), files_of(cluster, data, ".kept"))
        )

    assert is_downloaded(client, data)


def test_a_local_cluster_that_starts_again_with_fewer_agents_has_its_last_results(
    tmp_path: Path, wait_until: WaitUntil
) -> None:
    start = partial(LocalCluster, 1, directory=tmp_path / "kept", settings=STEADY, start_s=START_S)
    with start(3) as before, before.client() as client:
        wait_until(lambda: len(client.storage().hosts) == 3)
        jobs = [client.map(os.urandom, [2 * MIB], on_host=host.name).wait(60).id for host in client.hosts()]

    with start(1) as after, after.client() as client:
        assert [len(value) for job in jobs for value in client.job(job).results()] == [2 * MIB] * 3


@pytest.mark.parametrize("is_named", [True, False], ids=["of a job", "not named yet"])
def test_a_drain_waits_until_the_masters_have_caught_up(cluster: LocalCluster, client: Client, is_named: bool) -> None:
    data = _random.randbytes(FOR_PEERS)
    payload = client._run(blobs.upload(data))
    if is_named:
        submit_checksum(client, payload, hold=True)
    drained = min(files_of(cluster, data))

    client.drain_host(drained)
    client.wait_drained(drained, 60)

    assert len(files_of(cluster, data).keys() & {"m1", "m2", "m3"}) >= 2
    client.undrain_host(drained)


@ALL_PLACES
def test_a_flipped_bit_is_never_delivered(cluster: LocalCluster, client: Client, size_bytes: int) -> None:
    data = _random.randbytes(size_bytes)
    upload(client, data)
    files = files_of(cluster, data)
    damaged = cluster.leader() if size_bytes == FOR_MASTERS else min(files)

    flip_a_bit(files[damaged])

    assert is_downloaded(client, data)
    assert reaches_a_task(client, data, on_host="h1" if size_bytes == FOR_MASTERS else damaged)


def test_a_blob_whose_copies_are_all_damaged_is_an_error(cluster: LocalCluster, client: Client) -> None:
    data = _random.randbytes(FOR_HOSTS)
    upload(client, data)
    for path in files_of(cluster, data).values():
        flip_a_bit(path)

    with rejected("unknown_blob"):
        is_downloaded(client, data)


def test_a_cached_blob_that_was_damaged_after_its_first_use_is_mended(cluster: LocalCluster, client: Client) -> None:
    data = _random.randbytes(FOR_MASTERS)
    upload(client, data)
    assert reaches_a_task(client, data, on_host="h1")

    flip_a_bit(files_of(cluster, data)["h1"])

    assert reaches_a_task(client, data, on_host="h1")


def test_a_result_beyond_the_budget_outlives_its_host(cluster: LocalCluster, client: Client) -> None:
    job = client.map(bytes, [FOR_HOSTS], on_host="h1")
    job.wait(60)
    (blob,) = client.job(job.id).view().kept_on_hosts
    assert len(blob.hosts) == 2

    cluster.kill("h1")

    with cluster.client() as later:
        assert [value.count(0) for value in later.job(job.id).results()] == [FOR_HOSTS]


@pytest.mark.parametrize("size_bytes", [10_000, FOR_MASTERS, FOR_HOSTS], ids=["plain", "on masters", "on hosts"])
def test_a_digest_gives_another_user_no_access(cluster: LocalCluster, client: Client, size_bytes: int) -> None:
    data = _random.randbytes(size_bytes)
    tokens = [client.add_user(f"{name}{size_bytes}").token for name in ("ada", "bob")]
    ada, bob = (Client(cluster.masters, token=token, ca=cluster.ca) for token in tokens)
    with ada, bob:
        payload = ada._run(blobs.upload(data))
        submit_checksum(ada, payload, hold=True)
        reading = Request("GET", f"/v1/blobs/{payload.digest}", wait_s=30)
        assert len(ada.request(reading).body) == size_bytes

        with pytest.raises(Rejected, match=r"SHA-256|manifest"):
            bob.request(Request("PUT", reading.path, b"other bytes"))
        with pytest.raises(Rejected, match="that you may read"):
            bob.request(reading)
        with pytest.raises(Rejected, match="that you may read"):
            submit_checksum(bob, payload)

        assert upload(bob, data) == size_bytes  # nothing is taken from Ada's blob


def test_a_host_gets_only_what_its_tasks_need(cluster: LocalCluster, client: Client) -> None:
    digest = client._run(blobs.upload(_random.randbytes(2 * MIB), for_masters=True)).digest
    headers = (("Depalma-Host", "h1"),)

    with Client(cluster.masters, token_file=cluster.directory / "secrets/agent.token", ca=cluster.ca) as agent:
        with rejected("not_authorised"):
            agent.request(Request("POST", f"/v1/agent/blobs/{digest}/sources", b"{}", JSON, headers=headers))
        with pytest.raises(Rejected, match="that you may read"):
            agent.request(Request("GET", f"/v1/blobs/{digest}", headers=headers))


@pytest.mark.timeout(300)
def test_disk_use_returns_when_jobs_are_forgotten_but_no_new_reference_is_passed(
    fresh_cluster: Callable[..., LocalCluster], wait_until: WaitUntil
) -> None:
    settings = {"max_blob_bytes": 10 * MIB, "blob_grace_s": 60, "history_jobs": 0}
    cluster = fresh_cluster(masters=1, agents=2, settings=settings)

    def stored() -> set[str]:
        return {path.stem for path in cluster.directory.glob("*/blobs/*/*")}

    with cluster.client() as client:
        wanted = _random.randbytes(FOR_HOSTS)
        submit_checksum(client, client._run(blobs.upload(wanted)), hold=True)
        before = stored()
        for size_bytes in (10_000, FOR_MASTERS, FOR_HOSTS):
            submit_checksum(client, client._run(blobs.upload(_random.randbytes(size_bytes))))
        assert stored() > before

        # Each kind of blob is named at once, and at several moments around its deletion.
        racers = [
            (time.monotonic() + after_s, client._run(blobs.upload(_random.randbytes(size_bytes))))
            for after_s in (0, 60, 62, 64, 66, 68)
            for size_bytes in (10_000, MIB, FOR_HOSTS)
        ]
        late = client._run(blobs.upload(_random.randbytes(FOR_HOSTS)))
        accepted = []
        for due_s, payload in racers:
            wait_until(time.monotonic, due_s.__lt__, timeout_s=120)
            with contextlib.suppress(Rejected):
                submit_checksum(client, payload, hold=True)
                accepted.append(payload)

        kept = {blob_path(Path(), payload.digest).name for payload in accepted}
        wait_until(stored, (before | kept).__eq__, timeout_s=200)

        assert is_downloaded(client, wanted)
        assert len(accepted) >= 3
        for payload in accepted:
            client._run(blobs.download(payload, len))  # which verifies it
        with rejected("unknown_blob"):
            submit_checksum(client, late)


def test_a_drain_does_not_succeed_because_the_holders_of_its_data_are_gone(cluster, client, ctl):
    data = _random.randbytes(FOR_HOSTS)
    submit_checksum(client, client._run(blobs.upload(data)), hold=True)
    drained, other = files_of(cluster, data, ".kept")
    cluster.kill(*{"h1", "h2", "h3"} - {drained, other})
    assert client.drain_host(drained).state == "draining"
    cluster.kill(other)
    cluster.kill(drained)
    try:
        done = ctl("host", "drain", drained, "--wait", code=1, env={"DEPALMA_CA": cluster.ca})
        assert "no connected machine has" in done.stderr
        assert [problem.check for problem in client.wait_drained(drained, 60).problems] == ["data"]
    finally:
        client.undrain_host(drained)


def test_the_holders_of_data_are_not_all_removed_without_a_word(wait_until):
    with (
        LocalCluster(3, 2, settings={**STEADY, "max_blob_bytes": 10 * MIB}, start_s=START_S) as own,
        own.client() as client,
    ):
        wait_until(lambda: len(client.storage().hosts) == 2)
        submit_checksum(client, client._run(blobs.upload(_random.randbytes(FOR_HOSTS))), hold=True)

        with ThreadPoolExecutor() as threads:
            removals = [threads.submit(client.remove_host, name) for name in ("h1", "h2")]
        assert sorted("the last copy" in str(removal.exception()) for removal in removals) == [False, True]

        (last,) = client.hosts()
        own.kill(last.name, signal.SIGTERM)
        wait_until(lambda: client.host(last.name).state == "lost")
        assert "no connected machine has" in client.remove_host(last.name).warning
