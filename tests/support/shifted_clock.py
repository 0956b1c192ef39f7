"""Real processes at another time."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest


@contextmanager
def shifted_clock(directory: Path, shift_s: int) -> Iterator[None]:
    """Moves the wall clock of all processes that start meanwhile. The library for that is built in `directory`."""
    library, source = directory / f"clock{shift_s}.so", Path(__file__).with_suffix(".c")
    subprocess.run(["cc", "-shared", "-fPIC", f"-DSHIFT_S={shift_s}", "-o", library, source], check=True)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("LD_PRELOAD", str(library))
        yield
