"""/v1/jobs/cancel, hold, release, suspend, resume, retry, set: change submitted jobs."""

from __future__ import annotations

from collections.abc import Sequence

from aiohttp import web
from msgspec import Struct
from msgspec.structs import replace

from depalma.common.event_loop import in_slices
from depalma.master.api.context import Api, now
from depalma.master.api.job_actions import DONE, sort_out
from depalma.master.api.job_previews import preview_of, refusals
from depalma.master.api.permissions import refusal
from depalma.master.api.previews import PREVIEW_QUERY, ask_first, refuse_if
from depalma.master.api.problems import Problem, bad_field, shown
from depalma.master.api.request_parsing import BodyDecoder, idempotency_key
from depalma.master.api.route import Mode, Permission, Route
from depalma.master.api.schemas import FunctionJob
from depalma.master.api.views.function_jobs import function_jobs
from depalma.master.state.commands import (
    Applied,
    CancelJobs,
    HoldJobs,
    ReleaseJobs,
    ResumeJobs,
    RetryJobs,
    SetJobs,
    SuspendJobs,
)
from depalma.master.state.commands.base import no_such_job
from depalma.master.state.handlers.job_changes import was_cancelled
from depalma.master.state.handlers.job_control import is_set_by, lives, retry_problem, set_problem, set_problem_of
from depalma.master.state.queries.dependent_jobs import failed_before, tasks_still_doomed
from depalma.master.state.queries.never_starts import never_warnings
from depalma.master.state.snapshot.new_cluster import was_submitted
from depalma.master.state.steps import listed
from depalma.model import JobSpec
from depalma.model.api.previews import Preview
from depalma.model.submission.job_changes import JobChanges
from depalma.model.text.amounts import counted
from depalma.upgrades.stored_names import spec_as_stored

#: Jobs of one request.
MAX_JOBS = 10_000
#: A retry right after a cancellation waits this long for the tasks to end. Clients ask again after a second.
_STOPPING_S = 0.8


class JobsToControl(Struct, frozen=True, forbid_unknown_fields=True):
    jobs: tuple[int, ...]
    by: str = ""


class JobsToSuspend(Struct, frozen=True, forbid_unknown_fields=True):
    jobs: tuple[int, ...]
    by: str = ""
    reason: str = ""


class JobsToSet(Struct, frozen=True, forbid_unknown_fields=True):
    """Fields that are not given stay as they are."""

    jobs: tuple[int, ...]
    by: str = ""
    priority: int | None = None
    name: str | None = None
    tags: tuple[str, ...] | None = None
    changes: JobChanges | None = None


class JobsToRetry(Struct, frozen=True, forbid_unknown_fields=True):
    jobs: tuple[int, ...]
    by: str = ""
    changes: JobChanges | None = None
    cancelled: bool = False  #: cancelled jobs run again too, instead of being refused


class JobsChanged(Struct, frozen=True, omit_defaults=True):
    changed: list[int]
    warnings: list[str] = []  #: about the first jobs that cannot start as they are now
    function_jobs: list[FunctionJob] = []  #: of a retry: those among the changed jobs that call a function
    not_done: list[str] = []  #: why the other jobs that were named have not changed
    storing: list[int] = []  #: of `keep`: their files are still being stored; ask to keep them again until none is left
    instead: list[int] = []  #: of a retry that went back to earlier failures: the jobs that it took as named


class JobsCancelled(Struct, frozen=True, omit_defaults=True):
    cancelled: list[int]
    not_done: list[str] = []  #: why the other jobs that were named were not cancelled


_Command = CancelJobs | HoldJobs | ReleaseJobs | SuspendJobs | ResumeJobs | RetryJobs | SetJobs
_CONTROL = BodyDecoder(JobsToControl)
_SUSPEND = BodyDecoder(JobsToSuspend)
_RETRY = BodyDecoder(JobsToRetry)
_SET = BodyDecoder(JobsToSet)


