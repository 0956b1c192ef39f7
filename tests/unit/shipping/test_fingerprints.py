"""Equal calls have equal fingerprints in every run of a program, and different calls never have."""

import copy
import json
import os
import pickle
import random
import subprocess
import sys

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from depalma.client.functions import dumps, pack_call
from depalma.model.api.call_text import call_text
from depalma.model.data.fingerprints import fingerprint_in
from depalma.shipping.stored_value import StoredValue

LOADED = []
PROGRAM = """
import abc, collections.abc, dataclasses, datetime, enum, json, pathlib, typing
import attrs
from depalma.client.functions import Initializer, dumps, pack_call
from depalma.model.data.fingerprints import fingerprint_in
from depalma.shipping.stored_value import StoredValue

WORDS = "one two three four five six seven".split()

class Model(abc.ABC):
    @abc.abstractmethod
    def fit(self): ...
    @abc.abstractmethod
    def predict(self): ...
    @abc.abstractmethod
    def score(self): ...

class Row(typing.TypedDict):
    name: str
    size: int
    kind: typing.NotRequired[str]
    note: typing.NotRequired[str]

@typing.runtime_checkable
class Sized(typing.Protocol):
    width: int
    height: int
    def area(self): ...

@dataclasses.dataclass(frozen=True)
class Setting:
    name: str
    tags: frozenset = frozenset(WORDS)
    loss: typing.Callable = json.dumps

@attrs.define
class Layer:
    size: int
    below: Layer | None = None

T = typing.TypeVar("T")

@dataclasses.dataclass
class Box(typing.Generic[T]):
    inner: Box[T] | Undefined

for kind in (list, tuple, str, bytes):
    Model.register(kind)

class Colour(enum.Enum):
    RED, GREEN, BLUE, BLACK = range(4)

class Tags(set):
    pass

class Node:
    def __init__(self, name):
        self.name, self.neighbours = name, set()

def is_number(word):
    return word in {"one", "two", "three", "four"} or word in NUMBERS

def local_class():
    class Local:
        size = 3
    return Local()

NUMBERS = set(WORDS)
nodes = [Node(word) for word in WORDS]
for node in nodes:
    node.neighbours.update(nodes)
pack_call(None, (Setting("sent before, without reuse"),), {})

values = {
    "an abstract class": Model,
    "a class of attrs": Layer(1),
    "a generic class": Box(1),
    "a stored generic class": StoredValue(dumps(Box(NUMBERS), stored=True), "Box"),
    "a TypedDict": Row,
    "a Protocol": Sized,
    "a set of texts": set(WORDS),
    "a subclass of set": Tags(WORDS),
    "a set of dataclasses": set(map(Setting, WORDS)),
    "a set of paths": set(map(pathlib.Path, WORDS)),
    "a set of dates": {datetime.date(2000, 1, day) for day in range(1, 9)},
    "a set of members": set(Colour),
    "a set of classes": {Model, Setting, Colour, Node, int, str},
    "a mixed set": {None, 1, 2.5, "three", b"four", ("five", 5), frozenset(WORDS)},
    "a set of sets": {frozenset(WORDS[:end]) for end in range(7)} | {frozenset(WORDS[at : at + 2]) for at in range(6)},
    "a graph": set(nodes),
    "a function with sets": is_number,
    "a local class": local_class(),
    "a stored value": StoredValue(dumps([NUMBERS, Setting("stored")], stored=True), "list"),
    "an initializer": Initializer(is_number, [NUMBERS]).before(len),
}
calls = {name: pack_call(None, (value,), {}, reuse=True) for name, value in values.items()}
print(json.dumps({name: fingerprint_in(call).hex() for name, call in calls.items()}))
"""
#: A kernel gives each cell a file name with its process id, and its lines to `linecache`.
AS_CELL = """
import linecache, os, sys
file, text = f"/tmp/ipykernel_{os.getpid()}/cell.py", sys.stdin.read()
linecache.cache[file] = len(text), None, text.splitlines(True), file
exec(compile(text, file, "exec"))
"""


def fingerprint(*arguments):
    pickled = pack_call(None, arguments, {"ignored": None}, reuse=True)
    assert fingerprint_in(pickled)
    return fingerprint_in(pickled)


def test_every_run_of_a_notebook_gives_the_same_fingerprints():
    def run(seed):
        environment = os.environ | {"PYTHONHASHSEED": str(seed)}
        return json.loads(
            subprocess.check_output([sys.executable, "-c", AS_CELL], input=PROGRAM, env=environment, text=True)
        )

    first = run(1)
    assert len(set(first.values())) == len(first)
    assert run(2) == first
    assert run(3) == first


