"""/v1/jobs/{job}/map, timeline, usage and failures: all tasks of a job at a glance."""

from __future__ import annotations

import asyncio

from aiohttp import web

from depalma.common.event_loop import in_slices
from depalma.master.api.context import Api, now
from depalma.master.api.request_parsing import query_integer
from depalma.master.api.route import READ_QUERY, Mode, Permission, Route
from depalma.master.api.routes.tasks import find_task
from depalma.master.api.views.caches import CACHES, JobCache
from depalma.master.api.views.parameters import LAST_MOMENT, number_of, with_job
from depalma.master.leader.task_failures import FailureReader
from depalma.master.state.jobs import Job
from depalma.master.state.queries.job_statistics import task_map
from depalma.model import MAX_TASKS
from depalma.model.api.call_text import call_text, shortened
from depalma.model.api.job_views import FailedTask, FailureGroup, Failures, JobUsage, TaskArgument, TaskMap, Timeline
from depalma.model.submission.task_parameters import named_argument
from depalma.upgrades.commands import with_columns_in

#: Failures that one request puts into groups: a tenth of a second for calls, more for commands.
FAILURES_AT_ONCE = 5_000
_GROUPS = 20
_ARGUMENT_CHARACTERS = 200
_ARGUMENT_BYTES = 256 * 1024


@with_job
async def states(api: Api, request: web.Request, job: Job) -> web.StreamResponse:
    """Divides a job's tasks into cells of consecutive indices, and counts the states in each, for the task map."""
    first, count = query_integer(request, "first", 0), query_integer(request, "count", MAX_TASKS, least=1)
    cells = query_integer(request, "cells", 1_000, least=1, most=10_000)
    return api.reply(request, await in_slices(task_map(job, first, count, cells)))


@with_job
async def timeline(api: Api, request: web.Request, job: Job) -> web.StreamResponse:
    """Shows how many tasks of a job waited, ran and ended over time."""
    since, until = number_of(request.query, "since", 0.0), number_of(request.query, "until", LAST_MOMENT)
    bins = query_integer(request, "bins", 300, least=2, most=4_000)
    cache = await request.app[CACHES].of_job(job)
    return api.reply(request, await in_slices(cache.figures.timeline(since, until, bins, now())))


@with_job
async def usage(api: Api, request: web.Request, job: Job) -> web.StreamResponse:
    """Shows what the finished tasks of a job have used."""
    return api.reply(request, (await request.app[CACHES].of_job(job)).figures.usage())


@with_job
async def failures(api: Api, request: web.Request, job: Job) -> web.StreamResponse:
    """Shows the 20 largest groups of a job's failed tasks, by their message. Ask again while `pending` is not 0."""
    cache = await request.app[CACHES].of_job(job)
    groups = []
    async with cache.grouping:
        reader = FailureReader(api.services.blobs)
        await _group(reader, job, cache)
        for group in cache.failures.largest(_GROUPS):
            for index, _ in group.examples:
                if index not in cache.arguments:
                    cache.arguments[index] = await argument_text(reader, job, index)
                    await asyncio.sleep(0)
            examples = [_example(job, index, host, cache.arguments[index]) for index, host in group.examples]
            hosts = dict(group.hosts.most_common(5))
            groups.append(
                FailureGroup(group.number, group.message, group.state, group.count, hosts, group.error, examples)
            )
    total = len(cache.figures.failed_tasks)
    other = total - sum(group.count for group in groups)
    return api.reply(request, Failures(total, other, total - cache.failures.count, groups))


def _example(job: Job, index: int, host: str, argument: str) -> FailedTask:
    """Returns a failed task as an example of its group of failures, with its host and its argument."""
    return FailedTask(f"{job.id}.{index}", host, argument, _named(job, argument))


def _named(job: Job, argument: str) -> str:
    return named_argument(with_columns_in(job.spec, argument), argument)


async def _group(reader: FailureReader, job: Job, cache: JobCache) -> None:
    """Sorts up to FAILURES_AT_ONCE further failed tasks into the job's cached groups of similar failures."""
    groups = cache.failures
    for index in cache.figures.failed_tasks[groups.count : groups.count + FAILURES_AT_ONCE]:
        record = job.outcome(index)
        # All that a command says about its failure is in its output.
        if record is not None and record.tail is not None and job.spec.kind == "command" and not record.error_code:
            groups.add(index, record, await reader.stderr(record.tail) or "", await argument_text(reader, job, index))
        else:
            groups.add(index, record)
        if not groups.count % 50:
            await asyncio.sleep(0)


async def argument(api: Api, request: web.Request) -> web.StreamResponse:
    """Shows the argument of a task, shortened."""
    reader = FailureReader(api.services.blobs)
    job, index = find_task(api, request.match_info["task"])
    text = await argument_text(reader, job, index)
    return api.reply(request, TaskArgument(text, _named(job, text)))


async def argument_text(reader: FailureReader, job: Job, index: int) -> str:
    """Returns the argument of a task in a few words."""
    data = await reader.argument(job, index, _ARGUMENT_BYTES) or b""
    text = call_text(data) if job.spec.kind == "function" and data else data.decode(errors="replace")
    return shortened(text, _ARGUMENT_CHARACTERS)


ROUTES = (
    Route("GET", "/v1/jobs/{job}/map", Permission.VIEW, states, Mode.READ, "Count the states of a job's tasks in cells",
          query=READ_QUERY | {"first", "count", "cells"}, returns=TaskMap),
    Route("GET", "/v1/jobs/{job}/timeline", Permission.VIEW, timeline, Mode.READ,
          "Show a job's tasks over time, in bins", query=READ_QUERY | {"since", "until", "bins"}, returns=Timeline),
    Route("GET", "/v1/jobs/{job}/usage", Permission.VIEW, usage, Mode.READ, "Show what a job's tasks have used",
          query=READ_QUERY, returns=JobUsage),
    Route("GET", "/v1/jobs/{job}/failures", Permission.OUTPUT, failures, Mode.READ, "Group a job's failures by message",
          query=READ_QUERY, returns=Failures),
    Route("GET", "/v1/tasks/{task}/argument", Permission.OUTPUT, argument, Mode.READ, "Show the argument of a task",
          query=READ_QUERY, returns=TaskArgument),
)  # fmt: skip
