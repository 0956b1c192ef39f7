"""/v1/origin: how the results of jobs, or a file, were made."""

from __future__ import annotations

import re
from collections import Counter
from contextlib import suppress

from aiohttp import web
from msgspec.structs import replace

from depalma.common.event_loop import Slices
from depalma.common.files.names import escaped
from depalma.master.api.ancestry import Ancestor, Tasks, jobs_behind, look_up, own_files
from depalma.master.api.context import Api
from depalma.master.api.permissions import check_job, not_a_reader_of_archived
from depalma.master.api.problems import bad_field
from depalma.master.api.redaction import shown_to
from depalma.master.api.request_parsing import integer, query_integer
from depalma.master.api.route import READ_QUERY, Mode, Permission, Route
from depalma.master.api.routes.archived_jobs import ForgottenJob
from depalma.master.api.routes.jobs import find_job
from depalma.master.api.routes.tasks import files_names, task_index
from depalma.master.api.views.file_origin import tasks_with_file
from depalma.master.api.views.job_details import input_names
from depalma.master.jobarchive.archive import ArchivePaused
from depalma.master.jobarchive.arguments import ArgumentReader
from depalma.master.state.jobs import Job
from depalma.master.state.queries.views import command_of
from depalma.model.api.origin_views import STANDINGS, OriginRun, OriginStep, ResultOrigin
from depalma.model.api.visibility import Audience
from depalma.model.jobs import MAX_GRAPH, data_versions_of
from depalma.model.submission.task_parameters import parameters_and_name

#: How long one answer waits for arguments that only other masters have.
_PATIENCE_S = 2.0
_MAX_NAMES = 100


async def origin(api: Api, request: web.Request) -> web.StreamResponse:
    """Shows the steps behind `jobs`, which are jobs, tasks and ranges, such as `38-41,42.7`.

    With the `sha256` of a file instead, it shows the tasks that have the file, and the steps behind the first. Repeat
    the request while there are no `matches`. `limit` is the number of steps that are followed.
    """
    if "jobs" in request.query and "sha256" in request.query:
        raise bad_field("sha256", request.query["sha256"], "either this or jobs")
    most = query_integer(request, "limit", MAX_GRAPH, least=1, most=MAX_GRAPH)
    if "sha256" not in request.query:
        answer, results = ResultOrigin(), await results_in(api, request.query.get("jobs", ""))
    else:
        answer = await tasks_with_file(api, request, request.query["sha256"])
        results = {one.job: {one.task} for one in answer.matches[:1]}
    reader, slices, steps = ArgumentReader(api.services.blobs, _PATIENCE_S), Slices(), []
    for one in await jobs_behind(api, results, most):
        steps.append(await _step(api, one, reader))
        await slices.pause_if_due()
    return api.reply(request, replace(answer, steps=tuple(steps)))


async def results_in(api: Api, text: str) -> dict[int, Tasks]:
    """Returns the jobs and tasks of a text like `38-41,42.7`. Errors: Problem.

    A job that is gone or that the caller may not read is refused, unless it is in a range.
    """
    results: dict[int, Tasks] = {}
    for entry in text.split(","):
        if ends := re.fullmatch("([0-9]+)-([0-9]+)", entry):
            first = integer(ends[1], "jobs", least=1, most=api.state.next_job - 1)
            most = min(api.state.next_job, first + MAX_GRAPH - len(results)) - 1
            results |= dict.fromkeys(range(first, integer(ends[2], "jobs", least=first, most=most) + 1))
            continue
        job_text, is_task, _ = entry.partition(".")
        integer(job_text, "jobs", least=1)
        job = await _readable_job(api, job_text)
        tasks = results.get(job.id, set())
        results[job.id] = tasks | {task_index(job, entry)} if is_task and tasks is not None else None
    return results


