"""Keeps the masters that a leader has named in the agent's directory: its cluster file may be out of date."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterable
from pathlib import Path

NAME = "masters"


def read(directory: Path) -> list[str]:
    """Returns the stored base URLs of the masters; none if there is no file."""
    with contextlib.suppress(FileNotFoundError):
        return (directory / NAME).read_text().split()
    return []


def write(directory: Path, urls: Iterable[str]) -> None:
    """Stores the base URLs of the masters atomically. Errors: OSError."""
    temporary = directory / f".{NAME}.new"
    temporary.write_text("".join(f"{url}\n" for url in urls))
    os.replace(temporary, directory / NAME)
