"""The calls that executors of earlier releases have pickled run as they did, with their initializers."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.compat.releases import COMMITS, released, today

CALLER = """
import functools, pathlib
from depalma.client import functions
from depalma.shipping.initializer import call_after
model, calls = None, 0
def count():
    global calls
    calls += 1
def load(given):
    global model
    model = given
def predict(number):
    count()
    return model * number, calls
def other(number):
    return predict(-number)
initializer = functions.Initializer(load, [5])
for function in (predict, other):
    if hasattr(initializer, "_anchor"):  # up to 0.6
        call = functools.partial(call_after, initializer, initializer._anchor, function)
    else:
        call = initializer.before(function)
    pathlib.Path(function.__name__).write_bytes(functions.dumps(call))
"""
WORKER = """
from depalma.shipping import loaded_functions, main_module, script
main_module.install()
for name in ("predict", "other", "predict", "other"):
    script.begin_task(int)
    print(loaded_functions.function_of(name, 1)(2), end=" ")
"""


@pytest.mark.parametrize("release", list(COMMITS)[1:])  # The first had no initializers.
def test_stored_calls_share_the_state_of_their_initializer(release: str, tmp_path_factory, tmp_path: Path) -> None:
    released(release, tmp_path_factory).run("-c", CALLER, folder=tmp_path)
    assert today().run("-c", WORKER, folder=tmp_path).stdout == "(10, 1) (-10, 2) (10, 3) (-10, 4) "
