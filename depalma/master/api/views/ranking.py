"""/v1/ranking: the tasks of any number of live and archived jobs, in the order of a value that they have reported."""

from __future__ import annotations

import asyncio
import re
from bisect import bisect_left
from collections.abc import AsyncIterator, Collection, Iterator, Sequence
from math import inf
from typing import NamedTuple

from aiohttp import web

from depalma.common.event_loop import Slices, in_slices
from depalma.master.api.context import Api
from depalma.master.api.permissions import not_a_reader, not_a_reader_of_archived
from depalma.master.api.problems import Problem, bad_field
from depalma.master.api.request_parsing import query_flag, query_integer
from depalma.master.api.route import Mode, Permission, Route
from depalma.master.api.routes.archived_jobs import ForgottenJob
from depalma.master.api.views.parameters import PAGE_QUERY, states_in, text_of
from depalma.master.jobarchive.archive import ArchivePaused
from depalma.master.jobarchive.arguments import ArgumentReader
from depalma.master.jobarchive.results import DAMAGE, JobResults
from depalma.master.state.jobs import Job
from depalma.master.state.queries.progress import fraction_of, has_stored_values, last_values, task_progress
from depalma.master.state.queries.task_results import TaskResult, task_results
from depalma.master.state.steps import BATCH, Steps, batches
from depalma.model import JobSpec
from depalma.model.jobs import data_parameters
from depalma.model.output.progress import AXES, Progress
from depalma.model.output.ranking import BY_INDEX, MAX_RANKED_ROWS, RankedTask, RankedTasks, caveat_of, standing
from depalma.model.output.reported_values import MAX_NAMES, LastValues, PackedValues, names_in, picked, plain_name
from depalma.model.submission.task_parameters import parameters_and_name
from depalma.model.text.id_lists import MAX_RANGE
from depalma.upgrades.commands import with_columns_in

#: A page of /v1/ranking ends early when its rows have so many values.
_MOST_VALUES = 250_000
_NAMES_IN_ERROR = 30
_MOST_ENDS = 20
#: How long one answer waits for arguments that only other masters have.
_PATIENCE_S = 0.5
_TASKS_IN_STEP = 200


class _Entry(NamedTuple):
    """A task in a ranking. No two are equal in their first three fields, so the others are never compared."""

    standing: tuple[int, float]
    job: int
    task: int
    result: TaskResult
    source: Job | JobResults


