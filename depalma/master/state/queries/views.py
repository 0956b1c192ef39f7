"""The state as programs and users see it. [pure]"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from itertools import islice

from msgspec.structs import replace

from depalma.master.state.attempt_history import AttemptHistory
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.completions import FinishedTask
from depalma.master.state.hosts import Host
from depalma.master.state.jobs import Attempt, Job
from depalma.master.state.queries.never_starts import never_warning
from depalma.master.state.queries.obstacles import closed_hosts_reason
from depalma.master.state.queries.placement_reasons import (
    reuse_line,
    suspended_reason,
    telling_task,
    waiting_reason,
    why_never_started,
)
from depalma.master.state.queries.progress import job_progress, task_gpu_use, task_progress, task_warnings
from depalma.master.state.queue.gangs import checkpoint_owner
from depalma.master.state.queue.resource_requests import gpu_share, shown
from depalma.master.state.task_states import QUEUED, UNBLOCKED, UNENDED, WORDS
from depalma.model import (
    FINAL_STATES,
    AttemptView,
    CodeView,
    HostView,
    JobSpec,
    JobView,
    Load,
    TaskState,
    TaskView,
)
from depalma.model.api.quotes import NO_QUOTES, Quotes
from depalma.model.attempts.pilots import CallCounts
from depalma.model.attempts.signals import status_in_words
from depalma.model.data.checkpoints import CheckpointView
from depalma.model.data.working_directory import left_files
from depalma.model.machines.hosts import NO_SANDBOX, Isolation
from depalma.model.software.code_tree import CodeEntry
from depalma.model.submission.typed_commands import command_line
from depalma.model.task_states import FAILURE_STATES, WAITING_STATES
from depalma.model.text.amounts import counted

__all__ = [
    "checkpoint_view", "code_standing", "code_view", "command_of", "host_view", "job_cause", "job_reason", "job_view",
    "task_cause", "task_view", "task_views",
]  # fmt: skip
_CAUSE_CHARACTERS = 300
_AWAITS_ROOM = "has ended, and waits for room in the store"


def job_view(state: ClusterState, job: Job, quotes: Quotes = NO_QUOTES) -> JobView:
    """Returns the job with its counts; `reason` says in one line why it waits or how it failed."""
    spec = job.spec
    return JobView(
        id=job.id,
        name=spec.name,
        user=spec.user,
        kind=spec.kind,
        state=job.state(),
        priority=spec.priority,
        tags=spec.tags,
        group=spec.group,
        submitted_at=job.submitted_at,
        started_at=job.started_at,
        finished_at=job.finished_at,
        code_index=job.code_index,
        tasks=job.counts(),
        exit_code=job.exit_code,
        reason=job_reason(job, quotes) if job.is_final or job.cancelled else _why_job_waits(state, job, quotes),
        open=job.open,
        removed=job.removed,
        command=command_of(spec),
        submitted_by=job.submitted_by,
        checkpoint=checkpoint_view(state, job, job.first),
        never_starts=bool(never_warning(state, job)),
        progress=job_progress(state, job),
        cause=job_cause(job),
        paused_s=job.paused_s,
        paused_since=job.paused_since,
        waits_for_storage=job.waits_for_storage,
        is_cancelled=job.cancelled,
        starts_at=spec.start_at if job.asleep and not (job.held or job.suspension or job.cancelled) else None,
        readers=spec.readers,
        awaits_tasks=job.awaits_tasks,
        graph=spec.graph,
        cancelled_for=job.cancelled_for,
        calls=job.calls,
    )


def _why_job_waits(state: ClusterState, job: Job, quotes: Quotes) -> str:
    """Returns in one line why tasks of a job wait; empty if they wait only for room or for their turn."""
    reason = waiting_reason(state, job, quotes)
    closed = closed_hosts_reason(state, job.request) if job.queued and not reason else ""
    return f"waits for a host: {closed}" if closed else reason


def command_of(spec: JobSpec) -> str:
    """Returns the command line or the function's name, for humans."""
    if spec.kind == "command":
        return command_line(spec)
    return spec.function or spec.name or "function"