async def cancel(api: Api, request: web.Request) -> web.StreamResponse:
    """Cancels all named jobs, or none if one of them is unknown."""
    wanted = checked(await api.parsed(request, _CONTROL))
    return await _done(api, request, "cancel", CancelJobs(idempotency_key(request), wanted.jobs, now(), wanted.by))


async def hold(api: Api, request: web.Request) -> web.StreamResponse:
    """Holds jobs: their queued tasks do not start."""
    wanted = checked(await api.parsed(request, _CONTROL))
    return await _done(api, request, "hold", HoldJobs(idempotency_key(request), wanted.jobs, now(), wanted.by))


async def release(api: Api, request: web.Request) -> web.StreamResponse:
    """Releases held jobs, so that their queued tasks may start again."""
    wanted = checked(await api.parsed(request, _CONTROL))
    return await _done(api, request, "release", ReleaseJobs(idempotency_key(request), wanted.jobs, now(), wanted.by))


async def suspend(api: Api, request: web.Request) -> web.StreamResponse:
    """Suspends jobs: the processes of their tasks stand still until the jobs are resumed."""
    wanted: JobsToSuspend = checked(await api.parsed(request, _SUSPEND))
    command = SuspendJobs(idempotency_key(request), wanted.jobs, now(), wanted.by, wanted.reason)
    return await _done(api, request, "suspend", command)


async def resume(api: Api, request: web.Request) -> web.StreamResponse:
    """Resumes suspended jobs."""
    wanted = checked(await api.parsed(request, _CONTROL))
    return await _done(api, request, "resume", ResumeJobs(idempotency_key(request), wanted.jobs, now(), wanted.by))


async def retry(api: Api, request: web.Request) -> web.StreamResponse:
    """Queues the failed tasks of jobs again, with any changes.

    A job that is still being cancelled is awaited briefly.

    A cancelled job is refused (`job_cancelled`) unless `cancelled` is true. If failures of earlier jobs have cancelled
    it, these are then retried in its place, and it waits for them again.
    """
    wanted: JobsToRetry = checked(await api.parsed(request, _RETRY))
    named = [job for job in map(api.state.jobs.get, wanted.jobs) if job and api.caller.may_control(job)]
    causes, revived = await in_slices(failed_before(api.state, named if wanted.cancelled else [], of_same_user=True))
    if causes:
        wanted = replace(wanted, jobs=tuple(sorted({*causes, *wanted.jobs} - revived)))
    _check_keeping(api, wanted)
    jobs = [api.state.jobs[job] for job in wanted.jobs if job in api.state.jobs]
    cancelled = [job for job in jobs if wanted.cancelled and was_cancelled(job)]
    stopping = [job for job in cancelled if not job.is_final]
    await api.wait_until(
        lambda: all(job.is_final for job in stopping), [("job", job.id) for job in stopping], _STOPPING_S
    )
    changes = _as_stored(api, wanted.changes)
    command = RetryJobs(idempotency_key(request), wanted.jobs, now(), wanted.by, changes, cancelled=bool(cancelled))
    return await _done(api, request, "retry", command, instead=wanted.jobs if causes else ())


async def _running_again(api: Api, asked: Sequence[int], changed: Sequence[int]) -> list[int]:
    """Returns the jobs of a retry without those that their dependencies have cancelled again at once.

    Errors: Problem rejected if one of those was asked for.
    """
    reasons = {job.id: job.cancel_reason for job in map(api.state.jobs.get, changed) if job and job.cancel_reason}
    for job in filter(None, map(api.state.jobs.get, changed)):
        if job.id not in reasons and (why := await in_slices(tasks_still_doomed(api.state, job, set()))):
            reasons[job.id] = why
    running = [job for job in changed if job not in reasons]
    if failed := next((job for job in asked if job in reasons), None):
        advice = f"retry that job, or run this one without it: depalmactl submit --like {failed}"
        others = f" ({counted(len(running), 'other job')} will run again)" if running else ""
        raise Problem("rejected", f"job {failed} cannot run again: it {reasons[failed]}; {advice}{others}")
    return running


