"""Views: what the HTTP interface returns and `-o json` prints. [pure]

Their field names are a promise (docs/reference/http-types.md). Times are seconds since the epoch.
"""

from __future__ import annotations

from typing import Literal

from msgspec import Struct, field

from depalma.model.attempts.pilots import CallCounts
from depalma.model.data.checkpoints import CheckpointView
from depalma.model.data.storage import HostedBlob, Lifetime
from depalma.model.data.working_directory import LeftoverFiles
from depalma.model.jobs import Alternative, DataVersion, Dependency, GraphStep, JobSpec, Payload, Project
from depalma.model.machines.hosts import HostProblem, HostState, Isolation, Load, LoadHistory
from depalma.model.machines.owner_policy import HostPause, OwnerPolicy
from depalma.model.output.progress import CurrentGpuUse, CurrentUse, Progress
from depalma.model.output.task_warnings import WarnedTask
from depalma.model.software.images import Image
from depalma.model.task_states import TaskState


class TaskCounts(Struct, frozen=True, gc=False):
    total: int = 0
    queued: int = 0
    running: int = 0  #: assigned ones included
    succeeded: int = 0
    failed: int = 0  #: timed out ones included
    cancelled: int = 0
    lost: int = 0
    pruned: int = 0
    reused: int = 0  #: of those that have succeeded


class TaskFailure(Struct, frozen=True, kw_only=True):
    """What explains a task that failed, timed out or was lost."""

    task: str  #: `42.7`
    state: TaskState
    cause: str  #: the exit code, signal, limit or exception, in words
    exit_code: int | None
    signal: int | None
    host: str
    command: str
    argument: str | None  #: of a command
    stderr: str | None  #: its last lines; None = they cannot be had now
    stderr_file: str = ""  #: where the job sends stderr instead
    named_argument: str = ""  #: `lr=0.1 wd=0` where `argument` has `_1=0.1 _2=0`
    error_code: str = ""  #: as in `TaskView`
    memory_bytes: int = 0  #: the limit that the attempt had; 0 = none
    ran_s: float = 0.0  #: from the attempt's start to its end


class Advice(Struct, frozen=True):
    """A command that helps."""

    purpose: str  #: such as `to try again with more memory`
    command: str
    #: if it is a retry with a higher limit: the options of that command, such as `{"memory": "2G"}`
    retry_with: dict[str, str] | None = None


class AskedOption(Struct, frozen=True):
    """An option of a job, with what a program needs to show it without knowing it."""

    field: str  #: of the job's specification
    label: str
    kind: str  #: such as `duration`, `size`, `moment` or `switch`
    value: bool | int | float | str | tuple[int | str, ...] | dict[str, int] | None


class Asked(Struct, frozen=True, kw_only=True):
    """What a job asks for. The fields mean what they do in its specification."""

    cpus: float
    memory_bytes: int
    memory_max_bytes: int
    gpus: int | float
    resources: dict[str, int]
    alternatives: tuple[Alternative, ...]
    timeout_s: float
    survive_s: float
    group: str
    on_host: str
    labels: tuple[str, ...]
    retries: int
    max_running: int
    gang: int
    hosts: int = 0
    first_index: int
    is_array: bool = False  #: even a single task has the directory of its index among the job's files
    gpu_memory_bytes: int = 0
    gpu_model: str = ""
    idle_gpu_s: float = 0.0
    ports: tuple[str, ...] = ()
    terminal: str = ""
    idle_s: float = 0.0
    # The rest is only for those who may read the job's output.
    checkpoint: str = ""
    cwd: str = ""
    inputs_bytes: int = 0  #: packed
    inputs: tuple[str, ...] = ()  #: the first names, where they are cheap to find
    data: tuple[DataVersion, ...] = ()
    outputs: tuple[str, ...] = ()
    project: Project | None = None
    image: Image | None = None  #: without its layers and variables
    has_script: bool = False  #: the command starts a script that was sent with the job
    is_shell_line: bool = False  #: the command was typed as a line for a shell, rather than as words
    is_strict: bool = False  #: its line runs under `-e -o pipefail`
    #: whether a task's values go into quotes in `command_line`; None if the tasks have no values
    fills_quotes: bool | None = None
    options: tuple[AskedOption, ...] = ()  #: the further ones that are not at their defaults


