"""What the calls of an executor keep from each other, and what its nested calls leave behind."""

from __future__ import annotations

import os
import time
from typing import Any

import numpy as np
import pytest

from depalma import Client, DepalmaError
from tests.system.one_master import small_cluster  # noqa: F401

SCRIPT = """
import os
model, calls, log = None, 0, []

def set_up(given, folder):
    global model
    model = given
    log.append("set up")
    os.chdir(folder)
    count()

def count():
    global calls
    calls += 1

def use(_):
    count()
    return os.getpid(), calls, model, log, os.getcwd()
"""


def script(source: str) -> dict[str, Any]:
    namespace: dict[str, Any] = {"__name__": "__main__"}
    exec(source, namespace)
    return namespace


def test_an_initializer_runs_once_in_each_worker_of_its_executor(client: Client) -> None:
    main = script(SCRIPT)
    for model in ("one", "another"):
        with client.executor(initializer=main["set_up"], initargs=(client.put(model), "/")) as executor:
            found = list(executor.map(main["use"], range(6)))
            found.append(executor.with_options(name="other").submit(lambda use: use(0), main["use"]).result(60))
        assert [each[2:] for each in found] == [(model, ["set up"], "/")] * 7
        assert len({each[:2] for each in found}) == 7
        assert min(each[1] for each in found) == 2
    assert client.submit(main["use"], 0).result(60)[1:4] == (1, None, [])


def test_calls_fail_with_what_their_initializer_raises(client: Client) -> None:
    with client.executor(initializer=int, initargs=("x",)) as executor:
        for _ in range(3):
            with pytest.raises(ValueError, match="invalid literal"):
                executor.submit(abs, 1).result(60)


def test_max_tasks_per_child_is_kept(client: Client) -> None:
    with client.executor(max_tasks_per_child=1) as executor:
        assert len(set(executor.map(lambda _: os.getpid(), range(5)))) == 5


def test_no_call_sees_what_another_wrote_into_a_large_closure(client: Client) -> None:
    large = np.zeros(300_000)

    def writes(_: int) -> float:
        large[200_000] += 1
        return float(large[200_000])

    assert list(client.map(writes, range(6)).results()) == [1] * 6


def test_a_large_closure_that_is_only_read_stays_loaded(client: Client) -> None:
    class Stamp:
        def __reduce__(self) -> Any:
            return time.monotonic_ns, ()

    large, loaded_at = np.zeros(300_000), Stamp()
    found = set(client.map(lambda _: (os.getpid(), loaded_at, large.sum()), range(8)).results())
    assert len(found) == len({pid for pid, _, _ in found})


def test_no_call_sees_what_another_added_to_a_class_of_the_script(client: Client) -> None:
    counter = script("class C:\n def count(self, _):\n  C.n = getattr(C, 'n', 0) + 1\n  return C.n")["C"]()
    with client.executor() as executor:
        for function in (lambda _: counter.count(0), counter.count, lambda _: counter.count(1)):
            assert list(executor.map(function, range(4))) == [1] * 4


def test_an_executor_sees_a_cell_that_was_run_again(client: Client) -> None:
    main = script("def inner(): return 1\nclass C:\n def m(self): return [inner() for _ in 'a']\nf = lambda: C().m()")
    with client.executor() as executor:
        assert executor.submit(main["f"]).result(60) == [1]
        exec("def inner(): return 2", main)
        assert executor.submit(main["f"]).result(60) == [2]


def test_a_cancelled_task_takes_the_calls_of_its_executor_along(client: Client, wait_until: Any) -> None:
    def parent() -> None:
        with Client() as own, own.executor(name="calls", grace_s=0.1) as executor:
            own.command(["true"], name="successor", hold=True)
            executor.submit(time.sleep, 600).result()

    future = client.submit(parent)
    wait_until(lambda: [job for job in client.jobs(name="calls") if job.state == "running"])
    future.cancel()
    assert client.job(client.jobs(name="calls")[0].id).wait(30).state == "cancelled"
    (successor,) = client.jobs(name="successor")
    assert successor.state != "cancelled"
    client.cancel(successor.id)


@pytest.mark.parametrize("how", ["executor", "wait"])
def test_a_task_that_waits_for_what_it_holds_is_told(client: Client, how: str) -> None:
    def parent() -> None:
        with Client() as own, own.executor(resources={"licence": 1}) as executor:
            if how == "wait":
                own.command(["true"], resources={"licence": 1}).wait()
            executor.submit(abs, 1).result()

    client.set_host(client.hosts()[0].name, resources={"licence": 1})
    executor = client.executor(resources={"licence": 1})
    try:
        with pytest.raises(DepalmaError, match=r"deadlock: .*1 licence.* task \d+\.0"):
            executor.submit(parent).result(30)
    finally:
        executor.shutdown(cancel_futures=True)
