"""Measures the time of some work, and the processor time of all processes that take part in it."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterable, Mapping
from statistics import median
from typing import NamedTuple

import psutil
from rows import print_row


class Cost(NamedTuple):
    """What some work took."""

    took_s: float
    processor_s: float


def _processor_s(daemons: Iterable[int], ignored: int) -> float:
    roots = [psutil.Process(), *map(psutil.Process, daemons)]
    used_s = 0.0
    for process in {each for root in roots for each in (root, *root.children(recursive=True)) if each.pid != ignored}:
        with contextlib.suppress(psutil.NoSuchProcess):
            used_s += sum(process.cpu_times()[:4])  # This includes the children that have ended.
    return used_s


def cost_of(work: Callable[[], object], daemons: Iterable[int] = (), ignored: int = 0) -> Cost:
    """Counts this process, the `daemons` and all their descendants, except for the process `ignored`."""
    before_s, began_s = _processor_s(daemons, ignored), time.perf_counter()
    work()
    return Cost(time.perf_counter() - began_s, _processor_s(daemons, ignored) - before_s)


def median_cost(costs: Iterable[Cost]) -> Cost:
    """Returns the median of each figure."""
    return Cost(*map(median, zip(*costs, strict=True)))


def print_costs(work: str, size_bytes: int, depalma: Cost, others: Mapping[str, Cost]) -> None:
    """Prints a row of times and, for work that moves bytes, one of processor seconds per GB."""
    print_row(work, "s", depalma.took_s, {name: cost.took_s for name, cost in others.items()})
    if gigabytes := size_bytes / 1e9:
        per_gigabyte = {name: cost.processor_s / gigabytes for name, cost in others.items()}
        print_row(f"{work}: processor time", "s/GB", depalma.processor_s / gigabytes, per_gigabyte)
