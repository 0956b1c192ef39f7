"""A function that is sent again is pickled again whenever anything in it may have changed."""

from __future__ import annotations

import pickle
import sys
from types import ModuleType
from typing import Any

import pytest

from depalma.shipping import pickling, repeated_functions

SCRIPT = """
import math
K, LIST = 1, [1]
def helper(): return K
def f(a: int = 1, *, b=2):
    return [repr(x) for x in (K, helper(), a, b, math.pi, (lambda: LATER if "LATER" in globals() else 0)())]
"""


@pytest.fixture
def script(monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    monkeypatch.setitem(sys.modules, "__main__", main := ModuleType("__main__"))
    exec(SCRIPT, vars(main))
    for _ in range(2):  # the first imports cloudpickle
        repeated_functions.dumps(main.f)
    return vars(main)


def test_an_unchanged_function_is_not_pickled_again(script: dict[str, Any], monkeypatch: pytest.MonkeyPatch) -> None:
    fresh = pickling.dumps(script["f"])
    monkeypatch.delattr(pickling, "dumps")
    one, other = (repeated_functions.dumps(script["f"]) for _ in range(2))
    one.code = "of the first call"

    assert (one, one.modules, one.has_bytecode) == (fresh, fresh.modules, True)
    assert other.code is None


@pytest.mark.parametrize(
    "change",
    [
        "K = 2", "K = 1.0", "K = True", "LATER = 5", "K = 0.0; send(); K = -0.0",
        "def helper(): return 7", "import cmath as math",
        "helper.__code__ = (lambda: 8).__code__", "f.__defaults__ = (3,)", "f.__kwdefaults__['b'] = 4", "f.note = 1",
        "f.__annotations__['a'] = str", "f.__doc__ = 'new'", "f.__name__ = 'g'", "helper.note = 1", "del K",
        "K = LIST; send(); LIST.append(2)", "K = (LIST,); send(); LIST.append(2)",
        "f.note = LIST; send(); LIST.append(2)", "K = type('C', (), {}); send(); K.x = 1",
    ],
)  # fmt: skip
def test_any_change_is_sent(script: dict[str, Any], change: str) -> None:
    before = repeated_functions.dumps(script["f"])
    script["send"] = lambda: repeated_functions.dumps(script["f"])
    exec(change, script)

    assert before != repeated_functions.dumps(script["f"]) == pickling.dumps(script["f"])


def test_a_closure_is_sent_as_it_is_now() -> None:
    def read() -> int:
        return n

    for n in (1000, 1000, 2000, 1000):
        assert pickle.loads(repeated_functions.dumps(read))() == n
        assert pickle.loads(repeated_functions.dumps(lambda: read()))() == n


def test_a_submodule_that_was_imported_since_is_named(script: dict[str, Any], monkeypatch: pytest.MonkeyPatch) -> None:
    package, part = ModuleType("package"), ModuleType("package.part")
    package.__package__ = "package"
    monkeypatch.setitem(sys.modules, "package", package)
    exec("import package\ndef g(): return package.part", script)
    assert b"package.part" not in repeated_functions.dumps(script["g"])
    monkeypatch.setitem(sys.modules, "package.part", part)

    assert b"package.part" in repeated_functions.dumps(script["g"])
