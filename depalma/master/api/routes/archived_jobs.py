"""Jobs that the state has forgotten: the API shows them from the archive, and the leader has them archived."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import wraps

from aiohttp import web
from msgspec.structs import replace

from depalma.master.api.caller import SERVED
from depalma.master.api.context import Api
from depalma.master.api.permissions import check_job
from depalma.master.api.problems import Problem
from depalma.master.api.request_parsing import BodyDecoder
from depalma.master.api.route import Handler, Mode, Permission, Route
from depalma.master.jobarchive.archive import ArchivePaused, ArchiveStatus
from depalma.master.jobarchive.peers import KEEP_PATH, KeepAnswer, KeepRequest
from depalma.master.state.jobs import Job
from depalma.master.state.printable_text import moment
from depalma.master.state.queries.views import job_view
from depalma.master.state.snapshot.new_cluster import was_submitted
from depalma.model import JobView

_KEEP = BodyDecoder(KeepRequest)


class ForgottenJob(Problem):
    """The job existed, but the state has forgotten it."""

    def __init__(self, job: int, why: str = "it finished") -> None:
        super().__init__("job_gone", f"job {job} is no longer kept: {why}", job=job)


def as_forgotten(api: Api, problem: Problem) -> Problem:
    """Makes a problem about a missing job say whether it is forgotten, or lost by a restore. Others are unchanged.

    The state refuses a log command for such a job just as for a job that never existed.
    """
    job, restore = problem.job, api.state.restore
    if problem.code not in ("unknown_job", "job_gone") or not 0 < job < api.state.next_job:
        return problem
    if not was_submitted(api.state, job):
        why = "the cluster was restored to an earlier state; if the job was submitted after that, submit it again"
        return Problem("unknown_job", f"there is no job {job}: {why}")
    if restore is not None and not restore.skipped and job < restore.first_job:  # a restore of release 0.6
        return ForgottenJob(job, "it has ended, or was lost when the cluster was restored, if it ever existed")
    return problem if problem.code == "job_gone" else ForgottenJob(job, "it finished and can no longer be changed")


def or_archived(live: Handler, archived: Callable[[Api, web.Request, Job], Awaitable[web.StreamResponse]]) -> Handler:
    """Returns a handler that calls `archived` with the archive's copy if `live` finds that the job is forgotten."""

    @wraps(live)
    async def handler(api: Api, request: web.Request) -> web.StreamResponse:
        try:
            return await live(api, request)
        except ForgottenJob as forgotten:
            job = await find_archived(api, forgotten.job)
        served = SERVED.get()
        served.archived = job
        # The middleware could not check the job's owner, because the state does not have the job.
        if served.permission is not Permission.VIEW:
            check_job(api.caller, served.permission, job)
        return await archived(api, request, job)

    return handler


async def find_archived(api: Api, job_id: int) -> Job:
    """Returns a forgotten job from the archive. Errors: ForgottenJob, which says why it is not there."""
    archive = api.services.archive
    try:
        job = await archive.job(job_id)
    except ArchivePaused as error:
        raise ForgottenJob(job_id, f"it finished, and {error}") from None
    if job is None:
        raise ForgottenJob(job_id, archive.why_not(job_id))
    return job


def archived_view(api: Api, job: Job) -> JobView:
    """Returns the job as it was when it ended."""
    return replace(job_view(api.state, job, api.caller.quotes(job)), archived=True)


def result_gone(api: Api, what: str, job: Job) -> Problem:
    """Returns the problem for a result that was deleted with its job."""
    return Problem("result_gone", f"the result of {what} is no longer kept: {_since(api, job)}")


def output_gone(api: Api, what: str, job: Job) -> Problem:
    """Returns the problem for output that was deleted with its job."""
    return Problem("output_gone", f"the output of {what} is no longer kept: {_since(api, job)}")


def archive_line(api: Api, job: Job) -> str:
    """Returns a line that says what an archived job no longer has."""
    return f"its results and output are no longer kept: {_since(api, job)}"


def _since(api: Api, job: Job) -> str:
    """Returns the reason why a job is only in the archive, with the settings that decide it."""
    settings = api.services.config.settings
    kept = f"history_days {settings.history_days:g}, history_jobs {settings.history_jobs}"
    return f"the job finished at {moment(job.finished_at or 0.0)} and is in the archive only ({kept})"


async def status(api: Api, request: web.Request) -> web.StreamResponse:
    """Returns the status of this master's archive."""
    return api.reply(request, api.services.archive.status())


async def keep(api: Api, request: web.Request) -> web.StreamResponse:
    """Archives the finished jobs that the leader is about to forget, and answers which of them are on disk."""
    wanted: KeepRequest = await api.parsed(request, _KEEP)
    try:
        kept = await api.services.archive.keep(wanted.jobs)
    except ArchivePaused:
        kept = set()
    return api.reply(request, KeepAnswer(tuple(sorted(kept))))


ROUTES = (
    Route("GET", "/v1/archive", Permission.VIEW, status, Mode.LOCAL, "The archive of finished jobs of this master",
          returns=ArchiveStatus),
    Route("POST", KEEP_PATH, Permission.MASTER, keep, Mode.LOCAL, "Archive jobs", body=_KEEP, returns=KeepAnswer),
)  # fmt: skip
