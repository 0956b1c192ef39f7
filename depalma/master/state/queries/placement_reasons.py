"""Explains in words why a task waits, or where and why it ran. [pure]

Waiting is explained host by host with the same check that the dispatcher uses (`eligibility.misfit`). What only the
leader knows (which hosts are connected) is not here.
"""

from __future__ import annotations

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.completions import FinishedTask
from depalma.master.state.hosts import Host
from depalma.master.state.jobs import Job
from depalma.master.state.printable_text import moment
from depalma.master.state.queries.deadlocks import deadlock_lines
from depalma.master.state.queries.fit_texts import fit_text
from depalma.master.state.queries.never_starts import no_host_cause
from depalma.master.state.queries.queue_position import limit_text, position_lines, reached_limits
from depalma.master.state.queries.waits import installing_text, storage_reason
from depalma.master.state.queue.dependencies import waiting_for
from depalma.master.state.queue.eligibility import fit_now, misfit, room_of_gang
from depalma.master.state.queue.gangs import ending_line, gang_line
from depalma.master.state.queue.resource_requests import (
    gpu_share,
    needs_of_host,
)
from depalma.master.state.task_keys import TaskId
from depalma.master.state.task_states import CANCELLED, QUEUED, RUNNING
from depalma.model import FINAL_STATES
from depalma.model.api.quotes import NO_QUOTES, Quotes
from depalma.model.machines.gpu_fractions import given
from depalma.model.submission.reads import stamps_bytes
from depalma.model.task_states import counts_of

#: Hosts that are named one by one.
_MAX_HOSTS = 100


def explain(state: ClusterState, job: Job, index: int | None = None, quotes: Quotes = NO_QUOTES) -> list[str]:
    """Returns lines for humans about a job, or about one of its tasks. Errors: IndexError for an unknown task."""
    lines = _job_lines(state, job, quotes) if index is None else _task_lines(state, job, index, quotes)
    is_over = job.is_final if index is None else job.state_of(index) in FINAL_STATES
    return lines if is_over else [*lines, *deadlock_lines(state, job)]


def _task_lines(state: ClusterState, job: Job, index: int, quotes: Quotes) -> list[str]:
    """Returns the lines of `why -v` for a task: earlier attempts, then how it ended, waits or runs."""
    word = job.state_of(index)
    lines = _history_lines(job, index, quotes)
    if word in FINAL_STATES:
        return [*lines, *_final_lines(job, index, quotes)]
    attempt = job.running.get(index)
    if attempt is None:
        return [*lines, *_waiting_lines(state, job, quotes)]
    if attempt.awaits_room:
        return [*lines, f"attempt {attempt.number} has ended on {attempt.host}, and waits for room in the store"]
    runs = job.states[index - job.first] == RUNNING
    lines.append(f"attempt {attempt.number} {'runs on' if runs else 'was given to'} {attempt.host}")
    if attempt.reason:
        lines.append(f"placed there: {attempt.reason}")
    if job.spec.alternatives:
        which = f"alternative {attempt.alternative}" if attempt.alternative else "its job says first"
        lines.append(f"runs as {which}: {needs_of_host(job.request_of(attempt))}")
    if attempt.gpus:
        lines.append(f"has {given(attempt.gpus, gpu_share(job.request_of(attempt)))}")
    if line := gang_line(job, index):
        lines.append(line)
    host = state.hosts[attempt.host]
    lines += [
        f"has given up its slot while it waits for job {min(task.children.jobs)}"
        for task in state.nested.waiting(state.jobs, {host.name: host})
        if task.ref[:2] == (job.id, index)
    ]
    if host.suspends(restartable=job.spec.restartable):
        lines.append(f"is suspended: {host.shown_reason}")
    if job.suspension is not None:
        lines.append(f"its job is {suspended_reason(job)}")
    if job.cancelled:
        lines.append(_cancel_line(job))
    elif reason := job.stop_reason(index, "cancelled"):
        lines.append(f"{reason}: it is being stopped")
    elif reason := job.stop_reason(index, "pruned"):
        lines.append(f"being pruned: {reason}")
    return lines


