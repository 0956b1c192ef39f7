"""The open job of an executor: sends calls to it as tasks, and gives results to their futures.

A program may submit one call and wait, or a million in a loop. The first case needs low latency, and the second cannot
afford a request for each call. So a thread sends all calls that were submitted since its last request as one batch. A
single call is sent at once, and under load the batches grow by themselves, without a timer. A job for each call would
cost more, because every master keeps a record of each job (docs/adr/0043).

The result of a task may arrive before the response that tells which call became that task, so `_Tasks` keeps such
results. Nothing here refers to the `Executor`, so that an executor that is dropped can be collected and close its job.
"""

from __future__ import annotations

import logging
import queue
import threading
from collections.abc import Callable, Sequence

from msgspec import Struct
from msgspec.structs import replace

from depalma.client.core import ClientCore
from depalma.client.executors import surroundings
from depalma.client.executors.futures import PendingFutures, TaskFuture
from depalma.client.executors.worker_exits import PrivateWorkers
from depalma.client.jobs import calls
from depalma.client.process import lifetime
from depalma.client.process.background import start_thread
from depalma.client.submission import submitting
from depalma.client.submission.sources import SentTogether, first_unsent
from depalma.client.submission.specs import PreparedJob
from depalma.client.transfers.attachments import Confirmed
from depalma.errors import DepalmaError, NoLeader, Rejected
from depalma.model import MAX_TASKS
from depalma.model.attempts.pilots import CallCounts
from depalma.model.data.submit_directory import DirectoryChoice
from depalma.model.jobs import Dependency
from depalma.model.protocols.results import TaskResult
from depalma.model.submission.sources import SAME_SUBMISSION
from depalma.shipping.pickling import Packed

log = logging.getLogger("depalma")

BATCH_CALLS = 1000
BATCH_BYTES = 1024 * 1024


class Call(Struct, gc=False):
    """A submitted call that is not sent yet."""

    future: TaskFuture
    data: bytes
    job: PreparedJob  #: without tasks; a call with another one than the call before begins a new job


class _Mark(Struct):
    """A barrier in the queue of calls: `reached` is set when all calls before it are sent."""

    reached: threading.Event
    close: bool = False  #: the job is closed here
    last: bool = False  #: no calls follow, so the sender thread exits


