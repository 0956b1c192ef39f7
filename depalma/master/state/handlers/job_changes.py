"""Changes what a submitted job asks for, and takes back its cancellation: the work behind `set` and `retry`. [pure]"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from msgspec.structs import replace

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import LogCommandRejected
from depalma.master.state.handlers.readers import readers_problem
from depalma.master.state.handlers.validation import spec_problem
from depalma.master.state.job_record import NOTHING_ADDED
from depalma.master.state.jobs import Job
from depalma.master.state.missing_outputs import has_failed_without_outputs
from depalma.master.state.queue.gangs import failed_members, members
from depalma.master.state.steps import Steps, batches
from depalma.master.state.task_states import CANCELLED, FAILED, FAILURES, FINAL_CODES, QUEUED, SUCCEEDED
from depalma.model import JobSpec
from depalma.model.jobs import OPTIONS
from depalma.model.submission.job_changes import MAX_EARLIER_REQUESTS, changed_spec, requests_of
from depalma.upgrades.old_agents import release_needed_to_change

_IS_UNSUCCESSFUL = bytes(code != SUCCEEDED for code in range(256))
_FIELDS_FOR_AGENTS = [option.field for option in OPTIONS.values() if option.concerns_agents]


def change_problem(state: ClusterState, job: Job, changes: dict[str, Any], at: float) -> LogCommandRejected | None:
    """Refuses changes that the job cannot take."""
    if job.spec.pilots_of and "retries" in changes:
        why = "so its program repeats the calls; give the option there"
        return LogCommandRejected("bad_field", f"retries: job {job.id} has durable=False, {why}")
    spec = changed_spec(job.spec, changes)
    # Variables cannot be changed, and those that a backup has left out would not pass.
    wrong = spec_problem(replace(spec, env={})) or readers_problem(state, spec.readers)
    if wrong is not None:
        return wrong
    if spec.start_at > max(at, job.spec.start_at):
        return LogCommandRejected("bad_field", f"start_at: job {job.id} can only start earlier; hold it to delay it")
    is_fixed = spec.alternatives or len(job.earlier_requests) > MAX_EARLIER_REQUESTS
    if is_fixed and _was_on_hosts(job) and requests_of(spec) != requests_of(job.spec):
        why = "has alternatives and has started" if spec.alternatives else "was changed too often"
        advice = f"use `submit --like {job.id}`"
        return LogCommandRejected("bad_field", f"job {job.id} {why}, so its resources cannot be changed; {advice}")
    concerns_agents = _concerns_agents(state, job, spec)
    needed = state.log_release if concerns_agents else 0  # An agent of an earlier release cannot be sent the job.
    if state.replays_before(7):  # Old rule: an agent takes the changes that its release knows.
        needed = release_needed_to_change(job.spec, spec, concerns_agents=concerns_agents)
    for name in sorted({attempt.host for attempt in job.running.values()}):
        if state.hosts[name].agent_release < needed:
            advice = "upgrade it first, with `depalmactl cluster up`"
            message = f"job {job.id} runs on {name}, whose agent is too old to take this change; {advice}"
            return LogCommandRejected("host_too_old", message)
    return None


def change_job(state: ClusterState, job: Job, changes: dict[str, Any], at: float) -> None:
    """Applies changes that were checked. Settle the job afterwards, which puts it back into the queue."""
    spec = changed_spec(job.spec, changes)
    state.ready.withdraw(job)
    _count_live(state, job, -1)  # under its old tags and group
    if _concerns_agents(state, job, spec):
        job.revision += 1
    if _was_on_hosts(job) and requests_of(spec) != requests_of(job.spec):
        job.earlier_requests += requests_of(job.spec)
    memory_changes = (spec.memory_bytes, spec.memory_max_bytes) != (job.spec.memory_bytes, job.spec.memory_max_bytes)
    if memory_changes and job.resumption is not None:
        job.resumption.memory_steps.clear()
        job.resumption.memory_step = 0
    if "keep" in changes and not state.replays_before(7):  # Old rule: `keep` does not cover large arguments.
        job.keeps_arguments = spec.keep and (job.keeps_arguments or not job.counts().succeeded)
    job.spec = spec
    job.request = job.request_at(job.memory_step)
    state.counted_requests.pop(job.id, None)
    if job.counted and job.requests_differ:
        state.counted_requests[job.id] = job.on_hosts()
    _count_live(state, job, 1)
    if "start_at" in changes and job.asleep:
        if spec.start_at > at:
            state.timers.add_job(job)
        else:
            job.wake()


def _was_on_hosts(job: Job) -> bool:
    """Returns whether any task of the job was ever given to a host, so that attempts may refer to its old spec."""
    return bool(job.running or job.histories) or job.started_at is not None


def _concerns_agents(state: ClusterState, job: Job, spec: JobSpec) -> bool:
    """Returns whether the new spec outdates the copy of the job that agents may have, and so needs a new revision."""
    differs = any(getattr(spec, field) != getattr(job.spec, field) for field in _FIELDS_FOR_AGENTS)
    differs |= requests_of(spec) != requests_of(job.spec)
    if not (job.is_final or spec.outputs or state.replays_before(8)):  # Old rule: agents do not act on `keep`.
        differs |= spec.keep != job.spec.keep
    # Running tasks may exceed a lowered limit, which the invariants allow only in a job with a revision.
    return _was_on_hosts(job) and (differs or 0 < spec.max_running < len(job.running))


def _count_live(state: ClusterState, job: Job, sign: int) -> None:
    """Adds (`sign` 1) or subtracts (-1) a job's tasks on hosts in the counters of its limits and quotas."""
    if job.counted:
        state.limits.count(job, sign * job.counted)
        for request, tasks in job.on_hosts():
            state.quotas.count(job, request, sign * tasks)


