"""Expensive cases take turns: the seed of a run chooses one of them."""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import TypeVar

from tests.support.seeds import SEED

T = TypeVar("T")


def in_turn(cases: Sequence[T], offset: int = 0) -> list[T]:
    """Returns the case whose turn it is, or all cases if `DEPALMA_TEST_ALL_TURNS` is set."""
    if os.environ.get("DEPALMA_TEST_ALL_TURNS"):
        return list(cases)
    return [cases[(SEED + offset) % len(cases)]]
