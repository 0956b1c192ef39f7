"""With `durable=False`, calls go from the client to the same workers as other calls, and their values stay there."""

from __future__ import annotations

import gc
import mmap
import os
import sys
import threading
import time
from concurrent.futures.process import BrokenProcessPool
from operator import add, mul, truediv
from pathlib import Path

import pytest

from depalma import Client, Executor, JobCancelled, JobTimeout, LocalCluster
from tests.support.direct_calls import held_values, is_alive
from tests.system.one_master import cluster_of_two_hosts  # noqa: F401

WAIT_S = 60
LARGE = 300_000


@pytest.fixture
def executor(client: Client):
    made = client.executor(durable=False, in_scratch=True)
    yield made
    made.shutdown(cancel_futures=True)


def test_calls_are_no_tasks_and_their_job_counts_them(client: Client) -> None:
    with client.executor(durable=False) as executor:
        chain = executor.submit(add, 0, 1)
        for _ in range(299):
            chain = executor.submit(add, chain, 1)
        failed = executor.submit(truediv, chain, 0)
        assert list(executor.map(abs, range(-300, 0))) == list(range(300, 0, -1))
        assert chain.result() == 300
        assert isinstance(executor.submit(str, failed).exception(), ZeroDivisionError)
    view = client.job(executor.job_id).wait(WAIT_S).view()
    assert view.tasks.total < 100
    assert (view.calls.succeeded, view.calls.failed) == (600, 2)
    assert "ZeroDivisionError" in view.calls.last_failures[-1]


def test_a_large_value_stays_in_memory_until_its_last_future_goes(executor: Executor, cluster, wait_until) -> None:
    parts = [executor.submit(mul, bytes([number]), LARGE) for number in range(8)]
    assert executor.submit(lambda parts: sum(map(sum, parts)), parts).result(WAIT_S) == 28 * LARGE
    in_memory, in_files = held_values(cluster)
    assert (in_memory >= 8, in_files) == (True, 0)
    assert parts[3].result() == b"\3" * LARGE
    del parts
    gc.collect()
    wait_until(lambda: held_values(cluster), lambda held: held == (0, 0))


@pytest.mark.parametrize("options", [{"memory": "500M"}, {"isolate": True}])
def test_a_value_that_may_not_stay_in_memory_goes_to_a_file(client: Client, cluster, wait_until, options) -> None:
    with client.executor(durable=False, **options) as executor:
        value = executor.submit(mul, b"x", LARGE)
        assert executor.submit(len, value).result(WAIT_S) == LARGE
        assert held_values(cluster)[1] == 1
    assert value.result() == b"x" * LARGE
    del value
    wait_until(lambda: held_values(cluster), lambda held: held == (0, 0))


def test_a_call_takes_more_large_values_than_one_message_passes(executor: Executor) -> None:
    parts = [executor.submit(mul, b"x", 70_000 + number) for number in range(300)]
    small = [executor.submit(mul, b"y", 60_000) for _ in range(3)]
    lengths = executor.submit(lambda *parts: list(map(len, parts)), *parts, *small)
    assert lengths.result(WAIT_S) == [*range(70_000, 70_300), *[60_000] * 3]


def test_no_call_sees_what_another_does_to_their_common_argument(executor: Executor) -> None:
    def spoil(data: bytearray) -> int:
        data[0] += 1
        return data[0]

    for common in (executor.submit(bytearray, LARGE), bytearray(2_000_000)):
        assert {future.result(WAIT_S) for future in [executor.submit(spoil, common) for _ in range(12)]} == {1}


def test_a_durable_future_is_an_argument_but_not_the_other_way_round(executor: Executor, client: Client) -> None:
    length = executor.submit(len, client.submit(mul, b"x", LARGE))
    assert length.result(WAIT_S) == LARGE
    assert isinstance(executor.submit(str, client.submit(truediv, 1, 0)).exception(WAIT_S), ZeroDivisionError)
    with pytest.raises(ValueError, match="cannot be an argument of a durable call"):
        client.submit(str, length)


def test_an_option_that_needs_tasks_is_refused(client: Client) -> None:
    with client.executor(durable=False, outputs=["out"]) as executor, pytest.raises(ValueError, match=r"^outputs: "):
        executor.submit(abs, 1)


def test_output_comes_whole_and_before_the_result(executor: Executor, capfd) -> None:
    for size in (5, 200_000, 7):
        executor.submit(lambda size=size: (sys.stdout.write("o" * size + "\n"), sys.stderr.write("e\n"))).result(WAIT_S)
        assert tuple(capfd.readouterr()) == ("o" * size + "\n", "e\n")
    executor.shutdown()
    assert tuple(capfd.readouterr()) == ("", "")


def test_each_call_has_its_own_copy_of_the_inputs(client: Client, tmp_path: Path, monkeypatch) -> None:
    def use() -> tuple[list[str], str]:
        found = sorted(os.listdir()), Path("given").read_text()
        Path("given").write_text("spoilt")
        Path("left").touch()
        return found

    monkeypatch.chdir(tmp_path)
    Path("given").write_text("text")
    with client.executor(1, durable=False, inputs=["given"]) as executor:
        assert [executor.submit(use).result(WAIT_S) for _ in range(3)] == [(["given"], "text")] * 3


def test_a_call_that_kills_its_worker_fails_alone(executor: Executor) -> None:
    futures = [executor.submit(os._exit if number == 20 else abs, number) for number in range(40)]
    assert isinstance(futures.pop(20).exception(WAIT_S), BrokenProcessPool)
    assert [future.result(WAIT_S) for future in futures] == [*range(20), *range(21, 40)]


