"""Manifests, the files of chunked blobs, a host's cache, and transfers between hosts, without a cluster."""

from __future__ import annotations

import asyncio
import contextlib
import os
import random
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import closing
from pathlib import Path

import pytest

from depalma.agent.blobs import peers
from depalma.agent.blobs.blob_cache import BlobCache, Cost, Derived
from depalma.client.http.connections import HttpConnection
from depalma.common.blob_files.chunked_files import ChunkedFiles
from depalma.common.blob_files.errors import BadBlob, NoRoom, Unreachable
from depalma.common.blob_files.pulling import pull
from depalma.model.data.manifests import Manifest, chunk_hash, format_numbers, parse_numbers
from depalma.model.protocols.blobs import Admit

CHUNK_BYTES = 10
#: Four batches of small chunks.
DATA = random.Random(0).randbytes(2000 * CHUNK_BYTES)


def manifest_of(data: bytes) -> Manifest:
    chunks = [data[begin : begin + CHUNK_BYTES] for begin in range(0, len(data), CHUNK_BYTES)]
    return Manifest.of((chunk_hash(chunk), len(chunk)) for chunk in chunks)


MANIFEST = manifest_of(DATA)
DIGEST = MANIFEST.digest


async def store(files: ChunkedFiles, data: bytes = DATA) -> str:
    manifest = manifest_of(data)
    await files.begin(manifest, reuse=lambda chunk: data[chunk.offset : chunk.offset + chunk.size_bytes])
    await files.finish(manifest.digest)
    return manifest.digest


def damage(path: Path, offset: int) -> None:
    """Flips a bit as a disk does, without changing the file's time."""
    before, data = path.stat(), bytearray(path.read_bytes())
    data[offset] ^= 1
    path.write_bytes(data)
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


@pytest.fixture
def machines(tmp_path: Path) -> list[ChunkedFiles]:
    return [ChunkedFiles(tmp_path / name, synced=False) for name in "abc"]


def test_any_bytes_are_a_consistent_manifest_or_are_refused() -> None:
    chance = random.Random(1)
    for _ in range(1000):
        encoded = bytearray(manifest_of(DATA[: chance.randrange(60)]).encoded)
        at = chance.randrange(len(encoded))
        encoded[at : at + 1] = chance.randbytes(chance.choice([0, 1, 1, 1, 2]))
        with contextlib.suppress(BadBlob):
            manifest = Manifest(bytes(encoded))
            assert sum(chunk.size_bytes for chunk in manifest) == manifest.size_bytes
            assert Manifest.of((chunk.hash, chunk.size_bytes) for chunk in manifest).digest == manifest.digest


def test_any_text_is_a_list_of_chunks_or_is_refused() -> None:
    chance = random.Random(2)
    for _ in range(1000):
        text = "".join(chance.choices("1129,,-_ ²\n", k=chance.randrange(6)))
        with contextlib.suppress(BadBlob):
            assert format_numbers(parse_numbers(text)) == text


@pytest.mark.parametrize(("numbers", "data"), [([0], DATA[10:20]), ([0], DATA[:11]), ([2000], DATA[:10])], ids=len)
async def test_wrong_chunks_are_refused(machines: list[ChunkedFiles], numbers: list[int], data: bytes) -> None:
    files = machines[0]
    await files.begin(MANIFEST)

    with pytest.raises(BadBlob):
        await files.write(DIGEST, numbers, data)

    assert files.missing_count(DIGEST) == len(MANIFEST)
    with pytest.raises(BadBlob, match="are missing"):
        await files.finish(DIGEST)


async def test_a_new_process_resumes_with_the_chunks_that_are_sound(tmp_path: Path) -> None:
    before = ChunkedFiles(tmp_path, synced=True)
    await before.begin(MANIFEST)
    await before.write(DIGEST, [0, 1, 2], DATA[:30])
    damage(tmp_path / f"{DIGEST}.part", 15)

    assert await ChunkedFiles(tmp_path, synced=True).begin(MANIFEST) == [1, *range(3, 2000)]

    ChunkedFiles(tmp_path, synced=True).remove_parts(0)
    assert os.listdir(tmp_path) == []


