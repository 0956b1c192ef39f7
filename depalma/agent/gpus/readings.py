"""What a driver says of its cards, and how much of that is a task's doing. [pure]"""

from __future__ import annotations

from collections.abc import Collection

from msgspec import Struct

from depalma.model.machines.gpus import Card

#: A card on which less is allocated has no program on it.
_EMPTY_BYTES = 64 * 1024 * 1024


class CardReading(Struct, kw_only=True):
    """One card at one moment. None = the driver does not tell."""

    names: tuple[str, ...]  #: by which a list of visible devices may name it; first its index
    card: Card | None = None  #: None = it is not for tasks, or it has a `problem`
    problem: str = ""
    busy_percent: float | None = None
    memory_used_bytes: int = 0
    memory_by_pid: dict[int, int | None] | None = None
    busy_by_pid: dict[int, float] = {}  #: percent since the last reading; empty also if the driver does not tell
    drawing_pids: frozenset[int] = frozenset()  #: processes that do not compute, such as the desktop

    def memory_of(self, pids: Collection[int]) -> int | None:
        """Returns the bytes that these processes have on the card."""
        if self.memory_by_pid is None:
            return None
        own = [size for pid, size in self.memory_by_pid.items() if pid in pids]
        return None if None in own else sum(size or 0 for size in own)

    def busy_percent_of(self, pids: Collection[int], of_tasks: Collection[int], *, shares: bool) -> float | None:
        """Returns how busy a task with these processes keeps the card. `of_tasks` are the processes of all tasks.

        It is 0 only if that is certain, since a task may be ended for it. Work that no known process explains may be
        the task's: in a container or behind an MPS server, the driver names other processes than the task has.
        """
        if own := sum(busy for pid, busy in self.busy_by_pid.items() if pid in pids):
            return min(100.0, own)
        unexplained = self.busy_percent
        if self.busy_by_pid:
            strangers = self.busy_by_pid.keys() - self.drawing_pids - set(of_tasks)
            unexplained = min(100.0, sum(self.busy_by_pid[pid] for pid in strangers))
        elif unexplained is None and self.memory_by_pid == {} and self.memory_used_bytes < _EMPTY_BYTES:
            return 0.0
        return None if shares and unexplained else unexplained


class DriverReading(Struct):
    """All cards of one driver, or why it cannot list them."""

    cards: list[CardReading] = []
    problem: str = ""
    took_s: float = 0.0
