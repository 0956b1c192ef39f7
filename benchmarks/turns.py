"""Measures a small change of a rate on a machine whose speed drifts: by turns without the change and with it.

Turns alternate, the first and the last without it. Each one with it is compared with its two neighbours.
"""

from __future__ import annotations

import math
import statistics
import time
from collections.abc import Callable, Iterator, Sequence
from itertools import islice, pairwise
from operator import sub
from pathlib import Path

from depalma import LocalCluster  # bin/quickstart makes a .venv with it


def rates_of_turn(cluster: LocalCluster, counters: Sequence[Callable[[], float]], seconds: int) -> list[float]:
    """Returns how fast each counter grows. Seconds in which a master writes a snapshot do not count: they halve it."""
    writers = [Path(f"/proc/{p.pid}/task/{p.pid}/children") for p in cluster.processes if p.role == "master"]

    def samples() -> Iterator[list[float] | None]:
        while True:
            writes = any(path.read_text() for path in writers)
            yield None if writes else [counter() for counter in (*counters, time.monotonic)]
            time.sleep(1)

    steps = (list(map(sub, new, old, strict=False)) for old, new in pairwise(samples()) if old and new)
    *grown, took_s = map(sum, zip(*islice(steps, seconds), strict=True))
    return [each / took_s for each in grown]


def _against_neighbours(values: Sequence[float]) -> list[float]:
    logs = [math.log(value) for value in values]
    return [logs[place] - (logs[place - 1] + logs[place + 1]) / 2 for place in range(1, len(logs), 2)]


def _mean_ratio(logs: Sequence[float]) -> tuple[float, float]:
    # Comparisons share their neighbours, so their mean varies by a third more than that of independent ones.
    return math.exp(statistics.mean(logs)), math.sqrt(4 / 3 * statistics.variance(logs) / len(logs))


def plain_ratio(rates: Sequence[float]) -> tuple[float, float]:
    """Returns the rate with the change as a part of that without, and the standard error."""
    return _mean_ratio(_against_neighbours(rates))


def ratio_at_equal_speed(rates: Sequence[float], costs: Sequence[float]) -> tuple[float, float]:
    """Returns the same without what the machine's speed explains, by regression.

    `costs`: of each turn, the processor time for a piece of work that the change does not touch.
    """
    gains, slowdowns = _against_neighbours(rates), _against_neighbours(costs)
    slope = statistics.linear_regression(slowdowns, gains).slope
    return _mean_ratio([gain - slope * slowdown for gain, slowdown in zip(gains, slowdowns, strict=True)])
