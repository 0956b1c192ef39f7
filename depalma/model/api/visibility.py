"""Who may see each field of a job, and of the views that are made from jobs. [pure]

A field that is not named here is shown to nobody; those of `JobSpec` state their audience in their `Option`. A field of
a nested struct is seen only by those who also see the field that holds the struct. `api/redaction.py` applies this
table to every response.
"""

from __future__ import annotations

from enum import IntEnum

from depalma.model.api.accounting import HostUse, JobUse
from depalma.model.api.cluster_views import HostTask, PastJob, PastTask
from depalma.model.api.job_views import (
    HostObstacle,
    JobUsage,
    Measured,
    NamedJob,
    Obstacle,
    TaskMap,
    Timeline,
    WhyWaiting,
)
from depalma.model.api.views import (
    Advice,
    Asked,
    AskedOption,
    AttemptView,
    EventView,
    JobView,
    Outage,
    ProcessView,
    ScheduleView,
    TaskCounts,
    TaskFailure,
    TaskView,
)
from depalma.model.attempts.pilots import CallCounts
from depalma.model.data.attachments import Attached
from depalma.model.data.checkpoints import CheckpointView, UnusedCheckpoint, VersionView
from depalma.model.data.hub import HubPin
from depalma.model.data.job_paths import (
    HostCwd,
    HostFile,
    OutsideImage,
    SlurmArray,
    SlurmScript,
    SlurmSignal,
    SubmitDirectory,
)
from depalma.model.data.storage import HostedBlob, Lifetime, StoredItem
from depalma.model.data.working_directory import LeftoverFiles
from depalma.model.jobs import (
    OPTIONS,
    Alternative,
    Columns,
    DataVersion,
    Dependency,
    EachFile,
    GraphStep,
    JobSpec,
    Maker,
    Parent,
    Payload,
    Project,
    Script,
)
from depalma.model.machines.gpus import GpuHolder
from depalma.model.output.progress import CurrentGpuUse, CurrentUse, Progress
from depalma.model.output.ranking import RankedTask
from depalma.model.output.task_warnings import WarnedTask
from depalma.model.software.images import Image, Layer, PlatformImage
from depalma.model.submission.sources import Source, SourceGroup


class Audience(IntEnum):
    """Who sees a field. Each audience also sees the fields of the lower ones."""

    EVERYBODY = 0  #: viewers, users and administrators
    READERS = 1  #: the job's `readers`, and all users if the setting `others` allows it
    OWNER = 2  #: the job's user, and administrators
    NOBODY = 3


def _seen_by(*, everybody: str = "", readers: str = "", owner: str = "", nobody: str = "") -> dict[str, Audience]:
    """Returns the audience of each field of a struct. Each argument has names of fields, separated by spaces."""
    groups = zip(Audience, (everybody, readers, owner, nobody), strict=True)
    return {field: audience for audience, fields in groups for field in fields.split()}


#: Environment variables. Their audience sees the names, and no view shows the values.
VARIABLES = frozenset({(JobSpec, "env"), (PlatformImage, "env")})