def is_cancelled_by_failure(job: Job) -> bool:
    """Returns whether a job has ended since one task has failed for all, as for a misspelt `prune`."""
    return job.is_final and bool(job.cancel_reason) and job.unmet_need is None and job.first_bad >= 0


def job_reason(job: Job, quotes: Quotes = NO_QUOTES) -> str:
    """Returns in one line how a job failed or was cancelled; empty if it did not."""
    if job.cancelled and not is_cancelled_by_failure(job):
        if job.cancelled_by:
            by = f" by {job.cancelled_by}"
        elif job.cancel_reason:
            by = f": it {job.cancel_reason}"
        else:
            by = ""
        if job.state() in FAILURE_STATES:  # The reason has to explain that state first.
            return "; ".join(filter(None, (_telling_line(job, quotes), f"the rest was cancelled{by}")))
        return f"cancelled{by}" + ("" if job.is_final else f", still on hosts: {len(job.running)}")
    return _telling_line(job, quotes)


def _telling_line(job: Job, quotes: Quotes) -> str:
    """Returns how the task has ended that best explains why a job did not succeed; empty if there is none."""
    index = telling_task(job)
    record = job.outcome(index) if index >= 0 else None
    if record is None:
        return _undone_calls(job.calls, quotes) if job.calls is not None and job.is_final else ""
    why = _why(record) if quotes.job else _exit_status(record) or quotes.of_job(_why(record))
    return f"task {job.id}.{index} {record.state}" + (f": {why}" if why else "")


def _undone_calls(calls: CallCounts, quotes: Quotes) -> str:
    """Returns in one line why the calls of an ended job of pilots have not all succeeded; empty if they have."""
    if not calls.is_final:
        return "it was closed before its program had said how its calls ended"
    total = counted(calls.succeeded + calls.failed + calls.cancelled, "call")
    if not calls.failed:
        return f"{calls.cancelled} of {total} cancelled" if calls.cancelled else ""
    last = f", the last with {calls.last_failures[-1]}" if calls.last_failures and quotes.job else ""
    return f"{calls.failed} of {total} failed{last}"


def job_cause(job: Job) -> str:
    """Returns in a few words why the first task has failed; empty if none has."""
    record = job.outcome(job.first_bad) if job.first_bad >= 0 and job.deciding_calls is None else None
    return (record.exception or _why(record))[:_CAUSE_CHARACTERS] if record else ""


def task_cause(record: FinishedTask) -> str:
    """Returns in one line what ended a task: its error, if that says more than a number; empty for a plain success."""
    lines, status = record.error.strip().splitlines(), status_in_words(record.exit_code, record.signal)
    if not lines or (status and record.exception is not None):
        return status
    # Python's traceback ends with the cause, and so does an installer's output in a task that never had a host.
    return lines[-1] if record.error.startswith("Traceback") or not record.host else lines[0]


def _why(record: FinishedTask) -> str:
    """Returns a finished task's last error line, signal or exit code; empty if it has none."""
    return _last_line(record.error) or _exit_status(record)


def _exit_status(record: FinishedTask) -> str:
    if record.signal:
        return f"signal {record.signal}"
    return f"exit code {record.exit_code}" if record.exit_code else ""


def _last_line(text: str) -> str:
    return text.strip().splitlines()[-1] if text.strip() else ""


def task_view(state: ClusterState, job: Job, index: int, quotes: Quotes = NO_QUOTES) -> TaskView:
    """Returns one task with its attempts. Errors: IndexError when the job has none of this index."""
    view = _task_view(state, job, index, quotes)
    if (job.spec.memory_max_bytes or job.earlier_requests) and view.host:
        view = replace(view, alternative=0, memory_bytes=job.spec_of(view.alternative).memory_bytes)
    if job.resumption is not None:
        checkpoint = checkpoint_view(state, job, index)
        view = replace(view, checkpoint=checkpoint, may_have_resumed=_may_have_resumed(job, index, view.attempt))
    if (array_index := job.array_index(index)) is not None:
        view = replace(view, array_index=array_index)
    if origin := job.origin_of(index):
        view = replace(view, reused_from=f"{origin[0]}.{origin[1]}", reason=reuse_line(origin))
    if warnings := task_warnings(state, job, index):
        view = replace(view, warnings=warnings)
    progress = task_progress(state, job, index)
    return view if progress is None else replace(view, progress=progress)