def test_limits_and_retries_are_those_of_each_call(client: Client, tmp_path: Path) -> None:
    def fail_once() -> str:
        (tmp_path / "tries").open("a").write("x")
        return 1 / (len((tmp_path / "tries").read_text()) - 1)

    with client.executor(1, durable=False, timeout_s=1, retries=1, timeout_retries=0) as executor:
        assert list(executor.map(time.sleep, [0.2] * 7)) == [None] * 7
        assert isinstance(executor.submit(time.sleep, 600).exception(WAIT_S), JobTimeout)
        assert executor.submit(fail_once).result(WAIT_S) == 1
    with client.executor(1, durable=False, max_tasks_per_child=2) as executor:
        pids = [executor.submit(os.getpid).result(WAIT_S) for _ in range(5)]
    assert [pids.count(pid) for pid in pids] == [2, 2, 2, 2, 1]


def test_a_cancelled_call_is_stopped(executor: Executor, client: Client, tmp_path: Path, wait_until) -> None:
    def start_endless(name: str):
        future = executor.submit(lambda: ((tmp_path / name).write_text(str(os.getpid())), time.sleep(600)))
        return future, int(wait_until(lambda: (tmp_path / name).exists() and (tmp_path / name).read_text()))

    future, pid = start_endless("first")
    dependent = executor.submit(str, future)
    assert future.cancel()
    assert isinstance(dependent.exception(WAIT_S), JobCancelled)
    wait_until(lambda: not is_alive(pid))
    future, pid = start_endless("second")
    client.cancel(future.job_id)
    assert isinstance(future.exception(WAIT_S), JobCancelled)
    assert not is_alive(pid)


def test_pilots_give_way_to_a_more_urgent_job_and_keep_their_workers(executor: Executor, client: Client) -> None:
    futures = [executor.submit(lambda: time.sleep(0.02) or os.getpid()) for _ in range(4000)]
    before = {future.result(WAIT_S) for future in futures[:100]}
    assert client.command(["true"], priority=1).wait(WAIT_S).state == "succeeded"
    waiting = [future for future in futures if not future.done()]
    assert len(waiting) > 2000
    assert before & {future.result(WAIT_S) for future in waiting[:100]}


def test_values_can_be_read_after_their_client_is_closed(cluster: LocalCluster, wait_until) -> None:
    before = set(threading.enumerate())
    with cluster.client() as client, client.executor(durable=False) as executor:
        used = executor.submit(mul, b"x", LARGE)
        last = executor.submit(add, used, b"y")
    assert (used.result(), last.result()) == (b"x" * LARGE, b"x" * LARGE + b"y")
    del used, last
    wait_until(lambda: held_values(cluster), lambda held: held == (0, 0))
    wait_until(lambda: before.issuperset(threading.enumerate()))


def test_a_chain_forgets_the_arguments_of_its_early_calls(executor: Executor, monkeypatch, wait_until) -> None:
    monkeypatch.setattr("depalma.client.direct.plan.HISTORY_BYTES", 100_000)
    state = executor.submit(bytes, LARGE)
    for number in range(100):
        state = executor.submit(lambda state, batch: state[1:] + batch[:1], state, bytes([number]) * 50_000)
    assert state.result(WAIT_S)[-100:] == bytes(range(100))

    def kept_calls() -> int:
        call, count = state._direct.value, 0
        while call.sources:
            call, count = call.sources[0], count + 1
        return count

    wait_until(kept_calls, lambda count: count < 20)


def test_a_program_without_memory_for_a_value_keeps_it_on_its_host(executor: Executor, monkeypatch) -> None:
    value = executor.submit(os.urandom, LARGE)
    start = executor.submit(lambda value: value[:8], value).result(WAIT_S)
    with monkeypatch.context() as patch, pytest.raises(MemoryError):  # noqa: PT012
        patch.setattr("depalma.client.direct.links.new_buffer", lambda _: mmap.mmap(-1, 1 << 62))
        value.result()
    assert value.result()[:8] == start


def test_more_large_values_than_open_files_fail_their_call_clearly(client: Client) -> None:
    with client.executor(1, durable=False, max_files=64) as executor:
        parts = [executor.submit(bytes, 70_000) for _ in range(70)]
        assert "max_files" in str(executor.submit(len, parts).exception(WAIT_S))
        assert executor.submit(len, parts[:9]).result(WAIT_S) == 9


@pytest.mark.parametrize("options", [{}, {"memory": "500M"}], ids=["in memory", "in files"])
def test_values_pass_between_the_sandboxes_of_a_user(client: Client, cluster: LocalCluster, options) -> None:
    with Client(cluster.masters, token=client.add_user(f"ann{len(options)}").token) as ann:
        here, there = (ann.executor(durable=False, on_host=host.name, **options) for host in client.hosts())
        value = here.submit(add, b"x" * 2_000_000, b"y")
        assert [each.submit(len, value).result(WAIT_S) for each in (here, there)] == [2_000_001] * 2
        assert value.result()[-2:] == b"xy"
        with client.executor(durable=False) as other, pytest.raises(ValueError, match="another client"):
            other.submit(len, value)


def test_a_worker_keeps_its_gpu_from_pilot_to_pilot(client: Client, wait_until) -> None:
    client.set_host(client.hosts()[0].name, gpus=1)
    with client.executor(durable=False, gpus=1, initializer=int) as executor:
        first = executor.submit(os.getpid)
        pid = first.result(WAIT_S)
        wait_until(lambda: client.job(first.job_id).view().tasks.succeeded)
        later = executor.submit(lambda: (os.getpid(), os.environ["DEPALMA_GPUS"]))
        assert (later.result(WAIT_S), later.task_id != first.task_id) == ((pid, "0"), True)
