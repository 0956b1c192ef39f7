"""Views of jobs whose size does not depend on the number of jobs or tasks. [pure]

Their field names are a promise (docs/reference/http-types.md). Times are seconds since the epoch.
"""

from __future__ import annotations

from typing import Literal

from msgspec import Struct

from depalma.model.api.views import JobView, Outage
from depalma.model.jobs import Payload
from depalma.model.output.ranking import RankedTask

#: A line of output: the offset of its first byte, and its text without the line feed.
Line = tuple[int, str]


class JobsFound(Struct, frozen=True):
    total: int
    offset: int
    states: dict[str, int]  #: jobs by state, counted before the filter by state
    newest: int  #: the highest job id so far
    jobs: list[JobView]
    notes: list[str]  #: what the archive lacks
    best: list[RankedTask] = []  #: in an order by a reported value, the best task of each job


class BulkAction(Struct, frozen=True, forbid_unknown_fields=True):
    action: Literal["cancel", "hold", "release", "suspend", "resume", "retry"]
    search: dict[str, str]  #: the query of a search
    newest: int  #: from the search's response; jobs that were submitted since are left alone
    without: tuple[int, ...] = ()
    by: str = ""


class BulkOutcome(Struct, frozen=True, omit_defaults=True):
    matched: int
    changed: int
    not_allowed: int  #: jobs of others, which were left alone
    not_done: list[str] = []  #: why matching jobs were not changed


class TaskMap(Struct, frozen=True):
    """Cell `n` has the tasks from `first + n * per_cell` on."""

    first: int
    count: int
    per_cell: int
    states: dict[str, list[int]]  #: for each state that occurs, its tasks in each cell


class FailedTask(Struct, frozen=True):
    task: str
    host: str
    argument: str
    named_argument: str = ""  #: as in `TaskFailure`


class FailureGroup(Struct, frozen=True):
    """Failed tasks whose messages differ in numbers, paths and quoted text at most."""

    id: int
    message: str  #: of the first of them
    state: str
    count: int
    hosts: dict[str, int]  #: failed tasks by host, for the hosts with the most
    error: str  #: of the first: its traceback, or the end of its stderr
    examples: list[FailedTask]


class Failures(Struct, frozen=True):
    total: int
    other: int  #: tasks that are in none of these groups
    pending: int  #: of those, the ones that are not grouped yet: ask again
    groups: list[FailureGroup]


class Timeline(Struct, frozen=True, kw_only=True):
    """Bin `n` begins at `since + n * step_s`."""

    submitted_at: float
    started_at: float | None
    finished_at: float | None
    since: float
    step_s: float
    waiting: list[float]  #: tasks, the mean over the bin
    running: list[float]
    started: list[int]  #: attempts in the bin
    succeeded: list[int]
    failed: list[int]


class Measured(Struct, frozen=True):
    """One figure over the tasks that have it."""

    count: int
    total: float
    mean: float
    max: float
    max_task: str


class JobUsage(Struct, frozen=True):
    """What a task asks for, and what the finished ones have used."""

    cpus: float
    memory_bytes: int
    timeout_s: float
    run_s: Measured | None
    cpu_s: Measured | None
    peak_memory_bytes: Measured | None
    disk_bytes: Measured | None = None  #: of those that had anything in their scratch directory
    scratch_bytes: int = 0
    error_codes: tuple[str, ...] = ()  #: the limits that have ended tasks, and the like
    gpu_busy_s: Measured | None = None
    peak_gpu_memory_bytes: Measured | None = None
    gpu_memory_bytes: int = 0


class TaskArgument(Struct, frozen=True):
    argument: str
    named_argument: str = ""  #: as in `TaskFailure`


class TaskOutputs(Struct, frozen=True):
    task: str
    index: int
    size_bytes: int  #: packed
    files_name: str = ""  #: as in `TaskView`


class JobFiles(Struct, frozen=True):
    tasks: list[TaskOutputs]
    more: bool


class ResultFile(Struct, frozen=True):
    name: str
    size_bytes: int


class TaskFiles(Struct, frozen=True):
    files: list[ResultFile]
    more: bool
    links: dict[str, str] = {}  #: the path that each link leads to, by the link's name


