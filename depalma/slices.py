"""Runs long computations on the event loop without holding up the master's other work."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Generator
from typing import TypeVar

T = TypeVar("T")
SLICE_S = 0.003


async def in_slices(work: Generator[None, None, T]) -> T:
    """Returns what the generator returns; where it yields, others get a turn every SLICE_S."""
    until = time.monotonic() + SLICE_S
    while True:
        try:
            next(work)
        except StopIteration as done:
            value: T = done.value
            return value
        if time.monotonic() > until:
            await asyncio.sleep(0)
            until = time.monotonic() + SLICE_S
