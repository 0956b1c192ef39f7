"""A future may stand anywhere in a call: the task waits for it on the cluster, and gets its value."""

from __future__ import annotations

import asyncio
import copy
import re
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from operator import add, truediv
from pathlib import Path
from typing import Any

import pytest

from depalma import AsyncClient, Client, JobCancelled, JobFailed, JobTimeout, LocalCluster
from tests.support.rejections import rejected

WAIT_S = 60


class Gate:
    """Makes futures that are pending until the test opens it."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self.executor = client.executor(hold=True)
        self.submit = self.executor.submit

    def open(self) -> None:
        self._client.flush()
        self._client.release(self.executor.job_id)


@pytest.fixture
def gate(client: Client) -> Iterator[Gate]:
    made = Gate(client)
    yield made
    made.executor.shutdown(cancel_futures=True)


def test_a_future_may_stand_anywhere_in_any_kind_of_call(client: Client, gate: Gate) -> None:
    three = gate.submit(add, 1, 2)
    with client.executor() as executor:
        futures = [
            executor.submit(lambda: three + 4),
            executor.submit(add, three, 4),
            client.submit(add, three, 4),
            client.submit(lambda *, nested: nested["a"][0] + 4, nested={"a": [three]}),
            client.submit(partial(add, three), 4),
            client.submit(sum, client.put([three, 4])),
            client.submit("operator:add", three, 4),
        ]
        assert executor.submit(abs, -1).result(WAIT_S) == 1, "a call without futures does not wait"
        of_executor = executor.map(add, [three, three, 0], [1, 2, 3])
        in_items = client.map(abs, [-1, three, three, -2])
        in_function = client.map(partial(add, three), [1, three])
        waiting = client.job(futures[2].job_id).view()
        assert (waiting.state, waiting.reason) == ("blocked", f"waits for the result of task {three.task_id}")
        gate.open()
        assert [future.result(WAIT_S) for future in futures] == [7] * len(futures)
        assert list(of_executor) == [4, 5, 3]
        assert list(in_items.results(WAIT_S)) == [1, 3, 3, 2]
        assert list(in_function.results(WAIT_S)) == [4, 6]
    assert client.submit(add, three, three).result(WAIT_S) == 6, "a future that is done"


def test_a_chain_may_go_back_and_forth_between_executors_and_single_calls(client: Client, gate: Gate) -> None:
    with client.executor() as one, client.executor() as other:
        future = gate.submit(abs, 0)
        submits = [one.submit, other.submit] * 10 + [client.submit, one.submit] * 5 + [client.submit] * 30
        for submit in submits + [one.submit] * 30:
            future = submit(add, future, 1)
        gate.open()
        assert future.result(WAIT_S) == 90


def test_one_call_takes_more_results_than_fit_into_a_message(client: Client, gate: Gate) -> None:
    parts = [gate.submit(bytes, 3000 + 10 * number) for number in range(120)]
    joined = client.submit(b"".join, parts)
    gate.open()
    assert len(joined.result(WAIT_S)) == sum(3000 + 10 * number for number in range(120))


def test_a_failure_passes_down_with_its_first_cause(client: Client, gate: Gate) -> None:
    broken = gate.submit(truediv, 1, 0)
    endless = client.submit(time.sleep, 600)
    with client.executor() as executor:
        middle = client.submit(list, (endless, broken))
        last = executor.submit(len, middle)
        gate.open()
        assert type(last.exception(WAIT_S)) is ZeroDivisionError
    for future in (middle, client.submit(abs, last)):
        with pytest.raises(ZeroDivisionError, match=f"task {broken.task_id} on ") as raised:
            future.result(WAIT_S)
        assert isinstance(raised.value, JobFailed)
    assert f"depends on task {broken.task_id}, which failed" in client.job(middle.job_id).view().reason

    below = client.submit(abs, client.submit(abs, endless))
    endless.cancel()
    with pytest.raises(JobCancelled, match=f"depends on task {endless.task_id}, which was cancelled"):
        below.result(WAIT_S)
    with client.executor(timeout_s=0.1) as executor, pytest.raises(JobTimeout):
        client.submit(abs, executor.submit(time.sleep, 600)).result(WAIT_S)


def test_a_call_that_was_refused_fails_those_that_need_it(client: Client) -> None:
    with client.executor(after=10**9) as refusing, client.executor() as executor:
        refused = refusing.submit(abs, 1)
        for future in (executor.submit(abs, executor.submit(abs, refused)), client.submit(abs, refused)):
            with rejected("unknown_job"):
                future.result(WAIT_S)
        assert executor.submit(abs, -1).result(WAIT_S) == 1


def test_a_future_of_another_cluster_is_refused(cluster: LocalCluster, gate: Gate, fresh_cluster: Any) -> None:
    pending = gate.submit(abs, -1)
    with fresh_cluster(masters=1, agents=0).client() as stranger, pytest.raises(ValueError, match="another cluster"):
        stranger.submit(abs, pending)
    with cluster.client() as colleague:
        future = colleague.submit(add, pending, 1)
        gate.open()
        assert future.result(WAIT_S) == 2


def test_futures_of_the_async_client_are_arguments_too(cluster: LocalCluster, gate: Gate) -> None:
    async def work() -> None:
        async with AsyncClient(cluster.masters, token_file=cluster.token_file) as client:
            first = await client.submit(add, gate.submit(abs, -1), 2)
            second = await client.submit(add, first, 4)
            failing = await client.submit(abs, await client.submit(truediv, first, 0))
            job = await client.map(abs, [first, second])
            gate.open()
            assert await second == 7
            assert [value async for value in job.results()] == [3, 7]
            with pytest.raises(ZeroDivisionError):
                await failing

    asyncio.run(work())


_SCRIPT = """
import dataclasses, depalma, shapes

