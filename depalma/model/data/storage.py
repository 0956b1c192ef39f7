"""What users see of where large data is stored. [pure]"""

from __future__ import annotations

from typing import Literal

from msgspec import Struct

from depalma.model.data.checkpoints import HeldData
from depalma.model.text.amounts import size_text

#: The name of stored bytes in a quota.
STORAGE = "storage_bytes"


class HostedBlob(Struct, frozen=True, kw_only=True):
    """Data that is durable on hosts, because the masters have yet to fetch it, or have no room for it."""

    id: str  #: the beginning of its digest
    size_bytes: int | None  #: None while no connected host has it
    hosts: tuple[str, ...]  #: the connected hosts that have a durable copy
    missing_copies: int  #: copies on hosts that are being drained do not count
    jobs: tuple[int, ...] = ()  #: the first jobs that it belongs to
    data_sets: tuple[str, ...] = ()
    problem: str = ""  #: why the last try to make a copy has failed, or what to do if no host has the blob
    awaits_masters: bool = False  #: the masters have room for it, and are going to fetch it


class Lifetime(Struct, frozen=True):
    """How long some things of an ended job stay."""

    things: str  #: such as `outputs, checkpoint, code`
    how_long: str  #: such as `until 2027-01-27`


class HostStorage(Struct, frozen=True, kw_only=True):
    """The blobs on a connected host."""

    name: str
    kept_bytes: int  #: the durable copies, which the cluster relies on
    cached_bytes: int  #: what may be evicted
    room_bytes: int  #: for more durable copies
    budget_bytes: int = 0


class StoredItem(Struct, frozen=True, kw_only=True):
    """Something that takes room in the store."""

    kind: Literal["job", "data set", "schedule"]
    id: str  #: the number of a job, or a name
    size_bytes: int  #: what removing it alone frees
    command: str  #: the command line that frees the item
    is_active: bool = False  #: a job that has to end before it can be removed
    is_kept: bool = False  #: a job with `--keep`, or one whose files or results such a job has read
    #: What others have too, such as an image. It is listed only once for each user.
    shared_bytes: int = 0
    shared_with: tuple[str, ...] = ()  #: the first of these others, such as `job 28`, and `others` if there are more

    def described(self) -> str:
        """Returns a line that says how much room the item takes, and which command line frees it."""
        when = "once it has ended, " if self.is_active else ""
        takes = f"{'kept ' if self.is_kept else ''}{self.kind} {self.id} takes {size_text(self.size_bytes)}"
        if not self.shared_bytes:
            return f"{takes}; {when}free it with: {self.command}"
        shared = f"{size_text(self.shared_bytes)} that are freed only together with {', '.join(self.shared_with)}"
        return f"{takes} alone, and {shared}; {when}remove it with: {self.command}"


class OldJob(Struct, frozen=True, kw_only=True):
    """A job past `history_days`, whose results go when their room is needed."""

    id: int
    name: str
    user: str
    finished_at: float
    size_bytes: int  #: without what it shares with its user's newer jobs


class UserStorage(Struct, frozen=True, kw_only=True):
    """What a user stores."""

    user: str  #: empty for the data sets that were added with the shared token
    stored_bytes: int  #: counts towards the quota; each blob once, however many copies it has
    on_hosts_bytes: int  #: the part of that which stays on hosts
    quota_bytes: int | None  #: None = no limit at present
    left_bytes: int  #: the files that the user's tasks have left on the connected hosts
    home_bytes: int  #: the user's home directories on the connected hosts
    largest: tuple[StoredItem, ...]
    old_bytes: int = 0  #: what only the user's old jobs have; it counts towards no quota
    next_to_go: tuple[OldJob, ...] = ()  #: the first of this user's old jobs


class StorageView(Struct, frozen=True, kw_only=True):
    """The large data of the whole cluster."""

    copies: int  #: the setting
    master_bytes: int  #: on the leader
    master_budget_bytes: int
    blobs_on_hosts: int
    too_few_copies: tuple[HostedBlob, ...]  #: at most 100, the worst first
    hosts: tuple[HostStorage, ...]
    master_room_bytes: int | None = None  #: left in the budget and on the leader's disk
    only_on_hosts: tuple[HostedBlob, ...] = ()  #: the largest of the `blobs_on_hosts`
    users: tuple[UserStorage, ...] = ()  #: who takes the most comes first
    next_to_go: tuple[OldJob, ...] = ()  #: the first old jobs that take room in a budget
    backlog_blobs: int = 0  #: those of the `blobs_on_hosts` that the masters are going to fetch
    backlog_bytes: int = 0
    backlog_age_s: float = 0.0  #: since this leader last saw the backlog empty
    awaiting_room: dict[str, int] = {}  #: by user, the ended tasks whose results wait for room
    held_after_restore: HeldData | None = None


class JobsRemoved(Struct, frozen=True, omit_defaults=True):
    """What removing jobs has freed, or would free."""

    removed: tuple[int, ...]  #: without those that were removed or archived before
    freed_bytes: int  #: each blob once, however many copies it had, and the files that were left on hosts
    shared_bytes: int  #: what stays, because other jobs, schedules or data sets have it too
    kept: tuple[int, ...] = ()  #: those of `removed` that have `--keep`, or that such a job has read
    spared: tuple[int, ...] = ()  #: such jobs that were only selected, as by a range, and so are not removed
