"""Commands that change how jobs go on: hold, release, suspend, resume, set, retry. [pure]"""

from __future__ import annotations

from collections.abc import Callable

from depalma.state.cluster_state import ClusterState
from depalma.state.commands import (
    Applied,
    CommandRejected,
    HoldJobs,
    ReleaseJobs,
    ResumeJobs,
    RetryJobs,
    SetJobs,
    SuspendJobs,
)
from depalma.state.event_log import Detail
from depalma.state.handlers.validation import MAX_PRIORITY, bad_field, range_problem, tags_problem, text_problem
from depalma.state.jobs import Job, Suspension
from depalma.state.queue.gangs import failed_members
from depalma.state.steps import Steps
from depalma.state.task_states import FAILURES


def hold_jobs(state: ClusterState, command: HoldJobs) -> Steps[Applied | CommandRejected]:
    """Holds jobs that live; the held ones among them stay so."""
    return _control(state, "hold", command, Job.hold, "job.held")


def release_jobs(state: ClusterState, command: ReleaseJobs) -> Steps[Applied | CommandRejected]:
    """Releases those that are held."""
    return _control(state, "release", command, Job.release, "job.released")


def suspend_jobs(state: ClusterState, command: SuspendJobs) -> Steps[Applied | CommandRejected] | CommandRejected:
    """Suspends jobs that live; of those that are suspended already nothing changes."""
    if wrong := text_problem("reason", command.reason):
        return wrong
    suspension = Suspension(command.at, command.by, command.reason)
    return _control(
        state, "suspend", command, lambda job: job.suspend(suspension), "job.suspended",
        lambda job: {"reason": command.reason, "running": len(job.running)},
    )  # fmt: skip


def resume_jobs(state: ClusterState, command: ResumeJobs) -> Steps[Applied | CommandRejected]:
    """Lets those that are suspended go on."""
    return _control(state, "resume", command, Job.resume, "job.resumed")


def set_jobs(state: ClusterState, command: SetJobs) -> Steps[Applied | CommandRejected] | CommandRejected:
    """Changes priority, name or tags of jobs that live."""
    given = {"priority": command.priority, "name": command.name, "tags": command.tags}
    changes = {field: value for field, value in given.items() if value is not None}
    if not changes:
        return bad_field("set", "nothing", "at least one of priority, name, tags")
    wrong = (
        (
            range_problem("priority", command.priority, -MAX_PRIORITY, MAX_PRIORITY)
            if command.priority is not None
            else None
        )
        or (text_problem("name", command.name) if command.name is not None else None)
        or (tags_problem(command.tags) if command.tags is not None else None)
    )
    if wrong:
        return wrong

    def change(job: Job) -> bool:
        state.ready.withdraw(job)  # its place there depends on what changes; it is put back when the job is settled
        _count_live(state, job, -1)  # under its old tags
        job.change_spec(changes)
        _count_live(state, job, 1)
        return True

    detail = {field: value if isinstance(value, int | str) else ", ".join(value) for field, value in changes.items()}
    return _control(state, "set", command, change, "job.set", lambda _: detail)


def _count_live(state: ClusterState, job: Job, sign: int) -> None:
    """Counts what a job has on hosts under its limits and quotas, or takes it away there."""
    if job.counted:
        state.limits.count(job, sign * job.counted)
        for request, tasks in job.on_hosts():
            state.quotas.count(job, request, sign * tasks)


def _control(
    state: ClusterState,
    kind: str,
    command: HoldJobs | ReleaseJobs | SuspendJobs | ResumeJobs | SetJobs,
    change: Callable[[Job], bool],
    event: str,
    detail: Callable[[Job], Detail] = lambda _: {},
) -> Steps[Applied | CommandRejected]:
    """Does `change` to each job of the command that lives, all or none, and answers those for which it said True."""
    if known := state.dedup.find(kind, command.request):
        return Applied(known.value, state.version)
    if wrong := _jobs_problem(state, command.jobs, command.by):
        return wrong
    changed = []
    for job_id in dict.fromkeys(command.jobs):
        job = state.jobs[job_id]
        if not job.is_final and not job.cancelled and change(job):
            changed.append(job_id)
            state.events.add(event, command.at, job=job_id, detail={"by": command.by, **detail(job)})
            state.settle(job, command.at)
            yield
    answer = tuple(changed)
    state.dedup.keep(kind, command.request, answer, command.at)
    return Applied(answer, state.version)


def retry_jobs(
    state: ClusterState, command: RetryJobs, also: Callable[[list[int]], Steps[list[int]]] | None = None
) -> Steps[Applied | CommandRejected]:
    """Queues what failed, timed out or was lost again; of all jobs that are named, or none.

    `also` gets the jobs that were retried, and returns others that it has changed.
    """
    if known := state.dedup.find("retry", command.request):
        return Applied(known.value, state.version)
    if wrong := _jobs_problem(state, command.jobs, command.by):
        return wrong
    cancelled = next((job for job in command.jobs if state.jobs[job].cancelled), None)
    if cancelled is not None:
        return CommandRejected(
            "job_cancelled", f"job {cancelled} was cancelled: nothing of it runs again; submit it anew"
        )
    changed = []
    for job_id in dict.fromkeys(command.jobs):
        job = state.jobs[job_id]
        tasks = yield from job.reopen(failed_members(job) if job.request.gang else job.positions_of(*FAILURES))
        if tasks:
            changed.append(job_id)
            state.events.add("job.retried", command.at, job=job_id, detail={"by": command.by, "tasks": tasks})
            state.settle(job, command.at)
        yield
    if also is not None:
        changed += yield from also(changed)
    answer = tuple(dict.fromkeys(changed))
    state.dedup.keep("retry", command.request, answer, command.at)
    return Applied(answer, state.version)


def _jobs_problem(state: ClusterState, jobs: tuple[int, ...], by: str) -> CommandRejected | None:
    """Refuses a list of jobs one of which is unknown, and a `by` that is too long."""
    unknown = next((job for job in jobs if job not in state.jobs), None)
    if unknown is not None:
        return CommandRejected("unknown_job", f"there is no job {unknown}")
    return None if len(by) <= 200 else bad_field("by", by, "at most 200 characters")
