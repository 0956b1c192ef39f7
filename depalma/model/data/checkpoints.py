"""Checkpoints and warnings, as tasks, agents and masters name them. [pure]

Notes of commits let checkpoints outlive the log that they were committed to (docs/adr/0066).
"""

from __future__ import annotations

from collections.abc import Iterable
from math import inf

from msgspec import Struct

from depalma.model.output.progress import LastValues

#: How many commits a member may be ahead of the slowest one of its gang. Their archives have to be kept meanwhile.
MAX_PENDING = 16

#: How a version has come about: by a commit of the program, at its orderly exit, by `--checkpoint-every`, when it died
#: of the cluster's signal, or as the checkpoint of another job.
COMMIT, EXIT, INTERVAL, SIGNAL, INHERITED = ORIGINS = "commit", "exit", "interval", "signal", "inherited"
#: The directory of a version's archive that holds the task's named outputs. All else is the checkpoint directory.
OUTPUTS_DIRECTORY = ".depalma-outputs"

HOLD_DAYS = 7
HOLD_S = HOLD_DAYS * 86_400.0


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


class EndingRequest(Struct, frozen=True, tag="ending"):
    """One of our Slurm commands asks whether the grace time of its task has begun. That does not count as polling."""


TaskRequest = CommitRequest | WarningRequest | EndingRequest


class AgentAnswer(Struct, frozen=True):
    """The agent's answer to a `TaskRequest`."""

    problem: str = ""
    should_stop: bool = False


class RankFiles(Struct, frozen=True, array_like=True, gc=False):
    """What a rank other than 0 has saved itself, in a job over several hosts."""

    rank: int
    digest: str = ""  #: of an archive like that of rank 0; empty if the rank has no files of its own
    size_bytes: int = 0


class Checkpoint(Struct, frozen=True, array_like=True, gc=False):
    """The contents of a checkpoint directory at one moment, as an archive among the blobs."""

    digest: str
    size_bytes: int
    #: CLOCK_BOOTTIME of its host. An attempt never outlives a boot, so this orders the checkpoints of one attempt.
    taken_ns: int
    at_exit: bool = False  #: taken after the task had exited
    origin: str = ""  #: one of `ORIGINS`; empty before 0.7
    values: LastValues = ()  #: what the task had reported last
    ranks: tuple[RankFiles, ...] = ()  #: the leader adds those for which it has asked
    is_empty: bool = False  #: of rank 0 without files, which makes a version only if another rank has some

    @property
    def archives(self) -> tuple[RankFiles, ...]:
        """Its own archive, and then those of the other ranks."""
        return RankFiles(0, self.digest, self.size_bytes), *self.ranks


class CommitWarning(Struct, frozen=True, array_like=True, gc=False):
    """What a user should know about the files of a commit."""

    topic: str
    text: str


class VersionView(Struct, frozen=True, kw_only=True):
    """A version of a task's checkpoint that is kept."""

    version: int
    origin: str  #: how it came about: commit, exit, interval, signal or inherited
    committed_at: float
    size_bytes: int
    digest: str  #: of its archive, which has the task's named outputs below `.depalma-outputs`


def lacking_version(task: str, number: int, versions: Iterable[VersionView]) -> str:
    """Says that a task's checkpoint has no version of this number, and which ones it has."""
    kept = ", ".join(str(version.version) for version in versions)
    return f"task {task} has no version {number}; " + (f"these are kept: {kept}" if kept else "none is kept")


class CheckpointView(Struct, frozen=True, kw_only=True):
    """The newest version of a task's checkpoint, and all that are kept."""

    version: int  #: 1 for the first one of the task
    committed_at: float
    size_bytes: int
    digest: str  #: of its archive: GET /v1/blobs/DIGEST
    resumes_from: int  #: the version that the next attempt gets: an older one, or 0, if the task has gone back
    #: False if the task went on after this commit, and what it had in the end was not committed. None if that is not
    #: known, for a version that was committed before 0.5.
    is_last_state: bool | None = None
    warnings: tuple[str, ...] = ()  #: about its files, and those of the versions that it builds on
    versions: tuple[VersionView, ...] = ()  #: the newest first


class Restore(Struct, frozen=True, array_like=True, gc=False):
    """The last time that the cluster began anew from a saved state. Releases before 0.6 did not record it, so no
    command's outcome may depend on it."""

    first_job: int  #: the first one that can have been submitted since
    #: When the first host came back. Masters are restored one by one, so they cannot agree on an earlier time.
    at: float | None = None
    #: The first and last of the job ids that each restore has skipped. Release 0.6 did not record them.
    skipped: tuple[tuple[int, int], ...] = ()

    def after(self, seconds: float) -> float:
        """Returns the time `seconds` after the first host came back from the restore; infinity while none has."""
        return inf if self.at is None else self.at + seconds


class CommitNote(Struct, frozen=True, gc=False):
    """Says that an archive is a committed version of a task. The members of a gang share `fence` and `committed_at`."""

    job: int
    task: int
    identity: str  #: tells apart the tasks that have got the same numbers before and after a restore
    version: int
    digest: str
    size_bytes: int
    committed_at: float
    fence: int
    name: str = ""  #: This field and the next one describe a job that the restored state lacks.
    user: str = ""
    origin: str = ""  #: This field and the next ones are those of the version in the state.
    values: LastValues = ()
    ranks: tuple[RankFiles, ...] = ()

    @property
    def owner(self) -> tuple[int, int, str]:
        """Identifies the note's task, even if a restore has given its job and task numbers to another one."""
        return self.job, self.task, self.identity

    @property
    def rank(self) -> tuple[int, float]:
        """A sort key for the checkpoints of one task: by version, then by the time of the commit."""
        return self.version, self.committed_at


def highest_of_each_task(notes: Iterable[CommitNote]) -> list[CommitNote]:
    """Returns, among the notes of committed checkpoints, that of the highest version for each task."""
    return list({note.owner: note for note in sorted(notes, key=lambda note: note.rank)}.values())


class UnusedCheckpoint(Struct, frozen=True, kw_only=True):
    """A task's newest checkpoint from before a restore, which no task of the restored cluster has."""

    job: int
    task: int
    name: str
    user: str
    version: int
    size_bytes: int
    digest: str = ""  #: of its archive, which an administrator gets by GET /v1/blobs/DIGEST
    is_missing: bool = False  #: it was committed, but its archive is not found


class HeldData(Struct, frozen=True, kw_only=True):
    """What the leader and the connected hosts have from before a restore, and the restored state does not name."""

    until: float | None  #: None while no host is back, since the time counts from then
    blobs: int
    size_bytes: int  #: each blob once
    absent_hosts: tuple[str, ...]  #: these may have more
    checkpoints: tuple[UnusedCheckpoint, ...]  #: at most 100, the latest first
    is_of_former_cluster: bool = False  #: there was no restore: the masters have begun empty, and hosts had this data
