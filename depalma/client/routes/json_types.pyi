"""The answers of the masters as decoded JSON, for mypy. `bin/make_json_types.py` writes this file.

`JobViewJson` is `JobView` as it travels, and that class explains the fields. Every key is optional, because some
views omit their defaults. This is a stub, so import from it under `TYPE_CHECKING` only.
"""

from typing import Any, TypedDict

class AccountingPageJson(TypedDict, total=False):
    rows: list[JobUseJson]
    next: int | None
    notes: list[str]
    master: str

class AdviceJson(TypedDict, total=False):
    purpose: str
    command: str
    retry_with: dict[str, str] | None

class AlertJson(TypedDict, total=False):
    about: str
    critical: bool
    text: str

class AlertsJson(TypedDict, total=False):
    alerts: list[AlertJson]

class AlternativeJson(TypedDict, total=False):
    cpus: float
    memory_bytes: int
    gpus: int | float
    resources: dict[str, int] | None
    gpu_memory_bytes: int
    gpu_model: str

class ArchiveStatusJson(TypedDict, total=False):
    master: str
    jobs: int
    size_bytes: int
    dropped_before: float | None
    missing: int
    problem: str

class AskedJson(TypedDict, total=False):
    cpus: float
    memory_bytes: int
    memory_max_bytes: int
    gpus: int | float
    resources: dict[str, int]
    alternatives: list[AlternativeJson]
    timeout_s: float
    survive_s: float
    group: str
    on_host: str
    labels: list[str]
    retries: int
    max_running: int
    gang: int
    hosts: int
    first_index: int
    is_array: bool
    gpu_memory_bytes: int
    gpu_model: str
    idle_gpu_s: float
    ports: list[str]
    terminal: str
    idle_s: float
    checkpoint: str
    cwd: str
    inputs_bytes: int
    inputs: list[str]
    data: list[DataVersionJson]
    outputs: list[str]
    project: ProjectJson | None
    image: ImageJson | None
    has_script: bool
    is_shell_line: bool
    is_strict: bool
    fills_quotes: bool | None
    options: list[AskedOptionJson]

class AskedOptionJson(TypedDict, total=False):
    field: str
    label: str
    kind: str
    value: bool | int | float | str | list[int | str] | dict[str, int] | None

class AttachedJson(TypedDict, total=False):
    code: list[str]
    data: list[str]

class AttachmentsMissingJson(TypedDict, total=False):
    missing: list[str]
    limit_bytes: int

class AttemptViewJson(TypedDict, total=False):
    number: int
    host: str
    state: str
    started_at: float | None
    finished_at: float | None
    reason: str

class AuditPageJson(TypedDict, total=False):
    entries: list[AuditViewJson]
    next: int | None
    notes: list[str]

class AuditViewJson(TypedDict, total=False):
    index: int
    at: float
    person: str
    proven: bool
    token: str
    address: str
    action: str
    target: str
    detail: str

class BackupGapJson(TypedDict, total=False):
    text: str
    blobs: int
    is_failure: bool

class BackupViewJson(TypedDict, total=False):
    every_s: float
    age_s: float | None
    problem: str
    copy_to: str
    copy_age_s: float | None
    copy_problem: str
    gap: BackupGapJson | None
    copy_gap: BackupGapJson | None

class BlobStoredJson(TypedDict, total=False):
    digest: str
    size_bytes: int

class BulkOutcomeJson(TypedDict, total=False):
    matched: int
    changed: int
    not_allowed: int
    not_done: list[str]

class CallCountsJson(TypedDict, total=False):
    succeeded: int
    failed: int
    last_failures: list[str]
    cancelled: int
    is_final: bool

class CheckpointViewJson(TypedDict, total=False):
    version: int
    committed_at: float
    size_bytes: int
    digest: str
    resumes_from: int
    is_last_state: bool | None
    warnings: list[str]
    versions: list[VersionViewJson]

class ClusterNeedsJson(TypedDict, total=False):
    platforms: list[PlatformNeedsJson]

class CodeAddedJson(TypedDict, total=False):
    index: int

CodeDiffJson = TypedDict(
    "CodeDiffJson",
    {
        "from": "int",
        "to": "int",
        "files": "list[FileChangeJson]",
        "more": "bool",
    },
    total=False,
)

class CodeListJson(TypedDict, total=False):
    entries: list[CodeViewJson]

class CodePageJson(TypedDict, total=False):
    total: int
    offset: int
    entries: list[CodeRowJson]

class CodeRowJson(TypedDict, total=False):
    index: int
    name: str
    kind: str
    size_bytes: int
    added_at: float
    added_by: str
    rollback_of: int
    withdrawn_by: int
    hosts: int
    missing: int
    absent: int

class CodeStatusJson(TypedDict, total=False):
    index: int
    hosts: list[HostCodeJson]

class CodeViewJson(TypedDict, total=False):
    index: int
    name: str
    kind: str
    digest: str
    size: int
    added_at: float
    added_by: str
    acknowledged: list[str]
    missing: list[str]
    requirements: str
    rollback_of: int
    argv: list[str]
    timeout_s: float
    lagging: dict[str, str]
    failed: dict[str, int]
    absent: dict[str, str]
    withdrawn_by: int

class ColumnsJson(TypedDict, total=False):
    count: int
    names: list[str]
    in_rows: bool
    literal_braces: bool
    mixed: list[int]
    appends: bool
    has_default_by: bool

class CurrentGpuUseJson(TypedDict, total=False):
    busy_percent: float | None
    memory_bytes: int | None
    idle_s: float

