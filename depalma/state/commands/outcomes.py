"""What applying a command answers. [pure]"""

from __future__ import annotations

from msgspec import Struct

from depalma.model import AttemptRef


class Applied(Struct, frozen=True, gc=False):
    """The command took effect. `version` is the state's version (commands applied) after it."""

    value: object = None
    version: int = 0


class LogCommandRejected(Struct, frozen=True, gc=False):
    """The command was refused and changed nothing."""

    code: str
    message: str


class AssignOutcome(Struct, frozen=True, gc=False):
    """Which of an AssignTasks were accepted, and the fence they carry (grows with every command)."""

    accepted: tuple[AttemptRef, ...]
    fence: int
    refused: tuple[tuple[AttemptRef, str], ...] = ()


class FinishOutcome(Struct, frozen=True, gc=False):
    """Reports that were recorded, and those that were stale (the agent forgets both)."""

    recorded: tuple[AttemptRef, ...]
    stale: tuple[AttemptRef, ...] = ()
