"""Handles of a submitted job and its tasks: results in order or as they come, state, output."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Generic, Literal, TypeVar, overload

from depalma.client.api_call import ApiCall, Caller
from depalma.client.core import CoreOwner, core_of
from depalma.client.executors.futures import R, TaskFuture
from depalma.client.jobs import calls
from depalma.client.jobs.task_sequence import TaskSequence
from depalma.client.process.background import in_background
from depalma.client.results.job_results import JobResults
from depalma.client.results.task_outcome import error_of, value_of
from depalma.client.submission.specs import PreparedJob
from depalma.model import FINAL_STATES, JobView
from depalma.model.protocols.results import TaskResult
from depalma.model.task_states import CUT_SHORT_STATES
from depalma.shipping.pickling import FutureArgument, Nested

T = TypeVar("T")


class TaskOutcome(FutureArgument):
    """How a task ended. In the arguments of a call, it stands for the task's value."""

    def __init__(self, job: TaskSequence[Any], result: TaskResult) -> None:
        self._result = result
        self._job = job
        self.job_id = job.id
        self.index = result.task

    @property
    def id(self) -> str:
        """Its id, like `42.7`."""
        return f"{self.job_id}.{self.index}"

    @property
    def state(self) -> str:
        """`succeeded`, `failed`, `cancelled`, `pruned`, `timed_out` or `lost`."""
        return self._result.state

    @property
    def host(self) -> str:
        """The host of its last attempt."""
        return self._result.host

    @property
    def attempt(self) -> int:
        """The number of its last attempt."""
        return self._result.attempt

    @property
    def exit_code(self) -> int | None:
        """Exit code of a command."""
        return self._result.exit_code

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.id} {self.state}>"

    def _as_argument(self) -> Nested:
        return self._job._task_as_argument(self.index)


class TaskHandle(TaskOutcome):
    """A task that has ended."""

    def __init__(self, job: JobHandle, result: TaskResult) -> None:
        super().__init__(job, result)
        self._core = job._core

    @property
    def error(self) -> Exception | None:
        """What `result` would raise."""
        if self.state == "succeeded":
            return None
        return error_of(self.job_id, self._result, self._core.download(self._result.result))

    def result(self) -> Any:
        """Returns what the function returned (a command: its exit code).

        Errors: JobFailed (the remote exception is its cause), JobTimeout, JobLost, JobCancelled, TaskPruned.
        """
        return value_of(self.job_id, self._result, self._core.download(self._result.result))

    def run_here(self) -> Any:
        """Runs the task's call again in this process, and returns its value. See `TaskFuture.run_here`."""
        from depalma.client import replay  # Few programs need it.

        return replay.run_here(self._core.connections, self.id)

    def outputs(self, folder: str | os.PathLike[str] | None = None, *, force: bool = False) -> Path:
        """Returns the directory with the files that the task was asked to keep: `folder`, which must be new or empty,
        or a new temporary one. With `force`, `folder` may have files, and those of the same names are replaced.

        Errors: Rejected (no_outputs), ArchiveError, FileExistsError."""
        from depalma.client.transfers.task_archives import fetch_outputs  # loads tarfile

        return self._core.run(fetch_outputs(self.id, folder, force=force))