class CurrentUseJson(TypedDict, total=False):
    tasks: int
    cpus: float
    memory_bytes: int
    max_memory_bytes: int
    gpu: CurrentGpuUseJson | None
    given_cpus: float
    memory_limit_bytes: int

class CurveLineJson(TypedDict, total=False):
    attempts: list[int]
    curves: dict[str, list[list[Any]]]
    cpus: list[list[Any]]
    memory_bytes: list[list[Any]]

class DataSetListJson(TypedDict, total=False):
    data_sets: list[DataSetViewJson]

class DataSetRemovedJson(TypedDict, total=False):
    jobs: list[int]

class DataSetViewJson(TypedDict, total=False):
    name: str
    version: int
    tree: PayloadJson
    files: int
    size_bytes: int
    added_at: float
    user: str
    readers: list[str]
    login: str
    made_by: MakerJson | None
    hosts: list[str]

class DataVersionJson(TypedDict, total=False):
    name: str
    version: int
    tree: PayloadJson | None
    user: str
    path: str
    hub: HubPinJson | None
    made_by: MakerJson | None

class DependencyJson(TypedDict, total=False):
    job: int
    when: str
    each: bool
    files: str
    checkpoint: bool
    checkpoint_task: int | None
    task: int | None
    job_name: str
    gives_tasks: bool
    by_name: bool
    best: str | None

class DirectoryChoiceJson(TypedDict, total=False):
    is_shared: bool
    hosts: list[str]
    hosts_left_out: int

class EachFileJson(TypedDict, total=False):
    paths: list[str]
    tree: PayloadJson | None
    pattern: str
    data: DataVersionJson | None
    packed_from: str
    local_paths: list[str]

class EmptyJson(TypedDict, total=False): ...

class EventPageJson(TypedDict, total=False):
    events: list[EventViewJson]
    oldest: int
    latest: int

class EventViewJson(TypedDict, total=False):
    index: int
    at: float
    kind: str
    job: int | None
    task: int | None
    host: str
    detail: dict[str, str | int | float | bool | None]
    failure: TaskFailureJson | None

class ExecGrantedJson(TypedDict, total=False):
    visit: str
    task: str
    attempt: int
    host: str
    stream: str

class ExplanationJson(TypedDict, total=False):
    lines: list[str]
    deadlock: str
    reuse: list[str]

class FailedTaskJson(TypedDict, total=False):
    task: str
    host: str
    argument: str
    named_argument: str

class FailureGroupJson(TypedDict, total=False):
    id: int
    message: str
    state: str
    count: int
    hosts: dict[str, int]
    error: str
    examples: list[FailedTaskJson]

class FailuresJson(TypedDict, total=False):
    total: int
    other: int
    pending: int
    groups: list[FailureGroupJson]

class FileChangeJson(TypedDict, total=False):
    name: str
    path: str
    change: str
    added: int
    removed: int
    diff: str
    note: str

class FileMatchJson(TypedDict, total=False):
    job: int
    task: int
    path: str
    finished_at: float

class FunctionJobJson(TypedDict, total=False):
    id: int
    task_count: int
    grace_s: float
    has_private_workers: bool

class GpuHolderJson(TypedDict, total=False):
    task: str
    job: int
    name: str
    user: str
    share: float
    since: float
    busy_percent: float | None
    memory_bytes: int | None
    idle_s: float

class GpuLoadJson(TypedDict, total=False):
    name: str
    busy_percent: float
    memory_used_bytes: int
    memory_total_bytes: int
    uuid: str
    reading_s: float
    foreign_memory_bytes: int

class GpuPageJson(TypedDict, total=False):
    gpus: list[GpuViewJson]
    total: int
    offset: int
    states: dict[str, int]
    hides_gpus: bool

class GpuViewJson(TypedDict, total=False):
    host: str
    number: int
    uuid: str
    model: str
    memory_bytes: int
    state: str
    reason: str
    free_share: float
    busy_percent: float | None
    memory_used_bytes: int | None
    holders: list[GpuHolderJson]

class GraphCreatedJson(TypedDict, total=False):
    ids: list[int]
    warnings: list[str]
    directories: list[str]

class GraphEdgeJson(TypedDict, total=False):
    source: int
    target: int
    when: str

class GraphStepJson(TypedDict, total=False):
    name: str
    step: str
    parameters: dict[str, str]
    first_job: int
    last_job: int

class GraphTrialJson(TypedDict, total=False):
    jobs: list[ReuseForecastJson]

class GroupChangedJson(TypedDict, total=False):
    hosts: list[str]
    changed: int

class GroupListJson(TypedDict, total=False):
    groups: list[GroupViewJson]

class GroupViewJson(TypedDict, total=False):
    name: str
    hosts: list[str]
    slots: int
    free_slots: int

class HealthJson(TypedDict, total=False):
    ok: bool
    detail: str

class HeldDataJson(TypedDict, total=False):
    until: float | None
    blobs: int
    size_bytes: int
    absent_hosts: list[str]
    checkpoints: list[UnusedCheckpointJson]
    is_of_former_cluster: bool

class HistoryBinsJson(TypedDict, total=False):
    oldest: float
    since: float
    step_s: float
    running: list[float | None]
    queued: list[float | None]
    slots: list[float | None]
    hosts_up: list[float | None]
    finished: list[float | None]
    failed: list[float | None]
    peaks: dict[str, float]
    exact_peaks: bool
    leaders: list[TermJson]
    marks: list[MarkJson]
    notes: list[str]