class ExecutorJob:
    """The job that takes an executor's calls. When it can take no more, and was not cancelled, another follows.

    If its tasks are pilots, `calls` has the futures of the calls that these run, and `word` says by a job's
    `pilots_of` how they have ended.
    """

    def __init__(
        self,
        core: ClientCore,
        calls: PendingFutures | None = None,
        word: Callable[[str], CallCounts | None] | None = None,
    ) -> None:
        self._word = word
        self.id = 0
        self.pending = PendingFutures(core.connections)
        self.closed = False
        self._calls = self.pending if calls is None else calls
        self._core = core
        self._lock = threading.RLock()  # the garbage collector may close it
        self._queue: queue.SimpleQueue[Call | _Mark] = queue.SimpleQueue()
        self._sender: threading.Thread | None = None
        self._all_sent = threading.Event()
        self._tasks: _Tasks | None = None  #: of the job that is open
        self._former: _Tasks | None = None  #: of the latest job that was closed
        self._cancelled = False
        self._directory: DirectoryChoice | None = None  #: made for the first job, and kept for those that follow
        self._own_workers: list[PrivateWorkers] = []  #: which may not have exited yet

    def add(self, call: Call) -> None:
        """Queues a call for the sender thread, which is started if necessary. Errors: RuntimeError after `close`."""
        with self._lock:
            if self.closed:
                raise RuntimeError("cannot schedule new futures after shutdown")
            self.pending.add(call.future)
            self._queue.put(call)
            if self._sender is None:
                self._sender = start_thread(self._send_all, "depalma-sender")

    @property
    def has_thread(self) -> bool:
        """Whether a sender thread runs. Without one, calls are sent only by `flush` and `close`."""
        return self._sender is not None

    def flush(self, timeout_s: float | None = None, *, close: bool = False) -> bool:
        """Waits until all calls so far are sent, and returns False after the timeout.

        With `close`, later calls begin a new job.
        """
        with self._lock:
            reached = self._all_sent if self.closed else threading.Event()
            if not self.closed:
                self._put_mark(_Mark(reached, close))
        return self._sender is not threading.current_thread() and reached.wait(timeout_s)

    def close(self) -> None:
        """Takes no more calls; the job is closed when all are sent."""
        if self.pending.of_parent:
            return
        with self._lock:
            if not self.closed:
                self.closed = True
                self._put_mark(_Mark(self._all_sent, close=True, last=True))

    def cancel(self) -> None:
        """Cancels the job and all futures."""
        self._cancelled = True
        self.close()
        for workers in self._own_workers:
            workers.is_cancelled = True
        if self.id:
            self._core.cancel_soon(self.id)
        self.pending.cancel()

    def end_workers(self) -> list[str]:
        """Waits until the executor's own workers have exited. Returns what `worker_exits.fail_for` takes."""
        kills = []
        while self._own_workers:
            kills += self._own_workers.pop().shut_down()
        return kills

    def cancel_task(self, job: int, task: int) -> None:
        """Queues the cancellation of one task, unless its whole job is being cancelled anyway."""
        if not self._cancelled or job != self.id:
            self._core.cancel_soon(job, task)

    def _put_mark(self, mark: _Mark) -> None:
        """Queues a barrier. If there is no sender thread, the caller sends everything up to the barrier itself."""
        self._queue.put(mark)
        while self._sender is None and not mark.reached.is_set():
            self._send_next()

    # ------------------------------------------------------------ the thread

    def _send_all(self) -> None:
        """Sends batches of calls until the job is closed. This is the body of the sender thread."""
        self.pending.sender = threading.current_thread()
        while self._send_next():
            pass

    def _send_next(self) -> bool:
        """Waits for calls, and sends those that are queued as one batch. Returns whether more may come."""
        batch: list[Call] = []
        size = 0
        while True:
            item = self._queue.get()
            if isinstance(item, _Mark):
                self._send(batch)
                if item.close:
                    self._close_job()
                item.reached.set()
                return not item.last
            if batch and (item.job is not batch[0].job or self._waits_for_other_sender(item)):
                self._send(batch)
                batch, size = [], 0
            if not item.future.done():
                batch.append(item)
                size += len(item.data)
            if len(batch) >= BATCH_CALLS or size >= BATCH_BYTES or self._queue.empty():
                self._send(batch)
                return True

    def _waits_for_other_sender(self, call: Call) -> bool:
        """Returns whether a future among the call's arguments is still to be sent by another executor.

        That executor may in turn wait for our batch, so the batch must go first to avoid a deadlock.
        """
        futures = call.data.futures if isinstance(call.data, Packed) else ()
        return bool(futures) and any(not future._job and future._pending is not self.pending for future in futures)

    def _send(self, batch: list[Call]) -> None:
        """Adds a batch of calls to the open job, or begins a job with them.

        An error fails their futures, and is not raised.
        """
        batch, together = _with_sources(batch)
        try:
            if batch and not self._add_to_job(batch, together):
                self._begin_job(batch, together)
        except BaseException as error:  # any error belongs to the futures of these calls
            failed = [call.future for call in batch]
            if isinstance(error, NoLeader):  # Each later batch would wait for the whole deadline again.
                failed = self.pending.unsent()
            is_spare = self._word is not None and getattr(error, "code", "") == "job_closed"  # pilots after `cancel`
            if (self.closed or lifetime.ending) and not is_spare:  # Nobody may look at these futures any more.
                log.warning("depalma: submitting failed for %d of the calls: %s", len(failed), error)
            for future in failed:
                future._refusal = error
                future.fail(error)
        self.pending.note_sent()

    def _add_to_job(self, batch: list[Call], together: SentTogether) -> bool:
        """Adds a batch of calls to the open job as tasks. Returns False if there is no job that can take them.

        The job is closed if it has another spec than the calls, is full, or sends its results here no more.
        """
        tasks = self._tasks
        if tasks is None:
            return False
        if tasks.prepared is not batch[0].job or tasks.unwatched or tasks.count + len(batch) > MAX_TASKS:
            self._close_job()
            return False
        try:
            adding = submitting.add_tasks(tasks.job, [call.data for call in batch], tasks.confirmed, together)
            first = self._core.run(adding)
        except Rejected as error:
            # The cluster closes a job that was idle for a day, as in a notebook. A cancelled job gets no successor.
            if error.code == "unknown_job" or (error.code == "job_closed" and not self._was_cancelled(tasks.job)):
                self._tasks = None
                return False
            raise
        tasks.sent(first, batch)
        return True

    def _was_cancelled(self, job: int) -> bool:
        return self._core.run(calls.job(job)).is_cancelled

    def _begin_job(self, batch: list[Call], together: SentTogether) -> None:
        """Submits a new open job with this batch as its first tasks, and begins to watch its results.

        `together` locates the batch's own futures, for calls that have one of them as an argument.
        """
        core, empty = self._core, batch[0].job
        spec = empty.spec
        if spec.submit_directory is not None:
            self._directory = self._directory or core.run(surroundings.choose_directory(spec))
            spec = surroundings.in_chosen_directory(spec, self._directory)
        if spec.max_running and self._former is not None and self._former.is_busy:  # The limit holds for each job.
            spec = replace(spec, after=(*spec.after, Dependency(self._former.job, "any")))
        prepared = replace(empty, spec=replace(spec, count=len(batch)), arguments=[call.data for call in batch])
        session = core.stream.prepare()
        submitted = core.run(submitting.submit(prepared, session, together=together))
        self.id = submitted.id
        if self._cancelled:
            core.cancel_soon(self.id)
        workers = core.stream.notices.expect(submitted.id, prepared.echo, prepared.spec, is_pool=True).workers
        if not prepared.spec.private_workers:  # They are the client's.
            workers = None
        if workers is not None:
            workers.futures = self._calls
            self._own_workers.append(workers)
        self._tasks = _Tasks(core, submitted.id, empty, workers)
        self._tasks.sent(0, batch)
        core.stream.watch(submitted.id, self._tasks, session, submitted.master)

    def _close_job(self) -> None:
        """Tells the cluster that the open job gets no more tasks, so that it can end. A later call begins a new job."""
        tasks, self._tasks = self._tasks, None
        if tasks is None or self._cancelled:
            return
        self._former = tasks
        word = self._word(tasks.prepared.spec.pilots_of) if self._word is not None else None
        try:
            self._core.run(submitting.close_job(tasks.job, word))
        except DepalmaError as error:  # results still come, and the cluster closes an idle job by itself
            log.info("job %d was not closed: %s", tasks.job, error)


