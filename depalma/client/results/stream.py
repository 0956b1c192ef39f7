"""The result stream of a client, and the thread that reads it.

A client waits for the results of many jobs, and the master that sends them may die at any moment. A request for each
result would be too slow, so one streamed request carries all jobs (docs/adr/0005). It is opened with their cursors, and
again whenever it breaks or falls silent.

Reopening it for each new job would be slow too. So a submission names the session of the open stream, and the leader
adds the job to it. That works only if the master that took the submission also serves the stream, and nothing confirms
it. A job that was added in this way is therefore *in doubt* until its first result. If it stays silent for DOUBT_S, the
stream is opened anew with the job's id.
"""

from __future__ import annotations

import os
import sys
import threading
import time
from collections import deque
from collections.abc import Callable
from itertools import islice

from depalma.client import api_call
from depalma.client.http.connections import FAILURES, ConnectionPool, HttpStream
from depalma.client.http.transport import new_key
from depalma.client.jobs import deadlocks
from depalma.client.output.notices import Notices
from depalma.client.process.background import start_thread
from depalma.client.results.registry import CursorGap, ResultRegistry, ResultSink
from depalma.client.submission import submitting
from depalma.errors import DepalmaError, NoLeader
from depalma.model.protocols.results import SILENCE_S, BadFrame, FrameReader

#: The stream of a client that awaits no results is closed after this time.
IDLE_S = 30.0
#: A job that was added through its session, and had no result for so long, is requested by its id, once.
DOUBT_S = 10.0
#: How long a first submission waits for the stream, which saves opening it twice.
_PREPARE_S = 0.25
#: Most jobs that a master takes when a stream is opened.
_MAX_JOBS = 100_000


