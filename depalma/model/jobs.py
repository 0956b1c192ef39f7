"""Specifications of jobs, with the table of their options. [pure]

User input is decoded with `forbid_unknown_fields`, so that a misspelt field is refused by name.
"""

# Annotations are not postponed here: as texts, the options would have to be compiled at each start of a program.
from math import ceil
from typing import Annotated, Literal, get_args

from msgspec import Struct
from msgspec.structs import asdict, force_setattr, replace

from depalma.model.data.attachments import Attached
from depalma.model.data.hub import HubPin, Repository, is_hub_address, repository_of
from depalma.model.data.job_paths import HostCwd, OutsideImage, SlurmScript, SubmitDirectory
from depalma.model.machines.gpu_fractions import normal
from depalma.model.options import Option, options_of
from depalma.model.software.images import Image
from depalma.model.submission.sources import SourceGroup, source_jobs

#: Payloads and results up to this size are sent in the log; larger ones go beside it, as blobs.
INLINE_LIMIT_BYTES = 4096
#: Most tasks one job may have.
MAX_TASKS = 10_000_000
#: Most alternatives of a job, besides its first request.
MAX_ALTERNATIVES = 8
MAX_PRIORITY = 1_000_000
MAX_MEMORY_BYTES = 1 << 50
#: The year 9999, as far as dates go.
LATEST_AT = 253_370_764_800.0
_DAY_S = 86_400
MAX_SURVIVE_S = 30 * _DAY_S
#: Ranges that several options have.
EXIT_CODES, _ANY_SIZE, _ANY_TIME, _ATTEMPTS = (1, 255), (0, MAX_MEMORY_BYTES), (0, 1e9), (0, 1000)
#: The commands whose user waits at the terminal for a single task.
_ATTENDED = ("run", "notebook")
#: The variable that numbers the tasks of a job which run on a host at once; for commands that name it.
JOB_SLOT = "DEPALMA_JOB_SLOT"
#: (job, task index, attempt number): identifies one execution in every write about it.
AttemptRef = tuple[int, int, int]

#: The most jobs of one graph. Clients and masters check it before they read the jobs.
MAX_GRAPH = 10_000
TOO_MANY_JOBS = f"jobs: more than {MAX_GRAPH} given; allowed: 1 to {MAX_GRAPH} in one graph"


class Payload(Struct, frozen=True, omit_defaults=True, gc=False, forbid_unknown_fields=True):
    """Bytes, either here (`inline`) or in the blob store under their `digest` (see manifests.py)."""

    inline: bytes = b""
    digest: str = ""
    size_bytes: int = 0


class Dependency(Struct, frozen=True, omit_defaults=True, gc=False, forbid_unknown_fields=True):
    """What has to end before work may start. `fail`: it failed, timed out or was lost; being cancelled counts only for
    `any`."""

    job: int  #: in a graph, -1 is the first job of the same submission, -2 the second, and so on
    when: Literal["ok", "fail", "any"] = "ok"
    each: bool = False  #: each task waits for its partners among that job's tasks, not for the whole job
    #: the directory in which each task finds that job's output files, `.` for its own; empty = it gets none
    files: str = ""
    checkpoint: bool = False  #: the tasks start from that job's checkpoint
    checkpoint_task: int | None = None  #: whose checkpoint they all get; None = its only one, or that of equal index
    task: int | None = None  #: only this task is waited for, and only its files are taken
    job_name: str = ""  #: the name by which the user gave that job as an input; empty = by its id
    #: the waiting job gets a task for each of that job's files that match, or with `each` for each of its tasks
    gives_tasks: bool = False
    by_name: bool = False  #: set by the leader: partners are found by their names, and not by equal index
    #: The files or the checkpoint are those of the task that is first in this order, such as `loss` or `-accuracy`;
    #: empty = that of the job's `prune`. It needs a dependency on the whole job beside it, which fills in `task`.
    best: str | None = None

    @property
    def is_on_whole_job(self) -> bool:
        """Whether the end of the other job is waited for, and not that of its tasks."""
        return not self.each and self.task is None and self.best is None

    @property
    def source(self) -> str:
        """How messages name what is waited for: `job 42` or `task 42.7`."""
        return f"job {self.job}" if self.task is None else f"task {self.job}.{self.task}"

    @property
    def takes_some_files(self) -> bool:
        """Whether the dependency brings files although the other job need not have succeeded as a whole."""
        return bool(self.files) and (self.each or self.task is not None or self.when != "ok")


class Parent(Struct, frozen=True, gc=False, forbid_unknown_fields=True):
    """The attempt that has submitted a job. Its fence tells it from an attempt of another cluster."""

    job: int
    task: int
    attempt: int
    fence: int


class Maker(Struct, frozen=True, gc=False, forbid_unknown_fields=True):
    """The job whose files have become a data set."""

    job: int
    task: int | None = None  #: only the files of this task


