"""Lets a leader prepare the consequence of commands while its followers write them, and act as soon as they commit.

Applying them comes right after. Between preparing and acting the state does not change, so it can be foreseen. Pure.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from depalma.consensus.settings import Callback

Action = Callable[[], None]
#: Reads the state that the commands will be applied to. Returns what to do when they are committed, if anything.
Foresee = Callable[[], Action | None]


class Foresight:
    """The one action that a leader has prepared, or is to prepare."""

    def __init__(self) -> None:
        #: the callback of the first command, how many there are, and who foresees their outcome
        self.wanted: tuple[Callback, int, Foresee] | None = None
        #: the log entry that `action` waits for; 0: none
        self.index = 0
        self.action: Action

    def prepare(self, index: int, callbacks: Sequence[Callback]) -> None:
        """Prepare what is wanted, if its commands begin this entry: the next one with commands to be applied."""
        assert self.wanted is not None
        (first, count, foresee), self.wanted = self.wanted, None
        if len(callbacks) >= count and callbacks[0] is first and (action := foresee()) is not None:
            self.index, self.action = index, action

    def give_up(self) -> None:
        """Leadership is lost: the entry may be replaced by another one."""
        self.wanted, self.index = None, 0