class ResultStream:
    """Reads results in the background and hands them to their sinks."""

    def __init__(self, connections: ConnectionPool, *, patience_s: float, echo: bool | None = None) -> None:
        self.notices = Notices(connections, echo)
        self.registry = ResultRegistry()
        self._connections = connections
        self.patience_s = patience_s
        self._changed = threading.Condition()
        self._thread: threading.Thread | None = None
        self._id = new_key()  #: with `_generation`, it makes the id of each session
        self._generation = 0  #: how often opening the stream was begun
        #: Of the stream that is open now; empty while there is none.
        self._session = ""
        self._master = ""
        self._stream: HttpStream | None = None
        self._reopen = False  #: the stream has to be opened anew, with the current jobs and cursors
        self._in_doubt: deque[tuple[int, float]] = deque()  #: job and since when, oldest first
        self._down_since: float | None = None
        self._used_at = time.monotonic()
        self._closed = False

    # ------------------------------------------------------------ for those who wait

    @property
    def session(self) -> str:
        """The id of the result stream that is open now, which submissions name; empty if there is none."""
        return self._session

    @property
    def down_s(self) -> float:
        """For how long opening the stream has been failing; 0 while it is open."""
        since = self._down_since
        return 0.0 if since is None else time.monotonic() - since

    def follow_here(self, until: Callable[[], bool]) -> None:
        """Reads the stream in the caller's thread until a condition holds.

        It does nothing if the stream has a thread, which it lacks only when none could be started.
        """
        if self._thread is None:
            self._go_on(lambda: until() or not len(self.registry))

    def prepare(self) -> str:
        """Returns the id of the open result stream, by which a submission asks the leader to add its job to it.

        The first call opens the stream, and waits briefly for that. The id is empty while no stream is open.
        """
        with self._changed:
            self._used_at = time.monotonic()
            if not self._session and self._generation == 0:
                self._start()
                self._changed.wait_for(lambda: self._session or self._thread is None, _PREPARE_S)
            return self._session

    def watch(self, job: int, sink: ResultSink, session: str = "", master: str = "") -> None:
        """Delivers all results of a job to `sink`.

        The stream is reopened, unless the job was submitted with the `session` of the open stream to the `master` that
        serves it. A sink may have a method `needs_values`, as `ResultRegistry.claim` takes it.
        """
        in_step = self.registry.claim(job, self.notices.around(job, sink), getattr(sink, "needs_values", None))
        if job not in self.registry:  # it ended before it was claimed
            return
        with self._changed:
            closed = self._closed
            self._used_at = time.monotonic()
            if in_step and session and session == self._session and master == self._master:
                self._in_doubt.append((job, self._used_at))
            else:
                self._ask_again()
            self._start()
            self._changed.notify_all()
        if closed:  # the other sinks were told before this one was added
            self.registry.fail(DepalmaError("the client is closed"))

    def spare_values(self) -> None:
        """Reopens the stream without the values that no sink needs any more."""
        with self._changed:
            self._ask_again()

    def _start(self) -> None:
        """Starts the reading thread, unless one runs or the client is closed. The caller holds the lock."""
        if self._thread is None and not self._closed:
            self._thread = start_thread(self._run, "depalma-results")

    def _ask_again(self) -> None:
        """Makes the reading thread reopen the stream with the current cursors. The caller holds the lock."""
        self._reopen = True
        if self._stream is not None:
            self._stream.stop()

    def close(self) -> None:
        """Ends the thread; sinks that still wait get an error."""
        with self._changed:
            self._closed = True
            thread, self._thread = self._thread, None
            if self._stream is not None:
                self._stream.stop()
            self._changed.notify_all()
        self.registry.fail(DepalmaError("the client is closed"))
        if thread is not None and thread is not threading.current_thread() and not sys.is_finalizing():
            thread.join(2.0)

    def after_fork(self) -> None:
        """Resets the copy in a forked child: the parent's sinks get nothing here, or callbacks would run twice."""
        self._changed = threading.Condition()
        self.registry = ResultRegistry()
        self.notices = Notices(self._connections, self.notices.echo_by_default)
        self._thread, self._stream = None, None
        self._session, self._generation = "", 0
        self._id = new_key()

    # ------------------------------------------------------------ the thread

    def _run(self) -> None:
        """Reads results until the client is closed. This is the body of the reading thread."""
        try:
            self._go_on(lambda: False)
        except BaseException as error:
            # A bug must not leave futures pending for ever; its traceback is printed as that of any thread.
            with self._changed:
                self._thread = None
            self.registry.fail(DepalmaError(f"the stream of results ended: {error!r}"))
            raise

    def _go_on(self, enough: Callable[[], bool]) -> None:
        """Opens and reads the stream again and again, until `enough` holds or the client is closed.

        All sinks fail if no leader is found for `patience_s`, or if the cluster refuses.
        """
        process = os.getpid()
        failing_since: float | None = None
        while not enough() and self._await_need() and os.getpid() == process:
            began = time.monotonic()
            try:
                self._follow(enough)
                failing_since = None
            except NoLeader as error:
                failing_since = failing_since or began
                if time.monotonic() - failing_since > self.patience_s:
                    self.registry.fail(error)
                    failing_since = None
            except DepalmaError as error:
                if not self._closed:
                    self.registry.fail(error)
            except (CursorGap, BadFrame, *FAILURES):
                failing_since = None
            # If a master ends each stream at once, this must not become a tight loop.
            if not self._reopen and time.monotonic() - began < 0.02:
                time.sleep(0.02)

    def _await_need(self) -> bool:
        """Waits until there is a reason to open the stream. Returns False if the client is closed."""
        with self._changed:
            first = self._generation == 0
            self._changed.wait_for(lambda: self._closed or first or len(self.registry) or self._reopen)
            return not self._closed

    def _follow(self, enough: Callable[[], bool]) -> None:
        """Opens the stream with a new session and the cursors of all awaited jobs, and reads it until it ends."""
        with self._changed:
            self._generation += 1
            session = f"{self._id}.{self._generation}"
            self._reopen = False
            self._in_doubt.clear()
        cursors = self.registry.cursors()
        if len(cursors) > _MAX_JOBS:  # The other jobs count as in doubt, and so cause a later reopening.
            self._in_doubt.extend((job, time.monotonic()) for job in islice(cursors, _MAX_JOBS, None))
            cursors = dict(islice(cursors.items(), _MAX_JOBS))
        without_values = self.registry.without_values().intersection(cursors)
        request = submitting.results_request(session, cursors, without_values)
        self._down_since = self._down_since or time.monotonic()
        stream = self._connections.open_stream(request, deadline_s=self._connections.deadline_s)
        self._down_since = None
        try:
            stream.read_timeout(SILENCE_S)
            with self._changed:
                if self._closed or self._reopen:
                    return
                self._session, self._master, self._stream = session, stream.answer.master, stream
                self._changed.notify_all()
            self._read(stream, enough, without_values)
        except FAILURES:
            if not self._reopen:
                self._connections.endpoints.unreachable(stream.url, time.monotonic())
            raise
        finally:
            with self._changed:
                self._session, self._stream = "", None
            stream.close()

    def _read(self, stream: HttpStream, enough: Callable[[], bool], without_values: set[int]) -> None:
        """Passes the stream's batches to the registry, until the stream ends, has been idle for IDLE_S, or has to be
        reopened.
        """
        reader, watch = FrameReader(), deadlocks.DeadlockWatch()
        while not enough():
            data = stream.read()
            if not data:
                return
            for batch in reader.feed(data):
                self.registry.accept(batch, has_values=batch.job not in without_values)
            if deadlocks.at_risk:
                for job, error in api_call.run(watch.look(self.registry), self._connections.call).items():
                    self.registry.fail_job(job, error)
            now = time.monotonic()
            with self._changed:
                if self._closed or self._reopen:
                    return
                if not len(self.registry) and now - self._used_at > IDLE_S:
                    return
                if self._in_doubt and self._doubtful(now):
                    self._reopen = True
                    return

    def _doubtful(self, now: float) -> bool:
        """Returns whether the stream has to be reopened, because the leader may not have added a new job to it.

        Nothing confirms that a submission has added its job to the stream, so a job without a result for DOUBT_S counts
        as not added. Jobs that have had a result are removed from `_in_doubt`.
        """
        while self._in_doubt:
            job, since = self._in_doubt[0]
            if job in self.registry and not self.registry.cursor(job):
                return now - since > DOUBT_S
            self._in_doubt.popleft()
        return False