class HostAcknowledgementJson(TypedDict, total=False):
    host: str
    signature: str
    exit_code: int | None
    output: str

class HostAcknowledgementsJson(TypedDict, total=False):
    hosts: list[HostAcknowledgementJson]

class HostCodeJson(TypedDict, total=False):
    host: str
    state: str
    code_index: int
    lag: int
    reason: str
    since: float | None
    signature: str

class HostCwdJson(TypedDict, total=False):
    path: str
    is_required: bool

class HostFileJson(TypedDict, total=False):
    directory: str
    pattern: str

class HostListJson(TypedDict, total=False):
    hosts: list[HostViewJson]

class HostLoadJson(TypedDict, total=False):
    host: str
    state: str
    slots: int
    running: int
    load: LoadJson
    history: LoadHistoryJson | None

class HostMapJson(TypedDict, total=False):
    names: list[str]
    states: list[str]
    slots: list[int]
    running: list[int]

class HostObstacleJson(TypedDict, total=False):
    name: str
    detail: str

class HostPauseJson(TypedDict, total=False):
    at: float
    until: float | None
    by: str

class HostProblemJson(TypedDict, total=False):
    check: str
    text: str
    quarantine_s: int

class HostRemovalJson(TypedDict, total=False):
    removed: bool
    waits_for: int
    warning: str

class HostRevokedJson(TypedDict, total=False):
    host: str
    token_replaced: bool
    left_behind: list[str]
    changed_lately: list[str]
    keys: list[str]
    jobs: list[int]

class HostRowJson(TypedDict, total=False):
    name: str
    state: str
    reason: str
    failed_check: str
    since: float
    groups: list[str]
    person: str
    slots: int
    running: int
    cpu_percent: int
    memory_percent: int
    code_index: int
    version: str
    python: str

class HostStorageJson(TypedDict, total=False):
    name: str
    kept_bytes: int
    cached_bytes: int
    room_bytes: int
    budget_bytes: int

class HostTaskJson(TypedDict, total=False):
    id: str
    job: int
    name: str
    user: str
    state: str
    started_at: float | None
    cpus: float
    memory_bytes: int

class HostTasksJson(TypedDict, total=False):
    total: int
    users: dict[str, int]
    tasks: list[HostTaskJson]

class HostViewJson(TypedDict, total=False):
    name: str
    state: str
    groups: list[str]
    labels: dict[str, str]
    priority: int
    slots: int
    running: int
    code_index: int
    cpus: int
    memory_bytes: int
    load: LoadJson
    last_seen_s: float | None
    reason: str
    version: str
    python: str
    address: str
    gpus: int
    since: float
    deadline_at: float | None
    limits: str
    owner_policy: OwnerPolicyJson
    owner_step: str
    resources: dict[str, int]
    taken: dict[str, int | float]
    person: str
    pause: HostPauseJson | None
    machine: str
    joined: bool
    account: str
    cluster_file: str
    problems: list[HostProblemJson]
    outliving: int
    drain_reason: str | None
    failed_check: str
    isolation: IsolationJson
    limit_methods: dict[str, str]
    actions: list[str]

class HostedBlobJson(TypedDict, total=False):
    id: str
    size_bytes: int | None
    hosts: list[str]
    missing_copies: int
    jobs: list[int]
    data_sets: list[str]
    problem: str
    awaits_masters: bool

class HostsFoundJson(TypedDict, total=False):
    total: int
    offset: int
    states: dict[str, int]
    hosts: list[HostRowJson]

class HubPinJson(TypedDict, total=False):
    commit: str
    listing: str
    private: bool
    pattern: str

class IdentityJson(TypedDict, total=False):
    name: str
    role: str
    proven: bool
    kind: str
    token: str
    expires_at: float | None
    others: str
    submits_for: list[str]
    hosts: list[str]
    has_people: bool
    login: str

class ImageAnswerJson(TypedDict, total=False):
    machines: list[str]
    image: ImageJson | None
    problem: str
    is_throttled: bool

class ImageJson(TypedDict, total=False):
    reference: str
    digest: str
    platforms: list[PlatformImageJson]
    packages: list[str]
    interpreter: str
    python: str
    skips_entry_point: bool
    samples: dict[str, str]

class IntroductionJson(TypedDict, total=False):
    name: str
    url: str
    certificate: str
    ticket: str

class InvitedJson(TypedDict, total=False):
    host: str
    expires_at: float
    cluster: str
    masters: list[str]
    authority_sha256: str

class IsolationJson(TypedDict, total=False):
    method: str
    is_root: bool
    keys: list[str]
    weaker_method: str
    refuses_personal_jobs: bool
    cannot_seal: bool

class JobAddedJson(TypedDict, total=False):
    pending: bool
    version: int
    files: int
    size_bytes: int

class JobContentsJson(TypedDict, total=False):
    tasks: list[TaskContentsJson]

class JobCreatedJson(TypedDict, total=False):
    id: int
    warning: str
    note: str
    function_jobs: list[FunctionJobJson]
    directory: str
    lacks_directory: bool

class JobCurvesJson(TypedDict, total=False):
    tasks: list[TaskCurvesJson]
    missing: list[str]

class JobDirectoriesJson(TypedDict, total=False):
    cwd: str
    submit_dir: str
    not_shared_by: list[str]
    tasks_with_files: int
    first_tasks: dict[str, LeftoverFilesJson]
    tasks_with_killed: int
    first_killed: dict[str, str]
    has_outputs: bool
    has_checkpoint: bool
    script: str
    inputs_digest: str
    own_files_digest: str
    script_digest: str

