"""Errors of the offline operations."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from depalma.consensus import ConsensusError, DirectoryInUse
from depalma.errors import DepalmaError


class Damaged(DepalmaError):
    """A file is damaged. The message says where."""


def damaged(path: Path, what: str) -> Damaged:
    """Returns the error for a file that was given to be restored or inspected."""
    return Damaged(f"{path} is damaged: {what}. Take another copy of it; nothing was changed")


class DirectoryOccupied(DepalmaError):
    """A directory already has the state of a master, or a master runs on it."""


@contextmanager
def converted_errors() -> Iterator[None]:
    """Converts errors of the consensus, whose messages are fit for users, into those of this module."""
    try:
        yield
    except DirectoryInUse as error:
        raise DirectoryOccupied(f"{error}. Nothing was changed") from error
    except ConsensusError as error:
        raise DepalmaError(str(error)) from error
