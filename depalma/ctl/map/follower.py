"""Follows a map task by task: for its output, its joblog and `--halt`.

With `--halt` the job is open and gets a new task only for each that was seen to end. Were all submitted at once, hosts
would have run hundreds of short tasks before the first failure is known here.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import repeat
from typing import TYPE_CHECKING

import msgspec

from depalma.client.routes import job_control, jobs, submissions
from depalma.ctl import ids
from depalma.ctl.failures import Failure
from depalma.ctl.map.halt import Halt
from depalma.ctl.map.printer import Printer
from depalma.ctl.render.job_ending import as_exit_code
from depalma.ctl.session import CliSession
from depalma.ctl.spec.post_job import post_tasks
from depalma.ctl.task_contents import with_contents
from depalma.errors import Rejected
from depalma.model.protocols.results import RETRIED, FrameReader, ResultsRequest, TaskResult
from depalma.model.task_states import FINAL_STATES, STATES

if TYPE_CHECKING:
    from depalma.client.routes.json_types import JobViewJson, TaskViewJson

_PAGE = 1000
#: The length of a long poll for the job. New output does not end a poll, so live printing uses short ones.
_LIVE_WAIT_S, _WAIT_S = 0.2, 1.0
#: The pause after a poll without results. Changes of other jobs end a poll too, and must not make the loop spin.
_PAUSE_S = 0.02


@dataclass
class Follower:
    """Follows the job of a map to its end. At first, the job has tasks for only `submitted` of the `arguments`."""

    session: CliSession
    job: int
    arguments: Sequence[str]
    submitted: int
    halt: Halt | None
    keep_order: bool
    printer: Printer | None
    log: Callable[[TaskViewJson, int], None] | None  #: gets each task that ran to its end, and the bytes printed of it
    watcher: Callable[[JobViewJson], None] | None
    halted_with: int | None = None  #: the exit code, once the condition is met
    _cursor: int = 0
    _failed: int = 0
    _succeeded: int = 0
    _next_in_order: int = 0
    _unprinted: dict[int, bool] = field(default_factory=dict)  #: tasks that have ended, and whether they have output

    def follow(self) -> JobViewJson:
        """Long-polls the job, applies `--halt`, and prints and logs each task that ends.

        Returns the job's last view, once the job has ended and all of its results are handled.
        """
        printer, index = self.printer, None
        while True:
            wait_s = _LIVE_WAIT_S if printer and printer.live else _WAIT_S
            view, next_index = self.session.run(jobs.job_when_changed(self.job, index, wait_s))
            results, has_all = self._new_results()
            is_over = view["state"] in FINAL_STATES and has_all
            index = None if has_all else next_index
            if self.halt is not None:
                self._control(self.halt, view, results)
            self._unprinted |= {one.task: bool(one.host) or one.state == "succeeded" for one in results}
            self._print_ended(is_over=is_over)
            if self.watcher is not None:
                self.watcher(view | {"tasks": view["tasks"] | {"total": len(self.arguments)}})
            if is_over:
                return view
            if printer and printer.live:
                for task in ids.tasks(self.session, self.job, None, state="running"):
                    printer.print_new(task)
            if not results:
                time.sleep(_PAUSE_S)

    def _new_results(self) -> tuple[list[TaskResult], bool]:
        """Returns the results since the last call, and whether the job has no further ones.

        The job's state alone does not tell that, since a leader may step down between the two requests.
        """
        body = msgspec.msgpack.encode(ResultsRequest(cursors={str(self.job): self._cursor}, follow=False))
        batches = FrameReader().feed(self.session.call(submissions.results_request(body, stream=False)).body)
        self._cursor = batches[-1].cursor if batches else self._cursor
        if batches and batches[-1].state == "unknown":
            raise Failure(f"job {self.job} was archived before all of its results were read", code="result_gone")
        results = [result for batch in batches for result in batch.results if result.state != RETRIED]
        return results, bool(batches) and batches[-1].final

    def _control(self, halt: Halt, view: JobViewJson, results: Sequence[TaskResult]) -> None:
        """Applies `--halt` to new results: stops the job if the condition is met, and else adds a task for each result.

        A halt that waits for running tasks holds the job first, and cancels it once none runs.
        """
        if self.halted_with is not None:
            if not view["tasks"]["running"]:
                self.session.run(job_control.cancel([self.job]))
            return
        for result in results:
            if STATES[result.state].kind in ("withdrawn", "cut_short"):
                continue
            code = 0 if result.state == "succeeded" else as_exit_code(result.exit_code, result.signal)
            self._failed += bool(code)
            self._succeeded += not code
            self.halted_with = halt.exit_code(
                failed=self._failed, succeeded=self._succeeded, total=len(self.arguments), last_code=code
            )
            if self.halted_with is not None:
                what = "running tasks are killed" if halt.now else "no further task starts"
                self.session.narrate(f"halting, as task {self.job}.{result.task} {result.state}: {what}")
                if halt.now:
                    self.session.run(job_control.cancel([self.job]))
                else:
                    self.session.run(job_control.change("hold", [self.job]))
                return
        self._add(self.arguments[self.submitted : self.submitted + len(results)])

    def _add(self, arguments: Sequence[str]) -> None:
        """Adds tasks to the open job, and closes the job after its last argument."""
        if not arguments:
            return
        try:
            post_tasks(self.session, self.job, arguments)
        except Rejected:
            if self.session.run(jobs.job(self.job))["open"]:
                raise
            return  # somebody has cancelled or closed it
        self.submitted += len(arguments)
        if self.submitted == len(self.arguments):
            self.session.run(submissions.close(self.job))

    def _print_ended(self, *, is_over: bool) -> None:
        """Prints and logs the tasks that have ended. With `keep_order`, a task waits for all before it."""
        if not self.keep_order:
            due = list(self._unprinted)
        elif is_over:
            due = sorted(self._unprinted)
        else:
            due = []
            while self._next_in_order in self._unprinted:
                due.append(self._next_in_order)
                self._next_in_order += 1
        ran = [index for index in due if self._unprinted.pop(index)]
        views = self._views(ran if self.printer or self.log else [])
        for task, contents in with_contents(self.session, views, "output") if self.printer else zip(views, repeat({})):
            if task["state"] not in FINAL_STATES or (task["state"] == "cancelled" and task["started_at"] is None):
                continue
            printed_bytes = self.printer.print_rest(task, contents) if self.printer else 0
            # The log comes last and leaves out what was cut short, so that --resume loses nothing.
            is_whole = task["state"] != "cancelled" and not (self.printer and task["index"] in self.printer.incomplete)
            if self.log and is_whole:
                self.log(task, printed_bytes)

    def _views(self, indices: Sequence[int]) -> Iterator[TaskViewJson]:
        """Yields the views of tasks in the given order. One request fetches a page of neighbouring tasks."""
        for start in range(0, len(indices), _PAGE):
            some = indices[start : start + _PAGE]
            found: dict[int, TaskViewJson] = {}
            for index in sorted(some):
                if index not in found:
                    page = self.session.run(jobs.task_page(self.job, {"after": index - 1, "limit": len(some)}))
                    found |= {task["index"]: task for task in page["tasks"]}
            yield from (found[index] for index in some)
