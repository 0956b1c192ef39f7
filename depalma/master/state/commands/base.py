"""What all replicated commands share: their base class, who asked for one, and what applying one answers. [pure]"""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec import Struct

from depalma.model import AttemptRef


class LogCommand(Struct, frozen=True, array_like=True, gc=False):
    """Base of all commands. Each has a tag of its own, and a function in `handlers/` that is marked `@handler`."""

    if TYPE_CHECKING:  # Each command declares this field itself, since its place among the fields is stored.

        @property
        def at(self) -> float:
            """The proposer's time."""


class Origin(Struct, frozen=True, array_like=True, gc=False):
    """Who sent a request. Fields are only added, at the end, with a default."""

    user: str
    proven: bool
    token: str  #: its id
    address: str
    action: str = ""  #: of a request that has no command of its own, such as a snapshot
    target: str = ""
    login: str = ""  #: with the shared token, the client's account; `user` may be somebody for whom it submits


class Applied(Struct, frozen=True, gc=False):
    """The command took effect. `version` is the state's version (commands applied) after it."""

    value: object = None
    version: int = 0


class LogCommandRejected(Struct, frozen=True, gc=False):
    """The command was refused and changed nothing."""

    code: str
    message: str
    job: int = 0  #: the job that a refusal `unknown_job` is about, if the command was about nothing else


def no_such_job(job: int) -> LogCommandRejected:
    """Returns the refusal of a command for a job that never existed, or is forgotten."""
    return LogCommandRejected("unknown_job", f"there is no job {job}", job)


class AssignOutcome(Struct, frozen=True, gc=False):
    """Which of an AssignTasks were accepted, and the fence they carry (grows with every command)."""

    accepted: tuple[AttemptRef, ...]
    fence: int
    refused: tuple[tuple[AttemptRef, str], ...] = ()


class FinishOutcome(Struct, frozen=True, gc=False):
    """Reports that were recorded, and those that were stale (the agent forgets both)."""

    recorded: tuple[AttemptRef, ...]
    stale: tuple[AttemptRef, ...] = ()
