"""A model is loaded once. A file lock stands for the memory of a GPU: a second process on that card fails."""

from __future__ import annotations

import fcntl
import itertools
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from depalma import Client, JobFailed, JobTimeout, LocalCluster
from depalma.master.state.kept_workers import IDLE_S
from tests.system.conftest import START_S, STEADY


@pytest.fixture(scope="module")
def cluster(start_cluster: Callable[..., LocalCluster]) -> Iterator[LocalCluster]:
    with start_cluster(masters=3, agents=1, slots=4, settings=STEADY, start_s=START_S) as made:
        with made.client() as client:
            client.set_host(client.hosts()[0].name, gpus=2)
        yield made


@pytest.fixture
def load(tmp_path: Path) -> Callable[[], None]:
    def load() -> None:
        card = os.open(tmp_path / f"card{os.environ['DEPALMA_GPUS']}", os.O_CREAT | os.O_RDWR)
        with open(tmp_path / "loads", "a") as file:
            print(os.getpid(), file=file)
        fcntl.flock(card, fcntl.LOCK_EX | fcntl.LOCK_NB)

    return load


def loads(directory: Path) -> list[int]:
    return [int(line) for line in (directory / "loads").read_text().split()]


def is_alive(pid: int) -> bool:
    return os.path.exists(f"/proc/{pid}")


def taken(client: Client) -> dict[str, Any]:
    return client.hosts()[0].taken


def test_a_thousand_calls_load_twice_although_the_leader_dies(cluster, client, load, tmp_path, wait_until):
    def call(item: int) -> int:
        while item == 500 and not (tmp_path / "killed").exists():
            time.sleep(0.01)
        with open(tmp_path / "calls", "a") as file:
            print(item, file=file)
        return item

    with client.executor(gpus=1, initializer=load) as executor:
        results = executor.map(call, range(1000))
        first = list(itertools.islice(results, 100))
        leader = cluster.leader()
        cluster.kill(leader)
        (tmp_path / "killed").touch()
        assert first + list(results) == list(range(1000))
        assert [[holder.job for holder in gpu.holders] for gpu in client.gpus()] == [[executor.job_id]] * 2
    assert len(loads(tmp_path)) == 2
    assert sorted(map(int, (tmp_path / "calls").read_text().split())) == list(range(1000))
    wait_until(lambda: not taken(client), timeout_s=IDLE_S / 2)
    assert not any(map(is_alive, loads(tmp_path)))
    cluster.restart(leader)


def test_a_map_sets_up_again_after_its_worker_and_its_agent_are_killed(cluster, client, load, tmp_path, wait_until):
    class Model:
        def setup(self) -> None:
            load()
            self.factor = 2

        def __call__(self, item: int) -> int:
            if item in (20, 40) and not (tmp_path / str(item)).exists():
                (tmp_path / str(item)).touch()
                signal.pause()
            return self.factor * item

    job = client.map(Model(), range(60), gpus=2, retries=1)
    wait_until((tmp_path / "20").exists)
    os.kill(loads(tmp_path)[0], signal.SIGKILL)
    wait_until((tmp_path / "40").exists)
    host = client.hosts()[0].name
    cluster.kill(host)
    cluster.restart(host)
    assert list(job.results()) == list(range(0, 120, 2))
    assert len(loads(tmp_path)) == 3


def test_another_user_gets_a_card_of_a_busy_pool_and_the_owner_gets_all(client, load, tmp_path, wait_until):
    host = client.hosts()[0].name
    with client.executor(gpus=1, initializer=load, user="ann") as executor:
        futures = [executor.submit(time.sleep, 0.1) for _ in range(3000)]
        futures[5].result()
        other = client.map(lambda _: load(), [0], gpus=1, user="bob")
        assert list(other.results()) == [None]
        assert not futures[-1].done()
        assert sum(map(is_alive, loads(tmp_path)[:2])) == 1
        wait_until(lambda: len(loads(tmp_path)) == 4)

        client.set_owner(host, suspend_s=0)
        client.pause_host(host)
        wait_until(lambda: not taken(client), timeout_s=IDLE_S / 2)
        assert not any(map(is_alive, loads(tmp_path)))
        client.unpause_host(host)
        wait_until(lambda: len(loads(tmp_path)) == 6)
        assert not any(future.exception() for future in futures if future.done())
        executor.shutdown(cancel_futures=True)


def test_state_and_memory_limit_last_from_job_to_job(client):
    def grow(megabytes: int) -> int:
        hoard = vars(os).setdefault("hoard", [])
        hoard.append(b"x" * (megabytes << 20))
        if sum(map(len, hoard)) > 200 << 20:
            signal.pause()  # Without control groups, the limit is only looked at now and then.
        return len(hoard)

    def run(megabytes: int) -> int:
        return next(iter(client.map(grow, [megabytes], memory="200M").results()))

    assert [run(1), run(120)] == [1, 2]
    assert taken(client)["memory_bytes"] == 200 << 20
    with pytest.raises(JobFailed, match="memory") as failure:
        run(120)
    assert failure.value.code == "memory_limit"
    assert run(1) == 1


def test_the_manual_prints_what_it_says(environment, tmp_path):
    page = (Path(__file__).parents[2] / "docs/python/models.md").read_text()
    script = tmp_path / "page.py"
    script.write_text("".join(re.findall(r"(?s)```python\n(.*?)```", page)))
    printed = subprocess.check_output([sys.executable, script], env=environment, text=True, timeout=120)
    assert printed.splitlines() == re.findall(r"print.*  # (.*)", page)


def test_a_sandboxed_worker_is_replaced_after_a_time_limit(cluster, client):
    with (
        Client(cluster.masters, token=client.add_user("eve").token) as eve,
        eve.executor(gpus=2, memory="200M", initializer=int) as executor,
    ):
        first = executor.submit(os.getpid).result()
        assert executor.submit(os.getpid).result() == first
        assert isinstance(executor.with_options(timeout_s=0.3).submit(signal.pause).exception(), JobTimeout)
        assert executor.submit(os.getpid).result() != first
