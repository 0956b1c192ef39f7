"""What a full store and quotas of storage mean for tasks. [pure]"""

from __future__ import annotations

from depalma.model import AttemptRef
from depalma.state.commands.base import LogCommand


class AwaitRoom(LogCommand, frozen=True, tag="task.await_room"):
    """These attempts have ended, and wait on their host for room in the store. They take nothing else any more."""

    host: str
    incarnation: str
    tasks: tuple[AttemptRef, ...]
    at: float
    outcomes: tuple[str, ...] = ()  #: how each of the `tasks` has ended


class SetStorageHolds(LogCommand, frozen=True, tag="order.hold_for_storage"):
    """Replaces all holds. Each has the fields of a `StorageHold`."""

    holds: tuple[tuple[str, str, str], ...]
    at: float