AUDIENCES: dict[type, dict[str, Audience]] = {
    # The specification of a job. Views show the paths of a submission to readers, in fields of their own.
    JobSpec: {option.field: Audience[option.seen_by.upper()] for option in OPTIONS.values() if option.seen_by},
    Columns: _seen_by(readers="count names in_rows literal_braces mixed appends has_default_by"),
    EachFile: _seen_by(readers="paths pattern data", owner="tree", nobody="packed_from local_paths"),
    Attached: _seen_by(nobody="code data"),
    Alternative: _seen_by(everybody="cpus memory_bytes gpus resources gpu_memory_bytes gpu_model"),
    Dependency: _seen_by(
        everybody="job when each checkpoint checkpoint_task task gives_tasks by_name",
        readers="files best",
        nobody="job_name",
    ),
    GraphStep: _seen_by(everybody="name step first_job last_job", readers="parameters"),
    Parent: _seen_by(nobody="job task attempt fence"),
    SubmitDirectory: _seen_by(nobody="path inode changed_at hosts umask uid is_shared"),
    HostCwd: _seen_by(nobody="path is_required"),
    OutsideImage: _seen_by(nobody="directories submit_directory"),
    Script: _seen_by(readers="name packages", owner="text place beside", nobody="path"),
    SlurmScript: _seen_by(
        nobody="path submit_dir exported options nodes tasks cpus_per_task cpus gpus memory_per_cpu_bytes "
        "memory_per_gpu_bytes signal part_of host_files login umask limits"
    ),
    SlurmSignal: _seen_by(nobody="is_for_script name before_s"),
    SlurmArray: _seen_by(nobody="count first last step"),
    HostFile: _seen_by(nobody="directory pattern"),
    SourceGroup: _seen_by(everybody="first count sources"),
    Source: _seen_by(everybody="key job task"),
    Payload: _seen_by(readers="inline digest size_bytes"),
    Project: _seen_by(
        readers="source directory import_paths environment wheels interpreter name packages_from package_count "
        "python git_commit git_dirty has_build_settings is_partial",
        nobody="origins",
    ),
    DataVersion: _seen_by(readers="name version tree user path hub made_by"),
    Maker: _seen_by(readers="job task"),
    HubPin: _seen_by(readers="commit listing private pattern"),
    Image: _seen_by(readers="reference digest platforms packages interpreter python skips_entry_point samples"),
    PlatformImage: _seen_by(readers="machine", owner="layers env entry_point command working_directory user"),
    Layer: _seen_by(owner="digest size_bytes blob"),
    # Jobs and schedules
    ScheduleView: _seen_by(
        everybody="name cron zone next_at last_at last_job runs skipped catch_up overlap created_at by spec last_state "
        "problem",
        readers="command entrypoint directory",
    ),
    JobView: _seen_by(
        everybody="id name user kind state priority tags group submitted_at started_at finished_at code_index tasks "
        "exit_code reason open archived removed submitted_by never_starts progress paused_s paused_since asked uses "
        "time_left_s verdict after dependents parent children kept_on_hosts lifetimes waits_for_storage "
        "is_cancelled starts_at readers awaits_tasks graph cancelled_for calls actions",
        readers="command command_line failure cause advice checkpoint warnings warned_tasks",
    ),
    Asked: _seen_by(
        everybody="cpus memory_bytes memory_max_bytes gpus resources alternatives timeout_s survive_s group on_host "
        "labels retries max_running gang hosts first_index gpu_memory_bytes gpu_model idle_gpu_s ports terminal "
        "idle_s inputs_bytes is_array has_script is_shell_line is_strict",
        readers="checkpoint cwd inputs data outputs project image options fills_quotes",
    ),
    AskedOption: _seen_by(readers="field label kind value"),
    WarnedTask: _seen_by(readers="task warnings"),
    TaskCounts: _seen_by(everybody="total queued running succeeded failed cancelled lost pruned reused"),
    CallCounts: _seen_by(everybody="succeeded failed cancelled is_final", readers="last_failures"),
    Advice: _seen_by(readers="purpose command retry_with"),
    Progress: _seen_by(everybody="fraction ends_at", readers="values"),
    CurrentUse: _seen_by(everybody="tasks cpus memory_bytes max_memory_bytes gpu given_cpus memory_limit_bytes"),
    CurrentGpuUse: _seen_by(everybody="busy_percent memory_bytes idle_s"),
    HostedBlob: _seen_by(everybody="id size_bytes hosts missing_copies jobs data_sets problem awaits_masters"),
    Lifetime: _seen_by(everybody="things how_long"),
    StoredItem: _seen_by(everybody="kind id size_bytes command is_active is_kept shared_bytes shared_with"),
    WhyWaiting: _seen_by(
        everybody="job state waiting reason needs asked what_if obstacles ahead_total ahead position starting "
        "starts_about forecast outages verdict never_starts in_the_way refusal reuses causes",
        readers="warnings",
    ),
    NamedJob: _seen_by(everybody="job is_graph hides_graph"),
    Obstacle: _seen_by(everybody="id text count hosts"),
    HostObstacle: _seen_by(everybody="name detail"),
    EventView: _seen_by(everybody="index at kind job task host detail", readers="failure"),
    # Tasks
    TaskView: _seen_by(
        everybody="id job index state attempt host exit_code signal started_at finished_at code_index code_digest "
        "reason attempts error_code gpus gpu_share alternative cpu_s peak_memory_bytes disk_bytes outage memory_bytes "
        "progress array_index gpu_models gpu_use gpu_busy_s peak_gpu_memory_bytes reused_from",
        readers="error outputs failure folder left_files checkpoint warnings may_have_resumed cause files_name",
    ),
    RankedTask: _seen_by(
        everybody="job name archived task index array_index state host attempt started_at finished_at progress "
        "reused_from",
        readers="argument parameters caveat",
    ),
    AttemptView: _seen_by(everybody="number host state started_at finished_at", readers="reason"),
    TaskFailure: _seen_by(
        readers="task state cause exit_code signal host command argument named_argument stderr stderr_file error_code "
        "memory_bytes ran_s"
    ),
    CheckpointView: _seen_by(
        readers="version committed_at size_bytes digest resumes_from is_last_state warnings versions"
    ),
    VersionView: _seen_by(readers="version origin committed_at size_bytes digest"),
    UnusedCheckpoint: _seen_by(everybody="job task name user version size_bytes is_missing", readers="digest"),
    LeftoverFiles: _seen_by(readers="count size_bytes names"),
    Outage: _seen_by(everybody="task host silent_since moves_at runs_again advice"),
    ProcessView: _seen_by(
        everybody="task host pid ppid user state cpu_percent rss_bytes threads elapsed_s suspended gpu_percent "
        "gpu_memory_bytes",
        readers="command",
    ),
    HostTask: _seen_by(everybody="id job name user state started_at cpus memory_bytes"),
    GpuHolder: _seen_by(everybody="task job name user share since busy_percent memory_bytes idle_s"),
    # Usage and history
    JobUse: _seen_by(
        everybody="job name user tags group state submitted_at started_at finished_at wait_s run_s tasks succeeded "
        "failed timed_out cancelled lost attempts attempt_s slot_s memory_byte_s gpu_s hosts gpu_busy_s "
        "gpu_busy_s_by_host"
    ),
    HostUse: _seen_by(
        everybody="host attempts attempt_s succeeded failed timed_out cancelled lost ways_s slot_s memory_byte_s gpu_s"
    ),
    JobUsage: _seen_by(
        everybody="cpus memory_bytes timeout_s run_s cpu_s peak_memory_bytes disk_bytes scratch_bytes error_codes "
        "gpu_busy_s peak_gpu_memory_bytes gpu_memory_bytes"
    ),
    Measured: _seen_by(everybody="count total mean max max_task"),
    TaskMap: _seen_by(everybody="first count per_cell states"),
    Timeline: _seen_by(
        everybody="submitted_at started_at finished_at since step_s waiting running started succeeded failed"
    ),
    PastJob: _seen_by(everybody="id name user running"),
    PastTask: _seen_by(everybody="id host attempt started_at finished_at state"),
}

#: The keys of `detail` that everybody sees in an event of a job, a task or a schedule. Other keys are for readers.
PUBLIC_DETAILS = frozenset(
    {
        "attempt", "by", "cancelled", "claimed", "cron", "exit_code", "fence", "reason", "running", "schedule", "state",
        "tasks", "tick_at", "tty", "zone",
        *(field for field, audience in AUDIENCES[JobSpec].items() if audience is Audience.EVERYBODY),
    }
)  # fmt: skip


def audience_of(struct: type, field: str) -> Audience:
    """Returns who may see a field of a struct. A field that `AUDIENCES` does not name is shown to nobody."""
    return AUDIENCES.get(struct, {}).get(field, Audience.NOBODY)
