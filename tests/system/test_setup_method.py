"""An object with `setup` is set up once in each worker, by whichever call it arrives, and is never a stale one."""

from __future__ import annotations

import asyncio
import os
import socketserver
import subprocess
import sys
import threading
import weakref
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from depalma import AsyncClient, Client, LocalCluster
from tests.system.calm import CALM, START_S
from tests.system.test_executor_state import script

MODEL = """
import os
unit = 1
class Model:
    def __init__(self, factor, ballast=None):
        self.factor, self.ballast, self.load = factor, ballast, None
    def setup(self):
        self.load, self.weight = os.urandom(8).hex(), self.factor * unit
    def __call__(self, item=0, more=0):
        return self.load, self.weight * item + more
    def times(self, item):
        return self.load, self.weight * item
    def plus(self, item):
        return self.load, self.weight + item
"""


@pytest.fixture(scope="module")
def cluster(start_cluster: Callable[..., LocalCluster]) -> Iterator[LocalCluster]:
    """With one slot, each client or executor has one worker for an object."""
    made = start_cluster(masters=1, agents=1, slots=1, settings=CALM, start_s=START_S)
    with made.client() as client:
        client.set_host("h1", gpus=1)
    yield made
    assert made.stop() == []


@pytest.fixture(params=["client", "executor", "initializer"])
def runner(request: pytest.FixtureRequest, client: Client) -> Iterator[Any]:
    with client.executor(initializer=int if request.param == "initializer" else None) as executor:
        yield client if request.param == "client" else executor


def values_of_one_load(found: list[tuple[str, int]]) -> list[int]:
    loads, values = zip(*found, strict=True)
    assert len(set(loads)) == 1
    return list(values)


# The larger ones become attachments, one of them only when it is sent again.
@pytest.mark.parametrize("count", [0, 30_000, 400_000])
def test_maps_and_single_calls_share_one_load(client: Client, count: int) -> None:
    model = script(MODEL)["Model"](2, list(range(count)))
    found = [one for function in (model, model.times, model) for one in client.map(function, [3]).results()]
    for function in (model.times, model.plus, partial(model, more=1), partial(model.plus)):
        found.append(client.submit(function, 5).result(60))
    assert values_of_one_load(found) == [6, 6, 6, 10, 7, 11, 7]


@pytest.mark.parametrize("options", [{}, {"initializer": int}, {"gpus": 1}, {"reuse": True}], ids=str)
def test_the_calls_of_an_executor_share_one_load(client: Client, options: dict[str, Any]) -> None:
    model = script(MODEL)["Model"](2)
    with client.executor(in_scratch=True, **options) as executor:
        found = [executor.submit(model.times, 1).result(60), *executor.map(model, [2], [1])]
        assert executor.submit(abs, -1).result(60) == 1
        found += executor.map(partial(model.plus), iter([1, 2]))
    assert values_of_one_load(found) == [2, 5, 3, 4]


def test_the_calls_of_an_async_client_share_one_load(cluster: LocalCluster) -> None:
    async def calls(model: Any) -> list[tuple[str, int]]:
        async with AsyncClient(cluster.masters, token=Path(cluster.token_file).read_text().strip()) as client:
            job = await client.map(model, [1])
            return [*[one async for one in job.results()], await (await client.submit(model.plus, 1))]

    assert values_of_one_load(asyncio.run(calls(script(MODEL)["Model"](2)))) == [2, 3]


@pytest.mark.parametrize("options", [{"gpus": 1}, {"memory": "300M"}], ids=str)
def test_a_kept_worker_stays_for_the_next_map(client: Client, options: dict[str, Any]) -> None:
    model = script(MODEL)["Model"](2)
    found = [one for function in (model, model.plus, model) for one in client.map(function, [3], **options).results()]
    assert values_of_one_load(found) == [6, 5, 6]


def test_the_worker_of_one_model_has_ended_when_the_next_one_gets_its_card(client: Client) -> None:
    class Model:
        def __init__(self, earlier: int) -> None:
            self.earlier = earlier

        def setup(self) -> None:
            assert not os.path.exists(f"/proc/{self.earlier}")

        def __call__(self, item: int) -> int:
            return os.getpid()

    (first,) = client.map(Model(0), [0], gpus=1).results()
    assert list(client.map(Model(first), [0], gpus=1).results()) != [first]


def test_a_change_of_the_object_or_of_its_globals_sets_it_up_anew(runner: Any) -> None:
    main = script(MODEL)
    model = main["Model"](2)
    found = [runner.submit(model.times, 1).result(60), runner.submit(main["Model"](2), 1).result(60)]
    assert values_of_one_load(found) == [2, 2]
    model.factor = 3
    assert runner.submit(model.times, 1).result(60)[1] == 3
    main["unit"] = 10
    assert runner.submit(model.times, 1).result(60)[1] == 30
    assert runner.submit(main["Model"](4).times, 1).result(60)[1] == 40


def test_two_objects_of_a_client_do_not_displace_each_other(client: Client) -> None:
    models = [script(MODEL)["Model"](factor) for factor in (1, 2)]
    assert len({client.submit(model).result(60) for model in models * 3}) == 2


@pytest.mark.parametrize("reuse", [False, True])
def test_objects_with_other_futures_are_other_objects(client: Client, reuse: bool) -> None:
    model = script(MODEL)["Model"]
    factors = [client.submit(int, text) for text in "78"]
    with client.executor(reuse=reuse, in_scratch=True) as executor:
        assert [executor.submit(model(factor).times, 1).result(60)[1] for factor in factors] == [7, 8]
    jobs = [client.map(model(factor), [1, 2], reuse=reuse) for factor in factors]
    assert [[value for _, value in job.results()] for job in jobs] == [[7, 14], [8, 16]]


