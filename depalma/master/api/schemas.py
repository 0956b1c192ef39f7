"""Bodies and answers that only the HTTP interface uses; the views are in depalma.model."""

from __future__ import annotations

from msgspec import UNSET, Struct, UnsetType, field

from depalma.model import (
    CodeView,
    EventView,
    HostState,
    HostView,
    JobView,
    MasterAddress,
    MasterView,
    Payload,
    TaskView,
    WebhookView,
)
from depalma.model.api.views import GroupView, HostLoad
from depalma.model.data.working_directory import JobDirectories
from depalma.model.software.code_tree import CodeLock
from depalma.model.submission.sources import SourceGroup


class FunctionJob(Struct, frozen=True):
    """What a client must know to warn about a retry or a copy, whose specification it does not have."""

    id: int
    task_count: int
    grace_s: float
    has_private_workers: bool  #: its workers exit when it ends


class JobCreated(Struct, frozen=True, omit_defaults=True):
    id: int
    warning: str = ""  #: why it cannot start in the cluster as it is
    note: str = ""  #: of a copy: that it does not go on from the checkpoint of the earlier job
    function_jobs: list[FunctionJob] = []  #: of a copy: the copy itself, if it calls a function
    directory: str = ""  #: with a `submit_directory`, and of a copy: where a command runs, as in `runs in /a/b`
    lacks_directory: bool = False  #: hosts do not share its `submit_directory`, so it runs in a scratch directory


class JobList(Struct, frozen=True):
    jobs: list[JobView]
    more: bool
    next: int | None = None  #: what to give as `before` for the next page; None = this is the last one
    notes: list[str] = []  #: which requested jobs are missing: no longer kept, or not in this master's archive


class JobEndings(Struct, frozen=True):
    jobs: list[JobView]
    folders: list[JobDirectories | None]  #: of each of the jobs, without digests; None if the caller may not read it


class TaskList(Struct, frozen=True):
    tasks: list[TaskView]
    more: bool


class TasksAdded(Struct, frozen=True):
    first: int


class TasksToAdd(Struct, frozen=True, forbid_unknown_fields=True):
    arguments: Payload
    count: int
    sources: tuple[SourceGroup, ...] = ()


class Explanation(Struct, frozen=True):
    lines: list[str]
    deadlock: str = ""  #: why the job cannot start while the tasks that have submitted it wait; empty if it can
    reuse: list[str] = []  #: those of the lines that say which tasks are reused, and why the others are not


class WorkersToEnd(Struct, frozen=True, forbid_unknown_fields=True):
    hosts: list[str]  #: those that have run tasks of the job
    kill_late: bool = True  #: otherwise the reply only names the workers that exceed their grace time


class WorkersEnded(Struct, frozen=True):
    lines: list[str]  #: one for each problem
    has_killed: bool  #: a worker was killed because its exit took too long


class Empty(Struct, frozen=True):
    pass


class CodeToAdd(Struct, frozen=True, forbid_unknown_fields=True):
    name: str
    kind: str
    digest: str
    size_bytes: int
    by: str = ""
    requirements: str = ""  #: digest of an uploaded requirements file; empty = none
    #: What `code add` has resolved them to. Without it, each host resolves new requirements from its own index.
    lock: CodeLock | None = None


class Rollback(Struct, frozen=True, forbid_unknown_fields=True):
    index: int
    by: str = ""


class CommandToRun(Struct, frozen=True, forbid_unknown_fields=True):
    argv: tuple[str, ...]
    timeout_s: float = 0.0
    by: str = ""


class HostsToRetry(Struct, frozen=True, forbid_unknown_fields=True):
    hosts: tuple[str, ...] = ()  #: empty = all that are connected and behind


class Retried(Struct, frozen=True):
    hosts: list[str]


class CodeAdded(Struct, frozen=True):
    index: int


class CodeList(Struct, frozen=True):
    entries: list[CodeView]


