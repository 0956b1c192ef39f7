"""Specifications of jobs, and reports of attempts. [pure]

User input is decoded with `forbid_unknown_fields`, so that a misspelt field is refused by name.
"""

from __future__ import annotations

from math import ceil
from operator import attrgetter
from typing import Literal

from msgspec import Struct
from msgspec.structs import asdict, force_setattr, replace

from depalma.model.cards import GpuUse
from depalma.model.features import (
    LEVEL_0_1,
    LEVEL_0_4,
)
from depalma.model.gpu_fractions import normal
from depalma.model.output_tail import OutputTail
from depalma.model.progress import LastValues
from depalma.model.sources import SourceGroup
from depalma.model.working_directory import DirectoryReport

#: Payloads and results up to this size are sent in the log; larger ones go beside it, as blobs.
INLINE_LIMIT_BYTES = 4096
#: Most tasks one job may have.
MAX_TASKS = 10_000_000
#: Most alternatives of a job, besides its first request.
MAX_ALTERNATIVES = 8
#: The variable that numbers the tasks of a job which run on a host at once; for commands that name it.
JOB_SLOT = "DEPALMA_JOB_SLOT"
#: How the `argv` of a script begins (ctl/spec/script_job.py); its name and its arguments follow.
SCRIPT_START = ("/bin/sh", "-c", '. "$DEPALMA_SCRATCH/.depalma/start"')
TaskState = Literal[
    "held", "blocked", "queued", "assigned", "running", "suspended",
    "succeeded", "failed", "cancelled", "timed_out", "lost",
]  # fmt: skip
FINAL_STATES: frozenset[str] = frozenset({"succeeded", "failed", "cancelled", "timed_out", "lost"})
#: (job, task index, attempt number): identifies one execution in every write about it.
AttemptRef = tuple[int, int, int]


class Payload(Struct, frozen=True, omit_defaults=True, gc=False, forbid_unknown_fields=True):
    """Bytes, either here (`inline`) or in the blob store under their SHA-256 (`digest`)."""

    inline: bytes = b""
    digest: str = ""
    size_bytes: int = 0


class Dependency(Struct, frozen=True, omit_defaults=True, gc=False, forbid_unknown_fields=True):
    """What has to end before work may start. `fail`: it failed, timed out or was lost; being cancelled counts only for
    `any`."""

    job: int  #: in a graph, -1 is the first job of the same submission, -2 the second, and so on
    when: Literal["ok", "fail", "any"] = "ok"
    each: bool = False  #: each task waits for that job's task of equal index, not for the whole job
    #: since 0.4: the directory in which each task finds that job's output files, `.` for its own; empty = it gets none
    files: str = ""