def test_an_executors_worker_frees_an_object_and_its_files_before_the_next_setup(client: Client, tmp_path) -> None:
    class Model:
        def __init__(self, name: str) -> None:
            self.name = name

        def setup(self) -> None:
            assert vars(os).get("last_model", lambda: None)() is None
            vars(os)["last_model"], self.itself = weakref.ref(self), self
            os.mkdir("model")
            Path("model", self.name).touch()
            self.log = open(tmp_path / "log", "a")  # noqa: SIM115

        def files(self) -> list[str]:
            self.log.write(self.name)
            return sorted(map(str, Path().rglob("*")))

    with client.executor(initializer=Path("rules").touch, in_scratch=True) as executor:
        for name in "aabba":
            assert executor.submit(Model(name).files).result(60) == ["model", f"model/{name}", "rules"]
    assert (tmp_path / "log").read_text() == "aabba"


def test_a_setup_that_fails_is_tried_again_by_the_next_call(runner: Any, tmp_path: Path) -> None:
    class Model:
        def setup(self) -> None:
            self.text = (tmp_path / "weights").read_text()

        def read(self) -> str:
            return self.text

    with pytest.raises(FileNotFoundError, match=r"raised by Model\.setup"):
        runner.submit(Model().read).result(60)
    (tmp_path / "weights").write_text("7")
    assert runner.submit(Model().read).result(60) == "7"


def test_each_isolated_call_sets_up_its_own(client: Client) -> None:
    assert len(set(client.map(script(MODEL)["Model"](2).times, [1, 1], isolate=True).results())) == 2


def test_a_setup_with_another_purpose_is_not_called(runner: Any) -> None:
    class Own:
        calls = 0

        def setup(self) -> int:
            self.calls += 1
            return self.calls

        def count(self) -> int:
            return self.calls

    class OfLibrary(Own, socketserver.BaseRequestHandler):
        def __init__(self) -> None:
            pass

    class WithArgument(Own):
        def setup(self, stage: str) -> None:
            self.calls += 1

    class Awaited(Own):
        async def setup(self) -> None:
            self.calls += 1

    assert [runner.submit(kind().count).result(60) for kind in (OfLibrary, WithArgument, Awaited, Own)] == [0, 0, 0, 1]
    assert runner.submit(Own().setup).result(60) == 1


def test_an_object_that_the_program_has_set_up_is_as_in_any_pool_or_refused(runner: Any) -> None:
    class Simulation:
        speed = 1

        def setup(self) -> None:
            self.place = 0

        def run(self) -> int:
            self.place += self.speed
            return self.place

    simulation = Simulation()
    simulation.setup()
    simulation.speed = 2
    assert [runner.submit(simulation.run).result(60) for _ in range(3)] == [2, 2, 2]
    simulation.place = 10
    for _ in range(2):
        with pytest.raises(RuntimeError, match=r"Simulation\.setup has replaced place,"):
            runner.submit(simulation.run).result(60)
    assert runner.submit(lambda: simulation.run()).result(60) == 12


def test_a_setup_that_its_own_class_calls_is_left_to_that(runner: Any) -> None:
    class Experiment:
        def __init__(self) -> None:
            self.losses: list[float] = []

        def setup(self) -> None:
            self.weight = 0.0

        def run(self, rate: float) -> int:
            self.setup()
            self.losses.append(self.weight + rate)
            return len(self.losses)

    experiment = Experiment()
    assert [runner.submit(experiment.run, 0.1).result(60) for _ in range(3)] == [1, 1, 1]


def test_a_setup_may_fill_what_is_empty_but_not_replace_or_only_change_a_value(client: Client) -> None:
    class Model:
        def __init__(self) -> None:
            self.parts: list[int] = []
            self.is_loaded = False

        def setup(self) -> None:
            self.parts.append(1)
            self.is_loaded, self.rate, self.lock = True, 0.1, threading.Lock()

        def run(self) -> tuple[list[int], float]:
            return self.parts, self.rate

    model = Model()
    assert [client.submit(model.run).result(60) for _ in range(2)] == [([1], 0.1)] * 2
    model.setup()
    del model.lock
    for model.rate in (0.9, None, []):
        with pytest.raises(RuntimeError, match="has replaced rate,"):
            client.submit(model.run).result(60)

    class Growing(Model):
        def setup(self) -> None:
            self.parts.append(1)

    growing = Growing()
    growing.setup()
    with pytest.raises(RuntimeError, match="has changed the object without adding an attribute"):
        client.submit(growing.run).result(60)


def test_an_attribute_that_stays_at_home_is_made_again_but_hides_no_undone_change(client: Client) -> None:
    class Model:
        __slots__ = ("lock", "place")

        def setup(self) -> None:
            self.lock, self.place = threading.Lock(), 0

        def __getstate__(self) -> tuple[None, dict[str, int]]:
            return None, {"place": self.place}

        def run(self) -> bool:
            return self.lock.locked()

    model = Model()
    model.setup()
    assert [client.submit(model.run).result(60) for _ in range(2)] == [False, False]
    model.place = 5
    with pytest.raises(RuntimeError, match="has replaced place,"):
        client.submit(model.run).result(60)


def test_the_name_of_an_object_is_no_obstacle_to_reuse_in_the_next_run() -> None:
    program = f"""{MODEL}
from depalma.client.submission.specs import function_job
from depalma.model.data.fingerprints import fingerprint_in
print(fingerprint_in(function_job(Model(2, set("abcdef")).times, [], options={{"reuse": True}}).function).hex())
"""
    runs = [os.environ | {"PYTHONHASHSEED": seed} for seed in "12"]
    first, second = (subprocess.check_output([sys.executable, "-c", program], env=run, timeout=100) for run in runs)
    assert first == second != b"\n"
