"""A future may stand anywhere in a call: the task waits for it on the cluster, and gets its value.

A job is a sequence of such futures.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import copy
import itertools
import re
import signal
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

from depalma import AsyncClient, Client, DepalmaError, JobCancelled, JobFailed, JobTimeout, LocalCluster, TaskFuture
from depalma.client.results.registry import ResultRegistry
from depalma.client.transfers import blobs
from depalma.model.protocols.results import ResultBatch
from tests.support.rejections import rejected
from tests.system.conftest import Ctl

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
    with cluster.client() as colleague:
        with fresh_cluster(masters=1, agents=0).client() as stranger:
            for foreign in (pending, colleague.job(colleague.map(abs, [1]).id)):
                with pytest.raises(ValueError, match="another cluster"):
                    stranger.submit(abs, foreign)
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
    points, squares = client.map(Point, [1, 2]), client.map(lambda _: shapes.Square(), [1])
    print([*client.map(is_point, points).results(), *client.map(getattr, squares, ["corners"]).results()])
    print(client.submit(lambda: [*map(is_point, points), squares[0].corners]).result())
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
    assert done.stdout == "[True, 4]\n" * 2 + "[True, True, 4]\n" * 2, done.stderr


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
        private = ann.executor().submit(bytes, 100_000)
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


# ---------------------------------------------------------------- a job is a sequence of futures


def test_a_job_is_a_sequence_of_futures_also_for_another_client(client: Client, cluster: LocalCluster) -> None:
    job = client.map(partial(truediv, 6), [1, 2, 0, 3], hold=True)
    assert (len(job), job[-1].task_id, job[0].done()) == (4, f"{job.id}.3", False)
    assert isinstance(job[0], TaskFuture)
    assert [job[1], job[2]] == job[1:3] == list(job)[1:3] == list(reversed(job))[2:0:-1]
    with pytest.raises(IndexError, match="has 4 tasks"):
        job[-5]
    assert job[1].cancel()
    client._core.cancellations.wait()
    job.release()
    assert set(concurrent.futures.as_completed(job, WAIT_S)) == set(job)
    assert (job[0].result(), job[1].cancelled(), job[3].host) == (6, True, job.tasks()[3].host)
    with cluster.client() as colleague:
        again = colleague.job(job.id)
        assert not concurrent.futures.wait(again, 0).not_done, "the futures of ended tasks are done at once"
        kinds = (type(None), JobCancelled, ZeroDivisionError, type(None))
        assert all(isinstance(future.exception(), kind) for future, kind in zip(again, kinds, strict=True))
        assert colleague.submit(sum, [again[0], again[3]]).result(WAIT_S) == 8
        assert isinstance(colleague.submit(sum, again[2:]).exception(WAIT_S), ZeroDivisionError)
        assert again != job
        assert len({again, job, job}) == 2


def test_a_job_or_one_of_its_tasks_may_stand_in_any_call(client: Client) -> None:
    job = client.map(abs, [-1, -2, -3], hold=True)
    with client.executor() as executor:
        futures = [
            client.submit(sum, job),
            client.submit(lambda: sum(job)),
            client.submit(lambda held: held["all"][0] + held["last"] + 2, {"all": job, "last": job[-1]}),
            executor.submit(sum, client.put(job)),
            client.submit("operator:add", job[2], job[2]),
            *client.map(lambda item: sum(job) * item, [1, 1]),
            client.map(lambda item: sum(job) + item - 1, job, reuse=True)[0],
        ]
        of_executor = executor.map(add, job, job)
        job.release()
        assert [future.result(WAIT_S) for future in futures] == [6] * len(futures)
        assert list(of_executor) == [2, 4, 6]
    assert client.submit(sorted, list(job.as_completed())).result(WAIT_S) == [1, 2, 3]
    assert client.submit(repr, client.map(abs, [])).result(WAIT_S) == "[]"


@pytest.fixture
def downloads(monkeypatch: pytest.MonkeyPatch) -> list[object]:
    """The jobs of which a small value has come to this process, and the sizes of the large ones."""
    seen: list[object] = []
    accept, download_whole = ResultRegistry.accept, blobs.download_whole

    def spy_on_stream(registry: ResultRegistry, batch: ResultBatch, **keywords: Any) -> None:
        seen.extend(batch.job for one in batch.results if one.result is not None and one.result.inline)
        accept(registry, batch, **keywords)

    def spy_on_blobs(payload: Any) -> Any:
        seen.append(f"{payload.size_bytes // 1000} kB")
        return download_whole(payload)

    monkeypatch.setattr(ResultRegistry, "accept", spy_on_stream)
    monkeypatch.setattr(blobs, "download_whole", spy_on_blobs)
    return seen


def test_a_chained_task_waits_only_for_its_source_and_no_value_comes_here(
    client: Client, gate: Gate, downloads: list[object]
) -> None:
    first = client.map(bytes, [gate.submit(abs, 5), 10, 100_000], hold=True)
    second = client.map(len, first)
    first.release()
    assert [future.result(WAIT_S) for future in second[1:]] == [10, 100_000]
    assert [task.state for task in first.tasks()] == ["blocked", "succeeded", "succeeded"]
    gate.open()
    assert second[0].result(WAIT_S) == 5
    first.wait(WAIT_S)
    assert set(downloads) - {gate.executor.job_id} == {second.id}

    assert not concurrent.futures.wait(first, WAIT_S).not_done
    assert "100 kB" not in downloads
    assert [len(future.result()) for future in first] == [5, 10, 100_000]
    assert {first.id, "100 kB"} <= set(downloads)


def test_the_values_of_a_chained_job_can_still_be_read_while_it_runs(client: Client, gate: Gate) -> None:
    first = client.map(abs, [-1, gate.submit(abs, -2)])
    second = client.map(str, first)
    assert second[0].result(WAIT_S) == "1"
    values = first.results(WAIT_S)
    assert next(values) == 1
    gate.open()
    assert list(values) == [2]


def test_a_map_takes_several_iterables(client: Client) -> None:
    powers = client.map(pow, [2, 3], iter([3, 2]))
    graph = client.graph()
    graph.map("sums", "operator:add", powers, itertools.repeat(1), strict=False)
    growing = client.map(add, powers, powers, open=True)
    growing.add([1], [2])
    growing.close()
    assert list(graph.submit()["sums"].results(WAIT_S)) == [9, 10]
    assert list(growing.results(WAIT_S)) == [16, 18, 3]
    assert list(client.map(fn=abs, items=[-1]).results(WAIT_S)) == [1]


def test_a_retry_gives_new_futures_and_brings_the_chain_back(client: Client, tmp_path: Path) -> None:
    first = client.map(Path.read_text, [tmp_path / "late"])
    second, failed = client.map(len, first), first[0]
    assert isinstance(second[0].exception(WAIT_S), FileNotFoundError)
    (tmp_path / "late").write_text("here")
    assert first.retry()
    assert first[0].result(WAIT_S) == "here"
    assert isinstance(failed.exception(), FileNotFoundError)
    assert client.job(second.id)[0].result(WAIT_S) == 4


def test_the_futures_of_commands_copies_and_removed_jobs(client: Client) -> None:
    for array, indices in (("5-6", [5, 6]), ("1,7", [0, 1])):
        command = client.command(["true"], array=array)
        for handle in (command, client.job(command.id)):
            assert [(future.index, future.result(WAIT_S)) for future in handle] == [(index, 0) for index in indices]
            for mistake in (partial(client.map, abs, handle), partial(client.submit, abs, handle[0])):
                with pytest.raises(TypeError, match="runs a command"):
                    mistake()
    job = client.map(abs, [-1, -2]).wait(WAIT_S)
    copy_of_task = client.submit_like(f"{job.id}.1")
    assert list(client.map(str, copy_of_task).results(WAIT_S)) == ["2"]
    client.remove_jobs(job)
    removed = client.job(job.id)
    assert len(removed) == 2
    with pytest.raises(DepalmaError, match="removed"):
        removed[0].result(WAIT_S)
    with pytest.raises(JobCancelled, match="removed"):
        client.submit(sum, removed).result(WAIT_S)


def test_a_job_is_still_one_job_where_it_was_before(client: Client) -> None:
    empty, waiting = client.map(abs, [], open=True), client.command(["true"], hold=True)
    assert (bool(empty), len(empty), list(empty)) == (True, 0, [])
    assert repr(empty) == f"<JobHandle {empty.id}>"
    for option in ("inputs", "arguments", "tags"):
        with pytest.raises(ValueError, match=f"{option}: <JobHandle"):
            client.command(["true"], **{option: empty})
    later = client.command(["true"], after=empty)
    for_each = client.command(["true"], each_file=f"job:{waiting.id}/*")
    with pytest.raises(DepalmaError, match="has yet to get its tasks"):
        len(for_each)
    empty.add([-1])
    assert (len(empty), empty[0].result(WAIT_S)) == (1, 1)
    assert client.cancel(empty, later, for_each, waiting)


def test_a_job_beyond_the_limit_is_refused_before_anything_is_pickled(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    job = client.map(abs, range(3))
    monkeypatch.setattr("depalma.client.submission.sources.MAX_SOURCES", 2)
    for too_much in (partial(client.map, abs, job), partial(client.submit, sum, job), partial(client.map, abs, job[:])):
        with rejected("too_large"):
            too_much()
    assert list(client.map(abs, job[:2]).results(WAIT_S)) == [0, 1]


def test_a_job_of_the_async_client_is_a_sequence_too(cluster: LocalCluster, downloads: list[object]) -> None:
    async def work() -> None:
        async with AsyncClient(cluster.masters, token_file=cluster.token_file) as client:
            first = await client.map(bytes, [10, 100_000, -1])
            second = await client.map(add, first, [b"x"] * 3)
            again = await client.job(second.id)
            assert (len(again), again[-1]) == (3, again[2])
            assert await (await client.submit(len, again[1])) == 100_001
            lengths = await client.map(len, again[:2])
            assert sorted([await one for one in asyncio.as_completed(lengths)]) == [11, 100_001]
            assert await (await client.submit(sum, lengths)) == 100_012
            assert "100 kB" not in downloads
            assert not (await asyncio.wait(first, timeout=WAIT_S))[1]
            small, large, error = await asyncio.gather(*first, return_exceptions=True)
            assert (len(small), len(large), isinstance(error, ValueError)) == (10, 100_000, True)

            held = await client.map(abs, [1], hold=True)
            held[0].cancel()
            assert (await held.wait(WAIT_S)).state == "cancelled"

    asyncio.run(work())


_KILLED = """
import os, depalma
client = depalma.Client()
executor = client.executor()
futures = [executor.submit(abs, -number) for number in range(3)]
[future.result() for future in futures]
print(executor.job_id, flush=True)
os.kill(os.getpid(), 9)
"""


def test_the_results_of_a_killed_program_can_be_read(
    client: Client,
    cluster: LocalCluster,
    ctl: Ctl,
    environment: dict[str, str],
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    killed = subprocess.run([sys.executable, "-c", _KILLED], env=environment, capture_output=True, check=False)
    assert killed.returncode == -signal.SIGKILL, killed.stderr
    job = client.job(int(killed.stdout))
    assert list(job.results(WAIT_S)) == [future.result(0) for future in job] == [0, 1, 2]
    assert sorted(task.index for task in job.as_completed(WAIT_S)) == [0, 1, 2]
    assert client.submit(sum, job).result(WAIT_S) == 3
    assert ctl("result", str(job.id)).stdout == "0\n1\n2\n"

    async def read() -> tuple[list[int], int]:
        async with AsyncClient(cluster.masters, token_file=cluster.token_file) as other:
            handle = await other.job(job.id)
            return [value async for value in handle.results()], len([task async for task in handle.as_completed()])

    assert asyncio.run(asyncio.wait_for(read(), WAIT_S)) == ([0, 1, 2], 3)
    with pytest.raises(TimeoutError, match=rf"open to more until client.job\({job.id}\).close"):
        job.wait(0)
    monkeypatch.setattr("depalma.client.jobs.calls.SLICE_S", 0)
    with pytest.raises(TimeoutError):
        job.wait(1)
    assert capsys.readouterr().err.count(f"waiting for job {job.id}: its tasks have ended") == 1
    assert f"depalmactl close {job.id}" in ctl("wait", str(job.id), "--timeout", "0.2s", code=124).stderr
    job.close()
    assert job.wait(WAIT_S).state == "succeeded"


def test_only_the_handle_that_has_opened_a_job_waits_for_more(client: Client) -> None:
    job = client.map(abs, [-1], open=True)
    values, of_other = job.results(WAIT_S), client.job(job.id).as_completed(WAIT_S)
    assert (next(values), next(of_other).index) == (1, 0)
    job.add([-2])
    assert next(values) == 2
    assert list(of_other) == []
    job.close()
    assert list(values) == []


_LEAVING = """
import os, depalma
job = depalma.Client().map(abs, [1], hold=True)
future = job[0]
if os.fork() == 0:
    try:
        future.result(30)
    except depalma.DepalmaError as error:
        print("forked" in str(error), job[0] is future, flush=True)
    os._exit(0)