class DataVersion(Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """A data set as a job has it. A submission needs only the name: the leader fills in the newest version."""

    name: str
    version: int = 0
    tree: Payload | None = None
    user: str = ""  #: whose data set it is
    path: str = ""  #: where tasks find it; empty = under its name
    hub: HubPin | None = None  #: for a name that begins with `hf://`; the client fills in this and `tree`
    made_by: Maker | None = None  #: the job or task whose files this version is; None = it was uploaded

    @property
    def needs_pin(self) -> bool:
        """Whether the name is an address on the Hugging Face Hub that no client has resolved to a commit yet."""
        return self.hub is None and is_hub_address(self.name)

    @property
    def pattern(self) -> str:
        """The glob that selects files in a repository of the hub; empty if the job takes all files."""
        return self.hub.pattern if self.hub else ""

    @property
    def repository(self) -> Repository:
        """The repository of a pinned address. Errors: ValueError."""
        return repository_of(self.name, self.pattern)


class EachFile(Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True, kw_only=True):
    """How each task of a job gets files of its own: its argument names paths in a stored tree (each_file.py).

    A job without `arguments` gets them later: the files that match `pattern`, in `data` or in the results of the job
    that `gives_tasks`. Without a pattern, they are that job's arguments.
    """

    paths: tuple[str, ...] = ("{}",)  #: what a task gets of the tree, with the replacement strings of a map
    tree: Payload | None = None
    pattern: str = ""
    data: DataVersion | None = None
    packed_from: str = ""  #: set by the leader: a hash of the stored outputs of which `tree` was made
    #: what each of `paths` was on the submitter's machine. If that has an empty cell, the task gets no such file.
    local_paths: tuple[str, ...] = ()


class Alternative(Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True, kw_only=True):
    """Another resource request with which a task may run; fields that are not given have the defaults of a job."""

    cpus: float = 1.0
    memory_bytes: int = 0
    gpus: int | float = 0
    resources: dict[str, int] | None = None
    gpu_memory_bytes: int = 0
    gpu_model: str = ""

    def __post_init__(self) -> None:
        """Makes the number of GPUs canonical (1.0 becomes 1), so that equal requests have equal bytes in the log."""
        if self.gpus.__class__ is float:
            force_setattr(self, "gpus", normal(self.gpus))


class Project(Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True, kw_only=True):
    """The source and the Python environment that a job brings with it (model/software/projects.py)."""

    source: Payload | None = None  #: a stored tree, the snapshot of the project's directory; None = no source
    directory: str = ""  #: where in the snapshot the tasks start; empty = at its top
    import_paths: tuple[str, ...] = ()  #: directories of the snapshot with the project's own packages, such as `src`
    environment: Payload | None = None  #: a blob with the JSON of an `Environment`; its digest identifies it
    wheels: Payload | None = None  #: a stored flat tree with the package files that the client brought
    interpreter: str = ""  #: the path of a Python that the hosts share, instead of an environment
    #: By the real path of each directory that the caller has sent: its place in the snapshot, and so of its modules.
    origins: dict[str, str] = {}
    # The other fields only describe the project.
    name: str = ""
    packages_from: str = ""  #: such as `uv.lock`
    package_count: int = 0
    python: str = ""  #: the version of the environment's Python, such as `3.12`
    git_commit: str = ""
    git_dirty: bool = False  #: the directory had changes that were not committed
    has_build_settings: bool = False  #: the environment has `builds`
    is_partial: bool = False  #: the snapshot has only the files that the option `uses` names


class Columns(Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True, kw_only=True):
    """The values that each task of a map has, and which braces of the command stand for them (map_template.py)."""

    count: int = 1  #: the most values that a task has
    names: tuple[str, ...] = ()  #: as `--header` gives them
    in_rows: bool = False  #: a task's argument is a row (map_rows.py); otherwise it is the task's only value
    literal_braces: bool = False  #: only `{}` is replaced
    mixed: tuple[int, ...] = ()  #: the columns, from 0, in which the rows of some group disagree; no task may use them
    appends: bool = True  #: `{}` is appended to a command that has no replacement string
    has_default_by: bool = False  #: the user has not chosen the `by` of these named columns; it may be a row's number


class Script(Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True, kw_only=True):
    """A script that is sent with its job. The host writes it, and the file that starts it (agent/scripts/)."""

    name: str  #: of its file, with which the job's command begins
    text: Payload = Payload()  #: the bytes of that file
    path: str = ""  #: the absolute path of the original; empty if it was no file
    place: str = ""  #: its path in the snapshot of the job's project; empty if it lies outside
    beside: str = "."  #: the way from the working directory to the modules that were beside it
    packages: tuple[str, ...] = ()  #: what each task first installs with pip; the web page cannot lock an environment


class GraphStep(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A job's place in a graph. The jobs of one submission have consecutive ids, which the masters fill in."""

    name: str = ""  #: of the graph; empty if it has none
    step: str  #: the job's key in the graph
    parameters: dict[str, str] = {}  #: those that the step uses, unless only in `env`, whose values nobody may see
    first_job: int = 0  #: identifies the submission
    last_job: int = 0


class JobSpec(Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True, kw_only=True):
    """The specification of a job; stored once a job, not for each task.

    A command job has `argv` or a `line`, in which `{}` stands for the task's argument (UTF-8). A function job has
    `function` (`pkg.mod:qualname`, resolved in the synced code) or, when that is empty, `function_pickle`; when both
    are empty each task's argument carries its own. Arguments of functions are pickles that only a worker opens.
    """

    # Each field has an `Option`, which is a row of the table of options (ADR 0054). Add fields only at the end.
    # fmt: off
    kind: Annotated[Literal["command", "function"], Option(seen_by="everybody")]
    name: Annotated[str, Option("--name NAME", "text", "common", label="Name", form="",
        help="A name for the job.", unset="that of the script or program", seen_by="everybody", compared="never")] = ""
    user: Annotated[str, Option("--user USER", "text", label="User", form="",
        help="The user that the job belongs to.", unset="your login name", seen_by="everybody")] = ""
    priority: Annotated[int, Option("--priority N", "whole", "when", range=(-MAX_PRIORITY, MAX_PRIORITY),
        label="Priority", form="0", changeable=True, help="Jobs with a higher number start first.", unset="0",
        seen_by="everybody", compared="never")] = 0
    tags: Annotated[tuple[str, ...], Option("--tag TAG", "texts", label="Tags", form="",
        help="A tag to find the job by.", seen_by="everybody", compared="never")] = ()
    group: Annotated[str, Option("--group GROUP", "text", "where", label="Group", form="Any", changeable=True,
        help="Run only on hosts of this group.", seen_by="everybody", compared="never")] = ""
    on_host: Annotated[str, Option("--on-host HOST", "text", "where", changeable=True,
        help="Run only on this host.", seen_by="everybody", compared="never")] = ""
    argv: Annotated[tuple[str, ...], Option(seen_by="readers")] = ()
    cwd: Annotated[str,
        Option("--cwd DIR", "text", "files", label="Directory", form="A new one",
            help="Run in this directory of the host. By default, a script or ./program runs in the current directory "
            "if hosts share it, and all else in a scratch directory.", seen_by="readers"),
        Option("--in-scratch", "switch", "files", keyword="in_scratch",
            not_in=("notebook",), help="Run a script in a scratch directory, even if hosts share yours.")] = ""
    env: Annotated[dict[str, str], Option("--env K=V", "texts", "packages",
        help="Set an environment variable. Without =V, it gets your value. In a map, V may have {COLUMN}.",
        seen_by="owner", compared="by_contents", braces="filled")] = {}
    function: Annotated[str, Option(seen_by="readers")] = ""
    function_pickle: Annotated[Payload | None, Option(seen_by="owner")] = None
    #: the number of tasks; for an open job, those known at submission
    count: Annotated[int, Option("--array INDICES", "text", "common", keyword="array", range=(0, MAX_TASKS),
        not_in=(*_ATTENDED, "map"), help="Run a task for each index, such as 0-99 or 1,3,7-9. "
        "It is in $DEPALMA_TASK_INDEX. With 0-99%10, ten run at once.",
        seen_by="everybody", compared="by_contents")] = 1
    #: index of the first task (arrays may start anywhere)
    first_index: Annotated[int, Option(range=(0, 1 << 40), seen_by="everybody", compared="by_contents")] = 0
    #: packed (see items.py), one an index; None = tasks without argument
    arguments: Annotated[Payload | None, Option(seen_by="owner", compared="by_contents")] = None
    #: tasks may be added until the job is closed
    open: Annotated[bool, Option(kind="switch", copied=False, scheduled=False,
        seen_by="everybody", compared="never")] = False
    cpus: Annotated[float, Option("--cpus N", "number", "common", label="CPUs", form="1", changeable=True,
        help="CPUs for each task.", unset="1", seen_by="everybody", compared="never")] = 1.0
    memory_bytes: Annotated[int, Option("--memory SIZE[..MAX]", "size", "common", range=_ANY_SIZE, label="Memory",
        form="No limit", changeable=True, nested=False, help="Memory for each task, such as 500M or 2G. A task that "
        "uses more is killed. With 4G..32G it then runs again with twice as much, up to 32G.",
        seen_by="everybody", compared="never")] = 0
    max_running: Annotated[int, Option("-j --max-running --jobs N", "whole", "common", range=(0, MAX_TASKS),
        not_in=(*_ATTENDED, "submit", "cron"), changeable=True,
        help="Run at most N tasks at once.", unset="no limit", seen_by="everybody", compared="never")] = 0
    retries: Annotated[int, Option("--retries N", "whole", "retries", range=_ATTEMPTS, label="Retries", form="0",
        changeable=True, not_in=("notebook",), help="Run a failed task again up to N times.", unset="0",
        seen_by="everybody", compared="never")] = 0
    timeout_s: Annotated[float, Option("--timeout TIME", "duration", "common", range=_ANY_TIME, label="Time limit",
        form="No limit", changeable=True,
        help="The time limit of each task, such as 90s, 15m or 2d.", unset="none",
        seen_by="everybody", compared="never", concerns_agents=True)] = 0.0
    grace_s: Annotated[float, Option("--grace TIME", "duration", "long", range=(0, _DAY_S), label="Grace time",
        help="Time between SIGTERM and SIGKILL when a task is stopped.", unset="5s",
        seen_by="everybody", compared="never")] = 5.0
    restartable: Annotated[bool, Option("--not-restartable", "switch", "retries", label="Restartable",
        help="Do not run a task again if its host is lost.", seen_by="everybody", compared="never")] = True
    hold: Annotated[bool, Option("--hold", "switch", "when", not_in=(*_ATTENDED, "cron"), copied=False, nested=False,
        help="Do not start the job until you `release` it.", seen_by="everybody", compared="never")] = False
    code_index: Annotated[int, Option("--code-index N", "whole", "packages",
        not_in=("notebook",), help="Use this version of the code log.", unset="the newest",
        seen_by="everybody", compared="by_contents")] = -1
    #: `3.11` of the submitter for function jobs with pickles; empty = any
    python: Annotated[str, Option(keyword="python_version", seen_by="everybody")] = ""  # `--python` has that keyword.
    stdout: Annotated[str, Option("--stdout FILE", "text", "files", label="Stdout file", not_in=_ATTENDED,
        help="Write stdout to this file on the host. %j is the job, %t the task, %a the attempt.",
        seen_by="readers")] = ""
    stderr: Annotated[str, Option("--stderr FILE", "text", "files", label="Stderr file", not_in=_ATTENDED,
        help="Write stderr to this file on the host.", seen_by="readers")] = ""
    cpu_time_s: Annotated[float, Option("--cpu-time TIME", "duration", "limits", range=_ANY_TIME, label="CPU limit",
        help="The CPU time that a task may use, such as 15m.", seen_by="everybody", compared="never")] = 0.0
    max_processes: Annotated[int, Option("--max-processes N", "whole", "limits", range=(1, 4_000_000),
        label="Process limit", help="How many processes a task may have at once.",
        seen_by="everybody", compared="never")] = 0
    max_files: Annotated[int, Option("--max-files N", "whole", "limits", range=(16, 1 << 20), label="File limit",
        help="How many files each process may have open.", seen_by="everybody", compared="never")] = 0
    max_output_bytes: Annotated[int, Option("--max-output SIZE", "size", "limits", range=_ANY_SIZE,
        label="Output limit", not_in=("notebook",), help="How much a task may write to stdout and stderr.",
        seen_by="everybody", compared="never")] = 0
    scratch_bytes: Annotated[int, Option("--scratch SIZE", "size", "limits", range=_ANY_SIZE, label="Disk limit",
        help="Disk space that a task's scratch directory may use.", seen_by="everybody", compared="never")] = 0
    #: each call has a process of its own
    isolate: Annotated[bool, Option(kind="switch", label="Isolated", seen_by="everybody")] = False
    #: an archive (task_files.py), unpacked into the scratch directory before the start
    inputs: Annotated[Payload | None, Option("--input PATH[=NAME]", "texts", "files", nested=False,
        help="A file or directory to put into the scratch directory first. job:42 waits for that job, and brings its "
        "files; job:42.7 does so for one task, and job:42.best:loss for that with the lowest loss.",
        seen_by="owner", compared="by_contents", braces="own")] = None
    outputs: Annotated[tuple[str, ...], Option("--output GLOB", "texts", "files", label="Result files",
        form="Such as *.png", nested=False,
        help="Keep these files when a task ends. Get them with `result --output`. In a map, {} names a task's own.",
        seen_by="readers", braces="filled")] = ()
    labels: Annotated[tuple[str, ...], Option("--label RULE", "texts", "where", label="Host labels", form="Any",
        changeable=True, help="Run only on hosts whose labels match: K=V, K!=V, 'K in A,B', K, 'K>N', 'K<N'.",
        seen_by="everybody", compared="never")] = ()
    prefer: Annotated[tuple[str, ...], Option("--prefer RULE", "texts", "where", label="Prefers",
        help="Prefer hosts whose labels match.", seen_by="everybody", compared="never")] = ()
    gpus: Annotated[int | float, Option("--gpus N", "number", "common", label="GPUs", form="0", changeable=True,
        nested=False, help="GPUs for each task. With 0.5, two tasks share one GPU.",
        seen_by="everybody", compared="never")] = 0
    resources: Annotated[dict[str, int] | None, Option("--resource NAME=N", "counts", "where", changeable=True,
        nested=False, help="Countable resources that a task needs, such as licences.",
        seen_by="everybody", compared="never")] = None
    pack: Annotated[bool, Option("--pack", "switch", "where", label="Packs hosts",
        not_in=_ATTENDED, help="Fill one host after the other, instead of spreading tasks.",
        seen_by="everybody", compared="never")] = False
    limits: Annotated[dict[str, int] | None, Option("--limit TAG=N", "counts", "when", label="Tag limits", nested=False,
        help="Give the job this tag, and run at most N tasks with it at once in the cluster.",
        seen_by="everybody", compared="never")] = None
    preempt: Annotated[bool, Option("--preempt", "switch", "when", label="Preempts",
        help="Stop tasks of lower priority to make room. They run again later.",
        seen_by="everybody", compared="never")] = False
    backoff_s: Annotated[float, Option("--backoff TIME", "duration", "retries", range=(0, _DAY_S), label="Backoff",
        not_in=("notebook",),
        help="Wait this long before a retry. The wait doubles each time, up to an hour.", unset="0",
        seen_by="everybody", compared="never")] = 0.0
    retry_exit_codes: Annotated[tuple[int, ...], Option("--retry-exit-code CODE", "wholes", "retries",
        label="Retried codes", not_in=("notebook",),
        help="Retry only after this exit code. Signal n counts as 128+n.", seen_by="everybody", compared="never")] = ()
    timeout_retries: Annotated[int, Option("--timeout-retries N", "whole", "retries", range=_ATTEMPTS,
        label="Timeout retries", not_in=("notebook",),
        help="Retry up to N times after a timeout.", unset="it counts among --retries",
        seen_by="everybody", compared="never")] = -1
    lost_retries: Annotated[int, Option("--lost-retries N", "whole", "retries", range=_ATTEMPTS, label="Lost retries",
        help="Retry up to N times when the host is lost.", unset="until 50 quick losses in a row",
        seen_by="everybody", compared="never")] = -1
    start_within_s: Annotated[float, Option("--start-within TIME", "duration", "when", range=_ANY_TIME,
        label="Start within", help="Cancel the job if it has not started within this time.",
        seen_by="everybody", compared="never")] = 0.0
    start_at: Annotated[float, Option("--at TIME", "moment", "when", range=(0, LATEST_AT), label="Earliest start",
        changeable=True, copied=False,
        help="Do not start before this time, such as 03:00, +2h or 2026-11-27T03:00.",
        seen_by="everybody", compared="never")] = 0.0
    after: Annotated[tuple[Dependency, ...],
        Option("--after JOB[:ok|fail|any]", "texts", "when", copied=False, scheduled=False, nested=False,
            help="Start when this job has succeeded (ok, the default), failed, or ended in any way.",
            seen_by="everybody", compared="by_contents"),
        Option("--after-each JOB[:ok|fail|any]", "texts", "when", keyword="after_each", copied=False, scheduled=False,
            nested=False, not_in=_ATTENDED,
            help="Each task waits for its partners in this job: those of its name, or in an array that of its index. "
            "Without items of its own, the job gets those of a map.")] = ()
    #: -1 = all tasks of the job start together; 0 = each starts alone
    gang: Annotated[int, Option("--gang [N]", "whole", "where", not_in=_ATTENDED, nested=False,
        help="Start N tasks together or none of them. Without N, that means all tasks of the job.",
        seen_by="everybody")] = 0
    task_start_within_s: Annotated[float, Option("--task-start-within TIME", "duration", "when", range=_ANY_TIME,
        label="Host within", not_in=_ATTENDED,
        help="Cancel each task that has not got a host within this time.", seen_by="everybody", compared="never")] = 0.0
    stdin: Annotated[Payload | None, Option("--stdin FILE", "text", "files", not_in=("notebook",), nested=False,
        help="Each task reads this local file on stdin. With -, it reads your stdin.", seen_by="owner")] = None
    alternatives: Annotated[tuple[Alternative, ...], Option("--or NAME=VALUE,…", "texts", "where", nested=False,
        help="Other resources that a task can also run with, such as cpus=16,memory=8G.",
        seen_by="everybody", compared="never")] = ()
    survive_s: Annotated[float, Option("--survive TIME", "duration", "long", range=(0, MAX_SURVIVE_S),
        label="Outage limit", help="How long a task may go on while its host reaches no master.",
        unset="a quarter of the time it has run", seen_by="everybody", compared="never")] = -1.0
    checkpoint: Annotated[str, Option("--checkpoint DIR[=job:N]", "text", "long", label="Saves in",
        not_in=("notebook",), help="A directory that follows the task: every attempt finds its newest version. "
        "A shell line then runs under -e -o pipefail. ckpt=job:42 goes on from that job's.", seen_by="readers")] = ""
    checkpoint_exit_code: Annotated[int, Option("--checkpoint-exit-code CODE", "whole", "long", range=EXIT_CODES,
        label="Saves on code", not_in=("notebook",),
        help="If a task exits with this code, make a version of its checkpoint and run it again.",
        seen_by="everybody", compared="never")] = 0
    checkpoint_every_s: Annotated[float, Option("--checkpoint-every TIME", "duration", "long", range=_ANY_TIME,
        label="Saves every", not_in=("notebook",),
        help="Make a version of the checkpoint this often, as soon as its files have stopped changing.",
        seen_by="everybody", compared="never")] = 0.0
    warn_signal: Annotated[str, Option("--signal NAME[@TIME]", "text", "long", keyword="signal",
        label="Warning signal", not_in=("notebook",), help="Warn a task with this signal before it is evicted or "
        "reaches its time limit. USR1@120 warns 120 seconds before (default: 60).",
        seen_by="everybody", compared="never")] = ""
    #: 0 = a minute
    warn_before_s: Annotated[float, Option(range=(0, _DAY_S), seen_by="everybody", compared="never")] = 0.0
    resume_on_timeout: Annotated[int, Option("--resume-on-timeout N", "whole", "long", range=_ATTEMPTS,
        label="Resumptions", not_in=("notebook",),
        help="Queue a task again at its time limit, up to N times. It goes on from its checkpoint.",
        seen_by="everybody", compared="never")] = 0
    #: a task that is killed for memory runs again with twice as much, up to this
    memory_max_bytes: Annotated[int, Option(range=_ANY_SIZE, changeable=True,
        seen_by="everybody", compared="never")] = 0
    #: the tasks whose results its tasks get as arguments
    sources: Annotated[tuple[SourceGroup, ...], Option(scheduled=False,
        seen_by="everybody", compared="by_contents")] = ()
    #: False only in jobs from before 0.8, whose large results stayed on their hosts; a new job is refused with it
    durable: Annotated[bool, Option(copied=False, seen_by="everybody")] = True
    #: of an array with gaps: the DEPALMA_TASK_INDEX of each task, while the tasks themselves are numbered from 0
    indices: Annotated[tuple[int, ...], Option(seen_by="everybody", compared="by_contents")] = ()
    #: makes gangs of so many, with each member on another host; `count` counts all members
    hosts: Annotated[int, Option("--hosts N", "whole", "where", not_in=("map", "notebook"),
        nested=False, help="Run it on N hosts at once, with one task on each. They get each other's addresses, also "
        "for torchrun.", seen_by="everybody")] = 0
    #: None = the packages of the agent, and the code log. A nested job without these options gets its parent's project.
    project: Annotated[Project | None,
        Option("--project DIR", "text", "common", nested=False, help="Run in a snapshot of this "
            "directory, with its Python and packages. With `installed`, use the packages that you have installed.",
            seen_by="readers", compared="by_contents", braces="own"),
        Option("--with PACKAGE", "texts", "packages", keyword="packages", nested=False,
            help="Install this package too."),
        Option("--python PATH", "text", "packages", keyword="python", nested=False,
            help="Use this Python, which the hosts share, and install nothing. "
            "A version such as 3.12 only replaces the project's version."),
        Option("--uses GLOB", "texts", "packages", keyword="uses", nested=False, not_in=("notebook",),
            help="Send only these files of the project, so that --reuse ignores changes of the others."),
        Option("--no-project", "switch", "packages", keyword="no_project",
            help="Ignore the project of [tool.depalma], and a script's metadata.")] = None
    data: Annotated[tuple[DataVersion, ...], Option("--data NAME[=PATH]", "texts", "files",
        help="A data set, which tasks find as the read-only directory NAME, or at PATH. hf://ORG/NAME[@REVISION] "
        "is a model of the Hugging Face Hub, and /PATTERN after that takes only some of its files.",
        seen_by="readers", compared="by_contents")] = ()
    #: the command runs on a terminal: `attached` starts with its first user and ends with them, unless they detach
    terminal: Annotated[Literal["", "attached", "detached"], Option(kind="switch", seen_by="everybody")] = ""
    idle_s: Annotated[float, Option("--idle TIME", "duration", "limits", range=_ANY_TIME,
        help="Cancel a task, after a warning, that has had no input and has used no CPU or GPU for this long.",
        seen_by="everybody", compared="never")] = 0.0
    ports: Annotated[tuple[str, ...], Option("--port NAME", "texts", "common", help="Give each task "
        "a free port, as {port} in its command and in $DEPALMA_PORT_NAME. Reach it with `forward`.",
        seen_by="everybody")] = ()
    gpu_memory_bytes: Annotated[int, Option("--gpu-memory SIZE", "size", "gpus", range=_ANY_SIZE,
        label="GPU memory", form="Any", changeable=True, nested=False,
        help="Take this much of a shared GPU, such as 20G. With --gpus: whole GPUs of at least this size.",
        seen_by="everybody", compared="never")] = 0
    gpu_model: Annotated[str, Option("--gpu-model MODEL", "text", "gpus", label="GPU model",
        form="Any", changeable=True, nested=False, help="Use only GPUs of this model, such as a100 or a100,h100.",
        seen_by="everybody", compared="never")] = ""
    idle_gpu_s: Annotated[float, Option("--idle-gpu TIME", "duration", "gpus", range=(0, 365 * _DAY_S),
        nested=False, help="Warn and end a task that leaves its GPUs unused for this long.",
        seen_by="everybody", compared="never")] = 0.0
    #: None = the host's own files. A nested job gets its parent's image together with its project.
    image: Annotated[Image | None, Option("--image IMAGE", "text", "packages", label="Image",
        form="None", nested=False, help="Run in this container image: a name such as debian:12, or a file of "
        "`docker save`. With --project, the packages are the image's.",
        seen_by="readers", compared="by_contents", braces="own")] = None
    share: Annotated[tuple[str, ...], Option("--share USER", "texts", "other",
        label="Shared with", form="Nobody", changeable=True, nested=False,
        help="Let this user, or `all`, forward the ports of --port. '' means nobody.",
        seen_by="everybody", compared="never")] = ()
    #: None = that of the image; empty = none
    entrypoint: Annotated[str | None, Option("--entrypoint PROGRAM", "text", "packages",
        label="Entry point", form="The image's", nested=False,
        help="Use this program instead of the image's entry point and command. '' means none.",
        seen_by="readers")] = None
    keep: Annotated[bool, Option("--keep", "switch", "files", label="Kept",
        changeable=True, copied=False, scheduled=False, nested=False,
        help="Keep the job for good, with its checkpoint, code and --output files, or else all its files.",
        seen_by="everybody", compared="never")] = False
    mail_type: Annotated[tuple[str, ...], Option("--mail-type WHEN[,…]", "text", label="Mail at",
        form="Such as end,fail",
        help="Send mail at these events, as in Slurm: begin, end, fail, requeue, time_limit or all.",
        seen_by="nobody", compared="never")] = ()
    mail_user: Annotated[tuple[str, ...], Option("--mail-user ADDRESS[,…]", "text", label="Mail to",
        form="The job's user", help="Who gets the mail.", unset="the job's user",
        seen_by="nobody", compared="never")] = ()
    #: None = no task has submitted the job
    parent: Annotated[Parent | None, Option(copied=False, seen_by="nobody", compared="never")] = None
    #: of the caller's loggers, by their names; they hold in its functions
    log_levels: Annotated[dict[str, int] | None, Option(seen_by="nobody", compared="never")] = None
    #: its workers load something, so they get a holding time, and keep their GPUs after the job. Only jobs with the
    #: same name share them: the Python client gives that of the object with `setup`.
    keep_state: Annotated[bool | str, Option(seen_by="nobody", compared="never")] = False
    #: a name that only one executor or one copy of a job knows; its workers end with it
    private_workers: Annotated[str, Option(seen_by="nobody", compared="never")] = ""
    #: the caller's directory; tasks that are to run there fail on a host that does not share it
    submit_directory: Annotated[SubmitDirectory | None, Option(seen_by="nobody", compared="never")] = None
    host_cwd: Annotated[HostCwd | None, Option(seen_by="nobody")] = None
    outside_image: Annotated[OutsideImage | None, Option(seen_by="nobody")] = None
    #: None = the job runs no script of Slurm
    slurm_script: Annotated[SlurmScript | None, Option(seen_by="nobody")] = None
    # With `argv`, these four are the command as it was typed. typed_commands.py makes what runs of them.
    line: Annotated[str, Option(seen_by="readers")] = ""  #: a line for a shell, in place of `argv`
    #: empty = Bash, or `sh` where there is none; `strict` = the same under `-e -o pipefail`. Beside `argv`, the shell
    #: finds exported functions.
    shell: Annotated[Literal["", "/bin/sh", "bash", "strict"], Option(seen_by="readers")] = ""
    #: what the command's first word names; True = a script that a client up to 0.7 has put among the `inputs`
    script: Annotated[Script | bool, Option(seen_by="readers")] = False
    #: None = a task's argument is one value, and only `{}` stands for it
    columns: Annotated[Columns | None, Option(seen_by="readers", compared="by_contents")] = None
    #: what `function_pickle` refers to; None = not stated
    attachments: Annotated[Attached | None, Option(seen_by="nobody", compared="by_contents")] = None
    #: variables that functions do not inherit from their host
    unset_env: Annotated[tuple[str, ...], Option(seen_by="nobody")] = ()
    #: a name that only one client knows; its jobs without `private_workers` share workers
    client: Annotated[str, Option(seen_by="nobody", compared="never")] = ""
    #: modules that a worker imports before its first call, and so before it forks an isolated one
    preload: Annotated[tuple[str, ...], Option(kind="texts", label="Preloaded", seen_by="readers")] = ()
    #: an executor's `max_tasks_per_child`; 0 = any number
    calls_per_worker: Annotated[int, Option(seen_by="nobody", compared="never")] = 0
    #: without `stdin`, a task that reads its standard input fails
    unreadable_stdin: Annotated[bool, Option(seen_by="nobody")] = False
    #: of the index 0 alone, which no other field tells from a job of one task
    is_array: Annotated[bool, Option(seen_by="everybody", compared="by_contents")] = False
    readers: Annotated[tuple[str, ...], Option("--readers USER[,…]", "texts", "other", label="Readers",
        form="Nobody", changeable=True, copied=False, nested=False,
        help="Let these users, or `all`, read the job's command, output, results and files. '' means nobody.",
        seen_by="everybody", compared="never")] = ()
    prune: Annotated[str, Option("--prune [-]NAME", "text", "long", label="Pruned by", not_in=_ATTENDED, nested=False,
        help="Stop the tasks whose reported value NAME falls behind that of the others. The lowest is the best; "
        "with a minus, as in -accuracy, the highest.", seen_by="readers", compared="never")] = ""
    each_file: Annotated[EachFile | None, Option("--each-file SOURCE/GLOB", "text", "files", label="For each of",
        not_in=_ATTENDED, scheduled=False, nested=False, help="Run a task for each file that matches in the results "
        "of a job, in a data set, or with `map` here: job:42/shards/*.txt, data:corpus/**/*.txt, 'raw/*.fq'. "
        "It gets only that file, at {}.", seen_by="readers", compared="by_contents", braces="filled")] = None
    reuse: Annotated[bool, Option("--reuse", "switch", "files", label="Reuses results", not_in=("notebook",),
        nested=False, help="Do not run a task whose command, code and inputs equal those of an earlier one with "
        "this option: take its result. Tasks can then read only what they are given.", seen_by="everybody")] = False
    reads: Annotated[tuple[str, ...], Option("--reads PATH", "texts", "files", label="Reads", not_in=("notebook",),
        nested=False, help="Let tasks with --reuse read this file or directory of a shared disk. It counts by its "
        "names, sizes and times. With {}, each task of a map has its own.", seen_by="readers", braces="filled")] = ()
    #: None = the job was not submitted as a step of a graph
    graph: Annotated[GraphStep | None, Option(copied=False, scheduled=False, nested=False,
        seen_by="everybody", compared="never")] = None
    #: what names the tasks (item_names.py); the client fills in the default. Empty = their numbers, or their files
    by: Annotated[str, Option("--by COLUMN", "text", "files", label="Tasks named by", not_in=(*_ATTENDED, "cron"),
        scheduled=False, nested=False, help="Run a task for each value of this column, or of a text such as "
        "{sample}_{lane}. The value is the task's name, and the directory of its results.",
        unset="the first columns that tell the rows apart", seen_by="readers", compared="never", braces="own")] = ""
    #: set by the leader: the replacement strings, as they were typed, in the options of a map (submission/cells.py)
    option_places: Annotated[tuple[str, ...], Option(seen_by="nobody", compared="by_contents")] = ()
    #: It has no effect without `reuse`, which clients set beside it for a new job.
    no_reuse: Annotated[bool, Option("--no-reuse", "switch", "files", label="Computes anew", not_in=("notebook",),
        nested=False, copied=False, help="Like --reuse, but run every task, and then say which files differ from those "
        "that it would have taken.", seen_by="everybody", compared="never")] = False
    #: names the program whose calls skip the log; the tasks are then pilots (attempts/pilots.py)
    pilots_of: Annotated[str, Option(scheduled=False, nested=False, seen_by="nobody", compared="never")] = ""
    # fmt: on

    def __post_init__(self) -> None:
        """Makes the number of GPUs canonical (1.0 becomes 1), so that equal requests have equal bytes in the log.

        It also fills in `gang` from `hosts`.
        """
        if self.gpus.__class__ is float:
            force_setattr(self, "gpus", normal(self.gpus))
        # `hosts` implies gangs of that size.
        if self.hosts and not self.gang:
            force_setattr(self, "gang", self.hosts)


_PLAIN_JOB = JobSpec(kind="command")
#: The table of options, by their keywords.
OPTIONS = {option.keyword: option for option in options_of(_PLAIN_JOB)}
# The class is public: `help()` and the tools that read its annotations are to find the plain types.
JobSpec.__annotations__ |= {one.field: get_args(JobSpec.__annotations__[one.field])[0] for one in OPTIONS.values()}


def wants_gpus(spec: JobSpec | Alternative) -> bool:
    """Returns whether each task gets a GPU, or a part of one."""
    return bool(spec.gpus or spec.gpu_memory_bytes or spec.gpu_model)


def may_get_gpus(spec: JobSpec) -> bool:
    """Returns whether a job or one of its alternatives asks for GPUs."""
    return wants_gpus(spec) or any(map(wants_gpus, spec.alternatives))


def fixed_gpus(spec: JobSpec | Alternative) -> int | float:
    """Returns how many GPUs each task gets. A request that names only a model asks for one.

    The result is 0 for a request that names only GPU memory, because its fraction of a GPU depends on the card.
    """
    return spec.gpus or int(bool(spec.gpu_model) and not spec.gpu_memory_bytes)


def has_staged_files(spec: JobSpec) -> bool:
    """Returns whether the scratch directory of each task is prepared for it, instead of being empty."""
    if spec.inputs is not None or spec.checkpoint or spec.data or takes_job_outputs(spec):
        return True
    if spec.script or (spec.each_file is not None and spec.each_file.paths):
        return True
    # Function calls without outputs share their worker's copy of the project's source, so that they stay fast.
    has_project_files = spec.project is not None and spec.project.source is not None
    return has_project_files and (spec.kind == "command" or bool(spec.outputs))


def script_of(spec: JobSpec) -> Script | None:
    """Returns the script of a job, unless it has none or has it among its inputs."""
    return spec.script if isinstance(spec.script, Script) else None


def takes_job_outputs(spec: JobSpec) -> bool:
    """Returns whether a job gets the output files of other jobs as inputs."""
    return bool(spec.after) and any(dependency.files for dependency in spec.after)


def data_versions_of(spec: JobSpec) -> tuple[DataVersion, ...]:
    """Returns all data sets that a job reads, also the one for whose files it has its tasks."""
    return (*spec.data, spec.each_file.data) if spec.each_file and spec.each_file.data else spec.data


def data_parameters(spec: JobSpec) -> dict[str, str]:
    """Returns the versions of a job's data sets as parameters for a comparison of jobs: `{"data:corpus": "2"}`."""
    return {f"data:{used.name}": str(used.version) for used in data_versions_of(spec)}


def hub_data(spec: JobSpec) -> list[DataVersion]:
    """Returns the repositories of the Hugging Face Hub that a job has."""
    return [data for data in spec.data if data.hub is not None]


def checkpoint_dependency(spec: JobSpec) -> Dependency | None:
    """Returns the dependency on the job from whose checkpoint a job starts."""
    return next((one for one in spec.after if one.checkpoint), None)


def merged_dependencies(after: list[Dependency]) -> tuple[Dependency, ...]:
    """Merges the dependencies that name the same job or task, since a job may name each only once.

    An input implies that its job has to succeed, unless the user has stated another condition for that job.
    """
    best, after = [one for one in after if one.best is not None], [one for one in after if one.best is None]
    givers = {(one.job, one.each, one.task): one for one in after if one.gives_tasks}
    after = [replace(one, gives_tasks=False) for one in after if one != Dependency(one.job, gives_tasks=True)]
    stated = {(one.job, one.each): one for one in after if not (one.files or one.checkpoint) and one.task is None}
    after = [_on_stated_condition(one, stated) if one.files else one for one in after]
    absorbed = {stated.get((one.job, one.each)) for one in after if one.files and one.task is None}
    merged = _with_checkpoint_joined([one for one in after if one not in absorbed])
    marked = [replace(one, gives_tasks=bool(givers.pop((one.job, one.each, one.task), None))) for one in merged]
    return _with_best([*marked, *givers.values()], best)


def _with_best(after: list[Dependency], best: list[Dependency]) -> tuple[Dependency, ...]:
    """Appends the dependencies on best tasks. Each needs one on its whole job, whose condition it takes."""
    whole = {one.job: one for one in after if one.is_on_whole_job}
    for one in sorted(best, key=lambda one: one.when != "ok"):
        if one.job not in whole:
            after.append(whole.setdefault(one.job, Dependency(one.job, one.when)))
    return (*after, *dict.fromkeys(replace(one, when="ok" if whole[one.job].when == "ok" else "any") for one in best))


def _on_stated_condition(taken: Dependency, stated: dict[tuple[int, bool], Dependency]) -> Dependency:
    """Returns the dependency `taken`, which brings files, with the condition that the user has stated for its job.

    `stated` has the dependencies of `--after` and `--after-each`, by their job and their `each`.
    """
    of_job, of_each_task = stated.get((taken.job, False)), stated.get((taken.job, True))
    if taken.task is not None:  # That a job is to fail says nothing about one of its tasks.
        return replace(taken, when="any") if of_job and of_job.when != "ok" else taken
    condition = of_job or of_each_task
    return replace(taken, when=condition.when, each=condition.each) if condition else taken


def _with_checkpoint_joined(after: list[Dependency]) -> tuple[Dependency, ...]:
    """Folds the dependency that brings a checkpoint into another dependency on the same job or task, if any."""
    for origin in (one for one in after if one.checkpoint and not one.files):
        for other in after:
            if (other.job, other.task) == (origin.job, origin.task) and not (other.each or other.checkpoint):
                name = other.job_name or origin.job_name
                both = replace(other, checkpoint=True, checkpoint_task=origin.checkpoint_task, job_name=name)
                return tuple(both if one is other else one for one in after if one is not origin)
    return tuple(after)


def trees_of(spec: JobSpec) -> list[Payload]:
    """Returns the stored directories that a host needs for a job: data sets, its tasks' own files, its project."""
    trees = [one.tree for one in (*spec.data, spec.each_file) if one is not None and one.tree is not None]
    if spec.project is not None and spec.project.source is not None:
        trees.append(spec.project.source)
    return trees


def first_request(spec: JobSpec) -> Alternative:
    """Returns the resources that a job asks for by its own fields."""
    return Alternative(**{name: getattr(spec, name) for name in Alternative.__struct_fields__})


def further_requests(spec: JobSpec) -> tuple[Alternative, ...]:
    """Returns the resource requests that an attempt may get instead of the job's first one.

    They are the job's alternatives, or else the doubling steps of its range of memory. A job cannot have both. An
    attempt's `alternative` counts them from 1.
    """
    steps = []
    memory_bytes = spec.memory_bytes
    while 0 < memory_bytes < spec.memory_max_bytes:
        memory_bytes = min(2 * memory_bytes, spec.memory_max_bytes)
        steps.append(replace(first_request(spec), memory_bytes=memory_bytes))
    return spec.alternatives or tuple(steps)


def spec_as(spec: JobSpec, number: int) -> JobSpec:
    """Returns the job's specification with the resources of its alternative request `number`, counted from 1.

    For 0, which is the job's first request, the specification is returned as it is.
    """
    if not number:
        return spec
    return replace(spec, **asdict(further_requests(spec)[number - 1]), alternatives=())


#: Parts of a slot: powers of two, so that sums of them are exact.
_SLOT_PARTS = 64


def slots_of(cpus: float) -> float:
    """Returns how many slots a task that asks for `cpus` takes: the same number, rounded up to a 64th."""
    return max(1, ceil(cpus * _SLOT_PARTS)) / _SLOT_PARTS


def jobs_read_by(spec: JobSpec) -> set[int]:
    """Returns the jobs whose results a job gets. Its user must be allowed to read them, and they are kept for it."""
    with_files = {one.job for one in spec.after if (one.files or one.checkpoint or one.gives_tasks) and one.job > 0}
    if (spec.each_file is not None and spec.arguments is None) or any(one.by_name for one in spec.after):
        # Its tasks have yet to be paired with theirs.
        with_files.update(one.job for one in spec.after if one.each and one.job > 0)
    return source_jobs(spec.sources) | with_files
