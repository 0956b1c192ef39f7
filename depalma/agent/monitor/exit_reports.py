"""Collects the exits that a monitor has yet to tell its agent, and says when they are due. Standard library only."""

from __future__ import annotations

import time
from collections.abc import Container

from depalma.agent.monitor.messages import ProcessExit

#: Exits that the agent does not wait for are batched for so long. With 2 ms, short commands took 50 % more processor
#: time.
COALESCE_S = 0.02


class ExitReports:
    """The next batch of exits, and the exits that the next agent must hear again.

    `outliving` is the monitor's own table of outliving commands, so that must be changed in place and never replaced.
    """

    def __init__(self, outliving: Container[int]) -> None:
        self._outliving = outliving
        self.kept: dict[int, ProcessExit] = {}  #: of outliving commands; the agent may die before it has recorded them
        self.batch: list[ProcessExit] = []  #: to be told
        self._since_s = 0.0
        self._tell_now = True  #: the agent waits for what there is to tell

    def add(self, ended: ProcessExit) -> None:
        """Adds an exit to the next batch. That of an outliving command is also kept until an agent releases it."""
        if ended.key in self._outliving:
            self.kept[ended.key] = ended
        if not self.batch:
            self._since_s = time.monotonic()
        self.batch.append(ended)

    def hurry(self) -> None:
        """Makes the next batch due as soon as it has an exit, since the agent waits for it."""
        self._tell_now = True

    def is_due(self) -> bool:
        """Returns whether there are exits that the agent waits for, or that have been batched for long enough."""
        return bool(self.batch) and (self._tell_now or time.monotonic() - self._since_s >= COALESCE_S)

    def take(self) -> list[ProcessExit]:
        """Returns the batch, which may be empty, and begins the next one."""
        batch, self.batch = self.batch, []
        self._tell_now = False
        return batch

    def repeat_kept(self) -> None:
        """Replaces the batch with the kept exits, which a new agent must hear at once."""
        self.batch = list(self.kept.values())
        self._tell_now = True
