"""What the tasks of a job carry from one attempt to the next. Most jobs have none of it. [pure]"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from msgspec import Struct, field
from msgspec.structs import replace

from depalma.model.data.checkpoints import (
    COMMIT,
    EXIT,
    INHERITED,
    INTERVAL,
    Checkpoint,
    CheckpointView,
    CommitWarning,
    RankFiles,
    VersionView,
)
from depalma.model.output.progress import LastValues
from depalma.model.submission.pruning import Ladder

#: The newest two, and the last commit. After a task has gone back, the one that the newest builds on may be a fourth.
KEPT_VERSIONS = 3
#: A program that fails whatever it resumes from must not be run for ever at no cost.
MOST_RETURNS = 3
MOST_WARNINGS = 5  #: at least one for each topic that agents send


class Version(Struct, frozen=True, array_like=True, gc=False):
    """A state of a task from which an attempt can resume (docs/adr/0073)."""

    number: int
    digest: str
    size_bytes: int
    committed_at: float
    fence: int  #: of the attempt that made it
    #: The number of the attempt that left it at its exit; 0 if it was made while the attempt ran; None if not known.
    left_by: int | None = None
    recorded_origin: str = ""  #: see `origin`; empty before 0.7
    values: LastValues = ()  #: what the task had reported last
    ranks: tuple[RankFiles, ...] = ()  #: of the other ranks that have files, in a job over several hosts
    builds_on: int | None = None  #: the number of the version that came before it; 0 is the start, None is not known

    @property
    def origin(self) -> str:
        """How it came about. A version of an earlier release may pass for a commit, which is the safe side."""
        return self.recorded_origin or (EXIT if self.left_by else COMMIT)

    @property
    def digests(self) -> list[str]:
        """All its archives."""
        return [self.digest, *(files.digest for files in self.ranks)]

    def of_rank(self, rank: int) -> Version | None:
        """Returns the version with the archive of one rank in the place of rank 0's; None if that rank has none."""
        own = (replace(self, digest=one.digest, size_bytes=one.size_bytes) for one in self.ranks if one.rank == rank)
        return next(own, None) if rank else self


class RankSaves(Struct, array_like=True, gc=False):
    """What a rank other than 0 has sent by itself during one attempt (handlers/rank_files.py)."""

    last_taken_ns: int = -1
    commits: int = 0
    by_turn: dict[int, RankFiles] = {}  #: those for which rank 0 has made no version yet, and that of its exit