class JobEndingsJson(TypedDict, total=False):
    jobs: list[JobViewJson]
    folders: list[JobDirectoriesJson | None]

class JobFilesJson(TypedDict, total=False):
    tasks: list[TaskOutputsJson]
    more: bool

class JobGraphJson(TypedDict, total=False):
    jobs: list[JobViewJson]
    edges: list[GraphEdgeJson]
    more: bool

class JobListJson(TypedDict, total=False):
    jobs: list[JobViewJson]
    more: bool
    next: int | None
    notes: list[str]

class JobSpecJson(TypedDict, total=False):
    kind: str
    name: str
    user: str
    priority: int
    tags: list[str]
    group: str
    on_host: str
    argv: list[str]
    cwd: str
    env: dict[str, str]
    function: str
    function_pickle: PayloadJson | None
    count: int
    first_index: int
    arguments: PayloadJson | None
    open: bool
    cpus: float
    memory_bytes: int
    max_running: int
    retries: int
    timeout_s: float
    grace_s: float
    restartable: bool
    hold: bool
    code_index: int
    python: str
    stdout: str
    stderr: str
    cpu_time_s: float
    max_processes: int
    max_files: int
    max_output_bytes: int
    scratch_bytes: int
    isolate: bool
    inputs: PayloadJson | None
    outputs: list[str]
    labels: list[str]
    prefer: list[str]
    gpus: int | float
    resources: dict[str, int] | None
    pack: bool
    limits: dict[str, int] | None
    preempt: bool
    backoff_s: float
    retry_exit_codes: list[int]
    timeout_retries: int
    lost_retries: int
    start_within_s: float
    start_at: float
    after: list[DependencyJson]
    gang: int
    task_start_within_s: float
    stdin: PayloadJson | None
    alternatives: list[AlternativeJson]
    survive_s: float
    checkpoint: str
    checkpoint_exit_code: int
    checkpoint_every_s: float
    warn_signal: str
    warn_before_s: float
    resume_on_timeout: int
    memory_max_bytes: int
    sources: list[list[Any]]
    durable: bool
    indices: list[int]
    hosts: int
    project: ProjectJson | None
    data: list[DataVersionJson]
    terminal: str
    idle_s: float
    ports: list[str]
    gpu_memory_bytes: int
    gpu_model: str
    idle_gpu_s: float
    image: ImageJson | None
    share: list[str]
    entrypoint: str | None
    keep: bool
    mail_type: list[str]
    mail_user: list[str]
    parent: ParentJson | None
    log_levels: dict[str, int] | None
    keep_state: bool | str
    private_workers: str
    submit_directory: SubmitDirectoryJson | None
    host_cwd: HostCwdJson | None
    outside_image: OutsideImageJson | None
    slurm_script: SlurmScriptJson | None
    line: str
    shell: str
    script: ScriptJson | bool
    columns: ColumnsJson | None
    attachments: AttachedJson | None
    unset_env: list[str]
    client: str
    preload: list[str]
    calls_per_worker: int
    unreadable_stdin: bool
    is_array: bool
    readers: list[str]
    prune: str
    each_file: EachFileJson | None
    reuse: bool
    reads: list[str]
    graph: GraphStepJson | None
    by: str
    option_places: list[str]
    no_reuse: bool
    pilots_of: str

class JobUsageJson(TypedDict, total=False):
    cpus: float
    memory_bytes: int
    timeout_s: float
    run_s: MeasuredJson | None
    cpu_s: MeasuredJson | None
    peak_memory_bytes: MeasuredJson | None
    disk_bytes: MeasuredJson | None
    scratch_bytes: int
    error_codes: list[str]
    gpu_busy_s: MeasuredJson | None
    peak_gpu_memory_bytes: MeasuredJson | None
    gpu_memory_bytes: int

class JobUseJson(TypedDict, total=False):
    job: int
    name: str
    user: str
    tags: list[str]
    group: str
    state: str
    submitted_at: float
    started_at: float | None
    finished_at: float | None
    wait_s: float
    run_s: float
    tasks: int
    succeeded: int
    failed: int
    timed_out: int
    cancelled: int
    lost: int
    attempts: int
    attempt_s: float
    slot_s: float
    memory_byte_s: float
    gpu_s: float
    hosts: list[list[Any]]
    gpu_busy_s: float
    gpu_busy_s_by_host: dict[str, float]

class JobViewJson(TypedDict, total=False):
    id: int
    name: str
    user: str
    kind: str
    state: str
    priority: int
    tags: list[str]
    group: str
    submitted_at: float
    started_at: float | None
    finished_at: float | None
    code_index: int
    tasks: TaskCountsJson
    exit_code: int | None
    reason: str
    open: bool
    command: str
    archived: bool
    removed: bool
    submitted_by: str
    failure: TaskFailureJson | None
    checkpoint: CheckpointViewJson | None
    never_starts: bool
    progress: ProgressJson | None
    cause: str
    paused_s: float
    paused_since: float | None
    waits_for_storage: bool
    is_cancelled: bool
    starts_at: float | None
    readers: list[str]
    awaits_tasks: bool
    graph: GraphStepJson | None
    cancelled_for: int | None
    calls: CallCountsJson | None
    actions: list[str]
    asked: AskedJson | None
    advice: list[AdviceJson]
    command_line: str
    uses: CurrentUseJson | None
    time_left_s: float | None
    verdict: str
    after: list[DependencyJson]
    dependents: list[int]
    kept_on_hosts: list[HostedBlobJson]
    warnings: list[str]
    lifetimes: list[LifetimeJson]
    warned_tasks: list[WarnedTaskJson]
    parent: str
    children: list[int]