def waiting_reason(state: ClusterState, job: Job, quotes: Quotes = NO_QUOTES) -> str:
    """Returns in one line why tasks of a job wait; empty when there is nothing special to say."""
    if job.suspension is not None:
        return suspended_reason(job)
    if job.held:
        return "held until it is released"
    if job.waits_for_storage and not job.waits:
        return storage_reason(job)
    if job.asleep:
        return f"starts at {moment(job.spec.start_at)}, not before"
    if job.waits or (job.blocked and job.blocked == job.queued):
        return waiting_for(job) or next_attempt(job) or ending_line(job, quotes)
    if job.queued == 0:
        return "open: waits for more tasks" if job.open and not job.running else ""
    if job.awaits_keys:
        looks = ", for which one of its hosts has to look at the paths that it reads" if stamps_bytes(job.spec) else ""
        return f"is being compared with earlier tasks{looks}"
    request = job.request
    if request.on_host and request.on_host not in state.hosts:
        return f"no host {request.on_host} is known"
    if request.group and not any(request.group in host.groups for host in state.hosts.values()):
        return f"no host is in group {request.group}"
    cause = no_host_cause(state, request)
    if cause:
        return f"no host can ever run it: {cause}"
    limit = job.spec.max_running
    if limit and len(job.running) + (job.request.gang or 1) > limit:
        return limit_text(job, "the job", limit, len(job.running))
    return "; ".join(reached.text for reached in reached_limits(state, job)) or installing_text(state, job)


def suspended_reason(job: Job) -> str:
    """Returns in one line who suspended the job, when and why; empty if it is not suspended."""
    given = job.suspension
    if given is None:
        return ""
    by = f" by {given.by}" if given.by else ""
    return f"suspended{by} since {moment(given.at)}{': ' + given.reason if given.reason else ''}"


def next_attempt(job: Job) -> str:
    """Returns in one line when what failed is tried again; empty if nothing waits for that."""
    if not job.delayed:
        return ""
    return f"{len(job.delayed)} failed tasks are tried again, the first at {moment(min(job.delayed.values()))}"


def telling_task(job: Job) -> int:
    """Returns the index of the task that best explains why the job did not succeed; -1 if there is none.

    That is the first task that failed. If none did and the job ended without being cancelled, it is a cancelled task.
    """
    if job.deciding_calls is not None:
        return -1
    if job.first_bad >= 0 or job.cancelled or not job.is_final:
        return job.first_bad
    position = job.states.find(CANCELLED)
    return position if position < 0 else job.first + position


def _job_lines(state: ClusterState, job: Job, quotes: Quotes) -> list[str]:
    """Returns the lines of `why -v` for a whole job: its counts, and why it waits or failed.

    A job with a single task also gets all the lines about that task.
    """
    counts = job.counts()
    alone = job.total == 1 and not job.open
    if job.is_final:
        early = "".join(f", {number} {word}" for word in counts_of("cut_short") if (number := getattr(counts, word)))
        lines = [
            f"{job.state()}: {counts.succeeded} of {counts.total} tasks succeeded, {counts.failed} failed, "
            f"{counts.cancelled} cancelled, {counts.lost} lost{early}"
        ]
        if job.calls is not None:
            lines.append(f"its tasks held workers: {job.calls.succeeded} calls succeeded, {job.calls.failed} failed")
        if job.cancelled:
            lines.append(_cancel_line(job))
        told = job.first if alone else telling_task(job)
        if told >= 0:
            about = [line for line in explain(state, job, told, quotes) if line not in lines]
            lines += [f"task {job.id}.{told}: {line}" for line in about]
        return lines
    ended = (("failed", counts.failed), ("cancelled", counts.cancelled), ("lost", counts.lost))
    badly = "".join(f", {number} {word}" for word, number in ended if number)
    lines = [f"{job.state()}: {counts.running} tasks on hosts, {counts.queued} queued{badly}"]
    if alone:
        return [*lines, *_task_lines(state, job, job.first, quotes)]
    if job.cancelled:
        lines.append(_cancel_line(job))
    elif job.queued or job.open or job.suspension is not None or job.awaiting_room:
        lines += _waiting_lines(state, job, quotes)
    return lines


def _waiting_lines(state: ClusterState, job: Job, quotes: Quotes) -> list[str]:
    """Returns the lines of `why -v` on why tasks wait: the cause, the place in the queue, each host's fit."""
    reason = waiting_reason(state, job, quotes)
    lines = [reason] if reason else []
    if job.suspension is not None and job.held:
        lines.append("held until it is released, too")
    if job.delayed and not job.held and next_attempt(job) != reason:
        lines.append(next_attempt(job))
    if ending_line(job, quotes) not in ("", reason) and not job.held:
        lines.append(ending_line(job, quotes))
    if job.unmet and not job.held and not reason:
        lines.append(f"{job.blocked} tasks: {waiting_for(job)}")
    if job.queued == job.blocked or job.waits or job.suspension is not None or job.waits_for_storage:
        return lines
    if job.ready:
        lines += position_lines(state, job)
    if job.request.gang:
        lines.append(_gang_room(state, job))
    if not state.hosts:
        lines.append("there are no hosts")
    hosts = sorted(state.hosts.values(), key=lambda host: (-host.priority, host.name))
    lines += [f"{host.name}: {_fit(state, job, host)}{_lag(host, quotes)}" for host in hosts[:_MAX_HOSTS]]
    if len(hosts) > _MAX_HOSTS:
        fitting = sum(any(not misfit(each, host, host.slots) for each in job.request.variants) for host in hosts)
        lines.append(f"… {len(hosts)} hosts in all, {fitting} of them fit")
    return lines


