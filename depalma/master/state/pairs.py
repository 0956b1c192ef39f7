"""Which tasks of another job are the partners of a job's tasks, where these are not those of equal index. [pure]"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from itertools import chain

from msgspec import Struct

from depalma.master.state.task_states import FINAL_CODES
from depalma.model import Payload


class PairTable(Struct, frozen=True, array_like=True, gc=False):
    """The partners in one followed job. Either side may have several tasks for one of the other, but not both."""

    job: int
    #: For each task of that job, the position of the waiting task whose partner it is; -1 if there is none.
    positions: tuple[int, ...]
    #: It is the other way round: for each waiting task, the position of its only partner, which several may share.
    is_shared: bool = False


class Pairing(Struct, frozen=True, omit_defaults=True, gc=False):
    """What the leader has worked out from the names of items. `Job.pair` applies it."""

    tables: tuple[PairTable, ...] = ()  #: A job needs none if each partner has the index of its task.
    # Only a follower gets these.
    arguments: Payload | None = None
    count: int = 0
    mixed: tuple[int, ...] = ()  #: as in `Columns`


class Pairs:
    """A table that can be read in both directions. Only `table` is replicated; the rest changes no answer."""

    __slots__ = ("_order", "_unfinished", "table")

    def __init__(self, table: PairTable) -> None:
        self.table = table
        self._order: array[int] | None = None  #: the places in the table, sorted by what stands there
        self._unfinished: dict[int, int] = {}  #: by waiting task, where in `_order` a partner was last seen unfinished

    def partners_of(self, position: int) -> Sequence[int]:
        """Returns the positions of a waiting task's partners, in order."""
        return self.table.positions[position : position + 1] if self.table.is_shared else self._places_of(position)

    def waiters_of(self, partner: int) -> Sequence[int]:
        """Returns the positions of the tasks that wait for the task at this position of the other job."""
        if self.table.is_shared:
            return self._places_of(partner)
        return () if (position := self.table.positions[partner]) < 0 else (position,)

    def have_ended(self, position: int, states: bytearray) -> bool:
        """Returns whether all partners of a waiting task have ended, by the states of their job.

        The search goes on where it has stopped before, so the ends of a whole group cost as much as two searches.
        """
        if self.table.is_shared:
            return states[self.table.positions[position]] in FINAL_CODES
        order, start, stop = self._stretch(position)
        last = self._unfinished.pop(position, start)
        for at in chain(range(last, stop), range(start, last)):
            if states[order[at]] not in FINAL_CODES:
                self._unfinished[position] = at
                return False
        return True

    def _places_of(self, value: int) -> Sequence[int]:
        order, start, stop = self._stretch(value)
        return order[start:stop]

    def _stretch(self, value: int) -> tuple[array[int], int, int]:
        """Returns the sorted places of the table, and from where to where these have a value."""
        positions = self.table.positions
        key = positions.__getitem__
        if self._order is None:
            self._order = array("I", sorted(range(len(positions)), key=key))
        return self._order, bisect_left(self._order, value, key=key), bisect_right(self._order, value, key=key)
