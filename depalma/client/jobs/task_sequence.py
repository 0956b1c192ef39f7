"""A job as a sequence of futures, and as an argument of other calls, for the handles of both clients.

A job may have millions of tasks, so a future is made only when somebody asks for it. A job that is mapped over, or is
an argument, needs no futures at all: the call names its tasks, and the cluster passes their values on (docs/adr/0088).
"""

from __future__ import annotations

import operator
import os
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, TypeVar, overload

from depalma.client.api_call import ApiCall
from depalma.client.executors.futures import JobTaskFuture, TaskReference, values_of
from depalma.client.methods.jobs import JobHandleMethods
from depalma.client.results.job_results import JobResults
from depalma.client.submission import sources
from depalma.client.submission.specs import PreparedJob
from depalma.errors import DepalmaError
from depalma.model.attempts.pilots import without_calls
from depalma.shipping.pickling import FutureArgument, Nested

if TYPE_CHECKING:
    from depalma.client.core import ClientCore

F = TypeVar("F")


class TaskSequence(JobHandleMethods, FutureArgument, Sequence[F]):
    """The futures of the tasks that a job has at the moment, by position. Handles are equal only to themselves."""

    def __init__(self, core: ClientCore, job_id: int, prepared: PreparedJob | None) -> None:
        """`prepared` is the job as it was submitted, if that was done with this handle."""
        self.id = job_id
        self._core = core
        self._is_opener = prepared is not None and prepared.spec.open
        self._seen = 0  #: how many tasks an open job had when it was last asked for
        self._modules = frozenset[str]()  #: the user's modules of its calls, which their values may need too
        if prepared is not None:
            self._kind, self._first, self._count = prepared.spec.kind, prepared.spec.first_index, prepared.count
            self._modules = sources.modules_in(prepared.pickles)

    def __len__(self) -> int:
        return len(self._present())

    def __bool__(self) -> bool:
        return True  # `if job:` asks whether there is a job, and not whether that has tasks.

    def __iter__(self) -> Iterator[F]:
        return self._futures(self._present())

    @overload
    def __getitem__(self, position: int) -> F: ...
    @overload
    def __getitem__(self, position: slice) -> list[F]: ...
    def __getitem__(self, position: int | slice) -> F | list[F]:
        if isinstance(position, slice):
            return list(self._futures(self._present()[position]))
        position = operator.index(position)
        is_known = 0 <= position < self._seen  # A loop over an open job must not ask the cluster for each task.
        indices = range(self._first, self._first + self._seen) if is_known else self._present()
        if not -len(indices) <= position < len(indices):
            raise IndexError(f"job {self.id} has {len(indices):,} tasks, so there is none at position {position}")
        return next(self._futures(range(indices[position], indices[position] + 1)))

    def _futures(self, indices: range) -> Iterator[F]:
        """Yields the futures of these tasks."""
        raise NotImplementedError

    def _future(self, results: JobResults, index: int) -> JobTaskFuture:
        """Returns the one future of a task."""
        future = results.futures.get(index)
        if future is None:
            made: JobTaskFuture = JobTaskFuture(
                self._core, self.id, index, self._core.cancel_soon, self._task_as_argument
            )
            self._core.job_futures.add(made)
            future = results.adopt(made)
            if future is not made:
                self._core.job_futures.discard(made)
            self._core.stream.follow_here(future.done)
        return future

    # ------------------------------------------------------------ which tasks there are

    def _present(self) -> range:
        """Returns the indices of the tasks that the job has now. Errors: DepalmaError if it has yet to get them."""
        first, count = self._core.run(self._existing()) if self._count is None else (self._first, self._count)
        if count is None:
            raise DepalmaError(
                f"job {self.id} has yet to get its tasks from another job, so it has no futures: "
                "wait for that job, or use results() or as_completed()"
            )
        return range(first, first + count)

    def _existing(self) -> ApiCall[tuple[int, int | None]]:
        """Returns the first index and the number of tasks; that is None while one task stands for them all."""
        if self._count is None:
            view = yield from self._latest_view()
            if view.calls is not None:
                raise DepalmaError(without_calls(self.id))
            yield from self._note_indices(view)
            if self._count is None and not view.awaits_tasks:
                self._seen = view.tasks.total
                return self._first, view.tasks.total
        return self._first, self._count

    def _awaited(self) -> ApiCall[tuple[int, int | None]]:
        """Returns the first index and the number of the tasks whose results are waited for; None: until the job ends.

        Only the handle that has opened a job waits for further tasks. For any other, the program that would close the
        job may be gone.
        """
        return (yield from self._indices() if self._is_opener else self._existing())

    def _left_of_open_job(self) -> ApiCall[set[int] | None]:
        """Returns the indices with which `as_completed` ends; None if it ends with the job."""
        first, count = (0, None) if self._is_opener else (yield from self._existing())
        return None if count is None or self._count is not None else set(range(first, first + count))

    # ------------------------------------------------------------ in other calls

    def _as_items(self, place: int | None = None) -> list[TaskReference]:
        """Returns what stands for each task in other calls. Errors: TypeError, Rejected (too_large).

        `place` is that of the job among the iterables of a map.
        """
        indices = self._present()
        self._refuse_command()
        sources.check_count(len(indices))
        results = self._results
        # Small values come with the news that a task has ended. Now they are for other tasks, unless the program asks.
        if results is not None and results.process == os.getpid() and results.give_up_values():
            self._core.stream.spare_values()
        return [self._reference(index, place) for index in indices]

    def _as_argument(self) -> Nested:
        return values_of(self._as_items(), self._modules)

    def _task_as_argument(self, index: int) -> Nested:
        """Returns what stands for one task in the pickle of another call. Errors: TypeError."""
        self._refuse_command()
        return self._reference(index)._as_argument()

    def _reference(self, index: int, place: int | None = None) -> TaskReference:
        """Returns a reference to a task, with a key that no future has.

        In a map the key is the place, so that all calls have one pickle. Elsewhere it is the same for each reference
        to the task, so that a global that holds a job keeps its version from call to call.
        """
        key = (self.id << 32) + index - self._first if place is None else -1 - place
        return TaskReference(self, index, key)

    def _refuse_command(self) -> None:
        if self._kind == "command":
            raise TypeError(
                f"job {self.id} runs a command, so it has no values for a call: "
                f"wait for it with after={self.id}, or take its files with inputs=['job:{self.id}=DIRECTORY']"
            )
