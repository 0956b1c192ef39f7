"""Methods of both clients about submitted jobs and schedules, and of both handles of a job."""

from __future__ import annotations

import inspect
import logging
import os
import warnings
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol, Unpack

from depalma.client.api_call import ApiCall, api_method, file_method
from depalma.client.connecting.login import login_name
from depalma.client.decoding import decoded, decoded_rows
from depalma.client.jobs import calls
from depalma.client.jobs import changes as job_changes
from depalma.client.jobs.graph_steps import Action, chosen_for
from depalma.client.jobs.named_jobs import find_graph, find_job, find_jobs, find_task
from depalma.client.jobs.ranking import fetch_ranking, flat_table
from depalma.client.jobs.samples import FLAT_COLUMNS, fetch_samples, flat_rows
from depalma.client.options import ChangeOptions
from depalma.client.output import notebook_display as display
from depalma.client.output.task_output import OutputFollower, Search, read_text
from depalma.client.results.job_results import JobResults
from depalma.client.routes import job_control, job_reports, previews
from depalma.client.routes import jobs as job_routes
from depalma.client.routes import schedules as schedule_routes
from depalma.client.submission import specs, submitting
from depalma.client.submission.job_fields import bad_option, several, texts
from depalma.model import FINAL_STATES, JobView, ScheduleView, TaskView
from depalma.model.api.previews import Preview
from depalma.model.data.storage import JobsRemoved
from depalma.model.output.progress import JobCurves, Sweep, TaskProgress
from depalma.model.protocols.results import TaskResult
from depalma.model.submission.best_tasks import best_text
from depalma.model.submission.job_names import is_job_name
from depalma.model.task_states import FAILURE_STATES

if TYPE_CHECKING:
    from depalma.client.core import ClientCore


class HasId(Protocol):
    """A handle of a job."""

    id: int


def _line_selection(tail: int | None, grep: str | None) -> Search | None:
    """Checks the arguments of `logs`, and returns what to search for. Errors: ValueError."""
    if tail is not None and (type(tail) is not int or tail < 0):
        raise bad_option("tail", tail, "a number of lines, 0 or more")
    if grep is not None and (not isinstance(grep, str) or not grep or "\n" in grep):
        raise bad_option("grep", grep, "a text of one line")
    return None if grep is None else Search(grep)


def ids_of(jobs: Iterable[int | HasId]) -> list[int]:
    """Returns the ids of jobs that are given as ids or handles. Errors: ValueError."""
    ids: list[int] = []
    for given in jobs:
        number = getattr(given, "id", given)
        if not isinstance(number, int) or isinstance(number, bool):
            raise bad_option("job", given, "ids (whole numbers) or handles of jobs, one after the other")
        ids.append(number)
    return ids


def find_ids(jobs: Iterable[int | str | HasId], action: Action | None = None) -> ApiCall[list[int]]:
    """Returns the ids of jobs given as ids, handles, names or `last`. Errors: ValueError, Rejected (unknown_job).

    With an `action`, a name may be that of a graph.
    """
    ids = []
    for given in jobs:
        if isinstance(given, str):
            ids += (yield from find_jobs(given, action)) if action else [(yield from find_job(given))]
        else:
            ids += ids_of([given])
    return ids


def add_schedule(
    name: str, cron: str, prepared: specs.PreparedJob, *, zone: str, catch_up: str, overlap: str
) -> ApiCall[ScheduleView]:
    """Adds a schedule that submits the prepared job, whose project must be attached already."""
    fields = {"name": name, "cron": cron, "zone": zone, "catch_up": catch_up, "overlap": overlap, "by": login_name()}
    make_body = submitting.jobs_body([prepared], lambda jobs: {**fields, "job": jobs[0]})
    return decoded((yield from schedule_routes.add(make_body)), ScheduleView)


