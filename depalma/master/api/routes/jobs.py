"""/v1/jobs: submit jobs, show them, and wait for them."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

import msgspec
from aiohttp import web
from msgspec.structs import replace

from depalma.common.event_loop import in_slices
from depalma.master.api.context import Api, now
from depalma.master.api.followers import count_of_follower
from depalma.master.api.job_actions import with_actions
from depalma.master.api.job_pinning import with_pinned_image, with_settled_directories
from depalma.master.api.job_previews import subject
from depalma.master.api.permissions import check_job, permitted_spec
from depalma.master.api.previews import PREVIEW_QUERY, ask_first, digest_of, execute_as_shown, refuse_if
from depalma.master.api.problems import Problem, bad_field, shown
from depalma.master.api.request_parsing import BodyDecoder, idempotency_key, integer, query_choice, query_wait_s
from depalma.master.api.reuse_forecasts import forecasts
from depalma.master.api.route import READ_QUERY, Mode, Permission, Route
from depalma.master.api.routes.archived_jobs import ForgottenJob, archived_view, or_archived
from depalma.master.api.routes.storage import hosted_blobs_of
from depalma.master.api.schemas import (
    Empty,
    JobCreated,
    TasksAdded,
    TasksToAdd,
    WorkersEnded,
    WorkersToEnd,
)
from depalma.master.api.submission import check_spec, prepare_command, prepare_items, prepare_spec
from depalma.master.api.submission_previews import first_line, submission_preview
from depalma.master.api.views.function_jobs import function_jobs
from depalma.master.api.views.job_details import with_details
from depalma.master.api.views.lifetimes import find_lifetimes
from depalma.master.leader.dry_run import trial_in_steps
from depalma.master.leader.shared_directories import choose_directory
from depalma.master.leader.task_failures import with_failures
from depalma.master.state.commands import AddTasks, CloseJob, SubmitJob
from depalma.master.state.handlers.readers import readers_problem
from depalma.master.state.handlers.submissions import addition_problem
from depalma.master.state.jobs import Job
from depalma.master.state.queries.never_starts import never_warnings
from depalma.master.state.queries.views import job_view
from depalma.master.state.queue.dependencies import jobs_after_problem
from depalma.master.state.queue.sources import sources_problem
from depalma.master.state.steps import at_once
from depalma.model import JobSpec, JobView
from depalma.model.api.cluster_views import TrialView
from depalma.model.api.previews import Preview
from depalma.model.api.quotes import Quotes
from depalma.model.attempts.pilots import CallCounts
from depalma.model.data.each_file import lacks_tasks
from depalma.model.data.submit_directory import DirectoryChoice, statement_of
from depalma.model.jobs import may_get_gpus
from depalma.model.output.advice import advice_for
from depalma.model.protocols.results import SESSION_HEADER
from depalma.model.submission.job_names import is_job_name
from depalma.model.submission.reuse import ReuseForecast
from depalma.model.text.amounts import counted
from depalma.upgrades.stored_names import spec_as_stored


class EndedCalls(CallCounts, frozen=True, forbid_unknown_fields=True):
    """How the calls of a program with `durable=False` have ended."""


_SPEC = BodyDecoder(JobSpec)
_ADD = BodyDecoder(TasksToAdd)
_CALLS = BodyDecoder(EndedCalls)
_END_WORKERS = BodyDecoder(WorkersToEnd)


def find_job(api: Api, text: str) -> Job:
    """Returns the job with an id, or the caller's newest for `last` or for a name.

    Errors: Problem unknown_job, bad_field; ForgottenJob.
    """
    jobs = api.state.jobs
    if text == "last":
        if (last := api.access.last_job()) is None:
            raise Problem("unknown_job", f"last: there is no job {'of yours ' if jobs else ''}yet")
        return last
    if is_job_name(text):
        if (named := api.access.job_named(text)) is None:
            raise Problem("unknown_job", f"you have no job named {shown(text)}")
        return named
    job_id = integer(text, "job", least=1)
    job = jobs.get(job_id)
    if job is None:
        raise (
            ForgottenJob(job_id) if job_id < api.state.next_job else Problem("unknown_job", f"there is no job {job_id}")
        )
    return job


async def _id_in_path(api: Api, request: web.Request) -> int:
    """Returns the id of the job in the path, which may be given by its name.

    A numeric id is not looked up: the log command that uses it refuses an unknown job.
    """
    text = request.match_info["job"]
    if not is_job_name(text):
        return integer(text, "job", least=1)
    await api.services.barrier()
    return find_job(api, text).id


async def submit(api: Api, request: web.Request) -> web.StreamResponse:
    """Submits a job. Its `kind` is `command`, with `argv` or `line`, or `function`."""
    spec = await api.parsed(request, _SPEC)
    if request.query_string:
        await ask_first(api, request, partial(_preview, api, request, spec), "submit")
    return await submit_spec(api, request, spec)


async def _preview(api: Api, request: web.Request, spec: JobSpec) -> Preview:
    """Says what a job will run. Like a trial, it looks up no image: a form asks again whenever its user pauses."""
    spec = await prepare_spec(spec, api.services.blobs, is_draft=True)
    line = "" if spec.script and len(spec.argv) == 1 else await first_line(api, spec)  # It would only name the script.
    plan = await planned_job(api, request, spec)
    refuse_if(await in_slices(sources_problem(api.state, plan[0], spec.sources, spec.count)))
    return submission_preview(api, spec, plan, line)


async def submit_spec(
    api: Api, request: web.Request, spec: JobSpec, note: str = "", warning: str = "", *, is_copy: bool = False
) -> web.StreamResponse:
    """Submits a job, and replies with its id, a note and any warnings."""
    job_id, version = await create(api, spec, idempotency_key(request), request.headers.get(SESSION_HEADER, ""))
    headers = {"Location": f"/v1/jobs/{job_id}"}
    never_starts = at_once(never_warnings(api.state, [job_id]))
    warning = "; ".join(filter(None, (*never_starts, warning)))
    created = JobCreated(job_id, warning, note, function_jobs(api, [job_id]) if is_copy else [])
    if (is_copy or spec.submit_directory is not None) and (job := api.state.jobs.get(job_id)):
        lacks = job.spec.submit_directory is not None and job.spec.submit_directory.is_shared is False
        created = replace(created, directory=statement_of(job.spec), lacks_directory=lacks)
    return api.reply(request, created, status=201, version=version, headers=headers)


async def create(api: Api, spec: JobSpec, request_id: str, session: str) -> tuple[int, int]:
    """Submits a job for the caller. Returns its id, and the version of the state that has it.

    With a `session`, the job is added to that client session's result stream.
    """
    spec = await prepare_spec(await with_pinned_image(api, spec), api.services.blobs)
    if spec.submit_directory is not None:
        (spec,) = await with_settled_directories(api, [spec])
    applied = await api.execute(SubmitJob(request_id, spec, now()))
    assert isinstance(applied.value, int)
    if session:
        api.streams.attach(session, applied.value)
    return applied.value, applied.version


async def directory_for(api: Api, request: web.Request) -> web.StreamResponse:
    """Asks the hosts that could run a job whether they share its `submit_directory`. Nothing is submitted.

    If the answer has `is_shared`, add its `hosts` to the `submit_directory`, and submit the job with that path as
    `cwd`. Otherwise leave both out. A command needs no such request: submit it with the `submit_directory` and no
    `cwd`.
    """
    spec = permitted_spec(await api.parsed(request, _SPEC), api.caller, request)
    check_spec(spec)
    if spec.submit_directory is None or not spec.submit_directory.path.startswith("/"):
        raise Problem("bad_field", "submit_directory: an absolute path is needed, with its inode and changed_at")
    spec, queries = spec_as_stored(spec, api.state), api.services.sessions.queries
    assert spec.submit_directory is not None
    user = spec.user if api.caller.proven else ""
    return api.reply(request, await choose_directory(api.state, queries, spec, spec.submit_directory, user))


async def dry_run(api: Api, request: web.Request) -> web.StreamResponse:
    """Predicts where and when a job would start, without submitting it."""
    return await try_spec(api, request, await api.parsed(request, _SPEC))


async def planned_job(api: Api, request: web.Request, spec: JobSpec) -> tuple[JobSpec, ReuseForecast | None]:
    """Checks a spec like a submission. Returns it as it would be stored but without reused tasks, and what is reused.

    Errors: those of the submission.
    """
    spec = await prepare_command(permitted_spec(spec, api.caller, request))
    check_spec(spec)
    if not -1 <= spec.code_index <= api.state.code_index:
        raise bad_field("code_index", spec.code_index, f"-1 (newest) to {api.state.code_index}")
    services = api.services
    (spec,) = await with_settled_directories(api, [spec])
    reuse = None
    if spec.reuse:
        (reuse,) = await forecasts(api, (await prepare_spec(await with_pinned_image(api, spec), services.blobs),))
        spec = replace(spec, reuse=False)
        if reuse.reused and reuse.tasks == spec.count > 1:
            # Only the others need a host, and a forecast of their start asks only how many they are.
            left = max(spec.count - reuse.reused, spec.gang, 1)
            spec = replace(spec, count=left, indices=spec.indices[:left], arguments=None, columns=None, each_file=None)
            spec = replace(spec, by="", is_array=True)
    await services.barrier()
    command = await api.tried(SubmitJob(idempotency_key(request), spec, now()))
    assert isinstance(command, SubmitJob)
    if wrong := jobs_after_problem(api.state, command.spec) or readers_problem(api.state, command.spec.readers):
        raise Problem(wrong.code, wrong.message)
    return command.spec, reuse


async def try_spec(
    api: Api, request: web.Request, spec: JobSpec, notes: Sequence[str] = (), command_line: str = ""
) -> web.StreamResponse:
    """Checks a spec like a submission, and replies with where and when the job would start. Nothing is submitted."""
    services = api.services
    spec, reuse = await planned_job(api, request, spec)
    quotes = Quotes(job=True, code_log=api.caller.reads_all)
    work = trial_in_steps(
        api.state, services.free_capacity(), services.rates.mean_s, spec, now(), quotes, is_personal=api.caller.proven
    )
    trial = await services.compute(work)
    if reuse is not None:
        trial = replace(trial, tasks=reuse.tasks or trial.tasks, reuse=reuse)
    elif lacks_tasks(spec):
        trial = replace(trial, tasks=await count_of_follower(api, spec) or trial.tasks)
    lines = [*trial.lines, *filter(None, notes)]
    if spec.submit_directory is not None and (statement := statement_of(spec)):
        lines.append(f"It {statement}.")
    if spec.image is not None and not spec.image.platforms and may_get_gpus(spec):
        lines.append("The image has not been read, so this forecast does not know which GPU driver it needs.")
    return api.reply(request, replace(trial, lines=tuple(lines), command_line=command_line))


async def show(api: Api, request: web.Request) -> web.StreamResponse:
    """Shows a job. With `until=started` or `until=final`, waits for that first, for up to `wait`."""
    job_id = find_job(api, request.match_info["job"]).id
    until = query_choice(request, "until", ("final", "started"))
    if until:

        def ready() -> bool:
            job = api.state.jobs.get(job_id)
            return job is None or job.is_final or (until == "started" and job.started_at is not None)

        await api.wait_until(ready, (("job", job_id),), query_wait_s(request))
    job, version = find_job(api, str(job_id)), api.state.version
    return api.reply(request, await whole_view(api, request, job, is_awaited=bool(until)), version=version)


async def whole_view(api: Api, request: web.Request, job: Job, *, is_awaited: bool) -> JobView:
    """Returns the view of a live job with its details. One who waits for the job gets fewer of them."""
    view = job_view(api.state, job, api.caller.quotes(job))
    if not is_awaited or job.is_final:  # Clients keep the final view, and do not ask again.
        view = await with_details(api, request, job, view)
    if not is_awaited:
        lifetimes = await find_lifetimes(api, request, job)
        view = replace(view, kept_on_hosts=await hosted_blobs_of(api, job.id), lifetimes=lifetimes)
        (view,) = await with_actions(api, [view])
    (view,) = await with_failures(api.state, api.services.blobs, [view])
    return view if view.failure is None else replace(view, advice=advice_for(msgspec.to_builtins(view)))


async def show_archived(api: Api, request: web.Request, job: Job) -> web.StreamResponse:
    """Shows a job that the state has forgotten."""
    (view,) = await with_actions(api, [archived_view(api, job)])
    return api.reply(request, await with_details(api, request, job, view))


async def add_tasks(api: Api, request: web.Request) -> web.StreamResponse:
    """Adds tasks to an open job. Their `arguments` are packed as by `depalma.items.pack`."""
    job_id = await _id_in_path(api, request)
    added: TasksToAdd = await api.parsed(request, _ADD)
    request_id = idempotency_key(request)

    async def preview() -> Preview:
        arguments = await prepare_items(added.arguments, added.count, api.services.blobs)
        command = AddTasks(request_id, job_id, arguments, added.count, now(), added.sources)
        await api.tried(command)
        job = find_job(api, str(job_id))
        refuse_if(await in_slices(addition_problem(api.state, job, command)))
        will = f"{subject([job])} will get {counted(added.count, 'more task')}."
        return Preview(will=[will], jobs=[job.id], digest=digest_of(job.id))

    if request.query_string:
        await ask_first(api, request, preview, "add_tasks")
    first, version = await add_to(api, job_id, added, request_id)
    return api.reply(request, TasksAdded(first), version=version)


async def add_to(api: Api, job_id: int, added: TasksToAdd, request_id: str) -> tuple[int, int]:
    """Adds tasks to an open job. Returns the index of the first, and the version of the state that has them.

    `Api.execute` checks that the caller owns the job.
    """
    arguments = await prepare_items(added.arguments, added.count, api.services.blobs)
    applied = await api.execute(AddTasks(request_id, job_id, arguments, added.count, now(), added.sources))
    assert isinstance(applied.value, int)
    return applied.value, applied.version


async def close(api: Api, request: web.Request) -> web.StreamResponse:
    """Closes an open job: it gets no more tasks.

    Only a program with `durable=False` sends a body, which says how its calls have ended.
    """
    job_id = await _id_in_path(api, request)
    calls: CallCounts = await api.parsed(request, _CALLS, optional=True)
    command = CloseJob(idempotency_key(request), job_id, now(), calls if calls.is_final else None)

    def preview() -> Preview:
        job = find_job(api, str(job_id))
        if not job.open:
            return Preview(will_not=[f"Job {job.id} is closed already."], digest=digest_of())
        return Preview(will=[f"{subject([job])} will take no more tasks."], jobs=[job.id], digest=digest_of(job.id))

    applied = await execute_as_shown(api, request, command, preview, "close")
    return api.reply(request, Empty(), version=applied.version)


async def end_workers(api: Api, request: web.Request) -> web.StreamResponse:
    """Ends the idle workers of the executor, map or client that this job belongs to, and waits until they have exited.

    Replies with a line for each host on which they may not have exited cleanly.
    """
    wanted: WorkersToEnd = await api.parsed(request, _END_WORKERS)
    await api.services.barrier()
    job = find_job(api, request.match_info["job"])
    check_job(api.caller, Permission.CONTROL, job)
    lines, has_killed = await api.services.sessions.queries.end_workers(job, wanted.hosts, kill_late=wanted.kill_late)
    return api.reply(request, WorkersEnded(lines, has_killed))


ROUTES = (
    Route("POST", "/v1/jobs", Permission.SUBMIT, submit, Mode.WRITE, "Submit a job", PREVIEW_QUERY, body=_SPEC,
          returns=JobCreated, status=201),
    Route("POST", "/v1/trials", Permission.SUBMIT, dry_run, Mode.READ, "Predict where and when a job would start",
          body=_SPEC, returns=TrialView),
    Route("POST", "/v1/directory-choices", Permission.SUBMIT, directory_for, Mode.READ,
          "Ask whether a job can run in its caller's directory", body=_SPEC, returns=DirectoryChoice),
    Route("GET", "/v1/jobs/{job}", Permission.VIEW, or_archived(show, show_archived), Mode.READ,
          "Show a job, or wait for it", query=READ_QUERY | {"until"}, returns=JobView),
    Route("POST", "/v1/jobs/{job}/tasks", Permission.ENTER, add_tasks, Mode.WRITE, "Add tasks to an open job",
          PREVIEW_QUERY, body=_ADD, returns=TasksAdded),
    Route("POST", "/v1/jobs/{job}/close", Permission.CONTROL, close, Mode.WRITE,
          "Close an open job: it gets no more tasks", PREVIEW_QUERY, body=_CALLS, returns=Empty),
    Route("POST", "/v1/jobs/{job}/end-workers", Permission.CONTROL, end_workers, Mode.WRITE,
          "Wait until the workers of an executor or a client have exited", body=_END_WORKERS, returns=WorkersEnded),
)  # fmt: skip