class JobsCancelledJson(TypedDict, total=False):
    cancelled: list[int]
    not_done: list[str]

class JobsChangedJson(TypedDict, total=False):
    changed: list[int]
    warnings: list[str]
    function_jobs: list[FunctionJobJson]
    not_done: list[str]
    storing: list[int]
    instead: list[int]

class JobsFoundJson(TypedDict, total=False):
    total: int
    offset: int
    states: dict[str, int]
    newest: int
    jobs: list[JobViewJson]
    notes: list[str]
    best: list[RankedTaskJson]

class JobsRemovedJson(TypedDict, total=False):
    removed: list[int]
    freed_bytes: int
    shared_bytes: int
    kept: list[int]
    spared: list[int]

class LayerJson(TypedDict, total=False):
    digest: str
    size_bytes: int
    blob: str

class LeaderViewJson(TypedDict, total=False):
    leader: str

class LeftoverFilesJson(TypedDict, total=False):
    count: int
    size_bytes: int
    names: list[str]

class LifetimeJson(TypedDict, total=False):
    things: str
    how_long: str

class LimitViewJson(TypedDict, total=False):
    kind: str
    name: str
    limit: int
    tasks: int

class LoadFiguresJson(TypedDict, total=False):
    load1: float
    load5: float
    load15: float
    cpu_percent: float
    tasks_cpu_percent: float
    foreign_cpu_percent: float
    memory_percent: float
    memory_used_bytes: float
    swap_used_bytes: float
    folder_free_bytes: float
    root_free_bytes: float
    disk_read_bytes_per_s: float
    disk_written_bytes_per_s: float
    network_received_bytes_per_s: float
    network_sent_bytes_per_s: float
    gpu_busy_percent: float
    gpu_memory_used_bytes: float

class LoadHistoryJson(TypedDict, total=False):
    began_at: float
    step_s: float
    points: list[LoadPointJson]

class LoadJson(TypedDict, total=False):
    load1: float
    load5: float
    load15: float
    cpu_percent: float
    memory_percent: float
    memory_used_bytes: int
    tasks_cpu_percent: float
    foreign_cpu_percent: float
    memory_total_bytes: int
    memory_available_bytes: int
    swap_total_bytes: int
    swap_used_bytes: int
    folder_total_bytes: int
    folder_free_bytes: int
    root_total_bytes: int
    root_free_bytes: int
    disk_read_bytes_per_s: float
    disk_written_bytes_per_s: float
    network_received_bytes_per_s: float
    network_sent_bytes_per_s: float
    gpus: list[GpuLoadJson]

class LoadListJson(TypedDict, total=False):
    hosts: list[HostLoadJson]
    missing: list[str]

class LoadPointJson(TypedDict, total=False):
    at: float
    samples: int
    mean: LoadFiguresJson
    max: LoadFiguresJson

class MailStatusJson(TypedDict, total=False):
    enabled: bool
    failing: bool

class MakerJson(TypedDict, total=False):
    job: int
    task: int | None

class MarkJson(TypedDict, total=False):
    at: float
    kind: str
    host: str
    text: str

class MarkPageJson(TypedDict, total=False):
    marks: list[MarkJson]
    more: bool

class MasterCertificateJson(TypedDict, total=False):
    master: str
    expires_at: float
    renews_until: float
    authorities: list[str]

class MasterListJson(TypedDict, total=False):
    masters: list[MasterViewJson]

class MasterPlaceJson(TypedDict, total=False):
    id: str
    url: str
    raft: str

class MasterPlacesJson(TypedDict, total=False):
    masters: list[MasterPlaceJson]

class MasterViewJson(TypedDict, total=False):
    id: str
    url: str
    role: str
    term: int
    commit_index: int
    applied_index: int
    state_hash: str
    last_contact_s: float | None
    version: str
    backup: BackupViewJson | None

class MastersHistoryJson(TypedDict, total=False):
    terms: list[TermJson]
    snapshots: list[MarkJson]

class MeasuredJson(TypedDict, total=False):
    count: int
    total: float
    mean: float
    max: float
    max_task: str

class MomentJson(TypedDict, total=False):
    at: float
    leader: str
    term: int
    running: int
    queued: int | None
    hosts: list[PastHostJson]
    jobs: list[PastJobJson]
    tasks: list[PastTaskJson]
    marks: list[MarkJson]
    notes: list[str]

class NamedJobJson(TypedDict, total=False):
    job: int
    is_graph: bool
    hides_graph: bool

class NewTokenJson(TypedDict, total=False):
    name: str
    role: str
    id: str
    token: str
    expires_at: float

class ObstacleJson(TypedDict, total=False):
    id: str
    text: str
    count: int
    hosts: list[HostObstacleJson]

class OldJobJson(TypedDict, total=False):
    id: int
    name: str
    user: str
    finished_at: float
    size_bytes: int

class OrderViewJson(TypedDict, total=False):
    half_life_s: float
    age_s: float
    limits: list[LimitViewJson]
    users: list[ShareViewJson]
    quotas: list[QuotaViewJson]

class OriginRunJson(TypedDict, total=False):
    job: int
    tasks: int
    started_at: float | None
    finished_at: float | None