class JobMethods:
    """Changing submitted jobs, and schedules. Errors: Rejected (unknown_job), then nothing is changed."""

    _core: ClientCore

    @api_method
    def preview(self, method: Callable[..., object], /, *args: Any, **kwargs: Any) -> ApiCall[Preview]:
        """Returns what a call of one of this client's methods would do: `client.preview(client.cancel, 42)`.

        Of a call with several writes it shows the first. Files that this names are uploaded, and nothing is changed.
        Errors: those of the call; ValueError or Rejected (bad_field) if it has no preview.
        """
        generator = getattr(method, "__wrapped__", None)
        if not inspect.ismethod(method) or not inspect.isgeneratorfunction(generator):
            raise bad_option("method", method, "a method of the client that has a preview, such as client.cancel")
        return decoded((yield from previews.dry_run(generator(method.__self__, *args, **kwargs))), Preview)

    @api_method
    def cancel(self, *jobs: int | str | HasId) -> ApiCall[list[int]]:
        """Cancels jobs, and single tasks that are named like `"42.7"`.

        Returns the ids of the jobs in which something was cancelled. Errors: Rejected (unknown_job, unknown_task),
        nothing is cancelled.
        """
        whole, tasks = [], []
        for given in jobs:
            if isinstance(given, str) and (steps := (yield from find_graph(given))):
                whole += chosen_for("change", steps)
                continue
            job, index = (yield from find_task(given)) if isinstance(given, str) else (ids_of([given])[0], None)
            if index is None:
                whole.append(job)
            else:
                tasks.append(f"{job}.{index}")
        if not tasks:
            return (yield from job_control.cancel(whole))
        for job in whole:  # An unknown job must fail before any task is cancelled.
            yield from job_routes.job(job)
        cancelled = {int(task.partition(".")[0]) for task in (yield from job_control.cancel_tasks(tasks))}
        return sorted(cancelled.union((yield from job_control.cancel(whole)) if whole else ()))

    @api_method
    def remove_jobs(self, *jobs: int | str | HasId | range, dry_run: bool = False) -> ApiCall[JobsRemoved]:
        """Frees the inputs, files, results and checkpoints of ended jobs. Their records and their logs stay.

        A `range` of ids, or a graph's name, spares kept jobs and those that they have read, and the answer lists them
        as `spared`. With `dry_run` it only says what it would free.
        Errors: Rejected (unknown_job, not_finished, job_needed, not_authorised), and nothing is removed.
        """
        named, in_ranges = list[int](), list[int]()
        for given in jobs:
            if isinstance(given, range):
                in_ranges += given
            elif isinstance(given, str) and (steps := (yield from find_graph(given))):
                in_ranges += chosen_for("read", steps)
            else:
                named += yield from find_ids([given])
        return decoded((yield from job_control.remove(named, in_ranges, dry_run=dry_run)), JobsRemoved)

    @api_method
    def compare(
        self, *jobs: int | str | HasId, sort: str = "", limit: int | None = None, state: str | None = None
    ) -> ApiCall[list[dict[str, Any]]]:
        """Returns a flat row for each task of these jobs, also archived ones, ready for `pandas.DataFrame(rows)`.

        A row has `task`, `job`, `index`, `name`, `state`, `caveat`, each parameter, each last reported value,
        `host` and `run_s`. Among several jobs, the version of a data set is the parameter `data:NAME`.
        `sort="loss"` puts the lowest loss first, and `"-loss"` the highest.
        `"min:loss"` and `"-max:acc"` rank by the best value instead of the last, and add its column. Pruned and
        failed tasks, NaN and missing values come last, and `caveat` says so. `state` filters the tasks.
        Errors: ValueError, Rejected (unknown_job, job_gone, not_authorised, bad_field if nobody reported `sort`).
        """
        if not jobs:
            raise bad_option("jobs", jobs, "one or more jobs")
        if limit is not None and (type(limit) is not int or limit < 1):
            raise bad_option("limit", limit, "a number of rows, 1 or more")
        ranked = yield from fetch_ranking((yield from find_ids(jobs, "read")), sort, limit, state=state)
        for note in ranked.notes:
            logging.getLogger("depalma").warning("%s", note)
        table = flat_table(ranked.tasks)
        return [dict(zip(table, row, strict=True)) for row in zip(*table.values(), strict=True)]

    @api_method
    def samples(self, graph: int | str | HasId, *, state: str | None = None) -> ApiCall[list[dict[str, str]]]:
        """Returns a row with `sample`, `step`, `task`, `outcome` and `reason` for each task of a graph's samples.

        `graph` is its name, or one of its jobs. `outcome` is `ran`, `reused`, or the state of a task that has not
        succeeded. `state` keeps the samples that have a task with this outcome. Errors: Rejected (unknown_job).
        """
        answer = yield from fetch_samples((yield from find_ids([graph], "read"))[0], state)
        if answer["more"]:
            logging.getLogger("depalma").warning("this graph is so large that some of its steps are left out")
        return [dict(zip(FLAT_COLUMNS, row, strict=True)) for row in flat_rows(answer)]

    @api_method
    def cancel_tasks(self, *tasks: str) -> ApiCall[list[str]]:
        """Cancels single tasks, named like `"42.7"`; the rest of their jobs goes on. Returns those that were not over.
        Errors: Rejected (unknown_job, unknown_task), nothing is cancelled."""
        return (yield from job_control.cancel_tasks((yield from _with_job_ids(tasks))))

    @api_method
    def prune_tasks(self, *tasks: str) -> ApiCall[list[str]]:
        """Warns and stops running trials, named like `"42.7"`, without failing their jobs. Returns those that ran.
        Errors: Rejected (unknown_job, unknown_task, bad_field for a gang), nothing is pruned."""
        return (yield from job_control.prune_tasks((yield from _with_job_ids(tasks))))

    @api_method
    def hold(self, *jobs: int | str | HasId) -> ApiCall[list[int]]:
        """Starts no further task of them; returns the ids of those that were not held. Running tasks go on."""
        return (yield from calls.change("hold", (yield from find_ids(jobs, "change"))))

    @api_method
    def release(self, *jobs: int | str | HasId) -> ApiCall[list[int]]:
        """Ends `hold`; returns the ids of those that were held."""
        return (yield from calls.change("release", (yield from find_ids(jobs, "change"))))

    @api_method
    def suspend(self, *jobs: int | str | HasId, reason: str = "") -> ApiCall[list[int]]:
        """Stops the processes of their running tasks where they are (SIGSTOP), and starts no further task. Returns the
        ids of those that were not suspended. Suspended time does not count towards a task's time limit."""
        return (yield from calls.change("suspend", (yield from find_ids(jobs, "change")), {"reason": reason}))

    @api_method
    def resume(self, *jobs: int | str | HasId) -> ApiCall[list[int]]:
        """Ends `suspend`; returns the ids of those that were suspended."""
        return (yield from calls.change("resume", (yield from find_ids(jobs, "change"))))

    @file_method
    def retry(self, *jobs: int | str | HasId, **changes: Unpack[ChangeOptions]) -> ApiCall[list[int]]:
        """Runs the tasks again that failed, timed out or were lost, and of a cancelled job all that did not succeed.

        `client.retry(42, memory="8G")` changes the job first, as `set_jobs` does. Returns the ids of the jobs that run
        again or were changed. A handle that has already given results does not give the new ones: use its own `retry`.
        Errors: Rejected (job_cancelled) while the tasks of a cancelled job are still being stopped.
        """
        return (yield from job_changes.retry(self._core.stream, (yield from find_ids(jobs, "retry")), changes))

    @api_method
    def set_jobs(
        self,
        *jobs: int | str | HasId,
        name: str | None = None,
        tags: Sequence[str] | None = None,
        **changes: Unpack[ChangeOptions],
    ) -> ApiCall[list[int]]:
        """Changes jobs that are not over, and returns their ids: `client.set_jobs(42, timeout_s=7200)`.

        A new time limit holds for running tasks too. They keep their hosts and resources. `keep=True` also works for
        ended jobs, and returns when the files that their tasks have left are stored, or raises Rejected.
        """
        tags = None if tags is None else texts("tags", tags)
        priority = changes.pop("priority", None)  # The route takes it as a field of its own, outside `changes`.
        return (
            yield from job_changes.change(
                (yield from find_ids(jobs, "set")), changes, priority=priority, name=name, tags=tags
            )
        )

    @api_method
    def schedules(self) -> ApiCall[list[ScheduleView]]:
        """Returns the schedules, by name."""
        return decoded_rows((yield from schedule_routes.schedules()), ScheduleView)

    @api_method
    def remove_schedule(self, name: str) -> ApiCall[None]:
        """Removes a schedule; its jobs stay. Errors: Rejected (unknown_schedule)."""
        yield from schedule_routes.remove(name)