os.wait()
print(job.id)
"""


def test_a_program_does_not_wait_for_the_futures_of_a_map(client: Client, environment: dict[str, str]) -> None:
    printed = subprocess.check_output([sys.executable, "-c", _LEAVING], env=environment, text=True, timeout=WAIT_S)
    assert printed.split()[:2] == ["True", "False"]
    assert client.job(int(printed.split()[2])).cancel()


def test_a_chained_map_goes_with_setup_reuse_and_run_here(client: Client) -> None:
    class Scaled:
        def setup(self) -> None:
            self.factor = 10

        def __call__(self, one: int, other: int) -> int:
            return self.factor * one + other

    first = client.map(abs, [-1, -2])
    scaled, plain = client.map(Scaled(), first, first), client.map(add, first, first)
    assert list(scaled.results(WAIT_S)) == [11, 22]
    assert (plain[1].result(WAIT_S), plain[1].run_here()) == (4, 4)
    for items, reused in (([1, 2], 0), ([2, 3], 1)):
        job = client.map(oct, client.map(abs, items), reuse=True)
        assert list(job.results(WAIT_S)) == [oct(item) for item in items]
        assert job.wait(WAIT_S).view().tasks.reused == reused


def test_arrays_are_mapped_and_a_task_that_writes_to_one_changes_only_its_own(client: Client) -> None:
    import numpy

    size = 2 << 20

    def overwrite(array: Any) -> tuple[float, bool]:
        before = float(array.sum())
        array[:] = 0
        for line in Path("/proc/self/maps").read_text().splitlines():
            begin, end = (int(address, 16) for address in line.split()[0].split("-"))
            if begin <= array.ctypes.data < end:
                return before, "/blobs/" in line
        raise AssertionError("the array is nowhere")

    with client.executor(max_workers=1) as executor:
        ones = executor.submit(numpy.ones, size)
        assert list(executor.map(overwrite, [ones] * 2)) == [(size, True)] * 2
        # What is bound into a function stays in its worker.
        bound = client.map(lambda _: overwrite(ones), range(2), max_running=1)
        assert list(bound.results()) == [(size, True), (0, True)]
        assert next(executor.map(numpy.negative, [ones])).sum() == -size
    assert ones.result().flags.writeable
    assert ones.result() is ones.result()


def test_a_large_argument_is_downloaded_also_after_its_client_has_closed(cluster: LocalCluster) -> None:
    with cluster.client() as client, client.executor() as executor:
        large = executor.submit(bytes, 2 << 20)
        assert executor.submit(len, large).result(WAIT_S) == 2 << 20
    assert large.result(WAIT_S) == bytes(2 << 20)
