"""A worker has one set of the script's globals: what calls change stays, and what the caller changes arrives."""

from __future__ import annotations

import pytest

from tests.system.test_script_constructs import Run, cluster, run  # noqa: F401

# ruff: noqa: F811 - The fixtures are imported.

#: Each way to send a call, and whether it has an initializer.
WAYS = """
        import functools
        class Callable:
            def __init__(self, function):
                self.function = function
            def __call__(self, *arguments):
                return self.function(*arguments)
        def ways(runner):
            yield lambda function: runner.submit(function).result()
            yield lambda function: runner.submit(functools.partial(function)).result()
            yield lambda function: runner.submit(Callable(function)).result()
            yield lambda function: runner.submit(lambda given: given(), function).result()
"""
RUNNERS = pytest.mark.parametrize("runner", ["client", "executor", "client.executor(initializer=int)"])


@RUNNERS
def test_what_calls_change_stays_however_they_are_sent(run: Run, runner: str) -> None:
    printed = run(f"""{WAYS}
        import collections, enum, numpy
        count, rows, large, dice = 0, [], numpy.zeros(300_000), numpy.random.default_rng()
        class Tally:
            seen = collections.Counter()
        class Mode(enum.Enum):
            FAST = 1
        @functools.cache
        def load():
            return []
        def work(default=[]):
            global count
            count += 1
            large[200_000] += 1
            Tally.seen["a"] += 1
            Tally.added = getattr(Tally, "added", 0) + 1
            Mode.FAST.uses = getattr(Mode.FAST, "uses", 0) + 1
            for each in rows, default, load():
                each.append(1)
            lengths = map(len, (rows, default, load()))
            counts = count, large.sum(), Tally.seen["a"], Tally.added, Mode.FAST.uses, *lengths
            return set(map(int, counts)), dice.random()
        counts, numbers = zip(*(call(work) for call in [*ways({runner})] * 2))
        print(*counts, len(set(numbers)))
    """)
    assert printed == "{1} {2} {3} {4} {5} {6} {7} {8} 8\n"


@RUNNERS
def test_what_the_caller_changes_arrives_and_nothing_else(run: Run, runner: str) -> None:
    printed = run(f"""{WAYS}
        import numpy
        count, rate, settings, large = 0, 0, {{"depth": [0]}}, numpy.zeros(300_000)
        class Model:
            size = calls = 0
        def work():
            global count
            count, Model.calls = count + 1, Model.calls + 1
            return {{rate, settings["depth"][0], int(large.sum()), Model.size, helper(), cached()}}, count, Model.calls
        for call, rate in zip([*ways({runner})] * 2, (1, 2, 1, 3, 1, 1, 2, 2)):
            settings["depth"][0] = large[123_457] = Model.size = rate
            exec(f"def helper(value={{rate}}): return value\\n@functools.cache\\ndef cached(): return {{rate}}")
            print(*call(work))
    """)
    rates = enumerate((1, 2, 1, 3, 1, 1, 2, 2), 1)
    assert printed.splitlines() == [f"{{{rate}}} {count} {count}" for count, rate in rates]


def test_what_the_caller_defines_or_deletes_later_arrives(run: Run) -> None:
    printed = run("""
        class Model:
            size = 1
        def assign():
            global late
            late = "of the call"
        def look():
            return late, callable(sum), hasattr(Model, "size")
        sum = 0
        executor.submit(assign).result()
        print(*executor.submit(look).result())
        late = "of the caller"
        del sum, Model.size
        print(*executor.submit(look).result())
    """)
    assert printed == "of the call False True\nof the caller True False\n"


def test_a_global_that_a_call_deletes_comes_again(run: Run) -> None:
    printed = run("""
        rows = [1]
        def take():
            global rows
            taken = rows
            del rows
            return taken.pop()
        print([executor.submit(take).result() for _ in range(3)])
    """)
    assert printed == "[1, 1, 1]\n"


def test_the_initializer_its_objects_and_the_calls_share_their_globals(run: Run) -> None:
    printed = run("""
        factor, model, offset = 1, None, None
        class Model:
            def predict(self, number):
                return factor * number + offset
        def load():
            global model
            model = Model()
            globals()["off" + "set"] = 1
        def work(value):
            global factor
            factor = value
            return model.predict(10)
        with client.executor(initializer=load) as prepared:
            print([prepared.submit(work, value).result() for value in (2, 3, 4)])
    """)
    assert printed == "[21, 31, 41]\n"


@pytest.mark.parametrize("isolate", [False, True])
def test_a_change_after_the_executor_was_made_comes_after_the_initializer(run: Run, isolate: bool) -> None:
    printed = run(f"""
        level = 1
        def load():
            global level, seen
            seen, level = level, 10
        with client.executor(initializer=load, isolate={isolate}) as prepared:
            level = 2
            print(*prepared.submit(lambda: (seen, level)).result())
    """)
    assert printed == "1 2\n"


