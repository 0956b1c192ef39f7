"""Errors of the offline operations."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from depalma.consensus import ConsensusError, DirectoryInUse
from depalma.errors import DepalmaError


class Damaged(DepalmaError):
    """A file is damaged. The message says where."""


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
