"""Real processes at another time."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from chaos.shifted_clock import build


@contextmanager
def shifted_clock(directory: Path, shift_s: int) -> Iterator[None]:
    """Moves the wall clock of all processes that start meanwhile. The library for that is built in `directory`."""
    library = build(directory / f"clock{shift_s}.so", shift_s)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("LD_PRELOAD", str(library))
        yield
