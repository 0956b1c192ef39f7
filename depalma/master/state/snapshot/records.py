"""Jobs, hosts and the order of jobs as they are stored in a snapshot. [pure]

Fields are only ever added at the end, with a default.
"""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from depalma.master.state.attempt_history import AttemptHistory
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.completions import Completions, CompletionsRecord
from depalma.master.state.hosts import CodeLag, CodeRun, Drain, Host, OwnerPresence
from depalma.master.state.job_record import NOTHING_ADDED, Chunk, GangRun
from depalma.master.state.job_sources import JobSources
from depalma.master.state.jobs import Attempt, Job, Suspension
from depalma.master.state.kept_workers import KeptWorker
from depalma.master.state.pairs import Pairs, PairTable
from depalma.master.state.queue.user_shares import UserUsageRecord
from depalma.master.state.resumption import Resumption
from depalma.master.state.task_keys import TaskKeys, TaskKeysRecord
from depalma.master.state.task_states import BLOCKED, FINAL_CODES
from depalma.master.state.unmet_needs import UnmetNeed
from depalma.model import Dependency, HostFacts, HostState, JobSpec, Payload
from depalma.model.attempts.pilots import CallCounts
from depalma.model.data.storage_holds import StorageHold
from depalma.model.jobs import Alternative
from depalma.model.machines.gpus import Card
from depalma.model.machines.hosts import HostProblem
from depalma.model.machines.owner_policy import HostPause, OwnerPolicy


class JobRecord(Struct, array_like=True, gc=False):
    """A job, or the first rows, histories and chunks of a large one."""

    id: int
    spec: JobSpec
    code_index: int
    submitted_at: float
    started_at: float | None
    finished_at: float | None
    open: bool
    held: bool
    cancelled: bool
    cancelled_by: str
    states: bytes
    cursor: int
    requeued: list[int]
    running: list[tuple[int, Attempt]]
    histories: list[tuple[int, AttemptHistory]]
    done: CompletionsRecord | None
    exit_code_seen: int
    first_bad: int
    chunks: list[Chunk]
    unmet: tuple[Dependency, ...] = ()
    masks: bytes = b""
    cancel_reason: str = ""
    delayed: list[tuple[int, float]] = []
    asleep: bool = False
    gangs: list[tuple[int, GangRun]] = []
    suspension: Suspension | None = None
    added: list[tuple[int, float]] = []
    submitted_by: str = ""
    cancelling: list[tuple[int, str]] = []  #: empty, but in old snapshots (upgrades/snapshots.py)
    resumption: Resumption | None = None
    sources: JobSources | None = None
    revision: int = 0
    earlier_requests: tuple[Alternative, ...] = ()
    removed: bool = False
    unmet_need: UnmetNeed | None = None

    paused_s: float = 0.0
    paused_since: float | None = None
    counts_pauses: bool = False
    login: str = ""
    keeps_arguments: bool = False
    keys: TaskKeysRecord | None = None
    pairs: list[PairTable] | None = []
    calls: CallCounts | None = None


class HostRecord(Struct, array_like=True, gc=False):
    """A host."""

    name: str
    groups: tuple[str, ...]
    labels: dict[str, str]
    priority: int
    slots: int
    gpus: int
    added_at: float
    state: HostState
    reason: str
    since: float
    incarnation: str
    over: list[str]
    facts: HostFacts | None
    code_index: int
    acknowledgements: dict[int, str]
    from_file: bool = True
    drain: Drain | None = None
    removing: str = ""
    lag: CodeLag | None = None
    runs: dict[int, CodeRun] = {}
    owner_policy: OwnerPolicy = OwnerPolicy()
    owner_given: bool = False
    presence: OwnerPresence | None = None
    resources: dict[str, int] = {}
    person: str = ""
    pause: HostPause | None = None
    environments: list[str] = []
    installing: list[str] = []
    cards: tuple[Card, ...] = ()
    withheld_cards: tuple[str, ...] = ()
    workers: list[KeptWorker] = []  #: without their calls
    problem: HostProblem | None = None


