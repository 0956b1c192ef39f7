"""With `durable=False` large results stay on their hosts, and are computed again when these lose them."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Iterator
from operator import add
from pathlib import Path
from typing import Any

import pytest

from depalma import Client, JobCancelled, JobLost, LocalCluster

WAIT_S = 60
SIZE = 2 << 20


def copies(cluster: LocalCluster, content: bytes) -> dict[str, Path]:
    """Returns the file with this content of each master and host that has one."""
    found = {}
    for process in cluster.processes:
        for directory, _, names in os.walk(Path(process.dir, "blobs")):
            for path in (Path(directory, name) for name in names if len(name) == 64):
                if content in path.read_bytes():
                    found[process.id] = path
    return found


@pytest.fixture
def word() -> bytes:
    """Makes the results of a test unlike those of the others."""
    return os.urandom(16)


@pytest.fixture
def repeat() -> Callable[[bytes], bytes]:
    size = SIZE
    return lambda word: word * (size // len(word))


@pytest.fixture
def lose(cluster: LocalCluster, client: Client, wait_until: Any) -> Iterator[Callable[[str], None]]:
    """Kills a host's agent and wipes its blobs. It comes back after the test."""
    lost: list[str] = []

    def kill(host: str) -> None:
        lost.append(host)
        cluster.kill(host)
        (process,) = (one for one in cluster.processes if one.id == host)
        shutil.rmtree(Path(process.dir, "blobs"))

    yield kill
    for host in lost:
        cluster.restart(host)
    wait_until(lambda: all(host.state == "up" for host in client.hosts()))


def test_a_result_stays_on_its_host_and_draws_the_next_task_there(cluster: LocalCluster, repeat: Any) -> None:
    for host in ("h1", "h2"):
        word = os.urandom(16)
        with cluster.client() as client, client.executor(durable=False, on_host=host) as executor:
            large = executor.submit(repeat, word)
            length = client.submit(len, large)
            assert (length.result(WAIT_S), length.host) == (SIZE, host)
        assert list(copies(cluster, word * 100)) == [host]
        assert large.result(WAIT_S) == repeat(word), "it is fetched now, although the client is closed"


def test_a_task_gets_arguments_whose_host_was_lost(client: Client, lose: Any, word: bytes) -> None:
    start = os.urandom(SIZE)
    with client.executor(durable=False) as executor:
        chain = [executor.submit(add, start, word)]
        for _ in range(2):
            chain.append(executor.submit(add, chain[-1], word))
    lose(chain[-1].host)
    assert client.submit(add, chain[-1], b"!").result(WAIT_S) == start + word * 3 + b"!"
    assert all(task.attempt > 1 for task in client.job(executor.job_id).tasks())


def test_a_client_gets_results_whose_host_was_lost(client: Client, lose: Any, repeat: Any, word: bytes) -> None:
    words = [bytes([number]) + word[1:] for number in range(4)]
    job = client.map(repeat, words, durable=False)
    tasks = list(job.as_completed(WAIT_S))
    lose(tasks[0].host)
    assert list(job.results(WAIT_S)) == list(map(repeat, words))
    assert len(list(job.as_completed(WAIT_S))) == len(words)


def test_a_result_that_cannot_be_computed_again_is_an_error(
    client: Client, lose: Any, repeat: Any, word: bytes
) -> None:
    def only_once(data: bytes) -> bytes:
        if os.environ["DEPALMA_ATTEMPT"] != "1":
            raise KeyError("the input is gone")
        return data

    with client.executor(durable=False) as executor:
        changing = executor.submit(only_once, os.urandom(SIZE))
    with client.executor(durable=False, lost_retries=0, on_host=changing.host) as executor:
        limited = executor.submit(repeat, word)
    lose(changing.host)
    with pytest.raises(KeyError, match="the input is gone"):
        changing.result(WAIT_S)
    with pytest.raises(JobLost, match="lost_retries"):
        limited.result(WAIT_S)
    with pytest.raises(JobCancelled, match=f"depends on task {limited.task_id}, whose result was lost"):
        client.submit(len, limited).result(WAIT_S)


@pytest.mark.parametrize("reader", ["client", "h1", "h2"])
def test_a_flipped_bit_never_reaches_a_reader(
    cluster: LocalCluster, client: Client, repeat: Any, word: bytes, reader: str
) -> None:
    with client.executor(durable=False, on_host="h1") as executor:
        future = executor.submit(repeat, word)
    with copies(cluster, word * 100)["h1"].open("r+b") as file:
        (byte,) = os.pread(file.fileno(), 1, SIZE // 2)
        os.pwrite(file.fileno(), bytes([byte ^ 1]), SIZE // 2)
    if reader != "client":
        future = client.executor(on_host=reader).submit(add, future, b"")
    assert future.result(WAIT_S) == repeat(word)


def test_a_new_leader_finds_the_results(cluster: LocalCluster, client: Client, repeat: Any, word: bytes) -> None:
    with client.executor(durable=False, on_host="h1") as executor:
        future = executor.submit(repeat, word)
    leader = cluster.leader()
    cluster.kill(leader)
    try:
        assert future.result(WAIT_S) == repeat(word)
        assert client.executor(on_host="h2").submit(len, future).result(WAIT_S) == SIZE
        assert [task.attempt for task in client.job(future.job_id).tasks()] == [1]
    finally:
        cluster.restart(leader)


def test_arrays_are_mapped_and_a_task_that_writes_to_one_changes_only_its_own(client: Client) -> None:
    import numpy

    def overwrite(array: Any) -> tuple[float, bool]:
        before = float(array.sum())
        array[:] = 0
        for line in Path("/proc/self/maps").read_text().splitlines():
            begin, end = (int(address, 16) for address in line.split()[0].split("-"))
            if begin <= array.ctypes.data < end:
                return before, "/blobs/" in line
        raise AssertionError("the array is nowhere")

    with client.executor(durable=False, max_workers=1) as executor:
        ones = executor.submit(numpy.ones, SIZE)
        assert list(executor.map(overwrite, [ones] * 2)) == [(SIZE, True)] * 2
        # What is bound into a function stays in its worker.
        bound = client.map(lambda _: overwrite(ones), range(2), max_running=1)
        assert list(bound.results()) == [(SIZE, True), (0, True)]
        assert next(executor.map(numpy.negative, [ones])).sum() == -SIZE
    assert ones.result().flags.writeable
    assert ones.result() is ones.result()
