"""Views of the whole cluster, its hosts, its code and its past. [pure]

Their field names are a promise (docs/reference/http-types.md). Times are seconds since the epoch.
"""

from __future__ import annotations

from msgspec import Struct, field

from depalma.model.views import JobView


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
    slots: int  #: of the hosts that take work, as the next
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
    finished: list[float | None]  #: tasks in the bin, as the next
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