@pytest.mark.parametrize("suffix", ["", ".manifest"])
async def test_a_new_process_does_not_trust_a_file_by_its_name(tmp_path: Path, suffix: str) -> None:
    await store(ChunkedFiles(tmp_path, synced=False))
    damage(tmp_path / f"{DIGEST}{suffix}", 15)
    files = ChunkedFiles(tmp_path, synced=False)

    assert not await files.is_sound(DIGEST)
    assert await files.begin(MANIFEST) == ([] if suffix else [1])


async def test_chunks_are_reused_only_from_the_blobs_that_are_allowed(machines: list[ChunkedFiles]) -> None:
    files = machines[0]
    await store(files)

    assert await files.begin(manifest_of(DATA + b"a"), {DIGEST}) == [2000]
    assert len(await files.begin(manifest_of(DATA + b"b"), set())) == 2001


@pytest.mark.parametrize("is_fresh", [True, False], ids=["the receiver notices", "the sender notices"])
async def test_a_fetch_goes_on_with_the_source_that_is_sound(
    machines: list[ChunkedFiles], monkeypatch: pytest.MonkeyPatch, is_fresh: bool
) -> None:
    monkeypatch.setattr("depalma.common.blob_files.chunked_files.FRESH_S", 3600.0 if is_fresh else 0.0)
    damaged, sound, target = machines
    await store(damaged)
    await store(sound)
    damage(damaged.path(DIGEST), 0)

    errors = await pull(target, DIGEST, {"damaged": damaged, "sound": sound}, target.begin)

    assert list(errors) == ["damaged"]
    assert target.path(DIGEST).read_bytes() == DATA
    assert (DIGEST in damaged.sizes) == is_fresh


async def test_a_blob_is_passed_on_while_it_arrives(machines: list[ChunkedFiles]) -> None:
    first, second, third = machines
    await store(first)

    with second.expecting(DIGEST):
        await asyncio.gather(
            pull(third, DIGEST, {"second": second}, third.begin), pull(second, DIGEST, {"first": first}, second.begin)
        )

    assert third.path(DIGEST).read_bytes() == DATA


async def test_the_cheapest_is_evicted_first_and_a_kept_copy_never(tmp_path: Path) -> None:
    evicted: list[str] = []
    cache = BlobCache(tmp_path, 150, on_evicted=evicted.append)
    kept, result, fetched, unpacked = [await store(cache.chunked, bytes([number]) * 100) for number in range(4)]
    await cache.make_durable(kept)
    cache.note_use(result, Cost.COMPUTE)
    cache.note_use(unpacked, Cost.NOTHING)
    cache.derived.append(lambda: [Derived("tree", 100, 0.0, lambda: not evicted.append("tree"))])

    cache.evict()

    assert evicted == [unpacked, fetched, "tree"]
    with pytest.raises(NoRoom, match="host_data_bytes"):
        await cache.make_durable(result)
    assert BlobCache(tmp_path, 150).durable == {kept}
    cache.drop([kept, result])
    assert os.listdir(cache.directory) == []


@pytest.fixture
async def hosts(machines: list[ChunkedFiles]) -> AsyncIterator[list[peers.Peers]]:
    made = [peers.Peers(files) for files in machines]
    yield made
    for host in made:
        await host.close()


async def test_a_host_serves_only_the_blob_and_the_host_that_were_allowed(
    machines: list[ChunkedFiles], hosts: list[peers.Peers], monkeypatch: pytest.MonkeyPatch
) -> None:
    source, reader, stranger = hosts
    of_source, of_reader, of_stranger = [await host.listen("h", "127.0.0.1") for host in hosts]
    other = await store(machines[0], b"of another user")
    source.allow(await store(machines[0]), of_reader.certificate)

    with pytest.raises(Unreachable):
        await stranger.blobs_of(of_source).read(DIGEST, [1])
    with pytest.raises(Unreachable, match="CERTIFICATE_VERIFY_FAILED"):
        await reader.blobs_of(peers.Peer("h", of_source.url, of_stranger.certificate)).read(DIGEST, [1])
    with pytest.raises(BadBlob, match="has not allowed it"):
        await reader.blobs_of(of_source).read(other, [0])
    monkeypatch.setattr(peers, "ALLOWED_S", 0.0)  # so the permission ends with its next use
    assert await reader.blobs_of(of_source).read(DIGEST, [1]) == DATA[10:20]
    with pytest.raises(BadBlob, match="has not allowed it"):
        await reader.blobs_of(of_source).read(DIGEST, [1])


