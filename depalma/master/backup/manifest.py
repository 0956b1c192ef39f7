"""What a backup consists of, and which backups are kept. [pure]"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from typing import Annotated

from msgspec import Meta, Struct
from msgspec.structs import replace

from depalma.master.backup.access import Access, access_of
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.snapshot.new_cluster import JOBS_ROUND, NUMBERS_JUMP

#: This many of the newest backups are kept, besides one for each day.
KEEP_NEWEST = 3
_DAY_S = 86_400
#: The reason for the lack of an owner that `has_unstored_files`.
NOT_STORED_YET = "files of a kept job are not stored yet (see: depalmactl show)"

#: Values of both types become parts of paths, so their patterns exclude slashes and `..`.
Digest = Annotated[str, Meta(pattern=r"\A[0-9a-f]{64}\Z")]
FileName = Annotated[str, Meta(pattern=r"\A\w[\w.-]*\Z")]


class ChunkedBlob(Struct, frozen=True):
    """The two files of a chunked blob."""

    data: Digest
    manifest: Digest

    @property
    def files(self) -> tuple[str, str]:
        return self.data, self.manifest


class Owner(Struct, frozen=True):
    """A job or a data set, with some of its blobs."""

    name: str  #: such as `job 42` or `data set images`
    blobs: tuple[Digest, ...]
    is_kept: bool = False  #: a job with `--keep`, or one that such a job has read
    has_unstored_files: bool = False  #: it is kept, but files that its tasks have left are still only on their hosts


class Manifest(Struct, frozen=True, kw_only=True):
    """One backup: a snapshot, and further files by their SHA-256. Fields are only added, with defaults."""

    name: FileName
    cluster: str
    master: str
    saved_at: float
    version: int  #: of the state
    snapshot: Digest
    access: Access = Access()
    blobs: tuple[Digest, ...] = ()
    chunked_blobs: dict[Digest, ChunkedBlob] = {}
    blobs_on_hosts: tuple[Digest, ...] = ()  #: not on the master, the most important first; it may lack these
    archive: dict[str, Digest] = {}  #: blocks of finished jobs
    audit: dict[FileName, Digest] = {}
    history: Digest | None = None
    secrets: dict[FileName, Digest] = {}
    cluster_file: Digest | None = None
    sizes: dict[Digest, int] = {}  #: of all these files, in bytes
    founded_at: float = 0.0  #: of the cluster; 0 if not known
    owners: tuple[Owner, ...] = ()  #: of the blobs that were not on the master
    next_job: int = 0  #: of the state; 0 if not known
    unreadable: tuple[str, ...] = ()  #: the records that the master could not read, each with the reason

    @property
    def last_job(self) -> int:
        """The highest job id that the state is known to have used. Its version shows the restores before it."""
        return max(self.next_job - 1, self.version // NUMBERS_JUMP * JOBS_ROUND)

    @property
    def lacking_blobs(self) -> set[str]:
        """The blobs that the state names, and the backup does not have."""
        return set(self.blobs_on_hosts).union(*(owner.blobs for owner in self.owners)) - self.chunked_blobs.keys()

    @property
    def lacks(self) -> list[Owner]:
        """The jobs and data sets of which the backup lacks a blob or files, kept jobs first."""
        has = self.chunked_blobs.keys()
        return [owner for owner in self.owners if owner.has_unstored_files or not has >= set(owner.blobs)]

    @property
    def has_failed(self) -> bool:
        """Whether it lacks anything of a kept job. The rest can be restored all the same."""
        return any(owner.is_kept for owner in self.lacks)

    @property
    def hosted_files(self) -> set[str]:
        """The files that it has only for `blobs_on_hosts`."""
        hosted = set(self.blobs_on_hosts)
        found, others = set[str](), set(self.blobs)
        for digest, blob in self.chunked_blobs.items():
            (found if digest in hosted else others).update(blob.files)
        return found - others

    def with_blobs(self, blobs: Mapping[str, ChunkedBlob], size_of: Callable[[str], int]) -> Manifest:
        """Returns the backup with these blobs too. `size_of` gives the bytes of a file."""
        sizes = {file: size_of(file) for blob in blobs.values() for file in blob.files}
        return replace(self, chunked_blobs={**self.chunked_blobs, **blobs}, sizes=self.sizes | sizes)

    def without_hosted(self) -> Manifest:
        """Returns the backup without any of its `blobs_on_hosts`."""
        hosted, files = set(self.blobs_on_hosts), self.hosted_files
        chunked = {digest: blob for digest, blob in self.chunked_blobs.items() if digest not in hosted}
        sizes = {file: size for file, size in self.sizes.items() if file not in files}
        return replace(self, chunked_blobs=chunked, sizes=sizes)

    def precedes(self, other: Manifest) -> bool:
        """Returns whether this backup is of an earlier cluster than `other`: the masters began empty in between."""
        # A backup from before the first log command cannot know when its cluster was founded.
        has_begun = self.version > 0
        return has_begun and (self.founded_at or self.saved_at) < other.founded_at

    @property
    def order(self) -> tuple[int, float]:
        """The sort key, which is larger for a newer backup.

        The version of the state comes before the time, because clocks may be wrong, and because a cluster that was
        started empty by mistake must not displace the backups of the lost one.
        """
        return self.version, self.saved_at


def manifest_of(state: ClusterState, cluster: str, master_id: str, at: float) -> Manifest:
    """Returns what a manifest says of the state. It has no files yet, not even a snapshot."""
    return Manifest(
        name=f"{time.strftime('%Y%m%dT%H%M%SZ', time.gmtime(at))}-{state.version}",
        cluster=cluster,
        master=master_id,
        saved_at=at,
        version=state.version,
        founded_at=state.founded_at,
        next_job=state.next_job,
        snapshot="",
        access=access_of(state),
    )


def indispensable(ordered: Sequence[Manifest]) -> list[Manifest]:
    """Returns the backups that are never deleted: the newest, the newest that has not failed, and an earlier cluster's.

    `ordered` has the newest backup first.
    """
    former = [backup for backup in ordered if backup.precedes(ordered[0])]
    whole = [backup for backup in ordered if not backup.has_failed]
    return [*ordered[:1], *whole[:1], *former[:1]]


def kept(backups: Sequence[Manifest], current: Manifest, days: int, limit_bytes: int) -> list[Manifest]:
    """Returns the backups to keep: the newest few, and the last one of each of the last `days` days that have any.

    The `indispensable` ones and `current` always stay. The others stay as long as their files add at most `limit_bytes`
    in total.
    """
    ordered = sorted(backups, key=lambda backup: backup.order, reverse=True)
    daily: dict[float, Manifest] = {}
    for backup in ordered:
        daily.setdefault(backup.saved_at // _DAY_S, backup)
    found = {backup.name: backup for backup in (*indispensable(ordered), current)}
    held = {digest for backup in found.values() for digest in backup.sizes}
    for backup in (*ordered[:KEEP_NEWEST], *list(daily.values())[:days]):
        more_bytes = sum(size for digest, size in backup.sizes.items() if digest not in held)
        if more_bytes <= limit_bytes:
            limit_bytes -= more_bytes
            held.update(backup.sizes)
            found[backup.name] = backup
    return list(found.values())
