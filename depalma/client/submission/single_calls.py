"""Sends the calls of `Client.submit` and the bursts of `AsyncClient.submit`, each a job of its own.

Normally the caller sends its call itself, gets its errors, and has its job when `submit` returns. That costs one commit
of the log for each call, which is too slow for a tight loop. So once a thread has made BURST_CALLS calls in quick
succession, it no longer waits: a background thread sends its calls in batches, as graphs. Everything that could observe
the difference waits for the batches first: `future.job_id`, any other request of the client, `close`, and the program's
end.

Making the calls tasks of a hidden job was rejected. It would have changed their ids and `cancel` (docs/adr/0043).
"""

from __future__ import annotations

import logging
import threading
import time
from functools import partial

from depalma.client import api_call
from depalma.client.executors.futures import LoneFuture, PendingFutures, TaskFuture
from depalma.client.http.connections import ConnectionPool
from depalma.client.http.transport import FORGOTTEN
from depalma.client.process.background import ThreadPool
from depalma.client.results.stream import ResultStream
from depalma.client.submission import sources, submitting
from depalma.client.submission.specs import PreparedJob
from depalma.client.transfers.attachments import Confirmed
from depalma.errors import Rejected
from depalma.model import INLINE_LIMIT_BYTES
from depalma.shipping.pickling import Packed

log = logging.getLogger("depalma")

#: A burst begins after so many calls of one thread, each within BURST_GAP_S of the one before.
BURST_CALLS = 10
BURST_GAP_S = 0.05
#: One batch is on its way and one is filled; then `submit` waits.
BATCH_CALLS = 250
BATCH_BYTES = 512 * 1024
#: The least that a call counts towards BATCH_BYTES if the master stores it as a blob, since each blob costs an fsync.
_BLOB_BYTES = BATCH_BYTES // 16

_Call = tuple[PreparedJob, LoneFuture]


class _Batch:
    """Calls that go in one request."""

    def __init__(self) -> None:
        self.calls: list[_Call] = []
        self.size_bytes = 0
        self.taken = False  #: the sender has begun to send it, so it takes no more calls
        self.answered = threading.Event()

    @property
    def is_full(self) -> bool:
        return len(self.calls) >= BATCH_CALLS or self.size_bytes >= BATCH_BYTES


class _Streak(threading.local):
    """The calls that this thread has made in quick succession."""

    calls = 0
    last_at = 0.0


