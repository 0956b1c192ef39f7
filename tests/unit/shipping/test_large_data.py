"""Large data is taken out of pickles by its content, and comes back whole."""

from __future__ import annotations

import copy
import os
import pickle
import random
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest

from depalma import StoredValue, items
from depalma.client import functions
from depalma.client.submission import specs
from depalma.model.data.attachments import NOTHING, Attached, attached_to, header, table_of
from depalma.shipping import large_data, loading
from depalma.shipping.pickling import dumps, self_contained

MIB = 1 << 20
Load = Callable[[bytes], Any]


@pytest.fixture
def load(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Load]:
    """Opens a pickle as a worker does."""
    (cache := tmp_path / "blobs" / "cache").mkdir(parents=True)
    monkeypatch.setattr(loading, "_root", str(tmp_path))

    def load(data: bytes) -> Any:
        for blob in getattr(data, "blobs", ()):
            if not (cache / blob.digest).exists():
                (cache / blob.digest).write_bytes(blob.data)
        return pickle.loads(data)

    yield load
    large_data.recent.forget()


def sent_bytes(calls: list[bytes]) -> int:
    blobs = {blob.digest: blob.data for call in calls for blob in getattr(call, "blobs", ())}
    return sum(map(len, [*calls, *blobs.values()]))