class JobHandle(TaskSequence[TaskFuture[R]], Caller, Generic[R]):
    """A job of the cluster. Dropping the handle does not affect the job.

    It is a sequence of the futures of its tasks. In the arguments of a call, it stands for the list of their values.
    """

    def __init__(self, client: CoreOwner, job_id: int, prepared: PreparedJob | None = None) -> None:
        super().__init__(core_of(client), job_id, prepared)
        self._client = client

    # ------------------------------------------------------------ results

    @overload
    def results(self, timeout: float | None = None, *, return_errors: Literal[False] = False) -> Iterator[R]: ...
    @overload
    def results(self, timeout: float | None = None, *, return_errors: bool) -> Iterator[R | Exception]: ...
    def results(self, timeout: float | None = None, *, return_errors: bool = False) -> Iterator[Any]:
        """Yields the values of all tasks in order of index, each as soon as it is there.

        `timeout`: seconds from the call for all of it. With `return_errors` a failed task yields its error.
        A pruned task always yields its `TaskPruned`. Of an open job, only the handle that has opened it waits for
        further tasks.
        Errors: JobFailed and its kin at the first other task that did not succeed, TimeoutError. In a gang, the error
        is that of the member that failed first.
        """
        deadline = None if timeout is None else time.monotonic() + timeout
        results = self._watched()
        first, count = self._run(self._awaited())
        index = first
        while count is None or index < first + count:
            if index not in results.by_index:
                self._await(results, partial(results.ready, index), deadline)
            result = results.at_index(index)
            if result is None:
                if count is None:
                    return
                raise results.lack_of(index)
            if result.state != "succeeded" and not return_errors:
                result = self._run(self._first_failure_in_gang(results, result))
            handle = TaskHandle(self, result)
            if result.state in CUT_SHORT_STATES or (return_errors and result.state != "succeeded"):
                yield handle.error
            else:
                yield handle.result()
            index += 1

    def as_completed(self, timeout: float | None = None) -> Iterator[TaskHandle]:
        """Yields the tasks as they end, failed ones too; of an open job, those of `results`. Errors: TimeoutError."""
        deadline = None if timeout is None else time.monotonic() + timeout
        results = self._watched()
        left = self._run(self._left_of_open_job())
        position = 0
        while left is None or left:
            if position >= len(results.order):
                self._await(results, partial(results.arrived, position), deadline)
            result = results.at_position(position)
            if result is None:
                return
            position += 1
            if left is None or result.task in left:
                if left is not None:
                    left.remove(result.task)
                yield TaskHandle(self, result)

    def follow(
        self, index: int | None = None, stream: str = "both", *, tail: int | None = None, grep: str | None = None
    ) -> Iterator[str]:
        """Yields the output of a task as it is written, across retries, until it ends. The arguments are as for `logs`.

        ```python
        for text in job.follow(tail=10):
            print(text, end="")
        ```

        Errors: NoLeader if no master answers for the client's `deadline_s`; Rejected (output_incomplete) after the last
        piece, if a part was missing.
        """
        follower = self._run(self._follower(index, stream, tail, grep))
        while text := self._run(follower.read_text()):
            yield text

    def wait(self, timeout: float | None = None) -> JobHandle:
        """Returns this job when it is over, which an open one is only after `close`. Errors: TimeoutError."""
        if self._view is None or self._view.state not in FINAL_STATES:
            self._view = self._core.run(calls.wait_job(self.id, timeout, tells_of_open=not self._is_opener))
        self._core.stream.notices.catch_up(self.id)
        self._core.stream.notices.show_warnings_of(self._view)
        return self

    # ------------------------------------------------------------ what is known

    @property
    def state(self) -> str:
        """The state now."""
        return self.view().state

    @property
    def exit_code(self) -> int | None:
        """Of a command job: 0 when all tasks succeeded, otherwise of the first that failed; None while it runs."""
        return self.view().exit_code

    # ------------------------------------------------------------ inside

    def _run(self, call: ApiCall[T]) -> T:
        return self._core.run(call)

    def _futures(self, indices: range) -> Iterator[TaskFuture[R]]:
        """Yields the futures of these tasks. Those of tasks that have ended are done, also in a new handle."""
        before, results = self._results, self._watched()
        if results is not before and not in_background():
            tasks = self._run(calls.job(self.id)).tasks
            ended = tasks.total - tasks.queued - tasks.running
            with suppress(TimeoutError):  # Somebody has retried a task meanwhile, or the results are slow to come.
                deadline = time.monotonic() + self._core.connections.deadline_s
                self._await(results, lambda: len(results.by_index) >= ended or results.over, deadline)
        for index in indices:
            yield self._future(results, index)

    def _latest_view(self) -> ApiCall[JobView]:
        """Returns the job's view. Once the job has ended, the cached view is used and no request is made."""
        if self._view is None or self._view.state not in FINAL_STATES:
            self._view = yield from super()._latest_view()
        return self._view

    def _await(self, results: JobResults, ready: Callable[[], bool], deadline: float | None) -> None:
        """Blocks until `ready` holds.

        If the result stream has no thread, the caller reads the stream itself. Errors: TimeoutError.
        """
        self._core.stream.follow_here(lambda: ready() or _left(deadline) == 0)
        results.wait(ready, _left(deadline))


def _left(deadline: float | None) -> float | None:
    """Returns the seconds until a monotonic deadline, at least 0; None if there is no deadline."""
    return None if deadline is None else max(0.0, deadline - time.monotonic())