class OriginStepJson(TypedDict, total=False):
    id: int
    standing: str
    lack: str
    takes: list[int]
    waited_for: list[int]
    name: str
    user: str
    state: str
    graph: GraphStepJson | None
    command: str
    tasks: TaskCountsJson
    indices: list[int] | None
    items: list[str]
    argument: str
    parameters: dict[str, str]
    own_files: list[str]
    runs: list[OriginRunJson]
    data: list[DataVersionJson]
    each_file: str
    inputs: PayloadJson | None
    input_names: list[str]
    reads: list[str]
    cwd: str
    project: ProjectJson | None
    image: ImageJson | None
    code_index: int
    variables: list[str]

class OutageJson(TypedDict, total=False):
    task: str
    host: str
    silent_since: float
    moves_at: float
    runs_again: bool
    advice: str

class OutputHitsJson(TypedDict, total=False):
    hits: list[list[Any]]
    next: int | None
    size_bytes: int
    note: str

class OutputWindowJson(TypedDict, total=False):
    attempt: int
    offset: int
    end: int
    size_bytes: int
    first: int
    ended: bool
    note: str
    lines: list[list[Any]]
    line: int | None
    stderr: list[int]
    gap_at: int | None

class OutsideImageJson(TypedDict, total=False):
    directories: list[str]
    submit_directory: SubmitDirectoryJson | None

class OverviewJson(TypedDict, total=False):
    cluster: str
    leader: str
    term: int
    index: int
    masters: list[MasterViewJson]
    hosts: list[HostViewJson]
    tasks: dict[str, int]
    jobs: dict[str, int]
    rates: RatesViewJson
    events: list[EventViewJson]
    slots: int
    used_slots: float

class OwnerPolicyJson(TypedDict, total=False):
    idle_s: float
    cpu_percent: float
    gpu_percent: float
    hours: str
    lower_s: float | None
    suspend_s: float | None
    warn_s: float | None
    requeue_s: float | None
    requeue_all: bool

class ParentJson(TypedDict, total=False):
    job: int
    task: int
    attempt: int
    fence: int

class PastHostJson(TypedDict, total=False):
    name: str
    state: str
    reason: str
    slots: int
    running: int

class PastJobJson(TypedDict, total=False):
    id: int
    name: str
    user: str
    running: int

class PastTaskJson(TypedDict, total=False):
    id: str
    host: str
    attempt: int
    started_at: float
    finished_at: float | None
    state: str

class PayloadJson(TypedDict, total=False):
    inline: str
    digest: str
    size_bytes: int

class PilotHostsJson(TypedDict, total=False):
    hosts: list[IntroductionJson]
    moved: list[list[Any]]
    slots: int

class PlatformImageJson(TypedDict, total=False):
    machine: str
    layers: list[LayerJson]
    env: dict[str, str]
    entry_point: list[str]
    command: list[str]
    working_directory: str
    user: str

class PlatformNeedsJson(TypedDict, total=False):
    machine: str
    libc: str
    unreachable: list[str]
    needs_python: bool
    is_installed: bool

class ProcessViewJson(TypedDict, total=False):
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
    suspended: str
    gpu_percent: float | None
    gpu_memory_bytes: int | None

class ProcessesJson(TypedDict, total=False):
    processes: list[ProcessViewJson]
    missing: list[str]

class ProgressJson(TypedDict, total=False):
    fraction: float | None
    ends_at: float | None
    values: dict[str, float | None]

class ProjectJson(TypedDict, total=False):
    source: PayloadJson | None
    directory: str
    import_paths: list[str]
    environment: PayloadJson | None
    wheels: PayloadJson | None
    interpreter: str
    origins: dict[str, str]
    name: str
    packages_from: str
    package_count: int
    python: str
    git_commit: str
    git_dirty: bool
    has_build_settings: bool
    is_partial: bool

class QueuePageJson(TypedDict, total=False):
    total: int
    offset: int
    jobs: list[JobViewJson]

class QuotaViewJson(TypedDict, total=False):
    kind: str
    name: str
    most: dict[str, float]
    used: dict[str, float]

class RankedTaskJson(TypedDict, total=False):
    task: str
    index: int
    state: str
    host: str
    argument: str
    progress: ProgressJson
    attempt: int
    started_at: float | None
    finished_at: float | None
    array_index: int | None
    reused_from: str
    job: int
    name: str
    archived: bool
    parameters: dict[str, str]
    caveat: str

class RankedTasksJson(TypedDict, total=False):
    names: list[str]
    total: int
    offset: int
    tasks: list[RankedTaskJson]
    notes: list[str]

class RatesViewJson(TypedDict, total=False):
    finished_per_s: float
    submitted_per_s: float

class ResultFileJson(TypedDict, total=False):
    name: str
    size_bytes: int

class ResultOriginJson(TypedDict, total=False):
    steps: list[OriginStepJson]
    matches: list[FileMatchJson]
    match_count: int
    unsearched: int

class RetriedJson(TypedDict, total=False):
    hosts: list[str]

class ReuseForecastJson(TypedDict, total=False):
    name: str
    tasks: int | None
    reused: int
    running: int
    lines: list[str]

class SampleCellJson(TypedDict, total=False):
    task: str
    outcome: str
    reason: str

class SampleRowJson(TypedDict, total=False):
    sample: str
    cells: list[SampleCellJson | None]

class SampleTableJson(TypedDict, total=False):
    steps: list[str]
    jobs: list[int]
    total: int
    rows: list[SampleRowJson]

class SampleTablesJson(TypedDict, total=False):
    tables: list[SampleTableJson]
    more: bool

