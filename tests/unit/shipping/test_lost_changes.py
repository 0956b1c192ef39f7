"""Which changes in place a worker notices."""

import random
import sys
import threading
from collections import defaultdict

import numpy as np
import pytest

from depalma.shipping.lost_changes import LostChanges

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


@pytest.mark.parametrize("is_changed", [False, True])
@pytest.mark.parametrize(("make", "change"), KINDS.values(), ids=KINDS)
def test_a_change_is_lost_when_a_new_copy_comes(make, change, is_changed):
    changes, first = LostChanges(), make()
    changes.note({"value": first})
    if is_changed:
        change(first)
    assert changes.note({"value": first}) == []
    assert changes.note({"value": make()}) == (["value"] if is_changed else [])
    assert changes.note({"value": make()}) == []
