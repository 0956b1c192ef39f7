"""Views of the whole cluster: its hosts, its code, its past, and the order of its jobs. [pure]

Their field names are a promise (docs/reference/http-types.md). Times are seconds since the epoch.
"""

from __future__ import annotations

from msgspec import Struct, field

from depalma.model.api.views import JobView
from depalma.model.submission.reuse import ReuseForecast


class HostRow(Struct, frozen=True, kw_only=True):
    name: str
    state: str
    reason: str
    failed_check: str  #: as in `HostView`
    since: float
    groups: tuple[str, ...]
    person: str
    slots: int
    running: int
    cpu_percent: int
    memory_percent: int
    code_index: int
    version: str  #: of its agent; empty if none has connected
    python: str = ""  #: as in `HostView`


class HostsFound(Struct, frozen=True):
    total: int
    offset: int
    states: dict[str, int]  #: hosts by state, counted before the filter by state
    hosts: list[HostRow]


class HostMap(Struct, frozen=True):
    """All hosts, in columns."""

    names: list[str]
    states: list[str]
    slots: list[int]
    running: list[int]


class HostTask(Struct, frozen=True, kw_only=True):
    id: str
    job: int
    name: str
    user: str
    state: str
    started_at: float | None
    cpus: float  #: as asked for
    memory_bytes: int


class HostTasks(Struct, frozen=True):
    total: int
    users: dict[str, int]
    tasks: list[HostTask]


class Summary(Struct, frozen=True, kw_only=True):
    cluster: str
    leader: str
    term: int
    jobs: dict[str, int]
    tasks: dict[str, int]
    hosts: dict[str, int]
    slots: int  #: those that are in use, or that a new job could get
    used_slots: float
    finished_per_s: float
    submitted_per_s: float
    running: list[JobView]
    waiting: list[JobView]
    waiting_jobs: int  #: those with a task that waits, even if others run
    failed: list[JobView]
    troubled: list[HostRow]
    code_index: int


class CodeRow(Struct, frozen=True, kw_only=True):
    index: int
    name: str
    kind: str
    size_bytes: int
    added_at: float
    added_by: str
    rollback_of: int
    withdrawn_by: int  #: the rollback that has withdrawn it; 0 = none
    hosts: int  #: hosts that have the entry
    missing: int  #: live hosts that do not
    absent: int  #: the other hosts that do not


class CodePage(Struct, frozen=True):
    total: int
    offset: int
    entries: list[CodeRow]


class FileChange(Struct, frozen=True):
    name: str  #: of the entry
    path: str
    change: str  #: added, removed or changed
    added: int = 0  #: lines
    removed: int = 0
    diff: str = ""  #: hunks in the unified format
    note: str = ""  #: why there are no hunks


class CodeDiff(Struct, frozen=True):
    earlier: int = field(name="from")
    to: int
    files: list[FileChange]
    more: bool


class Mark(Struct, frozen=True, gc=False):
    """Something that happened to a host, a master or the code."""

    at: float
    kind: str
    host: str  #: or the id of a master
    text: str


class MarkPage(Struct, frozen=True):
    marks: list[Mark]
    more: bool


class Term(Struct, frozen=True):
    term: int
    leader: str
    since: float
    until: float | None  #: None = it leads now
    gap_s: float | None  #: without a leader before it; None = no earlier term is known


class MastersHistory(Struct, frozen=True):
    terms: list[Term]
    snapshots: list[Mark]


class HistoryBins(Struct, frozen=True, kw_only=True):
    """Bin `n` begins at `since + n * step_s`; None where nothing was recorded."""

    oldest: float  #: the earliest moment that is kept
    since: float
    step_s: float
    running: list[float | None]  #: the mean over the bin, as the next three
    queued: list[float | None]
    slots: list[float | None]
    hosts_up: list[float | None]
    finished: list[float | None]  #: tasks that have ended in the bin, but not those cancelled while they waited
    failed: list[float | None]
    peaks: dict[str, float]  #: the highest `running`, `queued` and `hosts_up` of the period
    exact_peaks: bool  #: False if a part of the period is only kept as means, so that a peak may have been higher
    leaders: list[Term]
    marks: list[Mark]
    notes: list[str]


class PastHost(Struct, frozen=True):
    name: str
    state: str
    reason: str
    slots: int
    running: int


class PastJob(Struct, frozen=True):
    id: int
    name: str
    user: str
    running: int


class PastTask(Struct, frozen=True, gc=False):
    id: str
    host: str
    attempt: int
    started_at: float
    finished_at: float | None
    state: str  #: how the attempt ended, or `running`


class Moment(Struct, frozen=True, kw_only=True):
    """The cluster as it was."""

    at: float
    leader: str  #: empty = none, or not recorded
    term: int
    running: int
    queued: int | None
    hosts: list[PastHost]
    jobs: list[PastJob]
    tasks: list[PastTask]
    marks: list[Mark]
    notes: list[str]


class LimitView(Struct, frozen=True, kw_only=True):
    kind: str  #: tag, user or group
    name: str  #: `*`: each user without a limit of their own
    limit: int
    tasks: int  #: under it, on hosts now; of `*` the most that one user has


class QuotaView(Struct, frozen=True, kw_only=True):
    kind: str  #: tag, user or group
    name: str  #: `*`: each user without a limit of their own
    most: dict[str, float]  #: of slots, gpus, memory_bytes, and resources
    used: dict[str, float]  #: by its tasks, now; of `*` nothing is told


class ShareView(Struct, frozen=True, kw_only=True):
    user: str
    weight: float
    usage_s: float  #: slot seconds, older ones counting less
    slots: float  #: that its tasks have now
    tasks: int
    waiting: int  #: jobs that wait for a host


class OrderView(Struct, frozen=True, kw_only=True):
    half_life_s: float
    age_s: float  #: 0 = no ageing
    limits: list[LimitView]
    users: list[ShareView]
    quotas: list[QuotaView] = []


class TrialView(Struct, frozen=True, kw_only=True):
    """The result of a dry run: what would happen to a job if it were submitted now."""

    tasks: int
    starting: dict[str, int]  #: host → tasks that would start there at once
    waiting: int  #: tasks that would wait
    starts_by: float | None  #: by when a task would start at the latest; None = that cannot be said
    lines: list[str]  #: what it would wait for, host by host
    starts_about: float | None = None  #: when a task would start, judged by earlier tasks; None = unknown
    forecast: str = ""  #: what the estimate is based on, or why there is none
    no_host: str = ""  #: why no host of the cluster could ever run it; empty if one could
    command_line: str = ""  #: of a copy: what its first task would run, with the task's values written out
    reuse: ReuseForecast | None = None  #: of a job with `reuse`; the other fields are about the tasks that run