class ScheduleListJson(TypedDict, total=False):
    schedules: list[ScheduleViewJson]

class ScheduleViewJson(TypedDict, total=False):
    name: str
    cron: str
    zone: str
    next_at: float
    last_at: float | None
    last_job: int | None
    runs: int
    skipped: int
    catch_up: str
    overlap: str
    created_at: float
    by: str
    command: str
    spec: JobSpecJson
    entrypoint: str | None
    last_state: str
    directory: str
    problem: str

class ScriptJson(TypedDict, total=False):
    name: str
    text: PayloadJson
    path: str
    place: str
    beside: str
    packages: list[str]

class ShareViewJson(TypedDict, total=False):
    user: str
    weight: float
    usage_s: float
    slots: float
    tasks: int
    waiting: int

class SignInCodeJson(TypedDict, total=False):
    code: str
    expires_at: float

class SignedInJson(TypedDict, total=False):
    token: str
    expires_at: float

class SignedOutJson(TypedDict, total=False):
    ended: bool

class SlurmArrayJson(TypedDict, total=False):
    count: int
    first: int
    last: int
    step: int

class SlurmScriptJson(TypedDict, total=False):
    path: str
    submit_dir: str
    exported: list[str]
    options: dict[str, str]
    nodes: int
    tasks: int
    cpus_per_task: int
    cpus: int
    gpus: int
    memory_per_cpu_bytes: int
    memory_per_gpu_bytes: int
    signal: SlurmSignalJson | None
    part_of: SlurmArrayJson | None
    host_files: dict[str, HostFileJson]
    login: str
    umask: int | None
    limits: dict[str, str]

class SlurmSettingsJson(TypedDict, total=False):
    cluster: str
    translations: dict[str, str]

class SlurmSignalJson(TypedDict, total=False):
    is_for_script: bool
    name: str
    before_s: int

class SourceResultJson(TypedDict, total=False):
    key: int
    job: int
    task: int
    result: PayloadJson

class StorageViewJson(TypedDict, total=False):
    copies: int
    master_bytes: int
    master_budget_bytes: int
    blobs_on_hosts: int
    too_few_copies: list[HostedBlobJson]
    hosts: list[HostStorageJson]
    master_room_bytes: int | None
    only_on_hosts: list[HostedBlobJson]
    users: list[UserStorageJson]
    next_to_go: list[OldJobJson]
    backlog_blobs: int
    backlog_bytes: int
    backlog_age_s: float
    awaiting_room: dict[str, int]
    held_after_restore: HeldDataJson | None

class StoredCallJson(TypedDict, total=False):
    python: str
    function: str
    function_pickle: PayloadJson | None
    argument: str
    code: list[str]
    data: list[str]
    sources: list[SourceResultJson]
    variables: dict[str, str | None]
    cwd: str
    cwd_inode: int
    inputs: PayloadJson | None
    snapshot: PayloadJson | None
    start: str
    emptied: list[str]

class StoredItemJson(TypedDict, total=False):
    kind: str
    id: str
    size_bytes: int
    command: str
    is_active: bool
    is_kept: bool
    shared_bytes: int
    shared_with: list[str]

class StoredStepJson(TypedDict, total=False):
    job: int
    name: str
    spec: dict[str, Any] | None
    withheld: list[str]
    obstacles: list[str]
    doubts: list[str]

class StoredStepsJson(TypedDict, total=False):
    steps: list[StoredStepJson]

class SubmitDirectoryJson(TypedDict, total=False):
    path: str
    inode: int
    changed_at: int
    hosts: list[str]
    umask: int | None
    uid: int
    is_shared: bool | None

class SummaryJson(TypedDict, total=False):
    cluster: str
    leader: str
    term: int
    jobs: dict[str, int]
    tasks: dict[str, int]
    hosts: dict[str, int]
    slots: int
    used_slots: float
    finished_per_s: float
    submitted_per_s: float
    running: list[JobViewJson]
    waiting: list[JobViewJson]
    waiting_jobs: int
    failed: list[JobViewJson]
    troubled: list[HostRowJson]
    code_index: int

class SweepJson(TypedDict, total=False):
    names: list[str]
    total: int
    offset: int
    tasks: list[TaskProgressJson]

class TaskArgumentJson(TypedDict, total=False):
    argument: str
    named_argument: str

class TaskContentsJson(TypedDict, total=False):
    index: int
    attempt: int
    result: str | None
    stdout: str | None
    stderr: str | None
    files: str | None

class TaskCountsJson(TypedDict, total=False):
    total: int
    queued: int
    running: int
    succeeded: int
    failed: int
    cancelled: int
    lost: int
    pruned: int
    reused: int

class TaskCurvesJson(TypedDict, total=False):
    task: str
    curves: dict[str, list[list[Any]]]
    cpus: list[list[Any]]
    memory_bytes: list[list[Any]]
    lines: list[CurveLineJson]

class TaskFailureJson(TypedDict, total=False):
    task: str
    state: str
    cause: str
    exit_code: int | None
    signal: int | None
    host: str
    command: str
    argument: str | None
    stderr: str | None
    stderr_file: str
    named_argument: str
    error_code: str
    memory_bytes: int
    ran_s: float

class TaskFilesJson(TypedDict, total=False):
    files: list[ResultFileJson]
    more: bool
    links: dict[str, str]

class TaskListJson(TypedDict, total=False):
    tasks: list[TaskViewJson]
    more: bool

class TaskMapJson(TypedDict, total=False):
    first: int
    count: int
    per_cell: int
    states: dict[str, list[int]]

