"""Searches among processes, any of which may end between being listed and being read."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress

import psutil


def living(
    processes: Iterable[psutil.Process], matches: Callable[[psutil.Process], object] = lambda _: True
) -> list[psutil.Process]:
    """Returns those that have not ended, and that match."""
    found = []
    for process in processes:
        with suppress(psutil.NoSuchProcess):
            if process.is_running() and process.status() != psutil.STATUS_ZOMBIE and matches(process):
                found.append(process)
    return found


def named(processes: Iterable[psutil.Process], name: str) -> list[psutil.Process]:
    return living(processes, lambda process: process.name() == name)