def was_cancelled(job: Job) -> bool:
    """Returns whether the job was cancelled as a whole, or has ended with cancelled tasks and no failed one."""
    return job.cancelled or job.state() == "cancelled"


def rerun_problem(state: ClusterState, job: Job) -> LogCommandRejected | None:
    """Refuses a cancelled job that cannot run again now."""
    if not job.is_final:
        return LogCommandRejected("job_cancelled", f"job {job.id} is still being stopped; retry it when it has ended")
    for dependency in job.spec.after:
        if dependency.job not in state.jobs:
            why = f"job {job.id} waited for job {dependency.job}, which is no longer kept"
            return LogCommandRejected("job_cancelled", f"{why}; use `submit --like {job.id}`")
    return None


def reopen_cancelled(state: ClusterState, job: Job, at: float) -> Steps[int]:
    """Reopens all tasks of a cancelled job that have not succeeded, and returns how many tasks wait.

    The caller then registers the job's dependencies with `watch`, and settles the job.
    """
    if not job.reruns().in_this_job:
        return 0
    _drop_start_deadlines(job)
    job.cancelled_by, job.first_bad, job.exit_code_seen = "", -1, 0
    if job.request.gang:
        yield from job.wait_again((), at)
        yield from job.reopen(_ended_members_of_unsuccessful_gangs(job))
    else:
        yield from job.wait_again(job.positions_of(CANCELLED), at)
        yield from job.reopen(job.positions_of(*FAILURES))
    state.timers.add_job(job)
    return job.queued


def reopen_failed(job: Job) -> Steps[int]:
    """Queues the failed tasks of a job again, with their gangs, and returns how many."""
    if has_failed_without_outputs(job):
        return (yield from job.reopen(job.positions_of(SUCCEEDED, FAILED)))
    if job.spec.start_within_s or job.spec.task_start_within_s:
        # A task whose environment could not be installed has failed without ever starting.
        for batch in batches(job.positions_of(FAILED)):
            outcomes = (job.outcome(job.first + position) for position in batch)
            if any(outcome is not None and not outcome.host for outcome in outcomes):
                _drop_start_deadlines(job)
                break
            yield
    return (yield from job.reopen(failed_members(job) if job.request.gang else job.positions_of(*FAILURES)))


def _drop_start_deadlines(job: Job) -> None:
    """Removes a job's start deadlines before a retry.

    They count from the submission, so they would cancel retried tasks that have never started. Replicas would not even
    agree on that, since only some of them may still have the timers.
    """
    job.change_spec({"start_within_s": 0.0, "task_start_within_s": 0.0})
    job.added = NOTHING_ADDED


def _ended_members_of_unsuccessful_gangs(job: Job) -> Iterator[int]:
    """Yields the positions of the ended tasks in each gang of which some member has not succeeded.

    A gang only runs as a whole, so a retry reopens its successful members too.
    """
    # Up to the gang in which the range of cancelled tasks began: the rest is queued already.
    stop = len(job.states.rstrip(bytes([QUEUED]))) + 1
    is_unsuccessful = job.states[:stop].translate(_IS_UNSUCCESSFUL)
    position = is_unsuccessful.find(True)
    while position >= 0:
        gang = members(job, position // job.request.gang)
        yield from (member for member in gang if job.states[member] in FINAL_CODES)
        position = is_unsuccessful.find(True, gang.stop)