def test_a_thread_of_an_earlier_call_sees_a_later_change(run: Run) -> None:
    printed = run("""
        from concurrent.futures import ThreadPoolExecutor
        import threading
        level = 1
        def start():
            global go, reading
            go = threading.Event()
            reading = ThreadPoolExecutor().submit(lambda: go.wait() and level)
        def finish():
            go.set()
            return level, reading.result()
        executor.submit(start).result()
        level = 2
        print(*executor.submit(finish).result())
    """)
    assert printed == "2 2\n"


def test_globals_that_share_an_object_do_so_although_they_come_with_different_calls(run: Run) -> None:
    printed = run("""
        from types import SimpleNamespace
        MISSING = object()
        model, table = SimpleNamespace(weights=[0]), {"a": MISSING}
        optimizer = SimpleNamespace(weights=model.weights, rate=1)
        def step():
            optimizer.weights[0] += optimizer.rate
            return model.weights[0], table["a"] is MISSING
        for first in (lambda: (model, MISSING), lambda: optimizer):
            executor.submit(lambda: bool(first())).result()
        print([executor.submit(step).result() for _ in range(2)])
    """)
    assert printed == "[(1, True), (2, True)]\n"


def test_a_new_global_does_not_undo_the_changes_of_one_with_which_it_shares_an_object(run: Run) -> None:
    printed = run("""
        from types import SimpleNamespace
        settings = {}
        counter, other = SimpleNamespace(count=0, settings=settings), [settings]
        def count():
            counter.count += 1
            return counter.count
        print([executor.submit(function).result() for function in (count, lambda: len(other) * count(), count)])
    """)
    assert printed == "[1, 2, 3]\n"


def test_stored_values_and_results_use_the_workers_globals(run: Run) -> None:
    printed = run("""
        factor, calls = 1, 0
        class Scale:
            def of(self, number):
                global calls
                calls += 1
                return factor * number, calls
        def use(scale):
            return scale.of(10)
        stored = client.put(Scale())
        print([executor.submit(use, stored).result() for _ in range(2)])
        for factor in (1, 2):
            print(executor.submit(use, client.executor(isolate=True).submit(Scale)).result())
    """)
    assert printed == "[(10, 1), (10, 2)]\n(10, 3)\n(20, 4)\n"


def test_the_result_of_another_program_keeps_its_own_globals(run: Run) -> None:
    job = run("""
        __file__, factor = "other.py", 2
        class Scale:
            def of(self, number):
                return factor * number
        print(client.map(lambda _: Scale(), [0]).wait().id)
    """)
    printed = run(f"""
        factor = 3
        (theirs,) = client.job({int(job)}).results()
        for given in (theirs, client.put(theirs), client.submit(lambda: theirs)):
            print(*executor.submit(lambda scale: (scale.of(10), factor), given).result())
    """)
    assert printed == "20 3\n" * 3


def test_a_child_of_spawn_sends_its_script_too(run: Run) -> None:
    printed = run("""
        import multiprocessing
        class Square:
            def of(self, number):
                return number**power, Square()
        def child():
            value, other = executor.submit(Square().of, 3).result()
            print(value, type(other) is Square)
            client.close()
        power = 2
        if __name__ == "__main__":
            multiprocessing.get_context("spawn").Process(target=child).start()
    """)
    assert printed == "9 True\n"


def test_the_functions_within_a_module_share_its_globals_too(run: Run, tmp_path) -> None:
    (tmp_path / "nested.py").write_text(
        "model = None\ndef functions():\n def load(): global model; model = 7\n return load, lambda: model"
    )
    printed = run("""
        import nested
        model = "of the script"
        load, look = nested.functions()
        with client.executor(initializer=load) as prepared:
            print(*prepared.submit(lambda: (look(), model)).result())
    """)
    assert printed == "7 of the script\n"


@pytest.mark.parametrize(
    "array",
    [
        "numpy.memmap(__file__ + '.bin', 'float64', 'w+', shape=4)",
        "numpy.memmap(__file__ + '.bin', 'float64', 'w+', shape=400_000)[::2]",
        "numpy.frombuffer(multiprocessing.RawArray('d', 4))",
        "numpy.frombuffer(multiprocessing.RawArray('d', 400_000))",
    ],
)
def test_the_copy_of_a_shared_array_is_read_only_and_needs_no_warning(run: Run, array: str) -> None:
    printed = run(f"""
        import multiprocessing, numpy, operator, warnings
        warnings.simplefilter("error")
        array = {array}
        array[1] = 5
        def fill():
            array[0] = 1
        print(executor.submit(numpy.sum, array).result(), array.flags.writeable)
        print(executor.submit(operator.setitem, array.copy(), 0, 1).result())
        for call in [(fill,), (operator.setitem, array, 0, 1)]:
            print(executor.submit(*call).exception())
    """)
    assert printed == "5.0 True\nNone\n" + "assignment destination is read-only\n" * 2


def test_a_function_may_have_constant_slices(run: Run) -> None:
    printed = run("""
        def rest(text):
            return [part[::-1] for part in (lambda: text[1:].split())()]
        print(client.submit(rest, "xab cd").result())
    """)
    assert "['ba', 'dc']" in str(printed)