@dataclasses.dataclass
class Point:
    x: int

def is_point(value):
    return type(value) is Point

with depalma.Client() as client, client.executor(hold=True) as held:
    point, square = held.submit(Point, 1), held.submit(shapes.Square)
    early = [client.submit(is_point, point), client.submit(getattr, square, "corners")]
    client.release(held.job_id)
    print([future.result() for future in early])
    point.result(), square.result()
    print([client.submit(is_point, point).result(), client.submit(getattr, square, "corners").result()])
"""


def test_a_value_brings_its_classes_to_the_next_task(environment: dict[str, str], tmp_path: Path) -> None:
    (tmp_path / "shapes.py").write_text("class Square:\n    corners = 4\n")
    (tmp_path / "main.py").write_text(_SCRIPT)
    done = subprocess.run(
        [sys.executable, "main.py"],
        cwd=tmp_path,
        env=environment,
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert done.stdout == "[True, 4]\n[True, 4]\n", done.stderr


def test_the_program_of_the_manual(environment: dict[str, str]) -> None:
    page = (Path(__file__).parents[2] / "docs/python/futures.md").read_text()
    script = "\n".join(re.findall(r"```python\n(.*?)```", page, re.DOTALL))
    printed = subprocess.check_output([sys.executable, "-c", script], env=environment, text=True, timeout=120)
    assert printed.splitlines() == re.findall(r"print\(.*  # (.*)", script)


def test_a_user_gets_no_result_that_they_may_not_read(fresh_cluster: Callable[..., LocalCluster]) -> None:
    cluster = fresh_cluster(masters=1, agents=1, settings={"others": "list"})
    with cluster.client() as admin:
        tokens = [admin.post("/v1/users", {"name": name})["token"] for name in ("ann", "bob")]
    with Client(cluster.masters, token=tokens[0]) as ann, Client(cluster.masters, token=tokens[1]) as bob:
        private = ann.executor(durable=False).submit(bytes, 100_000)
        assert ann.submit(len, private).result(WAIT_S) == 100_000
        executor = bob.executor()
        executor.submit(abs, 1).result(WAIT_S)
        for submit in (bob.submit, executor.submit):
            with rejected("not_authorised"):
                submit(len, private).result(WAIT_S)


def test_a_pipeline_goes_on_without_its_client_and_its_leader(fresh_cluster: Callable[..., LocalCluster]) -> None:
    cluster = fresh_cluster(masters=3, agents=1, slots=1)
    with cluster.client() as laptop:
        held = laptop.executor(hold=True)
        future = held.submit(bytes, 100_000)
        for _ in range(20):
            future = laptop.submit(add, future, b"x")
        last = future.job_id
    with cluster.client() as client:
        leader = cluster.leader()
        client.release(held.job_id)
        cluster.kill(leader)
        assert list(client.job(last).results(WAIT_S)) == [bytes(100_000) + b"x" * 20]


@pytest.mark.parametrize(
    "collect",
    [set, frozenset, dict.fromkeys, Counter, lambda futures: {("label", future): 0 for future in futures}],
    ids=["set", "frozenset", "keys", "counter", "within keys"],
)
def test_futures_with_equal_values_never_merge_in_silence(client: Client, gate: Gate, collect: Any) -> None:
    two, also_two, three = (gate.submit(len, word) for word in ("ab", "cd", "efg"))
    equal = collect([two, also_two, three])
    merging = [client.submit(len, equal), client.submit(lambda: len(equal)), client.submit(len, collect([two, 2]))]
    distinct = client.submit(len, collect([two, three]))
    gate.open()
    assert distinct.result(WAIT_S) == 2
    merging.append(client.submit(len, equal))  # these futures are done
    merging.append(client.submit(len, collect([client.put(2), client.put(2)])))
    for future in merging:
        with pytest.raises(ValueError, match=r"equal values.*Pass a list"):
            future.result(WAIT_S)


def test_mistakes_with_futures_get_advice(client: Client) -> None:
    three = client.submit(add, 1, 2)
    with pytest.raises(TypeError, match=r"env: .*result\(\)"):
        client.command(["true"], env={"N": three})
    with pytest.raises(TypeError, match=r"env: .*result\(\)"):
        client.executor(env={"N": three})
    with pytest.raises(AttributeError, match=r"leave out `.result\(\)`"):
        client.submit(lambda: three.result()).result(WAIT_S)
    with pytest.raises(TypeError, match="Pass a list"):
        client.submit(len, {client.submit(list)}).result(WAIT_S)
    with pytest.raises(JobFailed, match=r"result\[0\] is a future.*return its result\(\)"):
        client.submit(lambda: [Client().submit(abs, 1)]).result(WAIT_S)


def test_a_copy_of_a_future_is_that_future(client: Client) -> None:
    three = client.submit(add, 1, 2)
    assert copy.copy(three) is three
    assert copy.deepcopy({"size": three})["size"] is three


def test_a_failure_keeps_the_notes_of_its_exception(client: Client) -> None:
    def fail() -> None:
        error = KeyError("x")
        error.add_note("On row 3")
        raise error

    error = client.submit(fail).exception(WAIT_S)
    assert isinstance(error, JobFailed)
    assert error.__notes__ == ["On row 3"]
