"""/v1/tasks/{id}/call: all that a worker gets of a function's task, so that its user can run it elsewhere."""

from __future__ import annotations

from aiohttp import web

from depalma import items
from depalma.master.api.context import Api
from depalma.master.api.permissions import check_job
from depalma.master.api.problems import Problem
from depalma.master.api.route import READ_QUERY, Mode, Permission, Route
from depalma.master.api.routes.archived_jobs import or_archived
from depalma.master.api.routes.tasks import find_task
from depalma.master.state.handlers.lost_results import is_on_host_only
from depalma.master.state.jobs import Job
from depalma.master.state.queue.sources import cause_of
from depalma.model import JobSpec
from depalma.model.api.job_views import SourceResult, StoredCall
from depalma.model.data.attachments import NOTHING, attached_to
from depalma.model.software.images import ANY_PYTHON
from depalma.model.submission.sources import Source


async def call(api: Api, request: web.Request) -> web.StreamResponse:
    """Returns the function, the arguments and the attachments of a task, and the results that it takes.

    These are pickles, so load them only if you trust the job's user.
    """
    job, index = find_task(api, request.match_info["task"])
    spec, blobs, task = job.spec, api.services.blobs, f"{job.id}.{index}"
    if spec.kind != "function":
        raise Problem("no_result", f"task {task} runs a command, and no function; `depalmactl show {task}` has it")
    if job.removed:
        raise Problem("result_gone", f"the call of task {task} was removed with its job")
    sources = [_result(api, task, one) for one in (job.sources.of_task(index - job.first) if job.sources else ())]
    shared, own, argument = NOTHING, NOTHING, b""
    if spec.function_pickle is not None:
        shared = attached_to(await blobs.attachments(spec.function_pickle, spec.attachments), 0)
    packed, place = job.argument_of(index)
    if packed is not None:
        own = attached_to(await blobs.attachments(packed), place)
        argument = await blobs.item(packed.digest, place) if packed.digest else items.read(packed.inline, place)
    code, data = tuple(dict.fromkeys(own.code + shared.code)), own.data + shared.data
    stored = StoredCall(_python(spec), spec.function, spec.function_pickle, argument, code, data, sources)
    return api.reply(request, stored)


def _python(spec: JobSpec) -> str:
    """Returns the minor version of Python that a job's calls need; empty for any. An image or a project holds it."""
    python = spec.python or (spec.image and spec.image.python) or (spec.project and spec.project.python) or ""
    return "" if python == ANY_PYTHON else ".".join(python.rstrip("t").split(".")[:2])


def _result(api: Api, task: str, source: Source) -> SourceResult:
    """Returns a result that is an argument of a task. Errors: Problem, which says why there is none."""
    needs = f"task {task} takes the result of task {source.job}.{source.task}"
    job = api.state.jobs.get(source.job)
    if job is None or job.removed:
        raise Problem("result_gone", f"{needs}, which is no longer kept")
    check_job(api.caller, Permission.OUTPUT, job)
    done = job.outcome(source.task)
    if done is None:
        raise Problem("not_finished", f"{needs}, which has not ended yet")
    if done.state != "succeeded" or done.result is None:
        first = cause_of(done) or source
        place = first.task - api.state.jobs.get(first.job, job).first
        advice = f"to debug the call that did not succeed: client.job({first.job})[{place}].run_here()"
        raise Problem("no_result", f"{needs}, which has none; {advice}")
    return SourceResult(source.key, job.id, source.task, done.result, is_on_host_only(job, done))


async def no_call(api: Api, request: web.Request, job: Job) -> web.StreamResponse:
    """Reports that the call was deleted with its job."""
    raise Problem("result_gone", f"the calls of job {job.id} are no longer kept: it is in the archive only")


ROUTES = (
    Route("GET", "/v1/tasks/{task}/call", Permission.ENTER, or_archived(call, no_call), Mode.READ,
          "Read the pickled call of a task", query=READ_QUERY, returns=StoredCall),
)  # fmt: skip