class HostCode(Struct, frozen=True):
    host: str
    state: HostState
    code_index: int
    lag: int  #: entries it has not acknowledged
    reason: str = ""  #: why it lags
    since: float | None = None  #: of the lag
    signature: str = "none"  #: of its newest acknowledgement: valid, invalid, none


class HostAcknowledgement(Struct, frozen=True):
    """What one host reported about one entry."""

    host: str
    signature: str  #: valid, invalid, none (no longer kept, or not acknowledged)
    exit_code: int | None = None  #: of a command
    output: str = ""  #: its last lines


class HostAcknowledgements(Struct, frozen=True):
    hosts: list[HostAcknowledgement]


class CodeStatus(Struct, frozen=True):
    index: int
    hosts: list[HostCode]


class HostList(Struct, frozen=True):
    hosts: list[HostView]


class HostToAdd(Struct, frozen=True, forbid_unknown_fields=True):
    name: str
    groups: tuple[str, ...] = ()
    labels: dict[str, str] = {}
    priority: int = 0
    slots: int = 0  #: 0 = what its agent says
    gpus: int = 0  #: 0 = what its agent says
    resources: dict[str, int] = {}  #: countable resources, such as licences


class InvitationToMake(Struct, frozen=True, forbid_unknown_fields=True):
    host: str
    secret_hash: str  #: SHA-256 of the secret, in hex
    valid_s: float = 3600.0
    by: str = ""


class Invited(Struct, frozen=True):
    host: str
    expires_at: float
    cluster: str
    masters: list[str]  #: base URLs
    authority_sha256: str  #: of the certificate by which the masters prove themselves


class HostChange(Struct, frozen=True, forbid_unknown_fields=True):
    """Changes of a host. Fields that are not given stay as they are.

    Labels and resources are changed one by one. A label that is null, or a resource that is 0, is removed.
    """

    groups: tuple[str, ...] | None = None
    labels: dict[str, str | None] = {}
    priority: int | None = None
    slots: int | None = None
    gpus: int | None = None
    resources: dict[str, int] = {}
    person: str | None = None  #: whose workstation it is; empty = nobody's