async def change(api: Api, request: web.Request) -> web.StreamResponse:
    """Changes unfinished jobs, or whether jobs are kept.

    If the files that tasks have left cannot be stored, the jobs are changed and the answer is `files_not_stored`.
    """
    wanted: JobsToSet = checked(await api.parsed(request, _SET))
    _check_keeping(api, wanted)
    command = SetJobs(
        idempotency_key(request),
        wanted.jobs,
        now(),
        wanted.by,
        wanted.priority,
        wanted.name,
        wanted.tags,
        _as_stored(api, wanted.changes),
    )
    if not (wanted.changes and wanted.changes.keep):
        return await _done(api, request, "set", command)
    await ask_first(api, request, lambda: _preview(api, "set", command), "set")
    kept_files, jobs = api.services.kept_files, list(wanted.jobs)
    only_keeps = wanted == JobsToSet(wanted.jobs, wanted.by, changes=JobChanges(keep=True))
    if only_keeps and all(map(kept_files.is_storing, jobs)):  # The caller waits for an earlier request.
        answer, version = JobsChanged(jobs), api.state.version
    else:
        applied = await api.execute(command)
        answer, version = await _outcome(api, "set", command, applied), applied.version
        for job in jobs:
            kept_files.try_again(job)
    await kept_files.wait(jobs)
    if storing := list(filter(kept_files.is_storing, jobs)):
        answer = replace(answer, storing=storing)
    if failed := [job for job in jobs if job not in storing and kept_files.problem(job)]:
        others = f"; see `show` for the files of {counted(len(failed) - 1, 'other job')}" if failed[1:] else ""
        raise Problem("files_not_stored", f"job {failed[0]} is kept, but {kept_files.problem(failed[0])}{others}")
    return api.reply(request, answer, version=version)


def _check_keeping(api: Api, wanted: JobsToSet | JobsToRetry) -> None:
    """Lets only a job's owner change `keep`, even if the cluster's setting `others` lets users change others' jobs.

    A kept job's files stay for good and use its owner's quota, and ending that may delete them.
    """
    if wanted.changes is None or wanted.changes.keep is None:
        return
    for number in wanted.jobs:
        job = api.state.jobs.get(number)
        if job is None and was_submitted(api.state, number):
            raise Problem("no_longer_kept", f"job {number} cannot be kept any more: its files have been deleted")
        if job is not None and not api.caller.owns(job):
            raise refusal(f"job {number} is not yours, so you may not change whether it is kept")


def _as_stored(api: Api, changes: JobChanges | None) -> JobChanges | None:
    """Returns the changes with labels spelt as in the state. Empty changes become None."""
    if changes is None or not changes.given():
        return None
    if not changes.labels:
        return changes
    return replace(changes, labels=spec_as_stored(JobSpec(kind="command", labels=changes.labels), api.state).labels)


def checked[T: (JobsToControl, JobsToSuspend, JobsToSet, JobsToRetry)](wanted: T) -> T:
    """Returns a request body unchanged, after checking the number of jobs and the length of `by`.

    Errors: Problem bad_field.
    """
    if not wanted.jobs:
        raise Problem("bad_field", "jobs: none given; allowed: one or more job ids")
    if len(wanted.jobs) > MAX_JOBS:
        raise bad_field("jobs", f"{len(wanted.jobs)} ids", f"up to {MAX_JOBS} in one request")
    if len(wanted.by) > 200:
        raise bad_field("by", shown(wanted.by), "up to 200 characters")
    return wanted