class JobView(Struct, frozen=True, kw_only=True):
    id: int
    name: str
    user: str
    kind: str
    state: TaskState
    priority: int
    tags: tuple[str, ...]
    group: str
    submitted_at: float
    started_at: float | None
    finished_at: float | None
    code_index: int
    tasks: TaskCounts
    exit_code: int | None = None
    reason: str = ""
    open: bool = False
    command: str = ""  #: the command line or the function's name, for humans
    archived: bool = False  #: the masters have it in their archives only: its results and its output are gone
    removed: bool = False  #: `rm` has freed its files, results and checkpoints
    submitted_by: str = ""  #: the user whose token submitted it; empty = `user` is unauthenticated
    failure: TaskFailure | None = None  #: of its first task that failed; not in lists of jobs
    checkpoint: CheckpointView | None = None  #: of its first task
    never_starts: bool = False  #: no host of the cluster could run its waiting tasks, even if it were idle
    progress: Progress | None = None
    cause: str = ""  #: the line of the exception, or else the exit code or limit, of its first task that failed
    paused_s: float = 0.0  #: time since its start in which it only waited for a retry; it is not run time
    paused_since: float | None = None  #: when the current such wait began, which `paused_s` does not include yet
    waits_for_storage: bool = False  #: it cannot end until stored data is removed; `reason` says why
    is_cancelled: bool = False  #: as a whole, although tasks of it may still be on hosts
    starts_at: float | None = None  #: the time that it waits for, if that is why it waits
    readers: tuple[str, ...] = ()  #: the users, or `all`, whom its user lets read it
    awaits_tasks: bool = False  #: it is to have a task for each of some files, and one task stands for them all so far
    graph: GraphStep | None = None
    cancelled_for: int | None = None  #: the job whose end has cancelled it
    #: Only with `durable=False`, where each of the `tasks` holds a worker for the calls that its program sends. Until
    #: the program says how the calls have ended, it counts the tries of the ended tasks, which last about ten seconds.
    calls: CallCounts | None = None
    #: What the caller can do now; only of a job that is shown or found, not waited for: read, retry, hold, release,
    #: suspend, resume, cancel, set, raise_priority, again, again_task, prune_task, readers, keep, remove.
    actions: tuple[str, ...] = ()
    # The rest is not in lists of jobs, nor in the answer to a wait for a job that has not ended.
    asked: Asked | None = None
    advice: tuple[Advice, ...] = ()  #: after a failure
    command_line: str = ""  #: as it was typed, with the quotes that a shell needs
    uses: CurrentUse | None = None
    time_left_s: float | None = None  #: of the running task that is nearest to its time limit
    verdict: str = ""  #: why tasks of it wait, in one line
    after: tuple[Dependency, ...] = ()
    dependents: tuple[int, ...] = ()  #: the first jobs that name it in their `after`
    kept_on_hosts: tuple[HostedBlob, ...] = ()  #: its data that only hosts have; the first 100 blobs
    warnings: tuple[str, ...] = ()  #: of up to five tasks; in a job of several, each begins with `task 42.7: `
    lifetimes: tuple[Lifetime, ...] = ()  #: once it has ended
    warned_tasks: tuple[WarnedTask, ...] = ()  #: those warnings, each task with its own
    parent: str = ""  #: the task that has submitted it, such as `42.0`, while that task's job is not archived
    children: tuple[int, ...] = ()  #: the first jobs that its tasks have submitted


class AttemptView(Struct, frozen=True, kw_only=True):
    number: int
    host: str
    state: str
    started_at: float | None
    finished_at: float | None
    reason: str = ""


class Outage(Struct, frozen=True):
    """A task whose host is silent. It may still run there, so it cannot run elsewhere yet."""

    task: str
    host: str
    silent_since: float  #: a new leader counts from its election
    moves_at: float  #: unless the host is heard before
    runs_again: bool = True  #: False: it ends then, because it was cancelled or is not restartable
    advice: str = ""  #: what to do, if a new agent of that host is waiting to be admitted