def _with_sources(batch: list[Call]) -> tuple[list[Call], SentTogether]:
    """Returns the calls that can be sent, and for each future its position in the batch.

    A call fails here if a future among its arguments will never get a task.
    """
    sendable: list[Call] = []
    together: dict[TaskFuture, tuple[int, int]] = {}
    for call in batch:
        error = first_unsent(call.data.futures, together) if isinstance(call.data, Packed) else None
        if error is None:
            together[call.future] = SAME_SUBMISSION, len(sendable)
            sendable.append(call)
        else:
            call.future._refusal = error
            call.future.fail(error)
    return sendable, together


class _Tasks:
    """The `ResultSink` of an executor's job: it matches results to futures by the index of the task."""

    def __init__(self, core: ClientCore, job: int, prepared: PreparedJob, workers: PrivateWorkers | None) -> None:
        self.job = job
        self.prepared = prepared
        self.count = 0
        self.confirmed = Confirmed()  #: the code and data that the masters are known to have
        self.unwatched = False  #: the job lives, but its results do not come here any more
        self._core = core
        self._workers = workers
        self._lock = threading.Lock()
        self._waiting: dict[int, TaskFuture] = {}
        self._unmatched: dict[int, TaskResult] = {}  #: results that arrived before the response that tells their index
        self._error: Exception | None = None

    @property
    def is_busy(self) -> bool:
        """Whether some of the calls have no result yet."""
        return bool(self._waiting)

    def sent(self, first: int, batch: Sequence[Call]) -> None:
        """Notes that the calls have become the tasks from index `first` on, and completes those whose results have
        arrived already.
        """
        futures = {index: call.future for index, call in enumerate(batch, first)}
        for index, future in futures.items():
            future._became(self.job, index)
        with self._lock:
            self.count = first + len(batch)
            if self._workers is not None:
                self._workers.task_count = self.count
            early = [(futures.pop(task), result) for task, result in self._unmatched.items() if task in futures]
            self._unmatched.clear()
            self._waiting.update(futures)
            error = self._error
        for future, result in early:
            future.settle(self.job, result, self._core.with_data, original=True, download=self._core.download)
        if error is not None:
            self._fail(error)

    def deliver(self, results: Sequence[TaskResult]) -> None:
        """Completes the futures of these results. A result whose future is not known yet is kept for `sent`."""
        for result in results:
            with self._lock:
                future = self._waiting.pop(result.task, None)
                if future is None:
                    self._unmatched[result.task] = result
                    continue
            future.settle(self.job, result, self._core.with_data, original=True, download=self._core.download)

    def ended(self, state: str) -> None:
        """Fails the futures that are left: the job is over."""
        self._fail(DepalmaError(f"job {self.job} is {state} without an outcome of this call"))

    def broken(self, error: Exception) -> None:
        """Fails all pending futures: no more results will come."""
        self.unwatched = True
        self._fail(error)

    def _fail(self, error: Exception) -> None:
        """Fails all waiting futures, and keeps the error for the calls that `sent` registers afterwards."""
        with self._lock:
            self._error = error
            waiting, self._waiting = self._waiting, {}
        for future in waiting.values():
            future.fail(error)
