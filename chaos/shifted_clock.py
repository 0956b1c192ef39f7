"""Builds the library that moves the wall clock of a process, and nothing else (shifted_clock.c)."""

from __future__ import annotations

import subprocess
from pathlib import Path


def build(library: Path, shift: int | Path) -> Path:
    """Compiles it for LD_PRELOAD. `shift` is in seconds, or is a link that `set_shift` changes while processes run."""
    definition = f'-DSHIFT_LINK="{shift}"' if isinstance(shift, Path) else f"-DSHIFT_S={shift}"
    subprocess.run(["cc", "-shared", "-fPIC", definition, "-o", library, Path(__file__).with_suffix(".c")], check=True)
    return library


def set_shift(link: Path, seconds: int) -> None:
    """Replaces the link in one step, since a missing one means no shift."""
    temporary = link.with_suffix(".tmp")
    temporary.symlink_to(str(seconds))
    temporary.rename(link)
