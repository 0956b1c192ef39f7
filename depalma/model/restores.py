"""What lets checkpoints outlive the log that they were committed to (docs/adr/0066). [pure]"""

from __future__ import annotations

from collections.abc import Iterable
from math import inf

from msgspec import Struct

from depalma.model.checkpoints import RankFiles
from depalma.model.progress import LastValues

HOLD_DAYS = 7
HOLD_S = HOLD_DAYS * 86_400.0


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
