"""Results that a release has stored under another Python open with their data. README.md says how they came about."""

from __future__ import annotations

import dataclasses
import enum
import functools
import importlib.util
import pickle
import subprocess
import sys
import tarfile
import types
from collections.abc import Callable
from pathlib import Path
from typing import Any

import cloudpickle
import numpy as np
import pytest

from depalma import HostMismatch, JobFailed
from depalma.client.results.task_outcome import error_of, value_of
from depalma.model.protocols.results import TaskResult
from depalma.shipping import other_python, results
from tests.compat.make_results import RESULTS, SCRIPT
from tests.compat.releases import COMMITS

ARCHIVES = sorted(file.name.removesuffix(".tar.xz") for file in RESULTS.iterdir())
FOREIGN = [name for name in ARCHIVES if not name.endswith(f"python{results.PYTHON}")]
#: These had plain cloudpickle, which drops the qualified names of classes, and the attributes of an enum's members.
EARLY = ("0.1-", "0.2-", "0.3-")
Read = Callable[[str], Any]


@functools.cache
def stored(archive: str) -> dict[str, bytes]:
    with tarfile.open(RESULTS / f"{archive}.tar.xz") as files:
        return {file.name: files.extractfile(file).read() for file in files}


def value(data: bytes) -> Any:
    return value_of(1, TaskResult(0, "succeeded"), bytearray(data))


def as_of_another_python(returned: object) -> bytes:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(results, "PYTHON", "3.9")
        return b"".join(results.dump_pieces(returned))


