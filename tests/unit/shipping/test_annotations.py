"""Annotations never refuse a call and bring nothing that they do not name, and a lazy import stays lazy.

What tasks see of them is compared with a process pool by `tests/system/scripts/newer_constructs.py`.
"""

from __future__ import annotations

import pickle
import subprocess
import sys
import textwrap
from collections.abc import Callable, Iterator
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

from depalma.client import functions
from depalma.shipping import import_scan, pickling, results

Script = Callable[[str], dict[str, Any]]

HEAD = """
import dataclasses, functools, inspect, threading, typing
from typing import Annotated, Literal, NamedTuple, Protocol, TypedDict, TypeVar
import attrs
KEY = "-".join(["open", "sesame"])  # The source, which travels for tracebacks, must not have it.
LOCK = threading.Lock()
CONNECTION = (one for one in ())
class Service:
    def log_in(self):
        return KEY
class Unsendable:
    def read(self):
        return CONNECTION
"""
SECRET = b"open-sesame"
ANNOTATIONS = [
    "Annotated[int, LOCK, CONNECTION]",
    "'Annotated[int, CONNECTION]'",
    "list[Unsendable | None]",
    "Undefined",
    "Undefined[CONNECTION] | int",
    "sent | None",
    "Later | None",
]
#: Each defines `sent`, with an annotation in the place of `ANNOTATION`.
HOLDERS = {
    "function": "def sent(x: ANNOTATION = 1) -> ANNOTATION: ...",
    "inner function": "def sent():\n def inner(x: ANNOTATION): ...\n class Inner:\n  x: ANNOTATION",
    "class": "class sent:\n x: ANNOTATION\n @classmethod\n def method(cls, x: ANNOTATION): ...",
    "dataclass": "@dataclasses.dataclass\nclass Base:\n x: ANNOTATION\n@dataclasses.dataclass\nclass sent(Base): ...",
    "slots": "@dataclasses.dataclass(slots=True, frozen=True)\nclass sent:\n x: ANNOTATION\nsent.__doc__",
    "init var": "@dataclasses.dataclass\nclass sent:\n x: dataclasses.InitVar[ANNOTATION]",
    "named tuple": "class sent(NamedTuple):\n x: ANNOTATION",
    "typed dict": "class Base(TypedDict):\n x: ANNOTATION\nclass sent(Base): ...",
    "protocol": "class sent(Protocol):\n x: ANNOTATION\n def method(self) -> ANNOTATION: ...",
    "attrs": "@attrs.define\nclass Base:\n x: ANNOTATION\n@attrs.define\nclass sent(Base): ...",
    "wrapper": "def f(x: ANNOTATION): ...\nsent = functools.wraps(f)(functools.partial(f)), functools.cache(f)",
    "wraps": "def f(x: ANNOTATION): ...\nsent = functools.wraps(f)(lambda: 1)",
    "dispatch": "@functools.singledispatch\ndef sent(x, y: ANNOTATION): ...",
    "alias": "type sent[T] = list[sent[T]] | dict[T, ANNOTATION]",
    "bound": "class sent[T: ANNOTATION, U: (int, ANNOTATION), V = ANNOTATION]: ...",
}


