"""A plugin of pytest that sets `processor_s` in the last report of each test: what it and its processes computed.

Unlike the time on the clock, this hardly depends on what else the machine does. A shared cluster counts for the tests
during which it works. Processes that outlive their parents are missed.
"""

from __future__ import annotations

import os
from collections.abc import Generator
from pathlib import Path

import pytest

_TICKS_A_SECOND = os.sysconf("SC_CLK_TCK")
_COUNTED_S = pytest.StashKey[float]()


def seconds_of_tree(pid: int | str) -> float:
    """Returns the processor time of a process and all below it. That of a reaped child counts for its parent."""
    try:
        with open(f"/proc/{pid}/stat", "rb") as file:
            own_and_reaped = file.read().rpartition(b")")[2].split()[11:15]
        lists = [Path(f"/proc/{pid}/task/{thread}/children") for thread in os.listdir(f"/proc/{pid}/task")]
    except OSError:
        return 0.0  # It has just ended, and counts for its parent the next time.
    children = [child for each in lists for child in _words_or_nothing(each)]
    return sum(map(int, own_and_reaped)) / _TICKS_A_SECOND + sum(map(seconds_of_tree, children))


def _words_or_nothing(file: Path) -> list[str]:
    try:
        return file.read_text().split()
    except OSError:  # The thread has just ended.
        return []


def pytest_collection_finish(session: pytest.Session) -> None:
    session.stash[_COUNTED_S] = seconds_of_tree(os.getpid())


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.when == "teardown":
        before, now = item.session.stash[_COUNTED_S], seconds_of_tree(os.getpid())
        item.session.stash[_COUNTED_S] = now
        report.processor_s = max(now - before, 0.0)
    return report