@pytest.fixture(params=FOREIGN)
def archive(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture(autouse=True)
def main(monkeypatch: pytest.MonkeyPatch) -> types.ModuleType:
    """The reader's script, which is empty and has read nothing yet."""
    monkeypatch.setitem(sys.modules, "__main__", types.ModuleType("__main__"))
    monkeypatch.setattr(other_python, "_bare", {})
    return sys.modules["__main__"]


@pytest.fixture
def script(main: types.ModuleType, monkeypatch: pytest.MonkeyPatch) -> Any:
    """The reader's script with all classes of the results."""
    monkeypatch.setattr(sys, "argv", ["script.py"])
    define(SCRIPT.read_text())
    return main


@pytest.fixture
def read(archive: str) -> Read:
    return lambda name: value(stored(archive)[name])


def define(text: str) -> None:
    code = compile(f"import dataclasses, enum, typing\n{text}", "script.py", "exec", dont_inherit=True)
    exec(code, vars(sys.modules["__main__"]))


def failure(archive: str, name: str) -> Any:
    return error_of(1, TaskResult(0, "failed", error="Traceback\nlast line", host="h1"), stored(archive)[name])


def test_each_release_and_each_python_has_stored_results() -> None:
    assert {name.partition("-")[0] for name in ARCHIVES} >= set(COMMITS)
    assert {name.partition("python")[2] for name in ARCHIVES} >= {"3.11", "3.14", "3.15"}


# ---------------------------------------------------------------- the reader lacks the classes


def test_dataclasses_keep_their_fields_and_comparisons(read: Read) -> None:
    run, count, box = read("dataclass")
    best, spans = {"x": 1, "y": 2}, [{"begin": 1, "end": 2}]
    assert dataclasses.asdict(run) == {"best": best, "spans": spans, "rate": None, "epochs": 3}
    assert (repr(count), repr(box), run.unit) == ("Count(hits=5)", "Box(content=Point(x=3, y=0))", "s")

    labels, spans = read("points")
    assert (labels[run.best], [point.x for point in sorted(labels)]) == ("a", [1, 2])
    assert sorted(map(dataclasses.astuple, spans)) == [(1, 2), (2, 3)]
    root = read("tree")
    assert root.children[0].parent is root
    assert repr(root) == "Tree(name='root', parent=None, children=[Tree(name='leaf', parent=..., children=[])])"


def test_instances_that_their_own_class_refers_to_are_whole(read: Read) -> None:
    assert repr(read("constants")) == "(Point(x=0, y=0), Size(left=3, right=4))"


def test_named_tuples_and_enums_work_as_such(read: Read, archive: str) -> None:
    row, pair = read("tuples")
    assert (row._asdict(), pair, pair.right) == ({"key": "a", "score": 0.5}, (1, [2]), [2])
    (red, high), (green, access) = read("enums").items()
    assert (red.name, green.value, high + 1, [flag.name for flag in access]) == ("RED", "g", 3, ["READ", "RUN"])
    assert list(read("enums")) == list(type(red)) == [red, green]
    earth = read("planet")
    assert (earth.name, earth.value) == ("EARTH", (6.0, 6.4))
    assert archive.startswith(EARLY) or (earth.radius, type(earth)["HOME"]) == (6.4, earth)


def test_plain_classes_and_containers_keep_their_data(read: Read) -> None:
    assert repr(read("plain")) == "(Slotted(a=1, b=[2]), Square(side=3), Table(rows={'a': 1}))"
    assert read("plain")[1].corners == 4
    assert repr(read("trial")) == "Trial(number=7, tags=('fast',))"
    assert repr(read("local")).endswith("Point(name='inner')")
    scores, history, signal = read("containers")
    assert (scores, scores.owner, history, signal.tolist()) == ({"math": 1}, "ann", [1.0, 2.0], [0.0, 1.0, 2.0])
    assert [type(one).__name__ for one in (scores, history, signal)] == ["Scores", "History", "Signal"]


def test_no_two_keys_become_one(read: Read) -> None:
    symbols, words = read("keys")
    assert {symbol.name: symbols[symbol] for symbol in symbols} == {"a": 1, "b": 2}
    assert sorted((str(word), word.language) for word in words) == [("gift", "de"), ("gift", "en")]


def test_what_a_class_has_packed_itself_does_not_pass_for_attributes(read: Read) -> None:
    gauge, amounts = read("packed")
    assert repr(gauge) == "Gauge(stored_state={'metres': 200})"
    assert sorted(money.stored_args for money in amounts) == [(3, "CHF"), (4, "CHF")]
    with pytest.raises(AttributeError, match=r"its data is in \.stored_state: define the class Gauge in this program"):
        _ = gauge.metres
    with pytest.raises(AttributeError, match="define the class Money"):
        dataclasses.asdict(amounts.pop())


@pytest.mark.parametrize(
    ("name", "advice"),
    [("own_tuple", "define the class Single"), ("tagged", "define the class Tagged"), ("version", "parse_version was")],
)
def test_what_only_the_script_can_unpack_names_the_remedy(read: Read, name: str, advice: str) -> None:
    with pytest.raises(HostMismatch, match=f"result of task 1.0 .*{advice}"):
        read(name)


def test_no_bytecode_is_loaded_and_calls_fail(read: Read) -> None:
    found = read("functions")
    assert found["loss"] == 0.25
    assert not isinstance(found["code"], types.CodeType)
    _, square, table = read("plain")
    calls = {
        "<lambda>": lambda: found["predict"](1),
        "Point.norm": found["norm"],
        "Point.is_origin": lambda: found["norm"].__self__.is_origin,
        "Square.kind": square.kind,
        "Table.__iter__": lambda: dict(table),
    }
    for name, call in calls.items():
        with pytest.raises(HostMismatch, match=f"{name} was stored by .*Python.*: define it, or its class"):
            call()


def test_a_large_array_stays_where_it_lies(archive: str) -> None:
    data = bytearray(stored(archive)["large"])
    array = results.load_value(data).content
    assert (array.shape, array.any()) == ((100_000,), False)
    assert archive.startswith(EARLY) or np.shares_memory(array, np.frombuffer(data, "u1"))


def test_exceptions_keep_their_bases_attributes_and_messages(archive: str) -> None:
    refused, quota = failure(archive, "refused"), failure(archive, "over_quota")
    assert isinstance(refused, ValueError)
    assert (repr(refused.__cause__), quota.limit.x) == ("Refused('no')", 3)
    if not archive.startswith("0.1-"):  # It stored neither messages nor causes.
        assert "Quota: ann is over Point(x=3, y=0)" in str(quota)
        assert repr(quota.__cause__.__cause__) == "KeyError('ann')"


@pytest.mark.parametrize("archive", ["0.6-python3.11"])
def test_bare_instances_can_be_sent_on(read: Read) -> None:
    values = [read(name) for name in ("dataclass", "tree", "tuples", "enums", "plain", "containers", "trial")]
    values.append(read("packed")[0])
    program = "import pickle, sys, depalma.shipping.rebuilding; print(pickle.load(sys.stdin.buffer))"
    shown = subprocess.check_output([sys.executable, "-c", program], input=results.dumps(values))
    assert shown.decode().strip() == repr(values)


# ---------------------------------------------------------------- the reader has classes of these names


def test_the_classes_of_the_reader_are_used_and_stay_as_they_are(read: Read, script: Any) -> None:
    before = dict(vars(script.Point))
    for name in ("dataclass", "points", "constants", "tuples", "own_tuple", "enums", "planet", "keys", "trial"):
        assert read(name) == getattr(script, name)(), name
    assert [type(one) for one in read("tuples")] == [script.Row, script.Pair]
    assert (read("points")[0].popitem()[0].norm(), read("plain")[1].area(), dict(read("plain")[2])) == (3, 9, {"a": 1})
    gauge, amounts = read("packed")
    assert (gauge.metres, gauge.lock.locked(), amounts) == (2, False, script.packed()[1])
    assert (read("version").text, read("tagged").tag, read("tagged").tolist()) == ("1.2", "raw", [0, 1, 2])
    assert (read("containers")[2].peak(), type(read("tree")), type(read("large"))) == (2.0, script.Tree, script.Box)
    assert dict(vars(script.Point)) == before


def test_an_exception_is_caught_by_the_class_of_the_reader(archive: str, script: Any) -> None:
    error = failure(archive, "refused")
    assert (isinstance(error, JobFailed), isinstance(error, script.Refused), error.reason()) == (True, True, "no")
    if not archive.startswith("0.1-"):  # It left it to pickle to call the class.
        assert str(failure(archive, "over_quota").__cause__) == "ann is over Point(x=3, y=0)"


def test_a_class_of_a_function_is_known_by_its_qualified_name(script: Any) -> None:
    data = stored("0.6-python3.11")["local"]
    assert type(value(data)) is not script.Point
    define('class Inner:\n    __qualname__ = "local.<locals>.Point"')
    assert type(value(data)) is script.Inner


def test_a_bare_class_may_have_a_base_of_the_reader(read: Read, script: Any) -> None:
    del script.Square
    square = read("plain")[1]
    assert isinstance(square, script.Shape)
    with pytest.raises(HostMismatch, match=r"Square\.kind"):
        square.kind()


@pytest.mark.parametrize(
    ("name", "definition", "problem"),
    [
        ("tuples", "class Row(typing.NamedTuple):\n score: float\n key: str", "your Row has other fields"),
        ("tuples", "@dataclasses.dataclass\nclass Row:\n key: str\n score: float", "your Row has another base"),
        ("points", "@dataclasses.dataclass(frozen=True, slots=True)\nclass Span:\n end: int\n begin: int", "your Span"),
        ("constants", "@dataclasses.dataclass(frozen=True, slots=True)\nclass Point:\n x: int\n y: int", "your Point"),
        ("packed", "class Gauge: ...", "your Gauge has no __setstate__"),
        ("enums", "Access = enum.Flag('Access', 'WRITE READ RUN')", "your Access has other values"),
        ("keys", "class Word(str): ...", r"keys that differed are equal here: define their classes \(Word\)"),
    ],
)
def test_a_class_that_would_garble_the_data_is_refused(read: Read, name: str, definition: str, problem: str) -> None:
    define(definition)
    with pytest.raises(HostMismatch, match=problem):
        read(name)


if importlib.util.find_spec("pydantic"):  # No suite installs it.

    @pytest.mark.parametrize("archive", [name for name in FOREIGN if "model" in stored(name)])
    def test_a_model_of_pydantic_keeps_its_fields(read: Read, request: pytest.FixtureRequest) -> None:
        assert repr(read("model")) == "Settings(rate=0.5, best=Point(x=1, y=2))"
        assert dict(read("model")).keys() == {"rate", "best"}
        model = request.getfixturevalue("script").model()
        assert read("model") == model


# ---------------------------------------------------------------- whatever has stored it


def test_a_module_that_only_methods_need_may_be_missing(monkeypatch: pytest.MonkeyPatch) -> None:
    module = types.ModuleType("only_on_the_host")
    exec("class Weights: ...", vars(module))

    class Report:
        default = module.Weights()

        def reload(self) -> object:
            return module.Weights()

    class Holder:
        def __reduce__(self) -> tuple[Any, ...]:
            return dict, (), [Report.default], None, None, id

    with monkeypatch.context() as patch:
        patch.setitem(sys.modules, module.__name__, module)
        report = Report()
        report.loss = 0.5
        fine, *needing_it = map(as_of_another_python, (report, [report, {"w": (Report.default,)}], [Holder()]))

    assert value(fine).loss == 0.5
    with pytest.raises(AttributeError, match="only_on_the_host"):
        _ = value(fine).default
    for data in needing_it:
        with pytest.raises(HostMismatch, match="No module named 'only_on_the_host'"):
            value(data)


def test_flags_keep_their_order_and_named_combinations() -> None:
    Mode = enum.IntFlag("Mode", {"WRITE": 2, "READ": 1, "BOTH": 3, "RUN": 4})
    both, combined = value(as_of_another_python((Mode.BOTH, Mode(7))))
    assert (type(both) is Mode, both.name, [flag.name for flag in combined]) == (
        False,
        "BOTH",
        ["WRITE", "READ", "RUN"],
    )


def test_the_fields_of_dataclasses_may_have_slots_that_the_reader_lacks() -> None:
    data = as_of_another_python(dataclasses.make_dataclass("Sample", ["size"])(3))
    assert b"\x8c\x03doc" in data
    assert dataclasses.asdict(value(data.replace(b"\x8c\x03doc", b"\x8c\x03new"))) == {"size": 3}


def test_bytecode_in_a_nested_pickle_is_refused() -> None:
    class Wrapper:
        def __reduce__(self) -> tuple[Any, ...]:
            return pickle.loads, (cloudpickle.dumps(lambda: 1),)

    with pytest.raises(HostMismatch, match=r"a pickle in it has bytecode of Python 3\.9"):
        value(as_of_another_python(Wrapper()))


@pytest.mark.parametrize("kind", [bytes, bytearray, memoryview])
def test_built_in_values_need_no_trailer(kind: Any) -> None:
    large = [b"cloudpickle" * 10_000, "x" * 100_000, bytearray(100_000), [0.5] * 100_000]
    for returned in (large, "cloudpickle" * 10):
        data = b"".join(results.dump_pieces(returned))
        assert not results.details_of(data)
        assert results.load_value(kind(data)) == returned


READER = """
import dataclasses, os, pathlib, subprocess, sys
import depalma

@dataclasses.dataclass(frozen=True)
class Point:
    x: int
    y: int
    def norm(self):
        return self.x + self.y

def stores(data):
    from depalma.shipping import results
    def once(_, dump_pieces=results.dump_pieces):
        results.dump_pieces = dump_pieces
        return [data]
    results.dump_pieces = once

def with_class(found):
    return isinstance(found[0].best, Point) and found[0].best.norm(), found[1]

data = pathlib.Path("result").read_bytes()
with depalma.LocalCluster(masters=1, agents=1, slots=1, start_s=100) as cluster, cluster.client() as client:
    future = client.submit(stores, data)
    print(future.result()[0].best.norm(), future.result()[1])
    print(*client.submit(with_class, future).result())
    print(*next(iter(client.map(with_class, [future]).results())))
    for _ in range(2):
        job = client.map(stores, [data], reuse=True)
        print(*with_class(next(iter(client.job(job.id).results()))))
    assert job.tasks()[0].reused_from
    os.environ.update(DEPALMA_MASTERS=cluster.masters[0], DEPALMA_TOKEN_FILE=cluster.token_file)
    command = [sys.executable, "-m", "depalma.ctl", "result", f"{job.id}.0"]
    print(subprocess.check_output(command, text=True))
"""


@pytest.mark.long
def test_each_way_of_reading_follows_the_rule(tmp_path: Path) -> None:
    """The task has its worker hand in the bytes that 0.6 has stored."""
    (tmp_path / "result").write_bytes(stored("0.6-python3.11")["dataclass"])
    (tmp_path / "reader.py").write_text(READER)
    *lines, shown = subprocess.check_output([sys.executable, "reader.py"], cwd=tmp_path, text=True).strip().split("\n")
    assert lines == ["3 Count(hits=5)"] * 5
    assert shown.startswith("[Run(best=Point(x=1, y=2), spans=[Span(begin=1, end=2)], rate=None), Count(hits=5), ")
