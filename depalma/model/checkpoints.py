"""Checkpoints and warnings, as tasks, agents and masters name them. [pure]"""

from __future__ import annotations

from msgspec import Struct

#: How many commits a member may be ahead of the slowest one of its gang. Their archives have to be kept meanwhile.
MAX_PENDING = 16


def with_checkpoint_problem(error: str, problem: str) -> str:
    """Returns an attempt's error, followed by why its last state was not committed if there is such a `problem`."""
    return "; ".join(filter(None, (error, problem and f"its checkpoint was not committed: {problem}")))


class CommitRequest(Struct, frozen=True, tag="commit"):
    """A task asks its agent to commit its checkpoint directory."""

    attempt: tuple[int, int, int]
    #: CLOCK_BOOTTIME of the first try. It stays the same if the request is repeated to a restarted agent.
    asked_ns: int


class WarningRequest(Struct, frozen=True, tag="warning"):
    """A task asks its agent whether it is about to be ended."""

    attempt: tuple[int, int, int]
    #: This process has asked before, perhaps a former agent.
    is_repeated: bool = False


class EndingRequest(Struct, frozen=True, tag="ending"):
    """One of our Slurm commands asks whether the grace time of its task has begun. That does not count as polling."""


TaskRequest = CommitRequest | WarningRequest | EndingRequest


class AgentAnswer(Struct, frozen=True):
    """The agent's answer to a `TaskRequest`."""

    problem: str = ""
    should_stop: bool = False


class Checkpoint(Struct, frozen=True, array_like=True, gc=False):
    """The contents of a checkpoint directory at one moment, as an archive among the blobs."""

    digest: str
    size_bytes: int
    #: CLOCK_BOOTTIME of its host. An attempt never outlives a boot, so this orders the checkpoints of one attempt.
    taken_ns: int
    at_exit: bool = False  #: taken after the task had exited


class CommitWarning(Struct, frozen=True, array_like=True, gc=False):
    """What a user should know about the files of a commit."""

    topic: str
    text: str


class CheckpointView(Struct, frozen=True, kw_only=True):
    """The newest committed checkpoint of a task."""

    version: int  #: 1 for the first one of the task
    committed_at: float
    size_bytes: int
    digest: str  #: of its archive: GET /v1/blobs/DIGEST
    resumes_from: int  #: the version that the next attempt gets: the older one if attempts keep failing from this one
    #: False if the task went on after this commit, and what it had in the end was not committed. None if that is not
    #: known, for a version that was committed before 0.5.
    is_last_state: bool | None = None
    warnings: tuple[str, ...] = ()  #: about its files, and those of the versions that it builds on
