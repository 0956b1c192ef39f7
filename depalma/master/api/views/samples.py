"""/v1/jobs/{job}/samples: the graph of a job, with its samples as rows and its steps as columns."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence

from aiohttp import web

from depalma.common.event_loop import Slices, in_slices
from depalma.master.api.context import Api
from depalma.master.api.problems import Problem
from depalma.master.api.reuse_forecasts import explainer_of
from depalma.master.api.route import Mode, Permission, Route
from depalma.master.api.sample_layout import Grid, Layout, Sample, lay_out
from depalma.master.api.views.caches import CACHES
from depalma.master.api.views.parameters import PAGE_QUERY, page_of, states_in, text_of, with_job
from depalma.master.jobarchive.archive import ArchivePaused
from depalma.master.jobarchive.results import DAMAGE
from depalma.master.leader.job_outputs import names_of
from depalma.master.leader.reuse.contents import UNREADABLE
from depalma.master.leader.reuse.differences import Explainer
from depalma.master.leader.task_failures import FailureReader
from depalma.master.state.jobs import Job
from depalma.master.state.queries.views import task_view
from depalma.master.state.steps import Steps, batches
from depalma.model.api.call_text import shortened
from depalma.model.api.sample_tables import SampleCell, SampleRow, SampleTable, SampleTables
from depalma.model.data.each_file import giver_of
from depalma.model.jobs import GraphStep
from depalma.model.submission.item_names import has_names, name_of
from depalma.model.task_states import OUTCOMES

#: The tables have at most so many steps, and so many tasks in all.
MAX_STEPS = 100
MAX_TASKS = 1_000_000
_REASON_CHARACTERS = 300


@with_job
async def samples(api: Api, request: web.Request, job: Job) -> web.StreamResponse:
    """Shows the graph of a job as tables, with a row for each sample and a column for each step.

    Steps whose tasks have names in common share a table, and `offset` and `limit` hold for each table. `state` keeps
    the rows with a task in one of these states, which may also be `ran` and `reused`. `q` keeps those whose sample
    contains a text. Who may not read a step gets the indices of its tasks instead of their names.
    """
    page, states, text = page_of(request), states_in(request, OUTCOMES), text_of(request.query, "q")
    if job.spec.graph is None:
        raise Problem("unknown_job", f"job {job.id} is in no graph")
    jobs, more = await _steps(api, job.spec.graph)
    layout = await _layout(api, request, jobs)
    cells, tables = _Cells(api, layout), []
    for grid in layout.grids:
        steps = [jobs[step] for step in grid.columns]
        found = await in_slices(_matching(grid, steps, states, text))
        rows = [
            SampleRow(str(grid.samples[row]), [await cells.of(step, grid.position(step.id, row)) for step in steps])
            for row in found[page]
        ]
        names = [step.spec.graph.step if step.spec.graph else step.spec.name for step in steps]
        tables.append(SampleTable(names, list(grid.columns), len(found), rows))
    return api.reply(request, SampleTables(tables, more))


async def _steps(api: Api, graph: GraphStep) -> tuple[dict[int, Job], bool]:
    """Returns the live and archived steps that have a task for each sample, and whether some had to be left out."""
    jobs: dict[int, Job] = {}
    tasks, unpacked, more, slices = 0, 0, False, Slices()
    for job_id in range(graph.first_job, graph.last_job + 1):
        await slices.pause_if_due()
        job = api.state.jobs.get(job_id)
        if job is None and (unpacked := unpacked + 1) <= MAX_STEPS:
            with contextlib.suppress(ArchivePaused):
                job = await api.services.archive.job(job_id)
        if job is None or job.awaits_tasks or not (job.total > 1 or has_names(job.spec)):
            continue
        if len(jobs) < MAX_STEPS and tasks + job.total <= MAX_TASKS:
            jobs[job_id], tasks = job, tasks + job.total
        else:
            more = True
    return jobs, more or unpacked > MAX_STEPS


async def _layout(api: Api, request: web.Request, jobs: dict[int, Job]) -> Layout:
    """Returns the tables for these steps as the caller may see them. They are made once while somebody asks."""
    recent = request.app[CACHES].layouts
    key = tuple((job.id, job.total, job.removed, api.caller.may_read(job)) for job in jobs.values())
    if (layout := recent.values.get(key)) is None:
        try:
            names = {job.id: await _names_of(api, job) for job in jobs.values()}
        except (*UNREADABLE, *DAMAGE, ArchivePaused):  # The next request tries again to read the names.
            return await in_slices(_laid_out(jobs, {}))
        layout = await in_slices(_laid_out(jobs, names))
    recent.use(key, layout)
    return layout


def _laid_out(jobs: dict[int, Job], names: dict[int, list[str]]) -> Steps[Layout]:
    """Arranges the steps by the names of their tasks, or by their indices where `names` has none."""
    steps: dict[int, Sequence[Sample]] = {job.id: names.get(job.id) or _indices(job) for job in jobs.values()}
    origins = {job.id: _origin(job, jobs) for job in jobs.values() if has_names(job.spec) and not names.get(job.id)}
    return lay_out(steps, origins)


def _origin(job: Job, jobs: dict[int, Job]) -> int:
    """Returns the first of the steps from which a follower has its items one by one, and so in the same order."""
    while (giver := giver_of(job.spec)) and giver.each and giver.job in jobs and jobs[giver.job].total == job.total:
        job = jobs[giver.job]
    return job.id


async def _names_of(api: Api, job: Job) -> list[str]:
    """Returns the name of each task; none if the names are unknown or not for the caller."""
    names: list[str] = []
    if has_names(job.spec) and api.caller.may_read(job):
        if job.id in api.state.jobs:
            names = list((await names_of(api.services.blobs, job)).values())
        elif results := (await api.services.archive.results([job.id])).get(job.id):
            slices = Slices()
            for batch in results.tasks():
                names += (name_of(job.spec, task.argument.encode()) for task in batch if task.argument)
                await slices.pause_if_due()
    # The archive cuts long arguments, which may make names equal.
    return names if len(set(names)) == job.total else []


def _indices(job: Job) -> Sequence[int]:
    return job.spec.indices or range(job.first, job.first + job.total)


def _outcome(job: Job, index: int) -> str:
    state = job.state_of(index)
    return state if state != "succeeded" else "reused" if job.origin_of(index) else "ran"


def _matching(grid: Grid, steps: list[Job], states: frozenset[str], text: str) -> Steps[Sequence[int]]:
    """Returns the rows whose sample contains the text, and in which a task has one of the states, if any are given."""
    rows: Sequence[int] = range(len(grid.samples))
    if text:
        rows, every = [], rows
        for batch in batches(every):
            rows += (row for row in batch if text in str(grid.samples[row]))
            yield
    if not states:
        return rows
    states |= {"ran", "reused"} if "succeeded" in states else set()
    found: list[int] = []
    for batch in batches(rows):
        some: set[int] = set()
        for job in steps:
            places = ((row, grid.position(job.id, row)) for row in batch)
            some.update(row for row, at in places if at >= 0 and _outcome(job, job.first + at) in states)
            yield
        found += sorted(some)
    return found


class _Cells:
    """Makes the cells of one response."""

    def __init__(self, api: Api, layout: Layout) -> None:
        self._api = api
        self._causes = layout.causes
        self._failures = FailureReader(api.services.blobs)
        self._explainers: dict[int, Explainer] = {}
        self._slices = Slices()

    async def of(self, job: Job, position: int) -> SampleCell | None:
        if position < 0:
            return None
        await self._slices.pause_if_due()
        await self._api.state_at_rest()
        caller, index = self._api.caller, job.first + position
        outcome, task = _outcome(job, index), task_view(self._api.state, job, index, caller.quotes(job))
        if outcome == "ran":
            reason = await self._why_not_reused(job, index)
        elif caller.may_read(job) and (failure := await self._failures.failure(job, index)):
            last = (failure.stderr or "").rpartition("\n")[2].strip()
            reason = failure.cause + (f": {last}" if last not in failure.cause else "")
        elif task.host:  # Its `reason` only says why it was placed there.
            reason = task.cause if caller.may_read(job) else ""
        else:
            reason = task.reason
        return SampleCell(task.id, outcome, shortened(reason, _REASON_CHARACTERS))

    async def _why_not_reused(self, job: Job, index: int) -> str:
        if not (job.spec.reuse and self._api.caller.owns(job)):
            return ""
        if job.spec.no_reuse:
            return "it was computed anew, as --no-reuse asks"
        if job.removed or job.id not in self._api.state.jobs:
            return "its files are gone, so why it was not reused is no longer known"
        if (job.id, index) not in self._causes:
            if job.id not in self._explainers:
                self._explainers[job.id] = await explainer_of(self._api, job)
            try:
                self._causes[job.id, index] = await self._explainers[job.id].cause_of(index)
            except UNREADABLE as error:
                return f"what differs cannot be said now: {error}"
        return self._causes[job.id, index]


ROUTES = (
    Route("GET", "/v1/jobs/{job}/samples", Permission.VIEW, samples, Mode.READ,
          "Show a job's graph by samples and steps", query=PAGE_QUERY | {"state", "q"}, returns=SampleTables),
)  # fmt: skip