async def test_a_client_trusts_only_the_named_host_and_its_ticket_runs_out(
    machines: list[ChunkedFiles], hosts: list[peers.Peers], monkeypatch: pytest.MonkeyPatch
) -> None:
    holder, other = [await host.listen("h", "127.0.0.1") for host in hosts[:2]]
    order = Admit(await store(machines[0]), "secret", is_for_writing=False)

    def read(certificate: str) -> bytes:
        with closing(HttpConnection.to_host(holder.url, certificate, timeout_s=30)) as connection:
            connection.request(
                "GET", f"/v1/blobs/{DIGEST}/chunks?numbers=1", headers={"Authorization": "Bearer secret"}
            )
            return connection.getresponse().read()

    hosts[0].tickets.admit(order)
    assert await asyncio.to_thread(read, holder.certificate) == DATA[10:20]
    with pytest.raises(OSError, match="CERTIFICATE_VERIFY_FAILED"):
        await asyncio.to_thread(read, other.certificate)
    monkeypatch.setattr("depalma.agent.blobs.tickets.TICKET_S", 0.0)
    hosts[0].tickets.admit(order)
    assert b"has not allowed it" in await asyncio.to_thread(read, holder.certificate)


async def test_a_batch_that_is_cut_off_counts_for_nothing_and_can_be_sent_again(
    machines: list[ChunkedFiles], hosts: list[peers.Peers], monkeypatch: pytest.MonkeyPatch
) -> None:
    holder = await hosts[0].listen("h", "127.0.0.1")
    await machines[0].begin(MANIFEST, will_sync=True)
    hosts[0].tickets.admit(Admit(DIGEST, "secret", is_for_writing=True))

    def send(body: bytes) -> bytes:
        head = f"PUT /{DIGEST}/chunks?numbers=0,1 HTTP/1.1\r\nHost: h\r\nAuthorization: Bearer secret\r\n"
        with closing(HttpConnection.to_host(holder.url, holder.certificate, timeout_s=30)) as connection:
            connection.connect().sendall(f"{head}Content-Length: 20\r\n\r\n".encode() + body)
            return connection.getresponse().read()

    with monkeypatch.context() as impatient:
        impatient.setattr(peers, "_IDLE_S", 0.05)
        assert b"have not arrived whole" in await asyncio.to_thread(send, DATA[:15])
    assert hosts[0].tickets.written("secret") == []

    await asyncio.to_thread(send, DATA[:20])
    assert hosts[0].tickets.written("secret") == [0, 1]
    assert await machines[0].read(DIGEST, [0, 1], always_verify=True) == DATA[:20]


def test_the_memory_of_batches_is_used_again_without_page_faults() -> None:
    program = """
import resource
from concurrent.futures import ThreadPoolExecutor
from depalma.common.files.buffers import BATCH_BYTES, reuse_freed_memory

def page_faults(_):
    before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
    batches = [b"".join([b"x" * (BATCH_BYTES // 16) for _ in range(16)]) for _ in range(4)]
    return resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before

reuse_freed_memory()
print(sum(list(ThreadPoolExecutor(1).map(page_faults, range(20)))[10:]))
"""
    assert int(subprocess.check_output([sys.executable, "-c", program])) < 2000


@pytest.mark.parametrize(("is_kept", "level"), [(False, "INFO"), (True, "ERROR")])
async def test_after_a_power_cut_only_a_synced_blob_blames_the_disk(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, is_kept: bool, level: str
) -> None:
    before = BlobCache(tmp_path, 10 * len(DATA))
    await store(before.chunked)
    if is_kept:
        before.chunked.path(DIGEST).with_suffix(".kept").touch()
    before.chunked.path(DIGEST).write_bytes(bytes(len(DATA)))

    with caplog.at_level("INFO"):
        assert not await BlobCache(tmp_path, 10 * len(DATA)).chunked.is_sound(DIGEST)

    assert [record.levelname for record in caplog.records] == [level]
