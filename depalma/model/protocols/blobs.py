"""The messages with which chunked blobs are uploaded, found and copied (blobs/DESIGN.md). [pure]"""

from __future__ import annotations

from typing import NamedTuple

from msgspec import Struct

from depalma.model.data.checkpoints import CommitNote
from depalma.model.data.manifests import MAX_MANIFEST_BYTES

MAX_MESSAGE_BYTES = 2 * MAX_MANIFEST_BYTES
#: A request for long work is answered with `pending` within this time, and is then repeated.
POLL_S = 5.0
#: The error code that tells an uploader to send the manifest again, and to go on with what is missing then.
INTERRUPTED = "upload_interrupted"
#: With this header on a manifest, a client says that the masters will open the blob, so no host need take it first.
FOR_MASTERS_HEADER = "Depalma-For-Masters"
#: A client asks for a new introduction after `LEG_S`. A host honours a ticket for `TICKET_S`, so that is how long a
#: transfer can outlive its user's access.
LEG_S, TICKET_S = 10.0, 20.0
#: An agent that is told to stop waits this long for the masters to fetch its blobs. `cluster down` gives it 30 s.
HAND_OVER_S = 20.0
#: With this file among its blobs, an agent hands nothing over: its temporary cluster is about to be deleted.
DISPOSABLE_MARK = "disposable"
#: A host protects what it has packed of a job's files for this long after the leader's last question about it.
PACKED_FOR_S = 60.0
#: The error codes for files of a job that no longer exist, and for those that cannot be packed at the moment.
FILES_GONE, NOT_PACKED = "output_gone", "not_packed"
#: The host that has the files is still a member of the cluster, but does not answer.
HOST_AWAY = "host_away"

# ---------------------------------------------------------------- over HTTP


class UploadState(Struct, frozen=True):
    """How far the upload of a chunked blob is."""

    missing: list[int] = []  #: the numbers of the chunks that have to be sent
    pending: bool = False  #: the cluster is still working on this request: repeat it


class Introduction(Struct, frozen=True):
    """Where a client reads or writes chunks. If all fields are empty, it does so at the master that it has asked."""

    name: str = ""  #: what to give as `avoid` if this holder fails
    url: str = ""
    certificate: str = ""  #: of a host, as PEM; empty for a master, which takes the client's usual token
    ticket: str = ""  #: the bearer token for that host


class Peer(Struct, frozen=True):
    """How other hosts reach a host."""

    host: str
    url: str
    certificate: str  #: PEM


class HoldersWanted(Struct, frozen=True, forbid_unknown_fields=True):
    """An agent asks where it may fetch a blob."""

    avoid: list[str] = []  #: hosts that it could not fetch from


class Holders(Struct, frozen=True):
    """Where the agent may fetch the blob."""

    peers: list[Peer]  #: if there are none, the masters send or relay the blob
    ticket: str  #: proves to any master that the leader has allowed it
    follower: str = ""  #: the base URL of a master that has the blob and does not lead