async def _readable_job(api: Api, text: str) -> Job:
    try:
        job = find_job(api, text)
    except ForgottenJob as forgotten:
        archived = await look_up(api, forgotten.job)
        if archived.standing == "unreadable":
            raise not_a_reader_of_archived(archived.id) from None
        if archived.job is None:
            raise ForgottenJob(archived.id, api.services.archive.why_not(archived.id)) from None
        return archived.job
    check_job(api.caller, Permission.OUTPUT, job)
    return job


async def _step(api: Api, one: Ancestor, reader: ArgumentReader) -> OriginStep:
    """Returns what the caller may know of a job."""
    if (job := one.job) is None:
        return OriginStep(id=one.id, standing=one.standing, lack=STANDINGS[one.standing])
    spec, everything = job.spec, range(job.first, job.first + job.total)
    tasks = everything if one.tasks is None else sorted(filter(job.has, one.tasks))
    names = await files_names(api, job, list(tasks[:_MAX_NAMES])) if len(tasks) < max(2, job.total) else {}
    step = OriginStep(
        id=job.id,
        standing=one.standing,
        lack=STANDINGS.get(one.standing, ""),
        takes=tuple(sorted(one.takes - {job.id})),
        waited_for=tuple(sorted({other.job for other in spec.after} - one.takes)),
        name=spec.name,
        user=spec.user,
        state=job.state(),
        graph=spec.graph,
        command=command_of(spec),
        tasks=job.counts(),
        indices=None if len(tasks) == job.total else tuple(tasks),
        items=tuple(names.values()),
        runs=await _runs(api, job, tasks),
        data=tuple(shown_to(Audience.READERS, one) for one in data_versions_of(spec)),
        each_file=(spec.each_file.pattern or ", ".join(spec.each_file.paths)) if spec.each_file else "",
        inputs=spec.inputs if api.caller.owns(job) else None,
        input_names=await input_names(api, spec.inputs),
        reads=spec.reads,
        cwd=spec.cwd,
        project=spec.project and shown_to(Audience.READERS, spec.project),
        image=spec.image and spec.image.summary(),
        code_index=job.code_index,
        variables=tuple(spec.env) if api.caller.owns(job) else (),
    )
    if len(tasks) != 1:
        return step
    parameters, argument = parameters_and_name(spec, await _argument(api, one, job, tasks[0], reader))
    files = tuple(map(escaped, await own_files(api, job, tasks[0])))
    return replace(step, argument=argument, parameters=parameters, own_files=files)


async def _argument(api: Api, one: Ancestor, job: Job, index: int, reader: ArgumentReader) -> str:
    """Returns a task's argument as a text; empty if it has none, or if that is no longer kept."""
    if one.standing != "archived":
        return await reader.text(job, index) or ""
    with suppress(ArchivePaused):
        for results in (await api.services.archive.results([job.id])).values():
            return next((batch[0].argument or "" for batch in results.tasks(index - job.first) if batch), "")
    return ""


async def _runs(api: Api, job: Job, tasks: range | list[int]) -> tuple[OriginRun, ...]:
    """Groups tasks by the job in which they have really run."""
    counts, examples, slices = Counter({job.id: len(tasks)}), {job.id: next(iter(tasks), 0)}, Slices()
    for index in tasks if job.counts().reused else ():
        job_id, examples[job_id] = job.origin_of(index) or (job.id, index)
        counts[job.id] -= 1
        counts[job_id] += 1
        await slices.pause_if_due()
    runs = []
    for job_id, count in sorted((+counts).items()):
        runner = job if job_id == job.id else (await look_up(api, job_id)).job
        timed = runner and ((count == 1 and runner.outcome(examples[job_id])) or runner)
        runs.append(OriginRun(job_id, count, *((timed.started_at, timed.finished_at) if timed else ())))
    return tuple(runs)


ROUTES = (
    Route("GET", "/v1/origin", Permission.OUTPUT, origin, Mode.READ, "Show how a result was made",
          query=READ_QUERY | {"jobs", "sha256", "limit"}, returns=ResultOrigin),
)  # fmt: skip
