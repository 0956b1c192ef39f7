"""The master's tuning of the garbage collector, whose thresholds mean other things in some Pythons."""

from __future__ import annotations

import subprocess
import sys

PROGRAM = """
import gc, weakref
from depalma.master.daemon import spare_old_objects

class Cycle:
    def __init__(self):
        self.itself = self

spare_old_objects()
old = Cycle()
gc.collect()
old, young = weakref.ref(old), weakref.ref(Cycle())
state = [[] for _ in range(300_000)]
print(old() is not None, young() is None)
"""


def test_new_objects_are_scanned_and_old_ones_are_not() -> None:
    assert subprocess.check_output([sys.executable, "-c", PROGRAM], text=True) == "True True\n"