class OwnerChange(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Changes of a host's owner policy. Fields that are not given stay as they are. A step that is null is skipped."""

    idle_s: float | UnsetType = UNSET
    cpu_percent: float | UnsetType = UNSET
    gpu_percent: float | UnsetType = UNSET
    hours: str | UnsetType = UNSET
    lower_s: float | UnsetType | None = UNSET
    suspend_s: float | UnsetType | None = UNSET
    warn_s: float | UnsetType | None = UNSET
    requeue_s: float | UnsetType | None = UNSET
    requeue_all: bool | UnsetType = UNSET
    keep_gpus: str | UnsetType = UNSET  #: cards that no task gets: `all`, `none`, or numbers and UUIDs with commas


class LimitToSet(Struct, frozen=True, forbid_unknown_fields=True):
    limit: int


class QuotaToSet(Struct, frozen=True, forbid_unknown_fields=True):
    most: dict[str, float | None]  #: of slots, gpus, memory_bytes, and resources; null lifts a limit, the others stay


class ShareToSet(Struct, frozen=True, forbid_unknown_fields=True):
    weight: float


class OrderChange(Struct, frozen=True, forbid_unknown_fields=True):
    half_life_s: float | None = None
    age_s: float | None = None  #: 0 = no ageing


class DrainToBegin(Struct, frozen=True, forbid_unknown_fields=True):
    deadline_s: float | None = None  #: from now; then what still runs is moved. None = it may end by itself
    reason: str = ""
    by: str = ""
    keep_deadline: bool = False  #: in place of `deadline_s`: a drain that is under way keeps the one that it has


class PauseToBegin(Struct, frozen=True, forbid_unknown_fields=True):
    for_s: float | None = None  #: None = until it is taken back
    by: str = ""


class GroupHosts(Struct, frozen=True, forbid_unknown_fields=True):
    hosts: tuple[str, ...]


class GroupChanged(Struct, frozen=True):
    hosts: list[str]  #: that are in it now
    changed: int  #: how many hosts were added or removed


class GroupList(Struct, frozen=True):
    groups: list[GroupView]


class MasterToAdd(Struct, frozen=True, forbid_unknown_fields=True):
    id: str
    host: str
    port: int = 7070
    raft_port: int = 7071
    wait_s: float = 10.0  #: how long to wait for the new master to catch up


class MasterToMove(Struct, frozen=True, forbid_unknown_fields=True):
    host: str | None = None
    port: int | None = None
    raft_port: int | None = None


class MasterPlace(Struct, frozen=True):
    id: str
    url: str
    raft: str


class MasterPlaces(Struct, frozen=True):
    masters: list[MasterPlace]


class LeaderView(Struct, frozen=True):
    leader: str


class MasterList(Struct, frozen=True):
    masters: list[MasterView]


class MasterStatus(Struct, frozen=True):
    """Status that masters send each other."""

    view: MasterView
    contacts: dict[str, float | None]
    token_uses: dict[str, float] = {}  #: when it last saw personal tokens, by id
    masters: tuple[MasterAddress, ...] = ()  #: as its state has them


class WebhookList(Struct, frozen=True):
    webhooks: list[WebhookView]


class WebhookToAdd(Struct, frozen=True, forbid_unknown_fields=True):
    name: str
    url: str
    kinds: tuple[str, ...] = ("job.finished",)
    jobs: tuple[int, ...] = ()
    tags: tuple[str, ...] = ()
    users: tuple[str, ...] = ()
    keep: int = 50_000  #: ids that are kept, delivered or not
    by: str = ""


class WebhookChange(Struct, frozen=True, forbid_unknown_fields=True):
    """Changes of a webhook. Fields that are not given stay as they are."""

    url: str | None = None
    kinds: tuple[str, ...] | None = None
    jobs: tuple[int, ...] | None = None
    tags: tuple[str, ...] | None = None
    users: tuple[str, ...] | None = None
    keep: int | None = None
    new_secret: bool = False
    by: str = ""


class WebhookReplay(Struct, frozen=True, forbid_unknown_fields=True):
    from_id: int = field(name="from")
    skip: bool = False  #: leave out what was not delivered
    by: str = ""


class WebhookTested(Struct, frozen=True):
    id: int
    problem: str  #: why the event was not delivered while the request waited; empty if it was


class LoadList(Struct, frozen=True):
    hosts: list[HostLoad]
    missing: list[str] = []  #: hosts that were asked for their history and did not answer in time


class RatesView(Struct, frozen=True):
    finished_per_s: float
    submitted_per_s: float


class Overview(Struct, frozen=True):
    """State of the whole cluster, for `top`."""

    cluster: str
    leader: str
    term: int
    index: int
    masters: list[MasterView]
    hosts: list[HostView]
    tasks: dict[str, int]
    jobs: dict[str, int]
    rates: RatesView
    events: list[EventView]
    slots: int  #: those that are in use, or that a new job could get
    used_slots: float


class AgentGone(Struct, frozen=True, forbid_unknown_fields=True):
    host: str
    incarnation: str
    reason: str = ""
    reports: tuple[bytes, ...] = ()  #: of attempts that had ended: packed arrays of reports, as the agent keeps them
    surviving: tuple[tuple[int, int, int], ...] = ()  #: attempts that are not dead: they wait for the next agent


class BlobStored(Struct, frozen=True):
    digest: str
    size_bytes: int


class Health(Struct, frozen=True):
    ok: bool
    detail: str = ""


class SignedIn(Struct, frozen=True):
    token: str
    expires_at: float


class PendingSignIn(Struct, frozen=True):
    """The browser token that a sign-in code can be exchanged for, and when the code expires."""

    sign_in: str  #: its id
    answer: SignedIn
    until: float
