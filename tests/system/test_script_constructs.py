"""The functions and classes of a script behave in a task as they do under `ProcessPoolExecutor`."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import textwrap
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from depalma import LocalCluster
from tests.system.calm import CALM, START_S

SCRIPTS = Path(__file__).with_name("scripts")
Run = Callable[[str], str]


@pytest.fixture(scope="module")
def cluster(start_cluster) -> Iterator[LocalCluster]:
    """One slot, so that tasks follow each other in a worker."""
    made = start_cluster(masters=1, agents=1, slots=1, settings=CALM, start_s=START_S)
    yield made
    assert made.stop() == []


def output_of(script: Path, environment: dict[str, str]) -> str:
    done = subprocess.run([sys.executable, script], env=environment, capture_output=True, text=True, timeout=110)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.fixture
def run(environment: dict[str, str], tmp_path: Path) -> Run:
    """Runs a script that has `client` and `executor`, and no guard of its main part. Returns what it printed."""
    search_path = os.pathsep.join(filter(None, [str(SCRIPTS), environment.get("PYTHONPATH")]))

    def run(source: str) -> str:
        head = "import depalma; client = depalma.Client(); executor = client.executor()"
        (tmp_path / "main.py").write_text(head + textwrap.dedent(source))
        return output_of(tmp_path / "main.py", {**environment, "PYTHONPATH": search_path})

    return run


@pytest.mark.parametrize(("script", "at_least"), [("constructs.py", 30), ("newer_constructs.py", 14)])
def test_the_constructs_of_the_standard_library_give_what_a_process_pool_gives(
    environment: dict[str, str], script: str, at_least: int
) -> None:
    differences = json.loads(output_of(SCRIPTS / script, environment))
    assert len(differences) > at_least
    report = [f"{name}: {max(texts)}" for name, texts in differences.items() if any(texts)]
    assert not report, "\n".join(report)


def test_a_worker_has_the_annotations_of_the_latest_call(run: Run) -> None:
    printed = run("""
        import dataclasses
        @dataclasses.dataclass
        class Inner: ...
        @dataclasses.dataclass
        class Outer:
            inner: Inner
        def types_of(value):
            return [field.type for field in dataclasses.fields(value)]
        sources = client.put(Outer(Inner())), executor.submit(lambda: Outer(Inner()))
        print([executor.submit(types_of, source).result() == [Inner] for source in sources])

        source = "def typed(x: {}): return typed.__annotations__['x']"
        for kind in ("int", "str"):
            exec(source.format(kind))
            print(executor.submit(typed, 1).result().__name__)
    """)
    assert printed.split("\n") == ["[True, True]", "int", "str", ""]


def test_each_submit_has_the_values_of_its_moment(run: Run) -> None:
    printed = run("""
        class Scale:
            def of(self, x):
                return x * factor + Scale.offset + len(seen)
        def scaled(x):
            return Scale().of(x), Scale()  # a class that comes back must not bring its old globals
        def of_argument(scale):
            return scale.of(10), factor

        factor, seen = 0, []
        stored = client.put(Scale())
        for one in (client, executor, client.executor(initializer=int)):
            found = []
            for factor in (1, 2, 1):
                Scale.offset, seen[:] = 100 * factor, range(factor)
                found.append(one.submit(scaled, 10).result()[0])
                found.append(one.submit(of_argument, Scale()).result()[0])
                assert one.submit(lambda: (stored, Scale().of(10))[1]).result() == Scale().of(10)
            print(found)
    """)
    assert printed == "[111, 111, 222, 222, 111, 111]\n" * 3


def test_a_map_has_the_values_of_its_start(run: Run) -> None:
    printed = run("""
        import functools
        def scaled(x):
            return x * factor
        def items():
            global factor
            for factor in (5, 6, 7):
                yield 10

        for function in (scaled, functools.partial(scaled)):
            for start in (executor.map, functools.partial(executor.map, buffersize=1)):
                factor = 2
                print(list(start(function, items())))
            factor = 2
            print(list(client.map(function, items()).results()))
    """)
    assert printed == "[20, 20, 20]\n" * 6


def test_a_function_stays_loaded_while_its_arguments_bring_classes(run: Run) -> None:
    printed = run("""
        import time
        class Stamp:
            def __reduce__(self):
                return time.monotonic_ns, ()
        class Item:
            def count(self):
                counted.append(1)
                return len(counted)
        loaded_at, counted = Stamp(), []
        def work(item):
            return loaded_at, item.count()
        def show(results):
            stamps, counts = zip(*results)
            print(len(set(stamps)), max(counts) - min(counts))
        show(client.map(work, [Item()] * 4).results())
        for function in (work, lambda item: work(item)):  # that of the executor's job, and another
            show(executor.submit(function, Item()).result() for _ in range(4))
    """)
    assert printed == "1 3\n" * 3


def test_calls_see_what_an_initializer_assigns_to_a_class(run: Run) -> None:
    printed = run("""
        class Model:
            weights = None
            def __init__(self):
                self.size = size
        def set_up():
            global size, model
            size, Model.weights = 3, [1]
            model = Model()
        def use(_):
            return Model.weights, model.size, isinstance(model, Model)
        print(*client.executor(initializer=set_up).map(use, range(3)), sep="\\n")
    """)
    assert printed == "([1], 3, True)\n" * 3


def test_a_spawned_child_has_large_globals_and_does_not_run_the_script(run: Run) -> None:
    printed = run("""
        import multiprocessing
        table = bytes(2_000_000)
        def size():
            return len(table)
        def work():
            with multiprocessing.get_context("spawn").Pool(1) as pool:
                return pool.apply_async(size).get(60)
        print(executor.with_options(isolate=True).submit(work).result())
    """)
    assert printed == "2000000\n"


def test_another_program_reads_a_result_whose_class_it_lacks(run: Run) -> None:
    job = run("""
        import dataclasses, enum
        Grade = enum.Enum("Grade", "GOOD")
        @dataclasses.dataclass(slots=True)
        class Score:
            grade: Grade
        print(client.map(Score, [Grade.GOOD] * 2).wait().id)
    """)
    printed = run(f"""
        one, other = client.job({int(job)}).results()
        print(one, one == other)
    """)
    assert printed == "Score(grade=<Grade.GOOD: 1>) True\n"


def test_a_traceback_has_the_source_though_the_host_lacks_the_file(run: Run, tmp_path: Path) -> None:
    printed = run("""
        import os
        def work(row):
            os.remove(__file__)
            return row["price"]
        print(*executor.submit(work, {}).exception().__notes__)
    """)
    assert f'File "{tmp_path}/main.py", line 5, in work\n    return row["price"]\n' in printed


def test_a_global_that_only_a_text_names_gets_a_hint(run: Run) -> None:
    printed = run("""
        import pickle
        LIMIT = 3
        class Model:
            class Layer: ...
        def look_up(name):
            return globals()[name]
        def evaluate(text):
            return eval(text)
        pickling = [(pickle.loads, pickle.dumps(Model())), (pickle.dumps, Model.Layer())]
        for call in [(evaluate, "LIMIT"), (look_up, "LIMIT"), *pickling, (evaluate, "typo")]:
            notes = executor.submit(*call).exception().__notes__
            print([note.split()[3] for note in notes if "was not sent" in note])
    """)
    assert printed.split() == ["['LIMIT']", "['LIMIT']", "['Model']", "['Model']", "[]"]


def test_what_cannot_be_sent_is_named_with_the_advice_to_move_it(run: Run) -> None:
    printed = run("""
        import msgspec, plugins, sqlite3
        class Store:
            def copy(self):
                return Store()
            connection = sqlite3.connect(":memory:")
        class Users(plugins.Table, table="users"): ...
        class Fast(msgspec.Struct):
            size: int
        for function in (lambda: Store(), lambda: Users(), lambda: Fast(1)):
            try:
                executor.submit(function).result()
            except Exception as error:
                print(error)
    """)
    attribute, hook, native = printed.splitlines()
    assert "the fields of the class Fast" in native
    assert "move it to a module" in native
    assert "the global Store.connection is a sqlite3.Connection" in attribute
    assert "move it to a module" in attribute
    assert "the class Users cannot be rebuilt" in hook
    assert "move the class to a module" in hook


def test_an_exception_of_the_script_is_caught_by_its_class_and_as_job_failed(run: Run) -> None:
    printed = run("""
        class OverQuota(Exception):
            def __init__(self, limit):
                super().__init__(f"over {limit}")
                self.limit = limit
        def work(limit):
            raise OverQuota(limit)
        def nested(limit):
            with depalma.Client() as own:
                own.submit(work, limit).result()
        for take in (client.submit(work, 3).result, client.map(nested, [4]).results().__next__):
            try:
                take()
            except OverQuota as error:
                print(error.limit, isinstance(error, depalma.JobFailed))
    """)
    assert printed == "3 True\n4 True\n"