class SingleCalls:
    """The single calls of one client."""

    def __init__(self, connections: ConnectionPool, stream: ResultStream) -> None:
        self.pending = PendingFutures(connections)
        self._connections = connections
        self._stream = stream
        self._streak = _Streak()
        self._confirmed_code = Confirmed()  #: the user's code that the masters are known to have
        self._changed = threading.Condition()
        self._newest: _Batch | None = None  #: None: all are answered
        self._sender = ThreadPool(1, "depalma-submit")
        # Callbacks do not run in the sender: they may need a lock whose holder waits for it.
        self._notifier = ThreadPool(1, "depalma-submitted")

    def submit(self, prepared: PreparedJob, future: LoneFuture, *, at_once: bool) -> None:
        """Submits one call as the job of `future`, before returning unless the call is part of a burst.

        In a burst (many calls in quick succession) it is only queued for a background batch. `at_once` forbids that,
        for a client that is closed or a program that ends.
        """
        if not self.await_sources(prepared, future):
            return
        overlaps = len(self.pending) > 0  # A caller that waits for each result gains nothing from batches.
        if self.is_in_burst(prepared) and overlaps and not at_once:
            self.enqueue(prepared, future)
        else:
            self.flush()
            session = self._stream.prepare()
            # With large data, asking which blobs are missing costs little, and restores those that were lost.
            has_data = any(isinstance(one, Packed) and one.blobs for one in prepared.pickles)
            submission = submitting.submit(prepared, session, None if has_data else self._confirmed_code)
            try:
                submitted = api_call.run(submission, self._connections.call)
            except Exception:
                self.end_burst()
                raise
            self.watch(prepared, future, submitted, session)
        self.note_return()

    def is_in_burst(self, prepared: PreparedJob) -> bool:
        """Counts a call of this thread, and returns whether it may be sent in a background batch.

        That takes more than BURST_CALLS calls in quick succession, and a call that is smaller than a batch.
        """
        streak, now = self._streak, time.monotonic()
        if self._newest is None and now - streak.last_at > BURST_GAP_S:
            streak.calls = 0
        streak.calls += 1
        streak.last_at = now
        return streak.calls > BURST_CALLS and sum(map(len, prepared.pickles)) < BATCH_BYTES

    def note_return(self) -> None:
        """Notes when `submit` returned, so that the time spent inside it does not count as a gap in the thread's
        burst."""
        self._streak.last_at = time.monotonic()

    def end_burst(self) -> None:
        """Ends the bursts of all threads after an error, so that the next calls are sent by their callers and raise
        their errors.
        """
        self._streak = _Streak()

    def await_sources(self, prepared: PreparedJob, future: LoneFuture) -> bool:
        """Waits until the futures among a call's arguments have tasks, or are ahead of it in a burst.

        If one will never have a task, this fails the call's own future and returns False. The caller's thread waits,
        and not the sender thread, because the senders of executors wait for that thread and could deadlock with it.
        Errors: ValueError for a future of another cluster.
        """
        pickles = prepared.pickles
        future._modules = sources.modules_in(pickles)
        needed = sources.futures_in(pickles)
        if not needed:
            return True
        sources.check_cluster(needed, self._connections.endpoints)
        error = sources.first_unsent((one for one in needed if one._pending is not self.pending or one.done()), {})
        if error is not None:
            self.pending.add(future)
            future._refusal = error
            future.fail(error)
        return error is None

    def watch(self, prepared: PreparedJob, future: LoneFuture, submitted: submitting.Submitted, session: str) -> None:
        """Gives a future the id of its job, and subscribes it to the job's result."""
        future.job_id = submitted.id
        self.pending.add(future)
        self._stream.notices.expect(submitted.id, spec=prepared.spec)
        self._stream.watch(submitted.id, future, session, submitted.master)
        self._stream.follow_here(future.done)

    def flush(self, timeout_s: float | None = None) -> bool:
        """Waits until the cluster has answered all batches so far. Returns False after the timeout."""
        batch = self._newest
        return batch is None or batch.answered.wait(timeout_s)

    def enqueue(self, prepared: PreparedJob, future: LoneFuture, *, may_wait: bool = True) -> bool:
        """Adds a call to the next batch. Returns False if that is full and the caller must not wait."""
        size_bytes = sum(map(len, prepared.pickles))
        with self._changed:
            while (batch := self._newest) is not None and not batch.taken and batch.is_full:
                if not may_wait:
                    return False
                self._changed.wait()
            if batch is None or batch.taken:
                batch = self._newest = _Batch()
            future._answered = batch.answered
            batch.calls.append((prepared, future))
            batch.size_bytes += size_bytes if size_bytes < INLINE_LIMIT_BYTES else max(size_bytes, _BLOB_BYTES)
            self.pending.add(future)
            if len(batch.calls) == 1:
                self._sender.submit(partial(self._send, batch))
        return True

    def _send(self, batch: _Batch) -> None:
        """Closes a batch to further calls, sends it, and wakes the threads that wait for it."""
        with self._changed:
            batch.taken = True
            self._changed.notify_all()
        try:
            self._send_together(batch.calls)
        finally:
            with self._changed:
                if self._newest is batch:
                    self._newest = None
            batch.answered.set()
            self.pending.note_sent()

    def _send_together(self, batch: list[_Call]) -> None:
        """Submits calls in one request, each as a job.

        If the request is refused, they are retried one by one, so that only the faulty call fails.
        """
        futures = [future for _, future in batch]
        session = self._stream.prepare()
        together: dict[TaskFuture, tuple[int, int]] = {future: (-1 - place, 0) for place, future in enumerate(futures)}
        try:
            submission = submitting.submit_many([prepared for prepared, _ in batch], session, together)
            jobs = api_call.run(submission, self._connections.call)
        except Exception as error:  # any error belongs to the futures of these calls
            self.end_burst()
            if isinstance(error, Rejected) and len(batch) > 1 and error.code != FORGOTTEN:
                for call in batch:
                    self._send_together([call])
                return
            log.warning("depalma: submitting failed for %d of the calls: %s", len(batch), error)
            for future in futures:
                future._refusal = error
            self._notifier.submit(partial(_fail, futures, error))
            return
        for future, job in zip(futures, jobs, strict=True):
            future.job_id = job.id
        self._notifier.submit(partial(self._watch_all, batch, session, jobs[0].master))

    def _watch_all(self, batch: list[_Call], session: str, master: str) -> None:
        """Subscribes the futures of a batch that was accepted to the results and the output of their jobs."""
        for prepared, future in batch:
            self._stream.notices.expect(future.job_id, spec=prepared.spec)
            self._stream.watch(future.job_id, future, session, master)


def _fail(futures: list[LoneFuture], error: Exception) -> None:
    for future in futures:
        future.fail(error)