async def _done(
    api: Api, request: web.Request, action: str, command: _Command, instead: Sequence[int] = ()
) -> web.StreamResponse:
    """Commits a log command on jobs. Replies with those that changed, why others did not, and any warnings."""
    await ask_first(api, request, lambda: _preview(api, action, command), action)
    applied = await api.execute(command)
    done = await _outcome(api, action, command, applied)
    if action == "cancel":
        return api.reply(request, JobsCancelled(done.changed, done.not_done), version=applied.version)
    return api.reply(request, replace(done, instead=[*instead]), version=applied.version)


async def _outcome(api: Api, action: str, command: _Command, applied: Applied) -> JobsChanged:
    assert isinstance(applied.value, tuple | list)
    changed = await _running_again(api, command.jobs, applied.value) if action == "retry" else [*applied.value]
    left = filter(None, map(api.state.jobs.get, set(command.jobs).difference(changed)))
    not_done = refusals(DONE[action], (await in_slices(sort_out(api, action, left)))[1])
    living = [job.id for job in map(api.state.jobs.get, changed) if job and not job.cancelled]
    warnings = await in_slices(never_warnings(api.state, living)) if action in ("set", "retry") else []
    retried = function_jobs(api, changed) if action == "retry" else []
    return JobsChanged(changed, warnings, retried, not_done)


async def _preview(api: Api, action: str, command: _Command) -> Preview:
    """Returns what a log command on jobs would do. Errors: Problem if it would be refused."""
    api.permitted(command)
    state = api.state
    if unknown := next((no_such_job(job) for job in command.jobs if job not in state.jobs), None):
        raise Problem(unknown.code, unknown.message, job=unknown.job)
    jobs = {job: state.jobs[job] for job in command.jobs}
    going, obstacles = await in_slices(sort_out(api, action, jobs.values()))
    if isinstance(command, RetryJobs):
        for job in jobs.values():
            if wrong := retry_problem(state, job, command):
                raise Problem(wrong.code, wrong.message)
            if command.changes and lives(job) and obstacles.pop(job.id, None):  # It takes the changes all the same.
                going.append(job)
    elif isinstance(command, SetJobs):
        refuse_if(set_problem(command))
        for wrong in await in_slices(listed(set_problem_of(state, command, job) for job in jobs.values())):
            refuse_if(wrong)
        for job in jobs.values():
            if job.id in obstacles and is_set_by(command, job):  # It has ended, and takes these changes all the same.
                del obstacles[job.id]
                going.append(job)
    return await preview_of(api, action, going, obstacles, getattr(command, "changes", None))


ROUTES = (
    Route("POST", "/v1/jobs/cancel", Permission.CONTROL, cancel, Mode.WRITE, "Cancel jobs", PREVIEW_QUERY,
          body=_CONTROL, returns=JobsCancelled),
    Route("POST", "/v1/jobs/hold", Permission.CONTROL, hold, Mode.WRITE, "Hold jobs", PREVIEW_QUERY, body=_CONTROL,
          returns=JobsChanged),
    Route("POST", "/v1/jobs/release", Permission.CONTROL, release, Mode.WRITE, "Release held jobs", PREVIEW_QUERY,
          body=_CONTROL, returns=JobsChanged),
    Route("POST", "/v1/jobs/suspend", Permission.CONTROL, suspend, Mode.WRITE, "Suspend running jobs", PREVIEW_QUERY,
          body=_SUSPEND, returns=JobsChanged),
    Route("POST", "/v1/jobs/resume", Permission.CONTROL, resume, Mode.WRITE, "Resume suspended jobs", PREVIEW_QUERY,
          body=_CONTROL, returns=JobsChanged),
    Route("POST", "/v1/jobs/retry", Permission.CONTROL, retry, Mode.WRITE, "Run failed tasks of jobs again",
          PREVIEW_QUERY, body=_RETRY, returns=JobsChanged),
    Route("POST", "/v1/jobs/set", Permission.CONTROL, change, Mode.WRITE, "Change jobs that wait or run",
          PREVIEW_QUERY, body=_SET, returns=JobsChanged),
)  # fmt: skip
