"""What a backup consists of, and which backups are kept. [pure]"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated

from msgspec import Meta, Struct

from depalma.backup.access import Access

#: This many of the newest backups are kept, besides one for each day.
KEEP_NEWEST = 3
_DAY_S = 86_400

#: Values of both types become parts of paths, so their patterns exclude slashes and `..`.
Digest = Annotated[str, Meta(pattern=r"\A[0-9a-f]{64}\Z")]
FileName = Annotated[str, Meta(pattern=r"\A\w[\w.-]*\Z")]


class ChunkedBlob(Struct, frozen=True):
    """The two files of a chunked blob."""

    data: Digest
    manifest: Digest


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
    blobs_on_hosts: tuple[Digest, ...] = ()  #: blobs that the backup lacks, because only hosts had them
    archive: dict[str, Digest] = {}  #: blocks of finished jobs
    audit: dict[FileName, Digest] = {}
    history: Digest | None = None
    secrets: dict[FileName, Digest] = {}
    cluster_file: Digest | None = None
    sizes: dict[Digest, int] = {}  #: of all these files, in bytes
    founded_at: float = 0.0  #: of the cluster; 0 if not known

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


def indispensable(ordered: Sequence[Manifest]) -> list[Manifest]:
    """Returns the backups that are never deleted: the newest, and the newest of an earlier cluster.

    `ordered` has the newest backup first.
    """
    former = [backup for backup in ordered if backup.precedes(ordered[0])]
    return [*ordered[:1], *former[:1]]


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