def _may_have_resumed(job: Job, index: int, attempt: int) -> bool:
    """Returns whether an attempt may have gone on from a checkpoint."""
    if attempt <= 1 or job.resumption is None:
        return False
    versions = job.resumption.checkpoints.get(checkpoint_owner(job, index))
    return versions is not None and versions.newest is not None


def checkpoint_view(state: ClusterState, job: Job, index: int) -> CheckpointView | None:
    """Returns what users see of a task's checkpoints; None if it has none."""
    owner = checkpoint_owner(job, index)
    kept = job.resumption.checkpoints.get(owner) if job.resumption else None
    if kept is None:
        return None
    task = _task_view(state, job, index, NO_QUOTES)
    # A task succeeds only once its final state is committed, unless it is the member of a gang without `hosts`.
    has_committed_all = task.state == "succeeded" and (not job.spec.gang or job.spec.hosts > 0)
    return kept.view(task.attempt, has_committed_all=has_committed_all, rank=index - owner)


def _task_view(state: ClusterState, job: Job, index: int, quotes: Quotes) -> TaskView:
    """Returns the basic view of a finished, waiting or running task, to which `task_view` adds the optional parts."""
    word = job.state_of(index)
    record = job.outcome(index)
    history = job.histories.get(index - job.first) if job.histories else None
    if record is not None:
        return _final_view(state, job, index, record, history, quotes)
    attempt = job.running.get(index)
    if attempt is None:
        reason = f"queued again: {quotes.of_job(history.attempts[-1].reason)}" if history else ""
        return _view(
            job,
            index,
            word,
            history.last if history else 0,
            reason=waiting_reason(state, job, quotes) or reason,
            history=history,
        )
    if word == "running" and state.hosts[attempt.host].suspends(restartable=job.spec.restartable):
        word = "suspended"
    return TaskView(
        id=f"{job.id}.{index}",
        job=job.id,
        index=index,
        state=word,
        attempt=attempt.number,
        host=attempt.host,
        exit_code=None,
        signal=None,
        started_at=attempt.started_at,
        finished_at=None,
        code_index=job.code_index,
        code_digest=state.tree_digest(job.code_index),
        reason=_AWAITS_ROOM if attempt.awaits_room else suspended_reason(job) or attempt.reason,
        attempts=_attempts(history, _live(attempt, word)),
        gpus=attempt.gpus,
        gpu_models=tuple(card.model for card in state.hosts[attempt.host].cards_of(attempt.gpus)),
        gpu_use=task_gpu_use(state, job, index) if attempt.gpus else None,
        gpu_share=gpu_share(job.request_of(attempt)),
        alternative=attempt.alternative,
    )


def _view(
    job: Job, index: int, word: TaskState, attempt: int, *, reason: str, history: AttemptHistory | None
) -> TaskView:
    """Returns the view of a task that waits and so has no host. `word` is its state, `attempt` its last attempt."""
    return TaskView(
        id=f"{job.id}.{index}",
        job=job.id,
        index=index,
        state=word,
        attempt=attempt,
        host="",
        exit_code=None,
        signal=None,
        started_at=None,
        finished_at=None,
        code_index=job.code_index,
        code_digest="",
        reason=reason,
        attempts=_attempts(history, None),
    )