def test_a_configuration_from_a_file_equals_its_literal():
    literal = {"train": {"loss": "hinge", "metric": "hinge"}, "test": {"loss": "hinge"}}
    assert fingerprint(json.loads(json.dumps(literal))) == fingerprint(literal)


def test_large_data_does_not_count_by_what_was_sent_before_it():
    numbers = [random.Random(1).random() + step for step in range(200_000)]
    call = pack_call(None, (numbers, "second"), {}, reuse=True)
    pack_call(None, ("first", [*numbers, 0.5]), {})
    again = pack_call(None, (numbers, "second"), {}, reuse=True)
    assert again != call
    assert fingerprint_in(again) == fingerprint_in(call)


@pytest.mark.parametrize("size", [100, 100_000, 2_000_000])
@pytest.mark.parametrize("kind", [bytes, bytearray, bytearray.decode, np.array])
@pytest.mark.parametrize("is_stored", [False, True])
def test_each_byte_of_large_data_counts(size, kind, is_stored):
    def of(data):
        return fingerprint(StoredValue(dumps(kind(data), stored=True), "data") if is_stored else kind(data))

    data = bytearray(size)
    before = of(data)
    assert of(bytearray(size)) == before
    data[size // 2 + 1] = 1
    assert of(data) != before


def test_what_a_task_can_tell_apart_counts():
    shared, members = [], {1}
    values = [
        1, 1.0, True, "1", b"1", 0.0, -0.0, {1}, {1.0}, frozenset({1}), [1], (1,), [set, None, 1],
        {"a": 1, "b": 2}, {"b": 2, "a": 1}, [shared, shared], [[], []], [members, members], [{1}, {1}],
    ]  # fmt: skip
    assert len(set(map(fingerprint, values))) == len(values)


def test_a_stored_value_counts_with_its_class_as_it_was_stored():
    class Model:
        rate = 1

    stored = []
    for Model.rate in (1, 2):
        stored.append(StoredValue(dumps(Model(), stored=True), "Model"))
    assert fingerprint(stored[0]) != fingerprint(stored[1])


class OnlyForHosts:
    def __init__(self, device):
        self.device = device

    def __setstate__(self, state):
        LOADED.append(state)
        self.device = "cpu"


def test_a_stored_value_is_not_loaded_for_its_fingerprint():
    cpu, cuda = (StoredValue(dumps(OnlyForHosts(device), stored=True), "Model") for device in ("cpu", "cuda"))
    assert fingerprint(cpu) != fingerprint(cuda)
    assert LOADED == []


def test_the_state_of_a_generator_that_is_sent_counts(monkeypatch):
    # The pickler for what goes by value sends no state of this generator, and the plain one does.
    monkeypatch.setattr("cloudpickle.cloudpickle._PICKLE_BY_VALUE_MODULES", set())
    before = fingerprint(random.choice)
    random.random()
    assert fingerprint(random.choice) != before


def test_a_call_with_a_fingerprint_is_loaded_and_shown_as_any_other():
    pickled = pack_call(None, ({"a"}, 2), {}, reuse=True)
    assert pickle.loads(pickled) == (None, ({"a"}, 2), {})
    assert call_text(pickled) == "{'a'}, 2"


_leaves = st.none() | st.integers(-2, 2) | st.text("ab", max_size=3) | st.binary(max_size=2)
_members = st.recursive(
    _leaves, lambda inner: st.tuples(inner, inner) | st.frozensets(_leaves, max_size=3), max_leaves=4
)
_values = st.recursive(
    _leaves | st.sets(_members, max_size=4),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text("ab", max_size=2), inner, max_size=3),
    max_leaves=6,
)


def _rebuilt(value, shuffle):
    """Returns an equal value that shares nothing, and whose sets were filled in another order."""
    if isinstance(value, set | frozenset):
        members = [_rebuilt(member, shuffle) for member in value]
        shuffle(members)
        return type(value)(members)
    if isinstance(value, dict):
        return {_rebuilt(key, shuffle): _rebuilt(part, shuffle) for key, part in value.items()}
    if isinstance(value, list | tuple):
        return type(value)([_rebuilt(part, shuffle) for part in value])
    return "".join(list(value)) if isinstance(value, str) else copy.copy(value)


@given(_values, _values, st.randoms())
def test_values_have_one_fingerprint_only_if_they_are_equal(one, other, generator):
    first, second = (fingerprint(_rebuilt(one, generator.shuffle)) for _ in range(2))
    assert first == second
    assert one == other or fingerprint(_rebuilt(other, generator.shuffle)) != first