class OutputWindow(Struct, frozen=True, kw_only=True):
    attempt: int
    offset: int
    end: int
    size_bytes: int
    first: int  #: the lowest offset that is still kept
    ended: bool  #: the attempt writes no more
    note: str
    lines: list[Line]
    line: int | None = None  #: the number of the first of them, counted from 1; None = not known
    stderr: list[int] = []  #: with `stream=both`, the offsets of the lines that are from stderr
    gap_at: int | None = None  #: with a `note`: the offset before which output is missing


class OutputHits(Struct, frozen=True):
    hits: list[Line]
    next: int | None  #: the offset at which to go on; None = all was searched
    size_bytes: int
    note: str = ""


class TaskContents(Struct, frozen=True, omit_defaults=True):
    """What the last attempt of an ended task has returned, printed or written. Each part is whole, or left out."""

    index: int
    attempt: int
    result: bytes | None = None
    stdout: bytes | None = None
    stderr: bytes | None = None
    files: bytes | None = None  #: the archive of its outputs


class JobContents(Struct, frozen=True):
    tasks: list[TaskContents]


class SourceResult(Struct, frozen=True):
    """The result of another task, which stands for a future in a call."""

    key: int  #: what the pickle calls it
    job: int
    task: int
    result: Payload


class StoredCall(Struct, frozen=True):
    """What is stored of a function's task."""

    python: str  #: the version that it needs, like `3.14`; empty if any will do
    function: str  #: the name of the job's function, unless that is pickled
    function_pickle: Payload | None
    argument: bytes  #: the pickle of its own function or None, its arguments, and its keywords
    code: tuple[str, ...]  #: the blobs with its user's modules
    data: tuple[str, ...]  #: the blobs with its large data
    sources: list[SourceResult]
    variables: dict[str, str | None]  #: those of its job, and the task's numbers; null for one that it must not have
    cwd: str  #: the host's directory in which it runs; empty for a scratch directory
    cwd_inode: int  #: by which to know the submitter's directory from another with that path; 0 if any will do
    inputs: Payload | None  #: the archive of its input files
    snapshot: Payload | None  #: the tree of its project's files
    start: str  #: its place in that tree
    emptied: tuple[str, ...]  #: directories of the project whose contents it does not get, since they are outputs


class HostObstacle(Struct, frozen=True):
    name: str
    detail: str


class Obstacle(Struct, frozen=True):
    """The hosts at which the same thing is the first to keep a task away."""

    id: str
    text: str
    count: int
    hosts: list[HostObstacle]  #: the first of them


class WhyWaiting(Struct, frozen=True, kw_only=True):
    job: int
    state: str
    waiting: int
    reason: str  #: what holds the whole job, whatever the hosts have
    needs: str
    asked: dict[str, str | int | float]  #: the options that a what-if query can vary, with their values in this answer
    what_if: bool
    obstacles: list[Obstacle]
    ahead_total: int
    ahead: list[JobView]
    position: list[str]
    starting: int  #: tasks that would start at once, about
    starts_about: float | None
    forecast: str
    outages: list[Outage] = []  #: the first of its tasks whose host is silent
    verdict: str = ""  #: the answer in one line
    never_starts: bool = False
    in_the_way: list[JobView] = []  #: the first running jobs that hold what it needs
    warnings: tuple[str, ...] = ()  #: of its tasks, such as a checkpoint that cannot be committed
    refusal: str = ""  #: why the caller could not apply the what-if changes with `set`; empty if they could
    reuses: bool = False  #: the job has `reuse`, and `/explain` says which of its tasks run
    causes: list[JobView] = []  #: the first earlier jobs whose failures have cancelled it or its tasks


class NamedJob(Struct, frozen=True):
    job: int  #: of a graph, the first
    is_graph: bool = False  #: `GET /v1/jobs?all=1&graph=JOB` then lists its jobs
    hides_graph: bool = False  #: the job is one of several steps of a graph that has the same name


class QueuePage(Struct, frozen=True):
    total: int
    offset: int
    jobs: list[JobView]