class SchedulingPolicyRecord(Struct, array_like=True, gc=False):
    """Limits, quotas, shares and ageing. What is on hosts is not stored but counted again."""

    half_life_s: float
    age_s: float
    base_at: float
    users: list[UserUsageRecord]
    tag_limits: dict[str, int]
    user_limits: dict[str, int]
    group_limits: dict[str, int]
    fed_at: list[tuple[int, float]]  #: by priority
    quotas: list[tuple[str, str, dict[str, float]]] = []  #: kind, name, how much of what
    storage_holds: list[StorageHold] = []


def job_record(
    job: Job, done: CompletionsRecord | None, histories: list[tuple[int, AttemptHistory]], chunks: list[Chunk]
) -> JobRecord:
    """Returns the job as it is stored, with these of its rows, histories and chunks."""
    return JobRecord(
        job.id,
        job.spec,
        job.code_index,
        job.submitted_at,
        job.started_at,
        job.finished_at,
        job.open,
        job.held,
        job.cancelled,
        job.cancelled_by,
        bytes(job.states),
        job.cursor,
        job.requeued,
        list(job.running.items()),
        histories,
        done,
        job.exit_code_seen,
        job.first_bad,
        chunks,
        tuple(job.unmet),
        bytes(job.masks),
        job.cancel_reason,
        list(job.delayed.items()),
        job.asleep,
        list(job.gangs.items()),
        job.suspension,
        job.added,
        job.submitted_by,
        [],
        job.resumption,
        job.sources,
        job.revision,
        job.earlier_requests,
        job.removed,
        job.unmet_need,
        job.paused_s,
        job.paused_since,
        job.counts_pauses,
        job.login,
        job.keeps_arguments,
        job.keys.record() if job.keys is not None else None,
        None if job.pairs is None else [pairs.table for pairs in job.pairs.values()],
        job.calls,
    )


def job_of(record: JobRecord, seen: dict[Payload, Payload]) -> Job:
    """Builds a job from its snapshot record. `seen` interns the results, so that equal ones are one object.

    The codec adds the job to the state's indexes and counts later.
    """
    job = Job(record.id, record.spec, record.code_index, record.submitted_at)
    job.started_at, job.finished_at = record.started_at, record.finished_at
    job.paused_s, job.paused_since, job.counts_pauses = record.paused_s, record.paused_since, record.counts_pauses
    job.open, job.held = record.open, record.held
    job.set_submitter(record.submitted_by)
    job.login = record.login
    job.cancelled, job.cancelled_by = record.cancelled, record.cancelled_by
    job.states = bytearray(record.states)
    job.cursor, job.requeued = record.cursor, record.requeued
    job.running, job.histories = dict(record.running), dict(record.histories)
    if record.done is not None:
        job.done = Completions(job.first)
        job.done.extend(record.done, seen)
    for code in FINAL_CODES:
        job.tally[code] = job.states.count(code)
    job.exit_code_seen, job.first_bad, job.chunks = record.exit_code_seen, record.first_bad, record.chunks
    if record.unmet:
        job.unmet = dict.fromkeys(record.unmet)
    job.masks, job.cancel_reason = bytearray(record.masks), record.cancel_reason
    job.asleep, job.suspension, job.added = record.asleep, record.suspension, record.added or NOTHING_ADDED
    job.resumption, job.unmet_need = record.resumption, record.unmet_need
    job.sources, job.removed = record.sources, record.removed
    job.keeps_arguments, job.calls = record.keeps_arguments, record.calls
    if record.keys is not None:
        job.keys = TaskKeys.of(record.keys)
    if job.pairs is None and record.pairs is not None:
        job.pairs = {table.job: Pairs(table) for table in record.pairs}
    job.revision, job.earlier_requests = record.revision, record.earlier_requests
    if job.memory_step or job.revision:
        job.request = job.request_at(job.memory_step)
    if record.gangs:
        job.gangs = dict(record.gangs)
    job.blocked, job.delayed = job.states.count(BLOCKED), dict(record.delayed)
    return job