def _final_view(
    state: ClusterState, job: Job, index: int, record: FinishedTask, history: AttemptHistory | None, quotes: Quotes
) -> TaskView:
    """Returns the view of a finished task, with its measured usage and all attempts on record."""
    last = None
    unstarted = "was not needed" if record.state == "succeeded" else "cancelled while it was queued"
    cpu_s, peak_memory_bytes = job.done.usage_of(index) or (None, None)
    disk_bytes = None if cpu_s is None else 0  # an attempt that was measured and wrote nothing reports no directory
    if record.directory:
        disk_bytes = record.directory.disk_bytes
    if record.host:
        last = AttemptView(
            number=record.attempt,
            host=record.host,
            state=record.state,
            started_at=record.started_at,
            finished_at=record.finished_at,
            reason=_last_line(record.error) or record.reason,  # as of those before: how it ended, if not well
        )
    return TaskView(
        id=f"{job.id}.{index}",
        job=job.id,
        index=index,
        state=record.state,
        attempt=record.attempt,
        host=record.host,
        exit_code=record.exit_code,
        signal=record.signal,
        started_at=record.started_at,
        finished_at=record.finished_at,
        code_index=record.code_index or job.code_index,
        code_digest=record.code_digest,
        error=record.error,
        cause=task_cause(record),
        reason=record.reason if record.host else why_never_started(job, record, quotes) or unstarted,
        attempts=_attempts(history, last),
        error_code=record.error_code,
        outputs=record.outputs,
        alternative=record.alternative,
        cpu_s=cpu_s,
        peak_memory_bytes=peak_memory_bytes,
        disk_bytes=disk_bytes,
        gpu_busy_s=record.gpu.busy_s if record.gpu else None,
        peak_gpu_memory_bytes=record.gpu.peak_memory_bytes if record.gpu else None,
        folder=job.spec.submit_directory.path
        if job.spec.submit_directory and record.directory and record.directory.in_submit_dir
        else job.spec.cwd,
        left_files=left_files(record.directory),
    )


def _live(attempt: Attempt, word: str) -> AttemptView:
    """Returns the view of an attempt that is still on its host, in the state `word`."""
    return AttemptView(
        number=attempt.number,
        host=attempt.host,
        state=word,
        started_at=attempt.started_at,
        finished_at=None,
        reason=attempt.reason,
    )


def _attempts(history: AttemptHistory | None, last: AttemptView | None) -> tuple[AttemptView, ...]:
    """Returns the views of a task's earlier attempts, followed by `last`, the running or final one, if there is one."""
    past = (
        ()
        if history is None
        else tuple(
            AttemptView(
                number=each.number,
                host=each.host,
                state=each.state,
                started_at=each.started_at,
                finished_at=each.finished_at,
                reason=each.reason,
            )
            for each in history.attempts
        )
    )
    return past if last is None else (*past, last)


def task_views(
    state: ClusterState,
    job: Job,
    state_filter: TaskState | None = None,
    after: int = -1,
    limit: int = 1000,
    quotes: Quotes = NO_QUOTES,
) -> Iterator[TaskView]:
    """Yields up to `limit` tasks with an index above `after`, in order of index; only those in `state_filter`."""
    return (task_view(state, job, index, quotes) for index in islice(_indices(job, state_filter, after), max(0, limit)))


def _indices(job: Job, state_filter: TaskState | None, after: int) -> Iterator[int]:
    """Yields the indices above `after` of the tasks that are shown in a state, or of all. Searches the state bytes."""
    start = max(0, after + 1 - job.first)
    if state_filter is None:
        yield from range(job.first + start, job.first + job.total)
        return
    states, code = job.states, WORDS.index(state_filter) if state_filter in WORDS else -1
    if job.suspension is not None and state_filter not in FINAL_STATES:
        states, code = states.translate(UNENDED), QUEUED if state_filter == "suspended" else -1
    elif state_filter in WAITING_STATES:
        # All waiting tasks are shown as held in a held job, and as blocked in a job that waits as a whole.
        if job.held:
            whole = "held"
        elif job.waits:
            whole = "blocked"
        else:
            whole = ""
        if whole:
            states, code = states.translate(UNBLOCKED), QUEUED if state_filter == whole else -1
    position = states.find(code, start) if code >= 0 else -1
    while position >= 0:
        yield job.first + position
        position = states.find(code, position + 1)