class TaskView(Struct, frozen=True, kw_only=True):
    id: str  #: `42.7`
    job: int
    index: int
    state: TaskState
    attempt: int
    host: str
    exit_code: int | None
    signal: int | None
    started_at: float | None
    finished_at: float | None
    code_index: int
    code_digest: str
    error: str = ""
    reason: str = ""
    attempts: tuple[AttemptView, ...] = ()
    #: what ended it, if not its own code: `memory_limit`, `cpu_time_limit`, `process_limit`, `output_limit`,
    #: `scratch_limit`, `time_limit`, `gpu_memory_limit`, `gpu_idle`, `bad_inputs`, `bad_outputs`, `unreachable` (a
    #: member of its gang), `host_mismatch` (another Python), `unsent_stdin` or `no_outputs` (in its whole job)
    error_code: str = ""
    outputs: Payload | None = None  #: the archive of its output files: GET /v1/blobs/DIGEST
    gpus: tuple[int, ...] = ()  #: those that it has while it is on a host
    gpu_share: float = 0.0  #: its part of that GPU, which others may share; 0 = it has them to itself
    alternative: int = 0  #: as which of its alternatives it runs or ran; 0 = as its job says first
    cpu_s: float | None = None  #: processor time of its final attempt; None = not measured
    peak_memory_bytes: int | None = None
    failure: TaskFailure | None = None
    disk_bytes: int | None = None  #: the most that was seen in its scratch directory
    folder: str = ""  #: where it ran, once it has ended; empty = in its scratch directory
    left_files: LeftoverFiles | None = None
    outage: Outage | None = None
    checkpoint: CheckpointView | None = None
    memory_bytes: int | None = None  #: in a job with a range of memory: the limit of its running or final attempt
    progress: Progress | None = None
    array_index: int | None = None  #: in an array with gaps: its DEPALMA_TASK_INDEX or SLURM_ARRAY_TASK_ID
    gpu_models: tuple[str, ...] = ()  #: of `gpus`, if the host knows them
    gpu_use: CurrentGpuUse | None = None  #: while it runs
    gpu_busy_s: float | None = None  #: time × utilization of the GPUs of its final attempt; None = not measured
    peak_gpu_memory_bytes: int | None = None  #: on one GPU
    warnings: tuple[str, ...] = ()  #: of its running or final attempt, such as that it is about to be ended as idle
    may_have_resumed: bool = False  #: from a checkpoint
    cause: str = ""  #: the exit code, signal, limit or exception that has ended it, in one line
    files_name: str = ""  #: in a list of tasks: its directory among the job's files, if its argument names that
    reused_from: str = ""  #: the task that has computed its result, if it has not run itself


class HostView(Struct, frozen=True, kw_only=True):
    name: str
    state: HostState
    groups: tuple[str, ...]
    labels: dict[str, str]
    priority: int
    slots: int
    running: int
    code_index: int
    cpus: int
    memory_bytes: int
    load: Load
    last_seen_s: float | None  #: seconds since the leader heard it; None = not since this leader leads
    reason: str = ""
    version: str = ""
    python: str = ""
    address: str = ""
    gpus: int = 0
    since: float = 0.0  #: when the state began
    deadline_at: float | None = None  #: of a drain: what still runs then is moved; None = nothing is moved
    limits: str = ""  #: how its tasks are limited: `memory: cgroup v2, …`
    owner_policy: OwnerPolicy = OwnerPolicy()  #: when its owner lets it work
    owner_step: str = ""  #: while the owner is there: how far its tasks were evicted
    resources: dict[str, int] = {}  #: what it has so many of, besides slots, memory and GPUs
    taken: dict[str, int | float] = {}  #: what its tasks have of them: `memory_bytes`, `gpus`, and its resources
    person: str = ""  #: whose workstation it is
    pause: HostPause | None = None  #: the last pause that was asked for through the masters, and not taken back
    machine: str = ""  #: equal for hosts on one machine
    joined: bool = False  #: with an invitation
    account: str = ""  #: under which its agent runs
    cluster_file: str = ""  #: the path that its agent was started with
    problems: tuple[HostProblem, ...] = ()  #: what is wrong with it, also if it still gets work
    outliving: int = 0  #: of `running`, the commands that a restart of its agent would not end
    drain_reason: str | None = None  #: as it was given, whatever the state shows; None = it is not drained
    failed_check: str = ""  #: of a `suspect` host that is connected: the `check` of the problem that keeps work from it
    isolation: Isolation = Isolation()  #: how it keeps users apart
    limit_methods: dict[str, str] = {}  #: how each limit of tasks is enforced there
    actions: tuple[str, ...] = ()  #: what the caller can do now: drain, undrain, pause, unpause, owner, lost, remove


class BackupGap(Struct, frozen=True, kw_only=True):
    """The data of jobs and data sets that the newest backup in one place lacks."""

    text: str  #: whose data it is, and why it is lacking
    blobs: int
    is_failure: bool  #: some of it belongs to a kept job


class BackupView(Struct, frozen=True, kw_only=True):
    """The backups that a master saves by itself."""

    every_s: float  #: 0 = it saves none
    age_s: float | None = None  #: of the newest; None = there is none
    problem: str = ""
    copy_to: str = ""  #: the second place; empty = there is none
    copy_age_s: float | None = None
    copy_problem: str = ""
    gap: BackupGap | None = None  #: if that is a failure, `problem` is set too
    copy_gap: BackupGap | None = None


class MasterView(Struct, frozen=True, kw_only=True):
    id: str
    url: str
    role: Literal["leader", "follower", "candidate", "unreachable"]
    term: int
    commit_index: int
    applied_index: int
    state_hash: str
    last_contact_s: float | None
    version: str
    backup: BackupView | None = None  #: None = it is unreachable, or of a release without backups


