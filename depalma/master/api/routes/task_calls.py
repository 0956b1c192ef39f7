"""/v1/tasks/{id}/call: all that a worker gets of a function's task, so that its user can run it elsewhere."""

from __future__ import annotations

import msgspec
from aiohttp import web

from depalma import items
from depalma.master.api.context import Api
from depalma.master.api.permissions import check_job, may_copy, refusal
from depalma.master.api.problems import Problem
from depalma.master.api.route import READ_QUERY, Mode, Permission, Route
from depalma.master.api.routes.archived_jobs import or_archived
from depalma.master.api.routes.tasks import find_task
from depalma.master.state.jobs import Job
from depalma.master.state.queue.sources import cause_of
from depalma.model import JobSpec
from depalma.model.api.job_views import SourceResult, StoredCall
from depalma.model.attempts.in_task import JOB_PROJECT
from depalma.model.attempts.lost_variables import lost_variables_problem
from depalma.model.attempts.pilots import without_calls
from depalma.model.attempts.set_variables import users_variables
from depalma.model.data.attachments import NOTHING, attached_to
from depalma.model.data.path_claims import replaced_paths, start_of
from depalma.model.software.images import ANY_PYTHON
from depalma.model.submission.reuse import hides_position
from depalma.model.submission.sources import Source


async def call(api: Api, request: web.Request) -> web.StreamResponse:
    """Returns the function, the arguments, the variables and the files of a task, and the results that it takes.

    These are pickles, so load them only if you trust the job's user.
    """
    job, index = find_task(api, request.match_info["task"])
    spec, blobs, task = job.spec, api.services.blobs, f"{job.id}.{index}"
    if spec.kind != "function":
        raise Problem("no_result", f"task {task} runs a command, and no function; `depalmactl show {task}` has it")
    if spec.pilots_of:
        raise Problem("no_result", without_calls(job.id))
    if users_variables(spec.env) and not may_copy(api.caller, job):
        raise refusal(f"job {job.id} has variables, which may be secret, so only whoever submitted it gets its calls")
    if job.removed:
        raise Problem("result_gone", f"the call of task {task} was removed with its job")
    if problem := lost_variables_problem(spec.env):
        raise Problem("result_gone", problem)
    sources = [_result(api, task, one) for one in (job.sources.of_task(index - job.first) if job.sources else ())]
    shared, own, argument = NOTHING, NOTHING, b""
    if spec.function_pickle is not None:
        shared = attached_to(await blobs.attachments(spec.function_pickle, spec.attachments), 0)
    packed, place = job.argument_of(index)
    if packed is not None:
        own = attached_to(await blobs.attachments(packed), place)
        argument = await blobs.item(packed.digest, place) if packed.digest else items.read(packed.inline, place)
    code, data = tuple(dict.fromkeys(own.code + shared.code)), own.data + shared.data
    cwd = spec.cwd if spec.image is None or spec.host_cwd else ""  # Any other may be a directory of the image.
    inode = spec.submit_directory.inode if cwd and spec.submit_directory else 0
    stored = StoredCall(
        _python(spec), spec.function, spec.function_pickle, argument, code, data, sources, _variables(job, index),
        cwd, inode, spec.inputs, spec.project.source if spec.project else None, start_of(spec), replaced_paths(spec),
    )  # fmt: skip
    return api.reply(request, stored)


def _variables(job: Job, index: int) -> dict[str, str | None]:
    """Returns the variables of a task that mean the same on any machine."""
    spec, done = job.spec, job.outcome(index)
    return {
        **dict.fromkeys(spec.unset_env),
        **users_variables(spec.env),
        "DEPALMA_JOB_ID": str(job.id),
        "DEPALMA_TASK_INDEX": None if hides_position(spec) else str(index),
        "DEPALMA_ATTEMPT": str(max(done.attempt, 1) if done else 1),
        "DEPALMA_CPUS": f"{spec.cpus:g}",
        JOB_PROJECT: msgspec.json.encode(spec.project).decode() if spec.project else None,  # It places the modules.
    }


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
    return SourceResult(source.key, job.id, source.task, done.result)


async def no_call(api: Api, request: web.Request, job: Job) -> web.StreamResponse:
    """Reports that the call was deleted with its job."""
    raise Problem("result_gone", f"the calls of job {job.id} are no longer kept: it is in the archive only")


ROUTES = (
    Route("GET", "/v1/tasks/{task}/call", Permission.ENTER, or_archived(call, no_call), Mode.READ,
          "Read the pickled call of a task", query=READ_QUERY, returns=StoredCall),
)  # fmt: skip
