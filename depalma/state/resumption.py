"""What the tasks of a job carry from one attempt to the next. Most jobs have none of it. [pure]"""

from __future__ import annotations

from collections.abc import Iterator

from msgspec import Struct

from depalma.model.checkpoints import Checkpoint, CheckpointView, CommitWarning

#: After so many attempts in a row have failed from one version, the next ones get the other.
FAILURES_PER_VERSION = 2
KEPT_VERSIONS = 2
MOST_WARNINGS = 5  #: at least one for each topic that agents send


class Version(Struct, frozen=True, array_like=True, gc=False):
    """A committed checkpoint from which an attempt can resume."""

    number: int
    digest: str
    size_bytes: int
    committed_at: float
    fence: int  #: of the attempt that made it
    #: The number of the attempt that left it at its exit; 0 if a running attempt committed it; None if not known.
    left_by: int | None = None


class TaskCheckpoints(Struct, array_like=True, gc=False):
    """The two versions that are kept of one task."""

    current: Version | None = None  #: what the next attempt gets
    other: Version | None = None
    failures: int = 0  #: of attempts that began with `current`
    #: Of the attempt that has committed last, which the next three fields are about. No earlier attempt may commit.
    fence: int = 0
    last_taken_ns: int = -1
    pending: list[Checkpoint] = []  #: oldest first; they count once the rest of its gang has committed too
    warnings: tuple[CommitWarning, ...] = ()  #: about the files of its last commit
    earlier_warnings: tuple[CommitWarning, ...] = ()  #: about the versions that attempts have gone on from

    def warnings_before(self, fence: int) -> tuple[CommitWarning, ...]:
        """Returns the warnings about the checkpoints that were committed before the attempt with this fence began.

        The fence identifies an attempt: it is the state version at which that attempt was assigned.
        """
        return self.earlier_warnings if fence == self.fence else self.all_warnings

    @property
    def has_unpaired_exit(self) -> bool:
        """Whether what an attempt has left at its exit still waits for the rest of its gang."""
        return bool(self.pending) and self.pending[-1].at_exit

    @property
    def all_warnings(self) -> tuple[CommitWarning, ...]:
        """The warnings of the last commit and of earlier attempts, oldest first. Each topic's latest is kept first."""
        warnings = [warning for warning in self.earlier_warnings if warning not in self.warnings] + [*self.warnings]
        latest = {warning.topic: warning for warning in warnings}
        kept = list(dict.fromkeys([*latest.values(), *warnings]))[:MOST_WARNINGS]
        return tuple(warning for warning in warnings if warning in kept)

    @property
    def newest(self) -> Version | None:
        """The version with the highest number."""
        return max(filter(None, (self.current, self.other)), key=lambda version: version.number, default=None)

    def add(self, checkpoint: Checkpoint, at: float, left_by: int | None = None) -> None:
        """Makes a checkpoint the current version, with no failures yet. The previous one stays as a fallback."""
        number = self.newest.number + 1 if self.newest else 1
        self.other = self.current
        self.current = Version(number, checkpoint.digest, checkpoint.size_bytes, at, self.fence, left_by)
        self.failures = 0

    def note_failure(self, fence: int) -> None:
        """Counts a failed attempt against the checkpoint that it began with, unless it committed a new one.

        After `FAILURES_PER_VERSION` failures the checkpoint may be corrupt, so the next attempt gets the other version.
        """
        if self.current is None or self.other is None or self.current.fence == fence:
            return
        self.failures += 1
        if self.failures >= FAILURES_PER_VERSION:
            # The fault may lie in the program, so the suspected version is kept, and gets its turn again.
            self.current, self.other, self.failures = self.other, self.current, 0

    def view(self, last_attempt: int, *, has_committed_all: bool) -> CheckpointView | None:
        """Returns what users see; None before the first version.

        `has_committed_all`: the task has ended in a way that leaves no file uncommitted.
        """
        newest = self.newest
        if newest is None or self.current is None:
            return None
        return CheckpointView(
            version=newest.number,
            committed_at=newest.committed_at,
            size_bytes=newest.size_bytes,
            digest=newest.digest,
            resumes_from=self.current.number,
            is_last_state=None if newest.left_by is None else has_committed_all or newest.left_by == last_attempt,
            warnings=tuple(warning.text for warning in self.all_warnings),
        )


class Resumption(Struct, array_like=True, gc=False):
    """A job's checkpoints, memory steps and pending requeues, each by task index."""

    checkpoints: dict[int, TaskCheckpoints] = {}
    #: Of tasks that were killed for memory and have not ended: the step of the job's range that each needs.
    memory_steps: dict[int, int] = {}
    memory_step: int = 0  #: what the job asks for now: the highest step among its queued tasks
    #: Why running tasks are to be ended and queued again. It is a new dict whenever some are added.
    requeuing: dict[int, str] = {}

    def digest_for(self, index: int) -> str:
        """Returns the archive that the next attempt of a task begins with; empty if there is none."""
        kept = self.checkpoints.get(index)
        return kept.current.digest if kept and kept.current else ""

    def blobs(self) -> Iterator[str]:
        """Yields the digests of all archives. The state may change between two of them."""
        for kept in list(self.checkpoints.values()):
            digests = [version.digest for version in (kept.current, kept.other) if version is not None]
            yield from digests + [checkpoint.digest for checkpoint in kept.pending]
