"""Each way to learn which dicts have changed, on the Pythons that offer it."""

from __future__ import annotations

import random
import subprocess
import sys
from types import ModuleType

import pytest

from depalma.agent.workers.dict_changes import AllDicts, DictWatcher, dict_changes
from depalma.agent.workers.library_globals import LibraryGlobals

WAYS = {"best": dict_changes} | ({"watcher": DictWatcher} if sys.version_info >= (3, 12) else {})
CHANGES = (
    lambda module: setattr(module, "old", object()),
    lambda module: setattr(module, f"new{len(vars(module))}", 1),
    lambda module: delattr(module, "old"),
    lambda module: vars(module).clear(),
    lambda module: vars(module).update(old=object()),
    lambda module: exec("def f():\n global old\n old = object()\nfor _ in range(100): f()", vars(module)),
)


@pytest.fixture(params=WAYS)
def changes(request):
    return WAYS[request.param]()


def test_exactly_those_that_have_changed_are_named(changes):
    """More would be no error but for the time: a worker asks after each task."""
    rng, modules = random.Random(0), [ModuleType("watched") for _ in range(20)]
    for module in modules:
        changes.add(vars(module), urgent=True)
    assert changes.take() == list(range(20))

    for _ in range(200):
        for module in modules:
            module.old = 1
        changes.any_urgent_changed()
        changes.take()
        chosen = sorted(rng.sample(range(20), rng.randrange(4)))
        for at in chosen:
            rng.choice(CHANGES)(modules[at])

        assert changes.any_urgent_changed() == bool(chosen)
        assert changes.take() == chosen
        assert changes.take() == []


def test_a_module_with_two_names_has_two_positions(changes):
    namespace = {"name": 1}
    changes.add(namespace, urgent=False)
    changes.add(namespace, urgent=False)
    changes.take()
    namespace["name"] = 2
    assert changes.take() == [0, 1]


def test_a_patch_is_seen_without_any_import_since_the_start(monkeypatch):
    libraries = LibraryGlobals()
    libraries.accept()
    monkeypatch.setattr(random, "choice", None)
    assert libraries.patched() == "random.choice"


def test_with_all_watchers_taken_no_change_is_missed():
    made, namespace = [dict_changes() for _ in range(10)], {"name": 1}
    for changes in made:
        changes.add(namespace, urgent=True)
        changes.take()
    namespace["name"] = 2
    assert [changes.take() for changes in made] == [[0]] * 10
    assert isinstance(made[-1], AllDicts) == (sys.version_info >= (3, 14))


BUSY = """
import json, sys, threading, tracemalloc
from depalma.agent.workers import dict_changes

changes = dict_changes.DictWatcher() if sys.version_info >= (3, 12) else dict_changes.DictVersions()
for namespace in (sys.modules, vars(json)):
    changes.add(namespace, urgent=True)

def churn(names):
    for name in names * 400:
        setattr(json, name, object())
        delattr(json, name)

sys.setswitchinterval(1e-6)
names = [sys.intern(f"name{number}") for number in range(150)]
threads = [threading.Thread(target=churn, args=(names[first::3],)) for first in range(3)]
tracemalloc.start()
for thread in threads:
    thread.start()
for thread in threads:
    thread.join()
assert tracemalloc.get_traced_memory()[0] < 100_000
assert 1 in changes.take()
try:
    import json.missing
except ImportError as error:
    print(error.name)
"""


def test_threads_errors_and_the_end_of_the_process_go_their_way():
    done = subprocess.run([sys.executable, "-X", "dev", "-c", BUSY], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (0, "json.missing\n", "")