@pytest.fixture
def script(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[Script]:
    """Runs a source as the main module, and returns its globals."""
    monkeypatch.syspath_prepend(tmp_path)
    before = set(sys.modules)

    def run(source: str) -> dict[str, Any]:
        monkeypatch.setitem(sys.modules, "__main__", main := ModuleType("__main__"))
        exec(compile(HEAD + textwrap.dedent(source), "<script>", "exec", dont_inherit=True), vars(main))
        return vars(main)

    yield run
    for name in set(sys.modules) - before:
        if str(vars(sys.modules[name]).get("__file__")).startswith(str(tmp_path)):
            del sys.modules[name]


def pickled(value: object) -> bytes:
    return pickling.self_contained(functions.dumps(value))


@pytest.mark.parametrize("holder", HOLDERS)
def test_no_annotation_refuses_a_call_or_result_or_brings_the_other_globals(script: Script, holder: str) -> None:
    for annotation in ANNOTATIONS:
        source = HOLDERS[holder].replace("ANNOTATION", annotation)
        names = script(f"{source}\nclass Later: ...\ndef read(): return typing.get_type_hints(sent)")
        sent = names["sent"]
        # A lambda has the result go by value outside a worker too.
        result = results.dumps((sent, lambda: 1))
        for data in (pickled(sent), pickled(names["read"]), functions.pack_call(None, (sent,), {}), result):
            assert SECRET not in data, annotation
            pickle.loads(data)
        assert SECRET in pickled((sent, names["Service"]))


def test_the_bound_of_an_older_type_variable_is_an_annotation_too(script: Script) -> None:
    names = script("T = TypeVar('T', bound=Unsendable, default=int, covariant=True)")
    data = pickled(names.pop("T"))
    copy = pickle.loads(data)
    assert (copy.__bound__.__forward_arg__, copy.__default__, copy.__covariant__) == ("Unsendable", int, True)


def test_an_annotation_is_its_value_if_that_can_be_sent_and_else_its_text(script: Script) -> None:
    names = script("""
        class Known: ...
        def make():
            def sent(a: list[int], b: Known | None, c: Unsendable, d: Undefined[int], e: Annotated[int, LOCK]): ...
            return sent
    """)
    copy = pickle.loads(pickled(names["make"]()))
    texts = {"c": "Unsendable", "d": "Undefined[int]", "e": "Annotated[int, LOCK]"}
    assert copy.__annotations__ == {"a": list[int], "b": names["Known"] | None, **texts}


def test_a_refusal_does_not_blame_an_annotation(script: Script) -> None:
    names = script("""
        FILES = (one for one in ())
        @dataclasses.dataclass
        class Config:
            x: Annotated[int, CONNECTION]
            def run(self):
                def inner(x: CONNECTION): ...
                return FILES
    """)
    with pytest.raises(TypeError, match="the global FILES is a generator"):
        functions.dumps(names["Config"])


def test_a_program_without_depalma_loads_them(script: Script) -> None:
    sources = (source.replace("ANNOTATION", "Undefined | Service") for source in HOLDERS.values())
    pickles = [pickled(script(source)["sent"]) for source in sources]
    load = (
        "import pickle, sys; [*map(pickle.loads, pickle.load(sys.stdin.buffer))]; assert 'depalma' not in sys.modules"
    )
    subprocess.run([sys.executable, "-c", load], input=pickle.dumps(pickles), check=True, timeout=60)


def test_a_lazy_import_is_an_import_for_the_scan() -> None:
    source = "lazy import a.b, c as d\nlazy from e import f as g\nif 1: lazy  from . import h\nlazy = 1"
    assert import_scan.in_source(source, "p") == {"a.b", "c", "e", "e.f", "p", "p.h"}


if sys.version_info >= (3, 15):

    @pytest.mark.parametrize(
        ("statement", "use"),
        [
            ("lazy import own.first\nlazy import own.second", "own.first.VALUE"),
            ("lazy import own.first as first", "first.VALUE"),
            ("lazy from own import first", "first.VALUE"),
            ("lazy from own.first import VALUE as value", "value"),
            ("__lazy_modules__ = ['own.first']\nimport own.first", "own.first.VALUE"),
        ],
    )
    def test_a_lazy_import_is_resolved_by_its_first_use_alone(
        script: Script, tmp_path: Path, statement: str, use: str
    ) -> None:
        (tmp_path / "own").mkdir()
        for name in ("__init__", "first", "second"):
            (tmp_path / f"own/{name}.py").write_text("VALUE = 7")
        # The search for the home of a bare object walks over all modules.
        names = script(f"{statement}\nBARE = object()\ndef sent(x: {use} = BARE): return {use}")
        data = functions.dumps(names["sent"])
        assert "own.first" in data.modules
        del names["sent"]
        copy = pickle.loads(data)
        assert "own" not in sys.modules
        assert copy() == 7
        assert "own.second" not in sys.modules