class LeftFilesWanted(Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """An agent asks for an archive of the files that a job has left on a host."""

    job: int
    host: str
    task: int | None = None  #: only the files of this task, without a directory for it


class JobOutputsWanted(Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """An agent asks for the list of the files that all tasks of a job take from other jobs."""

    job: int
    task: int | None = None  #: instead, for those that this task takes beside them


class Packed(Struct, frozen=True):
    """A blob that a host has made of a job's files."""

    digest: str = ""
    size_bytes: int = 0
    files: int = 0  #: This field and the next one are set only for a data set.
    files_bytes: int = 0
    pending: bool = False  #: the host is still at work: ask again


# ---------------------------------------------------------------- leader → agent, on the WebSocket for blobs


class _Message(Struct, frozen=True, array_like=True, tag=True):
    pass


class Ping(_Message, frozen=True):
    """Does nothing but cause a reply, before which the agent reports the changes of its holdings."""


class Listen(_Message, frozen=True):
    """Start serving blobs to other hosts. The reply has `peer`."""


class Allow(_Message, frozen=True):
    """Let the host with this certificate read a blob."""

    digest: str
    certificate: str


class Admit(_Message, frozen=True):
    """Let a client or a master with this ticket read, or write, the chunks of a blob for `TICKET_S`."""

    digest: str
    ticket: str
    is_for_writing: bool
    gives_way: bool = False  #: the reader is a master that catches up, and for which nobody waits


class AdmitProgram(_Message, frozen=True):
    """Let a program use its pilots and values here for `for_s` more seconds (direct_calls.py)."""

    user: str  #: the `proven_user` of its jobs
    program: str
    for_s: float
    ticket: str = ""  #: with which it may connect; empty = only prolong what it has


class Written(_Message, frozen=True):
    """Say which chunks have come with this ticket. The reply has `written`."""

    ticket: str


class Read(_Message, frozen=True):
    """The reply has these chunks as `data`, or without numbers the manifest."""

    digest: str
    numbers: list[int] | None = None


class Begin(_Message, frozen=True):
    """Prepare for an upload. The reply has `missing` and `resumed`."""

    manifest: bytes
    reusable: frozenset[str] | None  #: the blobs that chunks may be copied from; None = all


class Write(_Message, frozen=True):
    """Store chunks of an upload."""

    digest: str
    numbers: list[int]
    data: memoryview


class Keep(_Message, frozen=True):
    """Fetch the blob if necessary, sync it to disk, and do not evict it any more."""

    digest: str
    size_bytes: int


class Release(_Message, frozen=True):
    """Enough other machines keep the blob: it may be evicted again."""

    digest: str


class Drop(_Message, frozen=True):
    """Nothing references these blobs any more: delete them."""

    digests: list[str]


class AskUse(_Message, frozen=True):
    """The reply has, as `in_use`, those of these blobs that the host transfers, needs, or has yet to report."""

    digests: list[str]


class NoteCommit(_Message, frozen=True):
    """Sync the note of a committed checkpoint to disk, and its archive if it is here. A small one is fetched."""

    note: CommitNote


class ListCommits(_Message, frozen=True):
    """The reply has all `notes`, and as `older` the blobs that have been here for at least so long."""

    age_s: float


class UploadCommit(_Message, frozen=True):
    """Send a small checkpoint to the masters."""

    digest: str


class Spare(_Message, frozen=True):
    """Evict these blobs only if the disk is full, since a restored cluster lacks them. Replaces the former list."""

    digests: list[str]


class MeasureFiles(_Message, frozen=True):
    """The reply has `files`."""


class RemoveLeftFiles(_Message, frozen=True):
    """Delete the files that the tasks of these jobs have left in their scratch directories."""

    jobs: list[int]


class LeftBy(NamedTuple):
    """The files that an attempt has left, and their directory among all files of its job."""

    attempt: tuple[int, int, int]
    directory: str


class PackLeftFiles(_Message, frozen=True):
    """Make an archive of these files. The reply has `packed`."""

    left: tuple[LeftBy, ...]
    for_keep: bool = False  #: a link that leads out of a directory is stored as a broken one, and is no error


class PackDataSet(_Message, frozen=True):
    """Make a tree of these files and of the contents of archives. The reply has `packed`."""

    left: tuple[LeftBy, ...]
    archives: tuple[tuple[str, str], ...]  #: the digest and the directory of each; a later one replaces files


class UploadPacked(_Message, frozen=True):
    """Upload a tree, which has been found to fit into its user's quota. The reply has `packed`."""

    digest: str
    made_by: PackDataSet


Order = (
    Ping
    | Listen
    | Allow
    | Admit
    | AdmitProgram
    | Written
    | Read
    | Begin
    | Write
    | Keep
    | Release
    | Drop
    | AskUse
    | NoteCommit
    | ListCommits
    | UploadCommit
    | Spare
    | MeasureFiles
    | RemoveLeftFiles
    | PackLeftFiles
    | PackDataSet
    | UploadPacked
)


class Call(_Message, frozen=True):
    """An order to an agent, with the number by which its reply is matched to it."""

    number: int
    order: Order


# ---------------------------------------------------------------- agent → leader


class FileSizes(Struct, frozen=True):
    """The disk space that users take on a host apart from blobs."""

    left_bytes: dict[int, int] = {}  #: by job, the files that its tasks have left
    home_bytes: dict[str, int] = {}  #: by user


class Reply(_Message, frozen=True):
    """The outcome of an order."""

    number: int = 0
    code: str = ""  #: of the error; empty = it was done
    problem: str = ""
    data: bytes = b""
    missing: list[int] = []
    resumed: bool = False  #: the host had the blob, or a part of it, before
    peer: Peer | None = None
    in_use: list[str] = []
    files: FileSizes | None = None
    written: list[int] = []
    packed: Packed | None = None
    notes: list[CommitNote] = []
    older: list[str] = []


class Holding(Struct, frozen=True, array_like=True, gc=False):
    """What a host has of a blob."""

    size_bytes: int
    is_kept: bool = False  #: it counts as one of the `copies`
    is_readable: bool = True  #: False: only a directory that was made from the blob is left


class Holdings(_Message, frozen=True):
    """What has changed on the host; the first message of a connection names all blobs. None = it is gone."""

    blobs: dict[str, Holding | None]
    room_bytes: int  #: for more durable copies
    budget_bytes: int = 0  #: for all its blobs
    parts: list[str] = []  #: all blobs of which it has a part, so that a new leader resumes uploads there
