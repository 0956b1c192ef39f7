"""What a worker notices of changes inside the objects of libraries."""

import argparse
import io
import logging
import random
import re
import threading
from pathlib import Path

import numpy
import pytest

from depalma.agent.workers.object_baseline import ObjectBaseline


@pytest.mark.parametrize(
    ("value", "change"),
    [
        (argparse.Namespace(sizes=[1]), lambda options: options.sizes.append(2)),
        (argparse.Namespace(), lambda options: setattr(options, "lock", threading.Lock())),
        (io.StringIO(), lambda text: text.write("left over")),
        (numpy.ma.array([1, 2]), lambda array: array.fill(0)),
    ],
)
def test_a_change_is_seen(value, change):
    snapshot = ObjectBaseline([{"VALUE": value}])
    assert not snapshot.changed()

    change(value)

    assert snapshot.changed()


@pytest.mark.parametrize(
    ("make", "change"),
    [
        (lambda: list(range(100_000)), lambda items: items.__setitem__(77_777, 0)),
        (lambda: {n: [n] for n in range(30_000)}, lambda table: table[29_999].append(1)),
        (lambda: numpy.zeros(1_000_000), lambda array: array.put(777_777, 1)),
        (lambda: numpy.zeros((1000, 1000)).T, lambda array: array.put(777_777, 1)),
        (lambda: numpy.zeros(1_000_000)[::2], lambda array: array.put(77_777, 1)),
        (lambda: numpy.zeros(1_000_000, "datetime64[s]"), lambda array: array.put(77_777, 1)),
        (lambda: argparse.Namespace(weights=numpy.zeros(1_000_000)), lambda model: model.weights.put(7, 1)),
    ],
)
def test_a_change_of_one_item_among_many_is_seen(make, change):
    value = make()
    snapshot = ObjectBaseline([{"VALUE": value}])
    assert not snapshot.changed()

    change(value)

    assert snapshot.changed()


def test_large_globals_take_only_their_share_of_the_time():
    value, now = numpy.zeros(1_000_000), [0.0]
    snapshot = ObjectBaseline([{"VALUE": value}], lambda: now[0])
    value[7] = 1

    assert not all(snapshot.changed() for _ in range(10_000))
    now[0] += 60
    assert snapshot.changed()


@pytest.mark.parametrize(
    ("value", "use"),
    [
        (Path("a", "b"), hash),
        (re.compile("a"), lambda pattern: pattern.match("a")),
        (logging.getLogger("mine"), lambda logger: logger.debug("nothing")),
        (threading.Lock(), lambda lock: lock.locked()),
        (random.Random(), lambda generator: generator.random()),
        (numpy.random.default_rng(), lambda generator: generator.random()),
    ],
)
def test_mere_use_costs_no_worker(value, use):
    snapshot = ObjectBaseline([{"VALUE": value}])

    use(value)

    assert not snapshot.changed()