KINDS: dict[str, Callable[[], Any]] = {
    "bytes": lambda: random.Random(1).randbytes(2 * MIB),
    "bytearray": lambda: bytearray(2 * MIB),
    "text": lambda: "äb" * MIB,
    "array": lambda: np.arange(MIB // 4),
    "columns first": lambda: np.asfortranarray(np.arange(MIB // 4).reshape(512, -1)),
    "strided": lambda: np.arange(MIB // 2)[::2],
    "small arrays": lambda: [np.asfortranarray(np.arange(n, n + 10_000).reshape(100, -1)) for n in range(20)],
    "list": lambda: [n / 7 for n in range(130_000)],
    "texts": lambda: [f"document {n} " * 10 for n in range(10_000)],
}


@pytest.mark.parametrize("kind", KINDS)
def test_equal_data_is_sent_once_however_deep_it_lies(kind: str, load: Load) -> None:
    value = KINDS[kind]()
    boxes = [SimpleNamespace(before="x" * 50 * n, data=[{"x": copy.copy(value)}], after=n) for n in range(5)]
    calls = [functions.pack_call(partial(print, box), (), {}) for box in boxes]

    assert sent_bytes(calls) < len(pickle.dumps(value, 5)) + 5000
    for opened in (load(calls[3]), pickle.loads(self_contained(calls[3]))):
        (box,) = opened[0].args
        assert (box.before, box.after, type(box.data[0]["x"])) == ("x" * 150, 3, type(value))
        assert np.array_equal(box.data[0]["x"], value)


def test_data_of_middle_size_is_attached_only_if_it_comes_again(load: Load) -> None:
    values = [random.Random(n).randbytes(200_000) for n in range(3)]
    assert {type(dumps(value)) for value in values} == {bytes}
    calls = [dumps((n, values[0])) for n in range(20)]
    assert sent_bytes(calls) < 210_000
    assert load(calls[7]) == (7, values[0])


def test_each_call_has_the_array_as_it_was_then(load: Load) -> None:
    array = np.zeros(MIB, np.uint8)
    first = dumps(array)
    array[12_345] = 1
    second = dumps(array)
    array[:] = 2
    assert (load(first).sum(), load(second).sum()) == (0, 1)


def test_writing_to_an_argument_is_private_and_identity_is_kept(load: Load, tmp_path: Path) -> None:
    array = np.zeros(MIB, np.uint8)
    data, descriptors = dumps((array, array, array.copy())), len(os.listdir("/proc/self/fd"))
    one, same, equal = load(data)
    one += 1
    assert one is same
    assert (one.sum(), equal.sum(), load(data)[0].sum()) == (MIB, 0, 0)
    assert len(os.listdir("/proc/self/fd")) <= descriptors
    assert str(tmp_path) in Path("/proc/self/maps").read_text()
    del one, same, equal
    assert str(tmp_path) not in Path("/proc/self/maps").read_text()


def test_a_handle_is_its_value_wherever_it_stands(load: Load) -> None:
    inner = StoredValue(dumps(np.ones(20_000), stored=True), "ndarray")
    outer = StoredValue(dumps({"inner": inner, "list": list(range(1000))}, stored=True), "dict")
    # Without a file, whose path would count in the size.
    returning_outer = eval("lambda: outer", {"outer": outer})
    call = functions.pack_call(functions.Pickled(dumps(returning_outer)), (copy.deepcopy([inner]),), {})

    assert len(call) < 2000
    for function, ([array],), _ in (load(call), pickle.loads(self_contained(call))):
        assert (function()["inner"].sum(), function()["list"][-1], array.sum()) == (20_000, 999, 20_000)
    assert not load(call)[1][0][0].flags.writeable
    assert pickle.loads(pickle.dumps(outer))["inner"].sum() == 20_000


def test_any_mixture_of_sizes_comes_back(load: Load) -> None:
    rng = random.Random(5)
    sizes = (0, 3, 65_530, 65_535, 65_536, 200_000, MIB - 1, MIB)
    parts: list[Any] = [None, 7, list(range(30_000))]
    for size in sizes:
        parts += [rng.randbytes(size), pickle.FRAME * size, bytearray(size), "t" * size]
    for _ in range(150):
        value = rng.choices(parts, k=rng.randrange(5)) if rng.random() < 0.8 else rng.choice(parts)
        data = dumps(value, stored=rng.random() < 0.1)
        same = load(data) == value == pickle.loads(self_contained(data))
        assert same


def test_tables_leave_the_items_alone_and_damage_raises_nothing() -> None:
    rng = random.Random(2)
    choices = [NOTHING, Attached(("a" * 64,)), Attached((), ("b" * 64, "c" * 64))]
    for _ in range(500):
        attached = rng.choices(choices, k=4)
        packed = items.pack([b"a", b"", b"c", b"d"], header(attached))
        items.check(packed)
        assert [attached_to(table_of(packed), n) for n in range(4)] == attached
        assert items.read(packed, 0) == b"a"
        at = rng.randrange(len(packed))
        for damaged in (packed[:at], packed[:at] + rng.randbytes(1) + packed[at + 1 :]):
            assert all(
                len(bytes.fromhex(one)) == 32 for _, row in table_of(damaged) or () for one in row.code + row.data
            )


def test_what_cannot_be_pickled_is_named() -> None:
    lock = threading.Lock()
    with pytest.raises(TypeError, match=r"config\['db'\]\.lock is a _thread\.lock, .*create it inside the function"):
        functions.pack_call(None, (1,), {"config": {"n": 1, "db": SimpleNamespace(lock=lock)}})
    with pytest.raises(TypeError, match=r"args\[1\] is a generator"):
        functions.pack_call(None, (1, (n for n in "a")), {})
    with pytest.raises(TypeError, match=r"the function: its variable lock is a _thread\.lock"):
        specs.function_job(lambda: lock, [], options={})


def test_bytecode_among_the_arguments_of_a_named_function_needs_this_python() -> None:
    calls = [((lambda: 1,), {})]
    assert specs.function_job("operator:call", calls, options={}).spec.python == functions.python_version()


HALF_IMPORTED = """
import sys, threading
from depalma.client import functions

done = []
other = threading.Thread(target=lambda: done.append(functions.dumps([1])))

class Pause:
    def find_spec(self, name, *_):
        if name == "cloudpickle.cloudpickle":
            other.start()
            while (frame := sys._current_frames().get(other.ident)) and "importlib" not in frame.f_code.co_filename:
                pass

sys.meta_path.insert(0, Pause())
functions.dumps(lambda: 1)
other.join()
assert done
"""


def test_pickling_while_another_thread_imports_cloudpickle() -> None:
    subprocess.run([sys.executable, "-c", HALF_IMPORTED], check=True, timeout=60)


@pytest.fixture
def steady() -> Iterator[None]:
    before = large_data.steady_arrays.set(large_data.SteadyArrays())
    yield
    large_data.steady_arrays.reset(before)


def test_steady_arrays_of_some_kilobytes_leave_their_calls_when_they_come_again(load: Load, steady: None) -> None:
    folds = [np.arange(n, n + 2000) for n in range(3)]
    calls = [dumps(fold) for fold in folds * 3]

    assert [len(call) < 1000 for call in calls] == [False] * 3 + [True] * 6
    assert [load(call)[0] for call in calls] == [0, 1, 2] * 3


def test_steady_arrays_of_a_hundred_kilobytes_leave_at_once_but_not_without_end(load: Load, steady: None) -> None:
    calls = [dumps(np.full(15_000, n)) for n in range(40)]

    assert [len(call) < 1000 for call in calls[:33]] == [True] * 32 + [False]
    assert [load(call)[-1] for call in calls] == list(range(40))


def test_a_steady_array_is_not_taken_for_a_freed_one_at_its_address(load: Load, steady: None) -> None:
    def array(value: int) -> Any:
        made = np.zeros(MIB, np.uint8)
        made[1] = value
        return made

    assert [load(dumps(array(value)))[1] for value in range(5)] == list(range(5))