class DataVersion(Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """A data set as a job has it. A submission needs only the name: the leader fills in the newest version."""

    name: str
    version: int = 0
    tree: Payload | None = None
    user: str = ""  #: whose data set it is


class Alternative(Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True, kw_only=True):
    """Another resource request with which a task may run; fields that are not given have the defaults of a job."""

    cpus: float = 1.0
    memory_bytes: int = 0
    gpus: int | float = 0
    resources: dict[str, int] | None = None
    gpu_memory_bytes: int = 0  #: this and the model: since 0.4
    gpu_model: str = ""

    def __post_init__(self) -> None:
        if self.gpus.__class__ is float:
            force_setattr(self, "gpus", normal(self.gpus))


class Project(Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True, kw_only=True):
    """The source and the Python environment that a job brings with it (model/projects.py)."""

    source: Payload | None = None  #: a stored tree, the snapshot of the project's directory; None = no source
    directory: str = ""  #: where in the snapshot the tasks start; empty = at its top
    import_paths: tuple[str, ...] = ()  #: directories of the snapshot with the project's own packages, such as `src`
    environment: Payload | None = None  #: a blob with the JSON of an `Environment`; its digest identifies it
    wheels: Payload | None = None  #: a stored flat tree with the package files that the client brought
    interpreter: str = ""  #: the path of a Python that the hosts share, instead of an environment
    # The other fields only describe the project.
    name: str = ""
    packages_from: str = ""  #: such as `uv.lock`
    package_count: int = 0
    python: str = ""  #: the version of the environment's Python, such as `3.12`
    git_commit: str = ""
    git_dirty: bool = False  #: the directory had changes that were not committed


class JobSpec(Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True, kw_only=True):
    """The specification of a job; stored once a job, not for each task.

    A command job has `argv` (each `{}` in it is replaced by the task's argument, UTF-8). A function job has `function`
    (`pkg.mod:qualname`, resolved in the synced code) or, when that is empty, `function_pickle`; when both are empty
    each task's argument carries its own. Arguments of functions are pickles that only a worker opens.
    """

    kind: Literal["command", "function"]
    name: str = ""
    user: str = ""
    priority: int = 0
    tags: tuple[str, ...] = ()
    group: str = ""  #: only hosts of this group; empty = any
    on_host: str = ""  #: only this host; empty = any
    argv: tuple[str, ...] = ()
    cwd: str = ""
    env: dict[str, str] = {}
    function: str = ""
    function_pickle: Payload | None = None
    count: int = 1  #: number of tasks; for an open job, those known at submission
    first_index: int = 0  #: index of the first task (arrays may start anywhere)
    arguments: Payload | None = None  #: packed (see items.py), one an index; None = tasks without argument
    open: bool = False  #: tasks may be added until the job is closed
    cpus: float = 1.0
    memory_bytes: int = 0  #: what a task needs, and may use: beyond it it is ended; 0 = no limit
    max_running: int = 0  #: at most this many tasks at once; 0 = no limit
    retries: int = 0  #: further attempts after a task failed or timed out (lost hosts do not count)
    timeout_s: float = 0.0  #: an attempt that runs longer is killed; 0 = no limit
    grace_s: float = 5.0  #: between SIGTERM and SIGKILL
    restartable: bool = True  #: False: a task whose host was lost ends as `lost`
    hold: bool = False
    code_index: int = -1  #: the code index to run with; -1 = the newest at submission
    python: str = ""  #: `3.11` of the submitter for function jobs with pickles; empty = any
    stdout: str = ""  #: a file on the host instead of the agent's own capture
    stderr: str = ""
    cpu_time_s: float = 0.0  #: of all processes of a task together; 0 = no limit
    max_processes: int = 0  #: of a task at once; 0 = no limit
    max_files: int = 0  #: open at once in each process; 0 = the host's own limit
    max_output_bytes: int = 0  #: of stdout and stderr together; 0 = no limit (what is captured has the host's)
    scratch_bytes: int = 0  #: in its scratch directory; 0 = no limit
    isolate: bool = False  #: each task of a function job in a process of its own
    inputs: Payload | None = None  #: an archive (task_files.py), unpacked into the scratch directory before the start
    outputs: tuple[str, ...] = ()  #: globs below the scratch directory: what matches is kept as the task's outputs
    labels: tuple[str, ...] = ()  #: rules for the labels of its host, all of them: `disk=ssd`, `ram_gb>64`, …
    prefer: tuple[str, ...] = ()  #: preferred labels: hosts that match most of them come first
    gpus: int | float = 0  #: GPUs of each task alone; below 1: a fraction of one that it shares
    resources: dict[str, int] | None = None  #: countable resources of its host, such as licences
    pack: bool = False  #: fill one host after the other, instead of spreading tasks
    limits: dict[str, int] | None = None  #: tag → most tasks with it at once in the cluster; the job has the tag
    preempt: bool = False  #: preempts restartable tasks of lower priority
    #: before a task is tried again after a failure: this long, twice as long after the next one, an hour at most
    backoff_s: float = 0.0
    retry_exit_codes: tuple[int, ...] = ()  #: only a command that ended with one of these is tried again; empty = any
    timeout_retries: int = -1  #: further attempts after a task timed out; -1 = they count among `retries`
    lost_retries: int = -1  #: further attempts after its host was lost; -1 = no limit
    #: a job none of whose tasks has started so long after its submission is cancelled; 0 = it waits
    start_within_s: float = 0.0
    start_at: float = 0.0  #: no task of it starts before this time (seconds since the epoch); 0 = at once
    after: tuple[Dependency, ...] = ()  #: what its tasks wait for; they are cancelled when it can no longer happen
    #: the tasks start in groups of so many: all of a group at once, or none; -1 = all of the job in one, 0 = each alone
    gang: int = 0
    #: a task that no host was given so long after it was submitted, or added, is cancelled; 0 = it waits
    task_start_within_s: float = 0.0
    stdin: Payload | None = None  #: of each task of a command job; None = nothing (/dev/null)
    alternatives: tuple[Alternative, ...] = ()  #: other resource requests with which a task may run, the best first
    # Since 0.4; see `spec_level`.
    #: how long an attempt may go on without a leader; -1 = in proportion to the time that it has run
    survive_s: float = -1.0
    checkpoint: str = ""  #: a directory below the scratch directory, whose committed versions follow the task
    checkpoint_exit_code: int = 0  #: a command that exits with it has its checkpoint committed and runs again; 0 = none
    checkpoint_every_s: float = 0.0  #: the agent commits so often, when the files have stopped changing; 0 = never
    warn_signal: str = ""  #: sent before an eviction or the time limit, such as `USR1`; empty = none
    warn_before_s: float = 0.0  #: so long before; 0 = a minute
    resume_on_timeout: int = 0  #: so many time limits only queue the task again, and cost no retry
    memory_max_bytes: int = 0  #: a task that is killed for memory runs again with twice as much, up to this
    sources: tuple[SourceGroup, ...] = ()  #: the tasks whose results its tasks get as arguments
    durable: bool = True  #: False: large results stay on their hosts, and are computed again if they are lost
    #: of an array with gaps: the DEPALMA_TASK_INDEX of each task, while the tasks themselves are numbered from 0
    indices: tuple[int, ...] = ()
    hosts: int = 0  #: makes gangs of so many, with each member on another host; `count` counts all members
    project: Project | None = None  #: its own source and packages; None = those of the agent and the code log
    data: tuple[DataVersion, ...] = ()  #: data sets, which tasks find as read-only directories under their names
    #: the command runs on a terminal: `attached` starts with its first user and ends with them, unless they detach
    terminal: Literal["", "attached", "detached"] = ""
    idle_s: float = 0.0  #: an attempt that nobody uses, and that does no work, is cancelled after so long; 0 = never
    ports: tuple[str, ...] = ()  #: names; each attempt gets a free TCP port of its host for each (model/ports.py)
    gpu_memory_bytes: int = 0  #: with `gpus`: each card has at least this much; without: so much of one shared card
    gpu_model: str = ""  #: words of the card's name, such as `a100`; commas separate several models
    idle_gpu_s: float = 0.0  #: a task that leaves its cards unused for this long is warned and ended; 0 = never

    def __post_init__(self) -> None:
        if self.gpus.__class__ is float:
            force_setattr(self, "gpus", normal(self.gpus))
        if self.hosts and not self.gang:
            force_setattr(self, "gang", self.hosts)


FIELDS_OF_0_4 = JobSpec.__struct_fields__[JobSpec.__struct_fields__.index("survive_s") :]
_options_of_0_4 = attrgetter(*FIELDS_OF_0_4)
_DEFAULTS_OF_0_4 = _options_of_0_4(JobSpec(kind="command"))


def spec_level(spec: JobSpec) -> int:
    """Returns the feature level that masters and agents need to read a specification.

    A field at its default is not encoded, so only options that are used count.
    """
    if takes_job_outputs(spec):
        return LEVEL_0_4
    if spec.alternatives and any(each.gpu_memory_bytes or each.gpu_model for each in spec.alternatives):
        return LEVEL_0_4
    return LEVEL_0_1 if _options_of_0_4(spec) == _DEFAULTS_OF_0_4 else LEVEL_0_4


def wants_gpus(spec: JobSpec | Alternative) -> bool:
    """Returns whether each task gets a GPU, or a part of one."""
    return bool(spec.gpus or spec.gpu_memory_bytes or spec.gpu_model)


def fixed_gpus(spec: JobSpec | Alternative) -> int | float:
    """Returns how many GPUs each task gets; 0 also if that depends on the card. A model alone asks for one."""
    return spec.gpus or int(bool(spec.gpu_model) and not spec.gpu_memory_bytes)


def shown_argv(spec: JobSpec) -> tuple[str, ...]:
    """Returns the command as its user wrote it."""
    return spec.argv[len(SCRIPT_START) :] if spec.argv[: len(SCRIPT_START)] == SCRIPT_START else spec.argv


def has_staged_files(spec: JobSpec) -> bool:
    """Returns whether the scratch directory of each task is prepared for it, instead of being empty."""
    if spec.inputs is not None or spec.checkpoint or spec.data or takes_job_outputs(spec):
        return True
    # Other calls of functions share their worker's copy of the source, so that they stay fast.
    has_source = spec.project is not None and spec.project.source is not None
    return has_source and (spec.kind == "command" or bool(spec.outputs))


def takes_job_outputs(spec: JobSpec) -> bool:
    """Returns whether a job gets the output files of other jobs as inputs."""
    return bool(spec.after) and any(dependency.files for dependency in spec.after)


def trees_of(spec: JobSpec) -> list[Payload]:
    """Returns the stored directories that a host needs for a job: its data sets, and the source of its project."""
    trees = [data.tree for data in spec.data if data.tree is not None]
    if spec.project is not None and spec.project.source is not None:
        trees.append(spec.project.source)
    return trees


def first_request(spec: JobSpec) -> Alternative:
    """Returns the resources that a job asks for by its own fields."""
    return Alternative(**{name: getattr(spec, name) for name in Alternative.__struct_fields__})


def further_requests(spec: JobSpec) -> tuple[Alternative, ...]:
    """Returns what an attempt may have instead of the job's first request; its `alternative` counts these from 1.

    They are the job's alternatives, or else the steps of its range of memory. A job cannot have both.
    """
    steps = []
    memory_bytes = spec.memory_bytes
    while 0 < memory_bytes < spec.memory_max_bytes:
        memory_bytes = min(2 * memory_bytes, spec.memory_max_bytes)
        steps.append(replace(first_request(spec), memory_bytes=memory_bytes))
    return spec.alternatives or tuple(steps)


def spec_as(spec: JobSpec, number: int) -> JobSpec:
    """Returns the specification of a task that runs with this alternative; 0: with the job's first request."""
    if not number:
        return spec
    return replace(spec, **asdict(further_requests(spec)[number - 1]), alternatives=())


#: Parts of a slot: powers of two, so that sums of them are exact.
_SLOT_PARTS = 64


def slots_of(cpus: float) -> float:
    """Returns how many slots a task that asks for `cpus` takes: the same number, rounded up to a 64th."""
    return max(1, ceil(cpus * _SLOT_PARTS)) / _SLOT_PARTS


class Report(Struct, frozen=True, array_like=True, gc=False):
    """How one attempt ended, from the agent that ran it."""

    job: int
    task: int
    attempt: int
    #: succeeded, failed, cancelled, timed_out, returned (never started; goes back to the queue), or moved (ended
    #: because its host was to be free of work; runs elsewhere if it is restartable)
    outcome: str
    exit_code: int | None = None
    signal: int | None = None
    error: str = ""  #: one line for humans, or the remote traceback
    result: Payload | None = None  #: function jobs: the pickled value, or the pickled exception when failed
    started_at: float | None = None
    finished_at: float | None = None
    code_index: int = 0
    code_digest: str = ""
    error_code: str = ""  #: what ended it, for programs: one of ERROR_CODES, or empty
    outputs: Payload | None = None  #: an archive of the files that it was asked for
    tail: OutputTail | None = None  #: the end of what it wrote; None = it wrote nothing
    usage: tuple[float, int] | None = None  #: processor seconds and peak resident bytes; None = not measured
    directory: DirectoryReport | None = None
    values: LastValues = ()  #: what it has reported last; since 0.4
    gpu: GpuUse | None = None  #: since 0.4
    warnings: tuple[str, ...] = ()  #: for its user; since 0.5


#: `error_code` of a task: which of its limits ended it, or what of its files or peers could not be had.
ERROR_CODES = (
    "memory_limit", "cpu_time_limit", "process_limit", "output_limit", "scratch_limit", "time_limit",
    "bad_inputs", "bad_outputs", "unreachable", "gpu_memory_limit", "gpu_idle",
)  # fmt: skip