class CodeView(Struct, frozen=True, kw_only=True):
    index: int
    name: str
    kind: str
    digest: str
    size: int
    added_at: float
    added_by: str
    acknowledged: tuple[str, ...] = ()
    missing: tuple[str, ...] = ()  #: live hosts that have not acknowledged, those kicked out left out
    requirements: str = ""  #: digest of the requirements file; empty = none
    rollback_of: int = 0  #: the tree is that of this index again; 0 = no rollback, unless `kind` is `empty`
    argv: tuple[str, ...] = ()  #: of a command
    timeout_s: float = 0.0  #: of a command
    lagging: dict[str, str] = field(default_factory=dict)  #: hosts that are marked as behind it, with the reason
    failed: dict[str, int] = field(default_factory=dict)  #: hosts where the command failed, with the exit code
    absent: dict[str, HostState] = {}  #: the other hosts without it, which nobody waits for: down, lost or kicked
    withdrawn_by: int = 0  #: the rollback that has withdrawn it, after which no host applies it; 0 = none


class ProcessView(Struct, frozen=True, kw_only=True):
    """One operating system process of a task, as its host sees it now."""

    task: str
    host: str
    pid: int
    ppid: int
    user: str
    state: str
    cpu_percent: float
    rss_bytes: int
    threads: int
    elapsed_s: float
    command: str
    suspended: str = ""  #: why it stands still, if the cluster has stopped it
    gpu_percent: float | None = None  #: None = it uses no GPU, or the driver does not tell
    gpu_memory_bytes: int | None = None


class ScheduleView(Struct, frozen=True, kw_only=True):
    name: str
    cron: str
    zone: str
    next_at: float
    last_at: float | None  #: its last tick
    last_job: int | None
    runs: int
    skipped: int  #: ticks without a job
    catch_up: str
    overlap: str
    created_at: float
    by: str
    command: str  #: for humans
    spec: JobSpec
    entrypoint: str | None = None  #: that of the job
    last_state: str = ""  #: that of its `last_job`; empty once that is archived
    directory: str = ""  #: as in the answer to a submission
    problem: str = ""  #: why it skips its runs until a person acts


class EventView(Struct, frozen=True, kw_only=True):
    """One line of `events`. `index` grows by one an event and never repeats: resume with `--after index`."""

    index: int
    at: float
    kind: str  #: `job.submitted`, `task.finished`, `host.lost`, …
    job: int | None = None
    task: int | None = None
    host: str = ""
    detail: dict[str, str | int | float | bool | None] = field(default_factory=dict)
    failure: TaskFailure | None = None  #: if it tells of a task or job that ended badly


class WebhookView(Struct, frozen=True, kw_only=True):
    """A target that is told what happens. Its ids count from 1 without gaps."""

    name: str
    url: str
    kinds: tuple[str, ...]  #: of events: `job.finished`, `task.*`, `*`
    jobs: tuple[int, ...]  #: only events of these; empty = of any, and what is of no job
    tags: tuple[str, ...]
    users: tuple[str, ...]
    keep: int  #: so many of the latest ids are kept, delivered or not
    made_at: float
    by: str
    last: int  #: the newest id
    delivered: int  #: deliveries go on after this id; those up to it were delivered, skipped or dropped
    oldest: int  #: the oldest id that is kept
    waiting: int  #: ids that are kept and not delivered
    missing: int | None  #: ids that were dropped undelivered; None = not known, the cluster was restored
    error: str = ""  #: why the next one cannot be delivered
    failing_since: float | None = None
    has_dropped: bool = False  #: of mail: `error` is why the id `delivered` was given up instead


class WebhookSaved(Struct, frozen=True):
    """A webhook after a change."""

    webhook: WebhookView
    secret: str = ""  #: a new one: it is not shown again


class HostLoad(Struct, frozen=True):
    """Load of one host."""

    host: str
    state: HostState
    slots: int
    running: int
    load: Load
    history: LoadHistory | None = None  #: if it was asked for, and the host answered within a second


class Processes(Struct, frozen=True):
    """Processes of tasks, and the hosts that did not answer."""

    processes: tuple[ProcessView, ...]
    missing: tuple[str, ...] = ()


class GroupView(Struct, frozen=True):
    """A group, and the slots of its hosts."""

    name: str
    hosts: tuple[str, ...]
    slots: int = 0
    free_slots: int = 0  #: of hosts that take work now


class HostRemoval(Struct, frozen=True, omit_defaults=True):
    """Result of removing a host."""

    removed: bool
    waits_for: int  #: tasks that must be dead before it is
    warning: str = ""  #: that it may have data which the cluster lacks


class EventPage(Struct, frozen=True):
    """Some events, and which ones are kept."""

    events: list[EventView]
    oldest: int = 0
    latest: int = 0


class ExecGranted(Struct, frozen=True, omit_defaults=True):
    """An exec session that may begin: connect to `stream` on the leader within 15 seconds."""

    visit: str  #: its id
    task: str
    attempt: int
    host: str
    stream: str  #: path and query of its resumable stream