class JobHandleMethods:
    """Methods of `JobHandle` and `AsyncJobHandle`."""

    id: int
    _core: ClientCore
    _kind = ""  #: `command` or `function`; empty: to be asked for
    _count: int | None = None  #: how many tasks it has for good; None: to be asked for
    _first = 0  #: index of the first task
    _results: JobResults | None = None
    _view: JobView | None = None

    @api_method
    def view(self) -> ApiCall[JobView]:
        """Returns the job's state and attributes."""
        return (yield from self._latest_view())

    @file_method
    def code(self, directory: str | os.PathLike[str] | None = None, *, force: bool = False) -> ApiCall[Path]:
        """Returns a directory with the job's snapshot, script and lock, as `depalmactl result --code` does.

        `directory` must be new or empty, unless `force` lets files be replaced. The default is a temporary one.
        Errors: Rejected (no_result if the job has no code, output_gone), ArchiveError, FileExistsError.
        """
        from depalma.client.transfers.job_code import fetch_code  # loads tarfile

        return (yield from fetch_code(self.id, directory, force=force))

    @file_method
    def outputs(
        self,
        directory: str | os.PathLike[str] | None = None,
        index: int | None = None,
        *,
        everything: bool = False,
        attempt: int | None = None,
        force: bool = False,
        merge: bool = False,
    ) -> ApiCall[Path]:
        """Returns a directory with the files of a task (default: the first), as `depalmactl result --output` does.

        A running task gives its files as they are now. That, and each file that is left out, causes a warning.
        `everything` adds the files that `outputs=` does not name, and `attempt` asks for those of an earlier attempt.
        Only `force` replaces files in `directory`. `merge` puts the files of all succeeded tasks there, and refuses
        different files of one name.
        Errors: Rejected (no_outputs, log_unavailable), ArchiveError, FileExistsError. If the job has ended and a task
        that is asked for has not succeeded, Rejected (output_incomplete) follows after all else is saved. A task that
        `index` or `attempt` names causes only a warning.
        """
        from depalma.client.transfers import result_files  # loads tarfile

        if merge:
            if index is not None or attempt is not None:
                raise ValueError("merge: it takes all succeeded tasks, so give no index and no attempt")
            view = yield from job_routes.job(self.id)
            merging = result_files.fetch_merged(view, directory, warnings.warn, everything=everything, force=force)
            merged, _ = yield from merging
            result_files.check_whole(view, merged)
            return merged
        stands_for_job = index is None and attempt is None
        if index is None:
            index, _ = yield from self._indices()
        return (
            yield from result_files.fetch(
                f"{self.id}.{index}",
                directory,
                everything=everything,
                attempt=attempt,
                force=force,
                stands_for_job=stands_for_job,
            )
        )

    @file_method
    def checkpoint(
        self,
        directory: str | os.PathLike[str] | None = None,
        index: int | None = None,
        *,
        force: bool = False,
        version: int | None = None,
    ) -> ApiCall[Path]:
        """Returns a directory with the newest checkpoint of a task (default: the first), whatever its state is.

        `version` names one that is kept. The task's outputs of that time are then below `.depalma-outputs`.
        `directory` must be new or empty, unless `force` allows replacing its files.
        Errors: Rejected (no_checkpoint), ArchiveError, FileExistsError.
        """
        from depalma.client.transfers.task_archives import fetch_checkpoint  # loads tarfile

        if index is None:
            index, _ = yield from self._indices()
        return (yield from fetch_checkpoint(f"{self.id}.{index}", directory, force=force, version=version))

    @api_method
    def files(self, index: int | None = None, *, checkpoint: int | None = None) -> ApiCall[dict[str, int]]:
        """Returns the size in bytes of each file that the cluster stores of a task (default: the first), by its name.

        These are its result files or, with `checkpoint`, those of that version, in whatever state the task is.
        `tasks()[index].checkpoint.versions` has the versions. Links are left out. Errors: Rejected (no_checkpoint).
        """
        if index is None:
            index, _ = yield from self._indices()
        found = yield from job_reports.task_files(f"{self.id}.{index}", checkpoint)
        return {file["name"]: file["size_bytes"] for file in found["files"]}

    @api_method
    def read_file(
        self, name: str, index: int | None = None, *, checkpoint: int | None = None, limit_bytes: int | None = None
    ) -> ApiCall[bytes]:
        """Returns one of the files that `files` lists, or its first `limit_bytes`, without fetching the others.

        Errors: Rejected (not_found, no_checkpoint).
        """
        if index is None:
            index, _ = yield from self._indices()
        return (yield from job_reports.task_file(f"{self.id}.{index}", name, checkpoint, limit_bytes))

    @api_method
    def tasks(self, state: str | None = None) -> ApiCall[list[TaskView]]:
        """Returns its tasks, by index."""
        return (yield from calls.tasks(self.id, state))

    @api_method
    def logs(
        self, index: int | None = None, stream: str = "stdout", *, tail: int | None = None, grep: str | None = None
    ) -> ApiCall[str]:
        """Returns what a task (default: the first) has written so far.

        - `stream` is `stdout`, `stderr`, or `both` for the two in the order of writing.
        - `grep` keeps only the lines that contain this plain text, ignoring case.
        - `tail` keeps only so many lines from the end.

        Errors: Rejected (output_incomplete) if a part of what is asked for is no longer kept.
        """
        search = _line_selection(tail, grep)
        if index is None:
            index, _ = yield from self._indices()
        return (yield from read_text(f"{self.id}.{index}", stream, tail, search))

    def _follower(self, index: int | None, stream: str, tail: int | None, grep: str | None) -> ApiCall[OutputFollower]:
        """Checks the arguments of `follow`, and returns a reader of a task's output; by default of the first task."""
        search = _line_selection(tail, grep)
        if index is None:
            index, _ = yield from self._indices()
        note = logging.getLogger(__name__).info
        return OutputFollower(f"{self.id}.{index}", stream, note=note, tail=tail, search=search)

    @api_method
    def reports(self, sort: str = "index", limit: int = 1000) -> ApiCall[list[TaskProgress]]:
        """Returns the tasks that have called `depalma.report`, with their last values; at most 1,000.

        `sort="loss"` puts the lowest loss first, and `"-loss"` the highest. `"min:loss"` and `"-max:acc"` rank by
        the best value, and add it to the values under that name. `tasks()` has the last values of all tasks.
        """
        return decoded((yield from job_reports.progress_page(self.id, sort, limit)), Sweep).tasks

    @api_method
    def best(self, sort: str = "") -> ApiCall[TaskView]:
        """Returns the succeeded task that is first so far by `sort`, as in `reports`, or else by the job's `prune`.

        Errors: Rejected (unknown_task if none has reported that value, bad_field).
        """
        return decoded((yield from job_routes.task(f"{self.id}.{best_text(sort)}")), TaskView)

    @api_method
    def curves(self, *indices: int, name: str = "") -> ApiCall[JobCurves]:
        """Returns what up to 20 tasks have reported and used over time; by default the first that report or run.

        It has the curves of the first 16 names, or that of `name`.
        """
        return decoded((yield from job_reports.curves(self.id, indices, name)), JobCurves)

    @api_method
    def why(self) -> ApiCall[str]:
        """Returns in one line why the job waits, or how it ended."""
        answer = yield from job_routes.why_waiting(self.id)
        return answer["verdict"] or answer["reason"] or answer["state"]

    @api_method
    def explain(self, index: int | None = None) -> ApiCall[list[str]]:
        """Returns lines that say why the job (or one task) waits, ran where it ran, or failed."""
        return (yield from job_routes.explanation(self.id, index))["lines"]

    @api_method
    def cancel(self) -> ApiCall[bool]:
        """Cancels the job; its running tasks are stopped. Returns False if it was over already."""
        return self.id in (yield from job_control.cancel([self.id]))

    @api_method
    def add(self, items: Iterable[Any], *more: Iterable[Any]) -> ApiCall[int]:
        """Adds a task for each item to an open job: an argument of the command, or of the function that was mapped.

        `more` are further arguments of a function, as in `Client.map`. Returns the index of the first task.
        Errors: Rejected (job_closed).
        """
        view = yield from self._latest_view()
        packed = specs.packed_items(view.kind, items, *more)
        self._core.check_futures(packed)
        return (yield from submitting.add_tasks(self.id, packed))

    @api_method
    def close(self) -> ApiCall[None]:
        """Closes an open job to further tasks: it ends when those that it has are over."""
        yield from submitting.close_job(self.id)
        self._view = None

    @api_method
    def hold(self) -> ApiCall[bool]:
        """Starts no further task of it. Returns False if it was held or over already."""
        return self.id in (yield from calls.change("hold", [self.id]))

    @api_method
    def release(self) -> ApiCall[bool]:
        """Ends `hold`. Returns False if it was not held."""
        return self.id in (yield from calls.change("release", [self.id]))

    @api_method
    def suspend(self, reason: str = "") -> ApiCall[bool]:
        """Stops its running tasks where they are, see `Client.suspend`. Returns False if it was suspended or over
        already."""
        return self.id in (yield from calls.change("suspend", [self.id], {"reason": reason}))

    @api_method
    def resume(self) -> ApiCall[bool]:
        """Ends `suspend`. Returns False if it was not suspended."""
        return self.id in (yield from calls.change("resume", [self.id]))

    @file_method
    def retry(self, **changes: Unpack[ChangeOptions]) -> ApiCall[bool]:
        """Does what `Client.retry` does; this handle then waits for the new results.

        Returns False if nothing was to run again or to change.
        """
        if self.id not in (yield from job_changes.retry(self._core.stream, [self.id], changes)):
            return False
        self._results = self._view = None
        return True

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.id}>"

    def _repr_html_(self) -> str:
        """Returns the progress bar by which a notebook shows the job. An ended job needs no request."""
        final = self._view if self._view is not None and self._view.state in FINAL_STATES else None
        return display.job_html(self.id, final or display.glance(self._core.connections, calls.job_as_known(self.id)))

    def _watch(self, session: str = "", master: str = "", *, is_read: bool = False) -> JobResults:
        """Subscribes to the job's results.

        `session` and `master` are those of the job's submission, and may save reopening the result stream.
        """
        results = JobResults(self.id, notify=self._notifier())
        if is_read:
            results.begin_reading()
        self._results = results
        self._core.stream.watch(self.id, results, session, master)
        return results

    def _notifier(self) -> Callable[[], None] | None:
        """Returns what is to be called whenever results arrive."""
        return None

    def _watched(self) -> JobResults:
        """Returns the job's results with their values, and subscribes to them unless this process has done so."""
        results = self._results
        if results is None or results.process != os.getpid() or not results.begin_reading():
            results = self._watch(is_read=True)
        return results

    def _latest_view(self) -> ApiCall[JobView]:
        """Asks the leader for the job's view. `JobHandle` overrides this to cache the view of an ended job."""
        view = yield from calls.job(self.id)
        self._kind = view.kind
        if view.asked is not None:
            self._first = view.asked.first_index
            if not _may_grow(view):
                self._count = view.tasks.total
        return view

    def _first_failure_in_gang(self, results: JobResults, result: TaskResult) -> ApiCall[TaskResult]:
        """Returns the result of the member that has ended a task's gang by failing, or else the task's own.

        That failure is recorded before the other members are told to end, so it has arrived before their results.
        """
        latest = (results.by_index[each.task] for each in results.order.copy())
        failures = [each for each in latest if each.state in FAILURE_STATES]
        if not failures or failures[0].task == result.task:
            return result
        view = yield from self._latest_view()
        if view.asked is None or not view.asked.gang:
            return result
        size = view.asked.gang if view.asked.gang > 0 else view.tasks.total
        start = result.task - (result.task - view.asked.first_index) % size
        return next((each for each in failures if start <= each.task < start + size), result)

    def _indices(self) -> ApiCall[tuple[int, int | None]]:
        """Returns the index of the job's first task and the number of tasks, which is None while more may be added.

        A final answer is cached in the handle.
        """
        if self._count is None:
            view = yield from self._latest_view()
            yield from self._note_indices(view)
        return self._first, self._count

    def _note_indices(self, view: JobView) -> ApiCall[None]:
        """Caches the indices of the tasks if they are final, also from a view that does not tell the first one."""
        if self._count is None and not _may_grow(view):
            first = yield from calls.tasks(self.id, limit=1)
            self._first = first[0].index if first else 0
            self._count = view.tasks.total


def _may_grow(view: JobView) -> bool:
    """Returns whether a job may get more tasks than it has. Pilots are never counted, so `_existing` sees them."""
    return view.awaits_tasks or view.calls is not None or (view.open and view.state not in FINAL_STATES)


def _with_job_ids(tasks: tuple[str, ...]) -> ApiCall[list[str]]:
    """Returns the names of tasks with the ids of their jobs in the place of `last` and of names."""
    found = []
    for task in several("tasks", tasks, str):
        job, _, index = task.rpartition(".")
        found.append(f"{(yield from find_job(job))}.{index}" if job == "last" or is_job_name(job) else task)
    return found