def host_view(state: ClusterState, host: Host, load: Load, last_seen_s: float | None) -> HostView:
    """Returns the host; `load` and `last_seen_s` are what the leader knows besides the state."""
    facts = host.facts
    refusal = NO_SANDBOX if host.refuses_personal_jobs and state.users.by_name else ""
    return HostView(
        name=host.name,
        state=host.shown_state,
        groups=host.groups,
        labels=host.labels,
        priority=host.priority,
        slots=host.slots,
        running=len(host.attempts),
        code_index=host.code_index,
        cpus=facts.cpus if facts else 0,
        memory_bytes=facts.memory_bytes if facts else 0,
        load=load,
        last_seen_s=last_seen_s,
        reason=host.shown_reason or refusal,
        version=facts.version if facts else "",
        python=facts.python if facts else "",
        address=facts.address if facts else "",
        gpus=host.gpu_count,
        since=host.shown_since,
        deadline_at=host.drain.deadline_at if host.drain is not None else None,
        limits=facts.limits if facts else "",
        limit_methods=facts.limit_methods if facts else {},
        isolation=facts.isolation if facts else Isolation(),
        drain_reason=host.drain.reason if host.drain is not None else None,
        failed_check=host.failed_check,
        owner_policy=host.owner_policy,
        owner_step=host.presence.step if host.presence is not None else "",
        resources=host.resources,
        machine=host.identity.machine,
        joined=host.identity.joined,
        account=host.identity.account,
        cluster_file=host.identity.cluster_file,
        person=host.person,
        pause=host.pause,
        taken={name: shown(name, number) for name, number in host.taken.items() if isinstance(name, str)},
    )


def is_awaited(host: Host) -> bool:
    """Returns whether a new entry of the code log waits for this host's acknowledgement: it is live and not
    kicked out."""
    return host.state not in ("down", "lost") and not (host.lag is not None and host.lag.kicked)


def code_standing(
    hosts: Collection[Host], entry: CodeEntry, withdrawn_by: int
) -> tuple[list[Host], list[Host], list[Host]]:
    """Returns the hosts that have an entry of the code log, those for which it waits, and the others that lack it.

    No host lacks an entry that a rollback has withdrawn, and only those have it that had applied it by then.
    """
    index, is_rollback = entry.index, entry.is_rollback
    if withdrawn_by:
        return [host for host in hosts if host.code_index >= index and index in host.acknowledgements], [], []
    holders, missing, absent = [], [], []
    for host in hosts:
        if host.code_index >= index:
            holders.append(host)
        # A rollback is what brings back the hosts that were kicked out.
        elif is_awaited(host) or (is_rollback and host.state == "up"):
            missing.append(host)
        else:
            absent.append(host)
    return holders, missing, absent


def code_view(state: ClusterState, entry: CodeEntry, withdrawn_by: int = 0) -> CodeView:
    """Returns the view of an entry of the code log, with the hosts that have it and those that have not."""
    hosts = sorted(state.hosts.values(), key=lambda host: host.name)
    holders, missing, absent = code_standing(hosts, entry, withdrawn_by)
    behind = sorted([*missing, *absent], key=lambda host: host.name)
    runs = {host.name: host.runs.get(entry.index) for host in (hosts if withdrawn_by else behind)}
    return CodeView(
        index=entry.index,
        name=entry.name,
        kind=entry.kind,
        digest=entry.digest,
        size=entry.size_bytes,
        added_at=entry.added_at,
        added_by=entry.added_by,
        acknowledged=tuple(host.name for host in holders),
        missing=tuple(host.name for host in missing),
        requirements=entry.requirements,
        rollback_of=entry.rollback_of,
        argv=entry.argv,
        timeout_s=entry.timeout_s,
        lagging={host.name: host.lag.reason for host in behind if host.lag is not None},
        absent={host.name: host.shown_state for host in absent},
        failed={name: run.exit_code for name, run in runs.items() if run is not None and run.exit_code},
        withdrawn_by=withdrawn_by,
    )