class TaskCheckpoints(Struct, array_like=True, gc=False):
    """The versions that are kept of one task."""

    current: Version | None = None  #: what the next attempt gets; the newest, unless the task has gone back
    other: Version | None = None
    failures: int = 0  #: Before 0.7: of attempts that began with `current`.
    #: Of the attempt that has committed last, which the next three fields are about. No earlier attempt may commit.
    fence: int = 0
    last_taken_ns: int = -1
    pending: list[Checkpoint] = []  #: oldest first; they count once the rest of its gang has committed too
    warnings: tuple[CommitWarning, ...] = ()  #: about the files of its last commit
    earlier_warnings: tuple[CommitWarning, ...] = ()  #: about the versions that attempts have gone on from
    further: tuple[Version, ...] = ()  #: kept besides these two
    returns: dict[int, int] = {}  #: how often the task has gone back to a version, by its number; 0 is the start
    #: In a job over several hosts, these are about the attempt of `fence` too.
    ranks: dict[int, RankSaves] = {}
    commits: int = 0
    turns: dict[int, int] = {}  #: of the pending checkpoints, by `taken_ns`
    made: dict[int, int] = {}  #: the number of the version that was made of a turn
    failed_fence: int = 0  #: of the last attempt whose failure made it go back
    source: tuple[int, int] | None = None  #: the job and the task whose checkpoint it has inherited

    def warnings_before(self, fence: int) -> tuple[CommitWarning, ...]:
        """Returns the warnings about the checkpoints that were committed before the attempt with this fence began.

        The fence identifies an attempt: it is the state version at which that attempt was assigned.
        """
        return self.earlier_warnings if fence == self.fence else self.all_warnings

    @property
    def has_unpaired_exit(self) -> bool:
        """Whether what an attempt has left at its exit still waits for the rest of its gang."""
        return bool(self.pending) and self.pending[-1].at_exit and not self.pending[-1].is_empty

    @property
    def all_warnings(self) -> tuple[CommitWarning, ...]:
        """The warnings of the last commit and of earlier attempts, oldest first. Each topic's latest is kept first."""
        warnings = [warning for warning in self.earlier_warnings if warning not in self.warnings] + [*self.warnings]
        latest = {warning.topic: warning for warning in warnings}
        kept = list(dict.fromkeys([*latest.values(), *warnings]))[:MOST_WARNINGS]
        return tuple(warning for warning in warnings if warning in kept)

    @property
    def versions(self) -> list[Version]:
        """All that are kept, the newest first."""
        return sorted(filter(None, (self.current, self.other, *self.further)), key=lambda version: -version.number)

    @property
    def newest(self) -> Version | None:
        """The version with the highest number."""
        return next(iter(self.versions), None)

    @property
    def has_planned_version(self) -> bool:
        """Whether the task has committed, or resumes from an interval. Then a signal leaves no version."""
        is_of_interval = self.current is not None and self.current.origin == INTERVAL
        return is_of_interval or any(version.origin == COMMIT for version in self.versions)

    def keep(self, current: Version | None, others: Iterable[Version | None]) -> None:
        """Says which version the next attempt gets, and which others stay."""
        rest = [version for version in dict.fromkeys(others) if version not in (None, current)]
        self.current, self.other, self.further = current, next(iter(rest), None), tuple(rest[1:])

    def add(self, checkpoint: Checkpoint, at: float, left_by: int | None = None) -> None:
        """Makes a checkpoint the current version. The one that it builds on stays, with the newest and the last commit.

        Old rule: with a checkpoint that has no origin, only the first of these stays.
        """
        new = Version(
            self.newest.number + 1 if self.newest else 1,
            checkpoint.digest,
            checkpoint.size_bytes,
            at,
            self.fence,
            left_by,
            checkpoint.origin,
            checkpoint.values,
            with_files(checkpoint.ranks),
            builds_on=(self.current.number if self.current else 0) if checkpoint.origin else None,
        )
        commits = (version for version in (new, *self.versions) if version.origin == COMMIT)
        self.keep(new, [self.current, self.newest, next(commits, None)] if checkpoint.origin else [self.current])
        kept = {version.number for version in self.versions}
        self.failures, self.returns = 0, {one: count for one, count in self.returns.items() if one in kept or not one}

    def way_back(self, fence: int) -> int | None:
        """Returns the number of the version to try after the attempt with this fence has failed; 0 is the start.

        It is None if there is no reason to doubt the current version, or no other to try.
        """
        current = self.current
        if current is None or current.fence == fence or current.origin in (COMMIT, INHERITED):
            return None
        highest = current.builds_on or current.number - 1  # A version between these two has failed already.
        earlier = (version.number for version in self.versions if version.number <= highest)
        number = 0 if current.builds_on == 0 else next(earlier, None)
        return number if number is not None and self.returns.get(number, 0) < MOST_RETURNS else None

    def go_back(self, number: int, fence: int) -> None:
        """Has the next attempt resume from an older version. The newer one may be good, and can still be fetched."""
        self.failed_fence, self.pending = fence, []
        self.keep(next((version for version in self.versions if version.number == number), None), self.versions)
        self.returns = self.returns | {number: self.returns.get(number, 0) + 1}

    def drop(self, number: int) -> None:
        """Forgets a version that is lost, unless it is the only one. The next attempt gets the newest of the rest."""
        if rest := [version for version in self.versions if version.number != number]:
            self.keep(rest[0], rest)
            text = f"version {number} of its checkpoint was lost, so the task went on from version {rest[0].number}"
            self.earlier_warnings = (*self.earlier_warnings, CommitWarning("lost", text))[-MOST_WARNINGS:]

    def view(self, last_attempt: int, *, has_committed_all: bool, rank: int = 0) -> CheckpointView | None:
        """Returns what users see; None before the first version.

        `has_committed_all`: the task has ended in a way that leaves no file uncommitted.
        """
        versions = list(filter(None, (version.of_rank(rank) for version in self.versions)))
        if not versions:
            return None
        newest = versions[0]
        return CheckpointView(
            version=newest.number,
            committed_at=newest.committed_at,
            size_bytes=newest.size_bytes,
            digest=newest.digest,
            resumes_from=self.current.number if self.current else 0,
            is_last_state=None if newest.left_by is None else has_committed_all or newest.left_by == last_attempt,
            warnings=tuple(warning.text for warning in self.all_warnings),
            versions=tuple(map(_view_of, versions)),
        )


def with_files(ranks: Iterable[RankFiles]) -> tuple[RankFiles, ...]:
    """Returns those of the ranks that have saved anything, in their order."""
    return tuple(sorted((files for files in ranks if files.digest), key=lambda files: files.rank))


def _view_of(version: Version) -> VersionView:
    return VersionView(
        version=version.number,
        origin=version.origin,
        committed_at=version.committed_at,
        size_bytes=version.size_bytes,
        digest=version.digest,
    )


class Resumption(Struct, array_like=True, gc=False):
    """A job's checkpoints, memory steps and what pruning needs, each by task index."""

    checkpoints: dict[int, TaskCheckpoints] = {}
    #: Of tasks that were killed for memory and have not ended: the step of the job's range that each needs.
    memory_steps: dict[int, int] = {}
    memory_step: int = 0  #: what the job asks for now: the highest step among its queued tasks
    #: These two are empty, but in old snapshots (upgrades/snapshots.py). They hold the place of `ladder`.
    requeuing: dict[int, str] = {}
    pruning: dict[int, str] = {}
    ladder: Ladder = field(default_factory=Ladder)

    def current_of(self, index: int) -> Version | None:
        """Returns the version that the next attempt of a task begins with."""
        kept = self.checkpoints.get(index)
        return kept.current if kept else None

    def digests_for(self, index: int) -> list[str]:
        """Returns the archives that the next attempt of a task begins with."""
        return version.digests if (version := self.current_of(index)) else []

    def blobs(self) -> Iterator[str]:
        """Yields the digests of all archives. The state may change between two of them."""
        for kept in list(self.checkpoints.values()):
            digests = [digest for version in kept.versions for digest in version.digests]
            digests += [files.digest for checkpoint in kept.pending for files in checkpoint.archives]
            digests += [files.digest for saves in kept.ranks.values() for files in saves.by_turn.values()]
            yield from filter(None, digests)
