"""Which copy of a global the next call of a worker gets."""

import random
import sys
import threading
from collections import defaultdict

import numpy as np
import pytest

from depalma.shipping.changed_globals import ChangedGlobals

#: How each kind of value is made, and how a call changes it.
KINDS = {
    "list": (list, lambda rows: rows.append(1)),
    "generator": (lambda: random.Random(1), lambda dice: dice.random()),
    "generator of NumPy": (lambda: np.random.default_rng(1), lambda dice: dice.random()),
    "large array": (lambda: np.zeros((300, 200), order="F"), lambda sums: sums.fill(1)),
    "with a lambda": (lambda: defaultdict(lambda: [0]), lambda counts: counts["a"]),
    "with a lock": (lambda: [threading.Lock()], lambda rows: rows.append(1)),
    "of a thread": (threading.local, lambda local: setattr(local, "session", 1)),
    "no longer picklable": (dict, lambda state: state.update(frame=sys._getframe())),
}


def given_to_call(changes, sent):
    namespace = {"value": sent}
    assert changes.restore(namespace, namespace) == []
    return namespace["value"]


@pytest.mark.parametrize(("make", "change"), KINDS.values(), ids=KINDS)
def test_a_changed_copy_stays(make, change):
    changes, first = ChangedGlobals(), make()
    change(given_to_call(changes, first))
    assert all(given_to_call(changes, make()) is first for _ in range(3))


@pytest.mark.parametrize("make", [make for make, _ in KINDS.values()], ids=KINDS)
def test_an_unchanged_copy_is_replaced(make):
    changes = ChangedGlobals()
    assert all(given_to_call(changes, sent) is sent for sent in (make(), make(), make()))