def host_record(host: Host) -> HostRecord:
    """Returns the host as it is stored."""
    return HostRecord(
        host.name,
        host.groups,
        host.labels,
        host.priority,
        host.configured_slots,
        host.gpus,
        host.added_at,
        host.state,
        host.reason,
        host.since,
        host.incarnation,
        host.over,
        host.facts,
        host.code_index,
        host.acknowledgements,
        host.from_file,
        host.drain,
        host.removing,
        host.lag,
        host.runs,
        host.owner_policy,
        host.owner_given,
        host.presence,
        host.resources,
        host.person,
        host.pause,
        sorted(host.environments),
        sorted(host.installing),
        host.cards,
        host.withheld_cards,
        workers=[replace(worker, calls={}) for worker in host.workers.values()],
        problem=host.problem,
    )


def host_of(record: HostRecord) -> Host:
    """Builds a host from its snapshot record. Its attempts are added later, from the jobs."""
    host = Host(record.name, record.groups, record.labels, record.priority, record.slots, record.gpus, record.added_at)
    host.set_state(record.state, record.reason, record.since, record.problem)
    host.incarnation, host.over = record.incarnation, record.over
    host.facts, host.code_index, host.acknowledgements = record.facts, record.code_index, record.acknowledgements
    host.from_file, host.drain, host.removing = record.from_file, record.drain, record.removing
    host.cards, host.withheld_cards = record.cards, record.withheld_cards
    host.lag, host.runs = record.lag, record.runs
    host.owner_policy, host.owner_given, host.presence = record.owner_policy, record.owner_given, record.presence
    host.resources, host.person, host.pause = record.resources, record.person, record.pause
    host.environments, host.installing = frozenset(record.environments), frozenset(record.installing)
    for worker in record.workers:
        host.add_worker(worker)
    return host


def order_record(state: ClusterState) -> SchedulingPolicyRecord:
    """Returns the snapshot record of the scheduling policy: shares, limits, quotas, ageing and storage holds."""
    shares, limits = state.shares, state.limits
    return SchedulingPolicyRecord(
        shares.half_life_s,
        state.age_s,
        shares.base_at,
        shares.records(),
        _sorted(limits.tags),
        _sorted(limits.users),
        _sorted(limits.groups),
        sorted(state.ready.fed_at.items()),
        [(*holder, dict(sorted(most.items()))) for holder, most in sorted(state.quotas.most.items())],
        sorted(state.storage_holds),
    )


def restore_order(state: ClusterState, record: SchedulingPolicyRecord) -> None:
    """Loads the scheduling policy from its snapshot record. Call it before any job is restored."""
    shares, limits = state.shares, state.limits
    shares.half_life_s, state.age_s, shares.base_at = record.half_life_s, record.age_s, record.base_at
    shares.restore(record.users)
    limits.tags.update(record.tag_limits)
    limits.users.update(record.user_limits)
    limits.groups.update(record.group_limits)
    state.ready.fed_at.update(record.fed_at)
    state.quotas.most.update({(kind, name): most for kind, name, most in record.quotas})
    state.storage_holds = frozenset(record.storage_holds)


def recount(state: ClusterState, job: Job) -> None:
    """Counts a restored job's live attempts against shares, limits and quotas, without accruing any usage."""
    job.awaiting_room = sum(attempt.awaits_room for attempt in job.running.values())
    job.counted = len(job.running) - job.awaiting_room
    if job.counted:
        usage = state.shares.usage(job.spec.user)
        usage.tasks += job.counted
        state.limits.count(job, job.counted)
        for request, tasks in job.on_hosts():
            usage.slots += tasks * request.slots
            state.quotas.count(job, request, tasks)
        if job.requests_differ:
            state.counted_requests[job.id] = job.on_hosts()


def _sorted(limits: dict[str, int]) -> dict[str, int]:
    """Returns limits in the order of their names, so that equal states give equal snapshot bytes."""
    return dict(sorted(limits.items()))
