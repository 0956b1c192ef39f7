"""/v1/jobs/{job}/progress and /v1/jobs/{job}/curves: what the tasks of a job have reported, side by side."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

from aiohttp import web
from msgspec.structs import replace

from depalma.common.event_loop import in_slices
from depalma.master.api.context import Api
from depalma.master.api.problems import Problem, bad_field
from depalma.master.api.request_parsing import integer
from depalma.master.api.route import READ_QUERY, Mode, Permission, Route
from depalma.master.api.views.parameters import PAGE_QUERY, page_of, text_of, with_job
from depalma.master.api.views.ranking import ranked_page
from depalma.master.state.jobs import Job
from depalma.master.state.queries.progress import first_reporters
from depalma.master.state.queries.views import task_view
from depalma.model import AttemptRef, TaskView
from depalma.model.output.progress import (
    MAX_ATTEMPTS_IN_FRAME,
    MAX_CURVE_TASKS,
    AttemptCurves,
    JobCurves,
    Point,
    RecordedAttempt,
    Sweep,
    TaskCurves,
    lines_of,
    thinned,
)

#: Clients ask again after a second.
_ANSWER_S = 0.8
#: Most attempts whose curves one request asks the hosts for.
_MAX_ATTEMPTS = 100


@with_job
async def sweep(api: Api, request: web.Request, job: Job) -> web.StreamResponse:
    """Lists the tasks that have reported, or with `all=1` all tasks, sorted by a value such as `sort=-loss`."""
    ranked = await ranked_page(api, request, [job.id], page_of(request))
    return api.reply(request, Sweep(ranked.names, ranked.total, ranked.offset, list(ranked.tasks)))


@with_job
async def curves(api: Api, request: web.Request, job: Job) -> web.StreamResponse:
    """Shows the curves of some tasks: the values that they reported, and their CPU and memory, over time.

    The curves come from the tasks' hosts, or else from the archive.

    `tasks=0,3` names up to 20 tasks. Without `name`, the answer has the curves of the first 16 names.
    """
    name = text_of(request.query, "name", is_name=False)
    views = [_with_own_attempts(api, job, index) for index in await _wanted_tasks(api, request, job)]
    by_host: dict[str, list[AttemptRef]] = {}
    for view in views:
        started = [attempt for attempt in view.attempts if attempt.state != "returned"]
        for attempt in started[-(_MAX_ATTEMPTS // len(views)) :]:
            by_host.setdefault(attempt.host, []).append((view.job, view.index, attempt.number))
    found = await _recorded(api, by_host, name)
    tasks = []
    for view in views:
        recorded = [
            RecordedAttempt(attempt.number, attempt.started_at, found[ref])
            for attempt in view.attempts
            if (ref := (view.job, view.index, attempt.number)) in found
        ]
        lines = await in_slices(lines_of(recorded))
        if name:
            lines = [replace(line, curves={name: line.curves.get(name, [])}) for line in lines]
        tasks.append(replace(_joined(view, [attempt.series for attempt in recorded], name), lines=lines))
        await asyncio.sleep(0)
    missing = sorted(host for host, refs in by_host.items() if any(ref not in found for ref in refs))
    return api.reply(request, JobCurves(tasks, missing))


def _with_own_attempts(api: Api, job: Job, index: int) -> TaskView:
    """Returns a task's view. A reused task keeps its id, and has all else from the task that has really run."""
    if (origin := job.origin_of(index)) and (earlier := api.state.jobs.get(origin[0])):
        return replace(task_view(api.state, earlier, origin[1]), id=f"{job.id}.{index}")
    return task_view(api.state, job, index)


async def _recorded(api: Api, by_host: dict[str, list[AttemptRef]], name: str) -> dict[AttemptRef, AttemptCurves]:
    """Returns the curves of attempts from their hosts, which have more points, or else from the archive."""
    found = await _ask_hosts(api, {host: refs for host, refs in by_host.items() if host in api.state.hosts}, name)
    gone = [ref for refs in by_host.values() for ref in refs if found.get(ref) in (None, AttemptCurves())]
    return found | await api.services.archive.curves.of(gone)


async def _ask_hosts(api: Api, by_host: dict[str, list[AttemptRef]], name: str) -> dict[AttemptRef, AttemptCurves]:
    """Returns the curves of the attempts whose hosts answer in time."""
    questions = [
        (host, tuple(refs[start : start + MAX_ATTEMPTS_IN_FRAME]))
        for host, refs in by_host.items()
        for start in range(0, len(refs), MAX_ATTEMPTS_IN_FRAME)
    ]
    ask = api.services.sessions.queries.curves
    answers = await asyncio.gather(*(ask(host, refs, _ANSWER_S, name) for host, refs in questions))
    found: dict[AttemptRef, AttemptCurves] = {}
    for (_, refs), answer in zip(questions, answers, strict=True):
        found.update(zip(refs, answer, strict=False))
    return found


async def _wanted_tasks(api: Api, request: web.Request, job: Job) -> list[int]:
    """Returns the indices of the tasks whose curves are asked for in `?tasks=`.

    The default is the first tasks that have reported values or are running, or else the first that have finished.
    """
    if "tasks" not in request.query:
        reporters = await in_slices(first_reporters(api.state, job, MAX_CURVE_TASKS))
        return sorted({*reporters, *job.running})[:MAX_CURVE_TASKS] or list(job.finished_order[:MAX_CURVE_TASKS])
    texts = request.query["tasks"].split(",")
    if len(texts) > MAX_CURVE_TASKS:
        raise bad_field("tasks", f"{len(texts)} indices", f"up to {MAX_CURVE_TASKS}")
    indices = list(dict.fromkeys(integer(text, "tasks") for text in texts))
    for index in indices:
        if not job.has(index):
            raise Problem("unknown_task", job.no_such_task(index))
    return indices


def _joined(view: TaskView, attempts: list[AttemptCurves], only_name: str) -> TaskCurves:
    """Puts the curves of a task's attempts one after the other, on the time since its first start."""
    starts = [attempt.started_at for attempt in view.attempts if attempt.started_at is not None]

    def join(parts: Iterable[list[Point]]) -> list[Point]:
        """Joins and thins the attempts' points of one curve, with times in seconds since the task's first start."""
        points = thinned([point for part in parts for point in part])
        start = starts[0] if starts else min(points, default=(0.0, 0.0))[0]
        return [(round(max(0.0, at - start), 4), value) for at, value in points]

    names = dict.fromkeys(name for attempt in attempts for name in attempt.curves if only_name in ("", name))
    return TaskCurves(
        task=view.id,
        curves={name: join(attempt.curves.get(name, []) for attempt in attempts) for name in names},
        cpus=join(attempt.cpus for attempt in attempts),
        memory_bytes=join(attempt.memory_bytes for attempt in attempts),
    )


ROUTES = (
    Route("GET", "/v1/jobs/{job}/progress", Permission.OUTPUT, sweep, Mode.READ,
          "List the last values that a job's tasks have reported", query=PAGE_QUERY | {"sort", "all", "ends", "state"},
          returns=Sweep),
    Route("GET", "/v1/jobs/{job}/curves", Permission.OUTPUT, curves, Mode.READ,
          "Show what tasks have reported and used over time", query=READ_QUERY | {"tasks", "name"}, returns=JobCurves),
)  # fmt: skip
