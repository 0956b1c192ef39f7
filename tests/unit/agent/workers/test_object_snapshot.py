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

from depalma.agent.workers.object_snapshot import ObjectSnapshot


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
    snapshot = ObjectSnapshot([{"VALUE": value}])
    assert not snapshot.changed()

    change(value)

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
    snapshot = ObjectSnapshot([{"VALUE": value}])

    use(value)

    assert not snapshot.changed()
