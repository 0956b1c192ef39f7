"""Expensive cases that differ little take turns: the seed of a run chooses one of them."""

from __future__ import annotations

import os
from collections.abc import Sequence

from tests.support.seeds import SEED


def in_turn(cases: Sequence[str], offset: int = 0) -> list[str]:
    """Returns the case whose turn it is, or all cases if `DEPALMA_TEST_ALL_TURNS` is set."""
    if os.environ.get("DEPALMA_TEST_ALL_TURNS"):
        return list(cases)
    return [cases[(SEED + offset) % len(cases)]]
