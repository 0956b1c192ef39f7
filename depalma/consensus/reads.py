"""Linearizable reads by ReadIndex (Raft thesis, 6.4); all waiting readers share one round of messages."""

from __future__ import annotations

from depalma.consensus.engine import Engine
from depalma.consensus.settings import Callback


class Reads:
    """The pending reads of a leader."""

    def __init__(self, engine: Engine, *, wait_until_applied: bool = True) -> None:
        self._wait_until_applied = wait_until_applied
        self._engine = engine
        #: how many reads have not been returned yet
        self.count = 0
        #: reads without a round yet, the round in progress (number, commit index, reads), and confirmed reads that wait
        #: until their commit index is applied
        self._waiting: list[Callback] = []
        self._round: tuple[int, int, list[Callback]] | None = None
        self._confirmed: list[tuple[int, list[Callback]]] = []

    @property
    def can_start_round(self) -> bool:
        """Whether reads wait, no round is in flight, and this leader has applied all earlier terms."""
        return bool(self._waiting) and self._round is None and self._engine.established

    def ask(self, callback: Callback) -> None:
        """Queue a read for the next round; `finished` returns its callback once it may be answered."""
        self._waiting.append(callback)
        self.count += 1

    def start_round(self) -> None:
        """Begin a round if reads wait. A majority of answers proves that there was no newer leader when it began."""
        if self.can_start_round:
            needed = self._engine.commit_index if self._wait_until_applied else 0
            self._round = (self._engine.begin_round(), needed, self._waiting)
            self._waiting = []

    def finished(self) -> list[Callback]:
        """Remove and return the reads whose commit index is applied."""
        if self._round is not None and self._engine.answered_round >= self._round[0]:
            self._confirmed.append(self._round[1:])
            self._round = None
        done: list[Callback] = []
        while self._confirmed and self._confirmed[0][0] <= self._engine.applied:
            done += self._confirmed.pop(0)[1]
        self.count -= len(done)
        return done

    def give_up(self) -> list[Callback]:
        """Remove and return the callbacks of all pending reads, for the caller to fail."""
        readers = [*self._waiting, *(self._round[2] if self._round else [])]
        for _, callbacks in self._confirmed:
            readers += callbacks
        self._waiting, self._round, self._confirmed, self.count = [], None, [], 0
        return readers