def _gang_room(state: ClusterState, job: Job) -> str:
    """Returns a line that says whether the hosts have room for the job's next gang, and what is missing."""
    request = job.request
    size, weight = request.gang, request.slots
    now, empty = room_of_gang(request, state.hosts.values())
    if request.one_per_host:
        return f"it needs {size} hosts at once; hosts that fit: {empty}, with room now: {now}"
    needs = f"a gang of {size} needs {size * weight:g} CPUs at once"
    if empty < size:
        return f"{needs}: never, as it is now; the hosts that fit have room for {empty} of its tasks when all are free"
    if now < size:
        return f"{needs}: {now * weight:g} are free on hosts that fit, room for {now} of its tasks"
    return f"{needs}: there is room for it"


def _fit(state: ClusterState, job: Job, host: Host) -> str:
    """Returns a line that says, for each of the job's alternatives, whether the host has room or what it lacks."""
    lent = state.nested.lent_slots(state.jobs, host)
    fits = [(each, fit_now(each, host, host.slots + lent)) for each in job.request.variants]
    first, *others = (fit_text(fit, request, host, lent) for request, fit in fits)
    return "; ".join([first, *(f"alternative {number}: {words}" for number, words in enumerate(others, 1))])


def _lag(host: Host, quotes: Quotes) -> str:
    """Returns a clause on why a host was kicked out, which may quote a command of the code log; empty if it was not."""
    is_told = quotes.code_log and host.shown_state == "kicked"
    return f" ({host.lag.reason})" if is_told and host.lag is not None else ""


def _history_lines(job: Job, index: int, quotes: Quotes) -> list[str]:
    """Returns a line for each earlier attempt of a task, and one on the retries that it has used."""
    history = job.histories.get(index - job.first)
    if history is None:
        return []
    dropped = history.last - len(history.attempts)
    lines = [f"{dropped} earlier attempts are no longer kept"] if dropped else []
    for past in history.attempts:
        why = f": {quotes.of_job(past.reason.strip().splitlines()[-1])}" if past.reason.strip() else ""
        again = "queued again, which uses no retry" if past.state == "returned" else "queued again"
        lines.append(f"attempt {past.number} on {past.host}: {past.state}{why}; {again}")
    used = history.failures - (history.timeouts if job.spec.timeout_retries >= 0 else 0)
    if job.states[index - job.first] == QUEUED and job.spec.retries and used:
        lines.append(f"{used} of {job.spec.retries} retries are used")
    return lines


def _final_lines(job: Job, index: int, quotes: Quotes) -> list[str]:
    """Returns the lines of `why -v` on how a finished task has ended, and why it was placed on its host."""
    record = job.outcome(index)
    if record is None:
        return []
    if origin := job.origin_of(index):
        return [reuse_line(origin)]
    if not record.host and record.state == "failed":
        return [
            "failed before it could start",
            *(f"error: {line}" for line in quotes.of_job(record.error).splitlines() if line),
        ]
    if not record.host:
        why = _cancel_line(job) if job.cancelled else why_never_started(job, record, quotes)
        return [f"{record.state} while it was queued", why]
    ending = f"attempt {record.attempt} on {record.host}: {record.state}"
    if record.exit_code is not None:
        ending += f", exit code {record.exit_code}"
    if record.signal:
        ending += f", signal {record.signal}"
    if record.error.strip() and (record.exception != "" or record.signal):
        ending += f": {quotes.of_job(record.exception or record.error.strip().splitlines()[-1])}"
    lines = [ending, f"placed there: {record.reason}"] if record.reason else [ending]
    if record.tail is not None and record.tail.lost:
        lines.append(f"output not kept by the masters: {record.tail.lost}")
    return lines


def reuse_line(origin: TaskId) -> str:
    return f"reused the result of task {origin[0]}.{origin[1]}"


def why_never_started(job: Job, record: FinishedTask, quotes: Quotes) -> str:
    """Returns why a task has ended in the queue: the error of its installation or its gang, or a public reason."""
    may_be_error = record.state == "failed" or (job.request.gang and record.unmet_need is None)
    return quotes.of_job(record.error) if may_be_error else record.error


def _cancel_line(job: Job) -> str:
    if job.cancel_reason:
        return f"the job was cancelled: it {job.cancel_reason}"
    return f"the job was cancelled{' by ' + job.cancelled_by if job.cancelled_by else ''}"