class TaskOutputsJson(TypedDict, total=False):
    task: str
    index: int
    size_bytes: int
    files_name: str

class TaskProgressJson(TypedDict, total=False):
    task: str
    index: int
    state: str
    host: str
    argument: str
    progress: ProgressJson
    attempt: int
    started_at: float | None
    finished_at: float | None
    array_index: int | None
    reused_from: str

class TaskViewJson(TypedDict, total=False):
    id: str
    job: int
    index: int
    state: str
    attempt: int
    host: str
    exit_code: int | None
    signal: int | None
    started_at: float | None
    finished_at: float | None
    code_index: int
    code_digest: str
    error: str
    reason: str
    attempts: list[AttemptViewJson]
    error_code: str
    outputs: PayloadJson | None
    gpus: list[int]
    gpu_share: float
    alternative: int
    cpu_s: float | None
    peak_memory_bytes: int | None
    failure: TaskFailureJson | None
    disk_bytes: int | None
    folder: str
    left_files: LeftoverFilesJson | None
    outage: OutageJson | None
    checkpoint: CheckpointViewJson | None
    memory_bytes: int | None
    progress: ProgressJson | None
    array_index: int | None
    gpu_models: list[str]
    gpu_use: CurrentGpuUseJson | None
    gpu_busy_s: float | None
    peak_gpu_memory_bytes: int | None
    warnings: list[str]
    may_have_resumed: bool
    cause: str
    files_name: str
    reused_from: str

class TasksAddedJson(TypedDict, total=False):
    first: int

class TasksCancelledJson(TypedDict, total=False):
    cancelled: list[str]

class TasksPrunedJson(TypedDict, total=False):
    pruned: list[str]

class TasksReachedJson(TypedDict, total=False):
    count: int

class TermJson(TypedDict, total=False):
    term: int
    leader: str
    since: float
    until: float | None
    gap_s: float | None

class TimelineJson(TypedDict, total=False):
    submitted_at: float
    started_at: float | None
    finished_at: float | None
    since: float
    step_s: float
    waiting: list[float]
    running: list[float]
    started: list[int]
    succeeded: list[int]
    failed: list[int]

class TokenViewJson(TypedDict, total=False):
    id: str
    created_at: float
    expires_at: float
    used_at: float | None

class TokensRevokedJson(TypedDict, total=False):
    revoked: list[str]

class TrialViewJson(TypedDict, total=False):
    tasks: int
    starting: dict[str, int]
    waiting: int
    starts_by: float | None
    lines: list[str]
    starts_about: float | None
    forecast: str
    no_host: str
    command_line: str
    reuse: ReuseForecastJson | None

class TrustViewJson(TypedDict, total=False):
    certificates: list[MasterCertificateJson]
    revoked: list[str]
    revoked_tokens: list[str]
    without_key: list[str]
    clones: dict[str, str]
    doubled: list[list[str]]
    turned_away: list[str]

class UnusedCheckpointJson(TypedDict, total=False):
    job: int
    task: int
    name: str
    user: str
    version: int
    size_bytes: int
    digest: str
    is_missing: bool

class UploadStateJson(TypedDict, total=False):
    missing: list[int]
    pending: bool

class UserListJson(TypedDict, total=False):
    users: list[UserViewJson]

class UserRemovalJson(TypedDict, total=False):
    jobs: list[int]
    schedules: list[str]

class UserStorageJson(TypedDict, total=False):
    user: str
    stored_bytes: int
    on_hosts_bytes: int
    quota_bytes: int | None
    left_bytes: int
    home_bytes: int
    largest: list[StoredItemJson]
    old_bytes: int
    next_to_go: list[OldJobJson]

class UserViewJson(TypedDict, total=False):
    name: str
    role: str
    submits_for: list[str]
    hosts: list[str]
    created_at: float
    tokens: list[TokenViewJson]
    actions: list[str]

class VersionAddedJson(TypedDict, total=False):
    version: int

class VersionViewJson(TypedDict, total=False):
    version: int
    origin: str
    committed_at: float
    size_bytes: int
    digest: str

class WarnedTaskJson(TypedDict, total=False):
    task: int
    warnings: list[str]

class WebhookListJson(TypedDict, total=False):
    webhooks: list[WebhookViewJson]

class WebhookSavedJson(TypedDict, total=False):
    webhook: WebhookViewJson
    secret: str

class WebhookTestedJson(TypedDict, total=False):
    id: int
    problem: str

class WebhookViewJson(TypedDict, total=False):
    name: str
    url: str
    kinds: list[str]
    jobs: list[int]
    tags: list[str]
    users: list[str]
    keep: int
    made_at: float
    by: str
    last: int
    delivered: int
    oldest: int
    waiting: int
    missing: int | None
    error: str
    failing_since: float | None
    has_dropped: bool

class WhyWaitingJson(TypedDict, total=False):
    job: int
    state: str
    waiting: int
    reason: str
    needs: str
    asked: dict[str, str | int | float]
    what_if: bool
    obstacles: list[ObstacleJson]
    ahead_total: int
    ahead: list[JobViewJson]
    position: list[str]
    starting: int
    starts_about: float | None
    forecast: str
    outages: list[OutageJson]
    verdict: str
    never_starts: bool
    in_the_way: list[JobViewJson]
    warnings: list[str]
    refusal: str
    reuses: bool
    causes: list[JobViewJson]

class WorkersEndedJson(TypedDict, total=False):
    lines: list[str]
    has_killed: bool