class Ranking:
    """Finds one page of tasks in the order of the reported value `sort`, or without that, of their jobs and indices.

    `with_all` includes tasks that have reported nothing. With `one_per_job` only the best task of each job counts, and
    jobs that are gone or that the caller may not read are left out instead of refused. Each row has the value that is
    sorted by among its values, even if that is one like `min:loss`. With `states`, only tasks in these count.

    With a `start`, which is a job and an index, the page has the tasks from there on by job and index, whatever `sort`
    is. Reading then ends when the page is full, so `total` and `names` cover only the tasks that were read.
    """

    def __init__(
        self,
        api: Api,
        sort: str,
        page: slice,
        *,
        with_all: bool = False,
        one_per_job: bool = False,
        start: tuple[int, int] | None = None,
        states: Collection[str] = (),
    ) -> None:
        self.name = sort.removeprefix("-") or BY_INDEX
        self.wanted_names = (self.name, plain_name(self.name))
        self.names: dict[str, None] = {}  #: the names of the values that the tasks have reported
        self.total = 0
        self.notes: list[str] = []
        self._api = api
        self._is_sorted, self._descending = not start and sort not in ("", BY_INDEX), sort.startswith("-")
        self._page, self._start, self._states = page, start, states
        self._with_all, self._one_per_job = with_all, one_per_job
        self._read_in_step = 0
        self._compares_jobs = False
        self._noted_names = ""  #: those of the last task, which most others share
        self._entries: list[_Entry] = []  #: the tasks that may still end up on the page
        self._cutoff: tuple[int, float] | None = None  #: a task with a worse standing cannot reach the page

    async def read(self, jobs: Sequence[int]) -> None:
        """Ranks the tasks of these jobs, in slices. Errors: Problem unknown_job, job_gone, not_authorised."""
        self._compares_jobs = len(jobs) > 1 and not self._one_per_job
        async for sources in _sources(self._api, jobs[bisect_left(jobs, self._start[0]) :] if self._start else jobs):
            await in_slices(self._add_jobs(sources))
            if self._has_read_enough():
                return

    def _has_read_enough(self) -> bool:
        """Returns whether a page with a `start` is full."""
        rows = self.total - self._page.start
        return self._start is not None and (self.total >= self._page.stop or rows * len(self.names) >= _MOST_VALUES)

    def _skipped(self, job: int, first: int) -> int:
        """Returns how many tasks of a job lie before the `start`. `first` is the index of its first task."""
        return max(0, self._start[1] - first) if self._start and self._start[0] == job else 0

    def _add_jobs(self, sources: dict[int, Job | JobResults | None]) -> Steps[None]:
        """Ranks the tasks of a batch of live or archived jobs. None stands for a job that was not found."""
        api, caller = self._api, self._api.caller
        for job, source in sources.items():
            if self._has_read_enough():
                return
            if isinstance(source, Job) and caller.may_read(source):
                if self._with_all and not (self._is_sorted or self._start or self._states):
                    yield from self._add_part_on_page(source)
                elif self._with_all or job in api.state.samples or has_stored_values(source):
                    skipped = self._skipped(job, source.first)
                    results = task_results(source, api.state, slice(skipped, None))
                    yield from self._add_tasks(job, source, source.first + skipped, results)
            elif isinstance(source, JobResults) and caller.is_reader(source.user, source.submitted_by, source.readers):
                try:
                    if self._with_all or source.has_values:
                        skipped = self._skipped(job, source.first_index)
                        yield from self._add_tasks(job, source, source.first_index + skipped, source.tasks(skipped))
                except DAMAGE as error:
                    raise ForgottenJob(job, f"its record on {api.services.master_id} is damaged ({error})") from None
            elif not self._one_per_job:
                raise _why_not(api, job, source)

    def _add_part_on_page(self, job: Job) -> Steps[None]:
        """Adds only those tasks of a job that fall on the page of an unsorted list, and counts the others.

        The first rows of a map with millions of tasks are asked for often, and must not cost a scan of all.
        """
        state, total = self._api.state, self.total + job.total
        part = slice(max(0, self._page.start - self.total), min(job.total, max(0, self._page.stop - self.total)))
        for batch in batches(last_values(state, job)):
            for _, values in batch:
                self._note_names(values)
            yield
        self.total += part.start
        yield from self._add_tasks(job.id, job, job.first + part.start, task_results(job, state, part))
        self.total = total

    def _add_tasks(
        self, job: int, source: Job | JobResults, first: int, results: Iterator[list[TaskResult]]
    ) -> Steps[None]:
        """Enters a job's tasks into the ranking, or with `one_per_job` only its best task. Yields between slices.

        `results` has the tasks in batches, and `first` is the index of the first task.
        """
        name, descending, best = self.name, self._descending, None
        for batch in results:
            for index, result in enumerate(batch, first):
                if not (result.values or self._with_all):
                    continue
                self._note_names(result.values)
                if self._states and result.state not in self._states:
                    continue
                values = picked(result.values, name) if self._is_sorted or self._one_per_job else {}
                place = standing(index, result.state, values, name, descending=descending)
                if not self._one_per_job:
                    self._offer(place, job, index, result, source)
                elif name in values and (best is None or place < best[0]):
                    best = place, job, index, result, source
            if self._has_read_enough():
                return
            first += len(batch)
            self._read_in_step += (len(batch) or _TASKS_IN_STEP) * (1 + len(self.names) // 50)
            if self._read_in_step >= _TASKS_IN_STEP:
                self._read_in_step = 0
                yield
        if best is not None:
            self._offer(*best)

    def _note_names(self, values: LastValues) -> None:
        """Collects the names that tasks have reported: as many as one task may have, and always the one sorted by."""
        if isinstance(values, PackedValues):
            if values.names == self._noted_names:
                return
            self._noted_names = values.names
        for name in names_in(values):
            if len(self.names) < MAX_NAMES + len(AXES) or name in self.wanted_names:
                self.names[name] = None

    def _offer(
        self, place: tuple[int, float], job: int, index: int, result: TaskResult, source: Job | JobResults
    ) -> None:
        """Counts a task in the ranking, and keeps it if it may still end up on the requested page.

        `place` is the task's sort key; a lower one is better.
        """
        entries, page = self._entries, self._page
        self.total += 1
        if not self._is_sorted:
            if page.start < self.total <= page.stop:
                entries.append(_Entry(place, job, index, result, source))
        elif self._cutoff is None or place <= self._cutoff:
            entries.append(_Entry(place, job, index, result, source))
            if len(entries) % BATCH == 0:  # Sorting little by little keeps each step short.
                entries.sort()
                if len(entries) > page.stop:
                    del entries[page.stop :]
                    self._cutoff = entries[-1].standing

    def choices(self) -> str:
        """Returns for an error message what these tasks can be sorted by."""
        names = list(self.names)
        more = f" and {len(names) - _NAMES_IN_ERROR:,} more" if len(names) > _NAMES_IN_ERROR else ""
        listed = f"a reported name ({', '.join(names[:_NAMES_IN_ERROR]) or 'there is none'}{more})"
        return f"{listed}, which may follow min: or max:; with a minus before it for descending order"

    async def rows(self, most_values: float = inf) -> list[RankedTask]:
        """Returns the page, with arguments and parameters. Adds to `notes` if some of those are unknown.

        The rows end once they have `most_values` values.
        """
        reader, slices, rows, unknown = ArgumentReader(self._api.services.blobs, _PATIENCE_S), Slices(), [], []
        cut: list[str] = []
        specs: dict[int, JobSpec] = {}
        for entry in sorted(self._entries)[self._page] if self._is_sorted else self._entries:
            argument = entry.result.argument
            if argument is None and isinstance(entry.source, Job):
                argument = await reader.text(entry.source, entry.task)
            if argument is None:
                unknown.append(f"{entry.job}.{entry.task}")
            elif argument.endswith("…"):
                cut.append(f"{entry.job}.{entry.task}")
            if entry.job not in specs:
                specs[entry.job] = entry.source.spec if isinstance(entry.source, Job) else entry.source.command()
            rows.append(self._row(entry, specs[entry.job], argument))
            if (most_values := most_values - len(rows[-1].progress.values)) <= 0:
                break
            await slices.pause_if_due()
        if unknown:
            self.notes.append(f"some arguments were not kept or cannot be read now, such as that of task {unknown[0]}")
        if cut:
            self.notes.append(f"long arguments are cut, so parameters may be missing, such as those of task {cut[0]}")
        return rows

    def _row(self, entry: _Entry, spec: JobSpec, argument: str | None) -> RankedTask:
        """Returns the row of a ranked task, with the parameters that are parsed from its `argument`."""
        _, job, index, result, source = entry
        ends_at = None
        if (
            isinstance(source, Job)
            and index in source.running
            and (live := task_progress(self._api.state, source, index))
        ):
            ends_at = live.ends_at
        parameters, named = parameters_and_name(with_columns_in(spec, argument or ""), argument or "")
        argument = argument and named
        if argument == "" and result.array_index is not None:
            argument = f"index {result.array_index}"
            parameters = {"array_index": str(result.array_index), **parameters}
        if self._compares_jobs:
            parameters = parameters | (data_parameters(spec) if isinstance(source, Job) else source.data_parameters)
        is_done = result.values and result.state == "succeeded"
        values = dict(result.values) | picked(result.values, self.name)
        return RankedTask(
            task=f"{job}.{index}",
            index=index,
            state=result.state,
            host=result.host,
            argument=argument or "",
            progress=Progress(1.0 if is_done else fraction_of(result.values), ends_at, values),
            attempt=result.attempt,
            started_at=result.started_at,
            finished_at=result.finished_at,
            array_index=result.array_index,
            reused_from=result.reused_from,
            job=job,
            name=spec.name if isinstance(source, Job) else source.name,
            archived=isinstance(source, JobResults),
            parameters=parameters,
            caveat=caveat_of(result.state, values, self.name),
        )


class Ends(Ranking):
    """Finds in one pass, for each of some names, the first task in rising order and the first in falling order.

    A chart of a large sweep draws these tasks, and a ranking for each would read all tasks some thirty times.
    """

    def __init__(self, api: Api, names: Sequence[str], *, with_all: bool, states: Collection[str]) -> None:
        # With a start, all tasks are offered one by one, and none is merely counted.
        super().__init__(api, "", slice(0, 0), with_all=with_all, start=(0, 0), states=states)
        self._end_names = names

    def _has_read_enough(self) -> bool:
        return False

    def _offer(
        self, place: tuple[int, float], job: int, index: int, result: TaskResult, source: Job | JobResults
    ) -> None:
        self.total += 1
        values, entries = dict(result.values), self._entries
        for number, name in enumerate(self._end_names):
            if name != plain_name(name):
                values |= picked(result.values, name)
            tier, value = standing(index, result.state, values, name, descending=False)
            for slot, own in ((2 * number, (tier, value)), (2 * number + 1, (tier, -value))):
                # Tasks come by job and index, so among equals the first stays, as in a ranking.
                if self.total == 1 or own < entries[slot].standing:
                    entries[slot : slot + 1] = [_Entry(own, job, index, result, source)]


async def _sources(api: Api, jobs: Sequence[int]) -> AsyncIterator[dict[int, Job | JobResults | None]]:
    """Yields batches of jobs by id: live ones, the results of archived ones, and None for the others.

    Between two batches, other requests get to use the archive's thread.
    """
    for batch in batches(jobs):
        await api.state_at_rest()
        state = api.state
        found: dict[int, Job | JobResults | None] = {job: state.jobs.get(job) for job in batch}
        forgotten = [job for job in batch if found[job] is None and job < state.next_job]
        try:
            found.update(await api.services.archive.results(forgotten))
        except ArchivePaused as error:
            raise ForgottenJob(forgotten[0], f"it finished, and {error}") from None
        yield found
        await asyncio.sleep(0)


def _why_not(api: Api, job: int, source: Job | JobResults | None) -> Problem:
    """Returns the problem for a job that cannot be ranked: it is another user's, is gone, or never existed."""
    if isinstance(source, Job):
        return not_a_reader(api.caller, f"job {job}", f"set {job}", source.spec.readers)
    if source is not None:
        return not_a_reader_of_archived(job)
    if job < api.state.next_job:
        return ForgottenJob(job, api.services.archive.why_not(job))
    return Problem("unknown_job", f"there is no job {job}")


def _job_ids(text: str) -> list[int]:
    """Returns the ids of `3,7-9` in rising order, each once. Errors: Problem bad_field."""
    ids: list[int] = []
    for entry in text.split(","):
        match = re.fullmatch(r"([1-9][0-9]{0,17})(?:-([0-9]{1,18}))?", entry)
        named = range(int(match[1]), int(match[2] or match[1]) + 1) if match else range(0)
        if not 0 < len(named) <= MAX_RANGE - len(ids):
            raise bad_field("jobs", entry, f"ids and ranges such as 3,7-9, of up to {MAX_RANGE:,} jobs")
        ids += named
    return sorted(set(ids))


def _start_of(request: web.Request) -> tuple[int, int] | None:
    """Returns the job and the index of `from=42.7`, if that is given. Errors: Problem bad_field."""
    if (text := request.query.get("from")) is None:
        return None
    if not (match := re.fullmatch(r"([0-9]{1,18})\.([0-9]{1,18})", text)):
        raise bad_field("from", text, "a task such as 42.7")
    return int(match[1]), int(match[2])


async def ranked_page(
    api: Api, request: web.Request, jobs: Sequence[int], page: slice, most_values: float = inf
) -> RankedTasks:
    """Returns the page that the query of a request asks for. Errors: those of `Ranking.read`, Problem bad_field."""
    sort, start = text_of(request.query, "sort", is_name=False), _start_of(request)
    with_all, states = query_flag(request, "all"), states_in(request)
    ranking = Ranking(api, sort, page, with_all=with_all, start=start, states=states)
    if "ends" in request.query:
        names = request.query["ends"].split("=")  # No name contains this character.
        if len(names) > _MOST_ENDS:
            raise bad_field("ends", f"{len(names)} names", f"up to {_MOST_ENDS}, with = between them")
        ranking = Ends(api, names, with_all=with_all, states=states)
    await ranking.read(jobs)
    if not start and ranking.names and ranking.name != BY_INDEX and not ranking.names.keys() & ranking.wanted_names:
        raise bad_field("sort", sort, f"{BY_INDEX}, or {ranking.choices()}")
    rows = await ranking.rows(most_values)
    return RankedTasks(list(ranking.names), ranking.total, page.start, rows, ranking.notes)


async def rank(api: Api, request: web.Request) -> web.StreamResponse:
    """Ranks the tasks of several jobs in one table, as in `jobs=42,50-57&sort=-loss`.

    `all=1` adds the tasks that have not reported, and `also=max:acc` adds that value. `state=failed,lost` keeps
    only the tasks in these states.
    """
    offset = query_integer(request, "offset", 0)
    page = slice(offset, offset + query_integer(request, "limit", 50, least=1, most=MAX_RANKED_ROWS))
    jobs = _job_ids(request.query.get("jobs", ""))
    return api.reply(request, await ranked_page(api, request, jobs, page, _MOST_VALUES))


ROUTES = (
    Route("GET", "/v1/ranking", Permission.OUTPUT, rank, Mode.READ, "Rank the tasks of jobs by a reported value",
          query=PAGE_QUERY | {"jobs", "sort", "all", "from", "ends", "state"}, returns=RankedTasks),
)  # fmt: skip
