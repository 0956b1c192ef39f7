"""The inside of a client, which its handles, graphs and executors share. Nothing here is part of the public API."""

from __future__ import annotations

import sys
import threading
import weakref
from collections import deque
from collections.abc import Callable, Iterable
from functools import partial
from typing import TYPE_CHECKING, Protocol, TypeVar

from msgspec.structs import replace

from depalma.client import api_call, setup_method
from depalma.client.api_call import ApiCall
from depalma.client.connecting.contexts import ConnectionSettings
from depalma.client.executors import worker_exits
from depalma.client.executors.cancellations import Cancellations
from depalma.client.executors.futures import PendingFutures
from depalma.client.http.connections import ConnectionPool
from depalma.client.http.transport import Endpoints, Request, Response
from depalma.client.jobs import calls
from depalma.client.output.console import say
from depalma.client.process.background import ThreadPool, in_background, start_thread
from depalma.client.process.ctrl_c import is_ctrl_c
from depalma.client.process.weak_list import WeakList
from depalma.client.project.client_projects import ClientProjects
from depalma.client.results import download as result_download
from depalma.client.results.stream import ResultStream
from depalma.client.submission import sources
from depalma.client.submission.single_calls import SingleCalls
from depalma.client.submission.specs import PreparedJob
from depalma.errors import DepalmaError
from depalma.model import Payload
from depalma.model.task_states import UNFINISHED_STATES
from depalma.model.text.id_lists import ids_text
from depalma.shipping import large_data
from depalma.shipping.results import Data

if TYPE_CHECKING:
    from depalma.client.direct.program import Program
    from depalma.client.forwarding.forwarder import Forwarder

T = TypeVar("T")
#: The defaults of the arguments of `Client` that have these names.
DEADLINE_S = 30.0
PATIENCE_S = 300.0
_FETCHERS = 4
_REMEMBERED_JOBS = 10_000
_CLOSE_S = 5.0  #: after this time a closed client gives up background work that waits for a master
_ASK_S = 1.5  #: After Ctrl-C, a master has this long to say which jobs go on.


class OpenJob(Protocol):
    """What a client needs of an `ExecutorJob`, to flush, close or cancel it together with the rest of its work."""

    pending: PendingFutures

    def flush(self, timeout_s: float | None = None, *, close: bool = False) -> bool: ...

    def close(self) -> None: ...

    def cancel(self) -> None: ...


class ForkAware(Protocol):
    """What a client needs of an `Executor`, which has to reset itself in a forked child."""

    def _after_fork(self) -> None: ...


class ClientCore:
    """The connections to one cluster, the stream of results, and the work that is sent in the background."""

    def __init__(
        self,
        settings: ConnectionSettings,
        *,
        deadline_s: float = DEADLINE_S,
        patience_s: float = PATIENCE_S,
        echo: bool | None = None,
        project_options: dict[str, object] | None = None,
    ) -> None:
        self.endpoints = Endpoints(settings.masters)
        self.connections = ConnectionPool(self.endpoints, settings.token, deadline_s=deadline_s, trust=settings.trust)
        self.stream = ResultStream(self.connections, patience_s=patience_s, echo=echo)
        self.projects = ClientProjects(" ".join(settings.masters), project_options or {})
        self.executors: WeakList[ForkAware] = WeakList()
        self.closed = False
        self.given_up = False  #: The end of the program does not wait for this client's futures.
        #: Its jobs were named after Ctrl-C already, or have ended with their cluster.
        self.keeps_quiet = False
        self._begin_in_process()
        # A client that is collected without close leaves no thread and no socket. Pending futures keep it alive.
        self._finalizer = weakref.finalize(self, _end, self.connections, self.stream)
        self._finalizer.atexit = False

    def _begin_in_process(self) -> None:
        """Creates the thread pools and the records of submitted work, which a forked child must not share with its
        parent.
        """
        self._name = setup_method.private_workers()  #: for `JobSpec.client`
        self._fetchers = ThreadPool(_FETCHERS, "depalma-fetch")
        self.single_calls = SingleCalls(self.connections, self.stream)
        #: Those that the handles of jobs have given out. The end of the program does not wait for them.
        self.job_futures = PendingFutures(self.connections)
        self.cancellations = Cancellations()
        self.submitted: deque[int] = deque(maxlen=_REMEMBERED_JOBS)  #: the newest jobs that outlive the program
        self.forwarders: set[Forwarder] = set()
        self.executor_jobs: WeakList[OpenJob] = WeakList()
        self.programs: dict[str, Program] = {}  #: the calls that skip the log, by user

    def request(self, request: Request, *, deadline_s: float | None = None) -> Response:
        """Returns the answer to a request, which is sent after all single calls that were submitted before it."""
        self.single_calls.flush()
        return self.connections.call(request, deadline_s=deadline_s)

    def close(self) -> None:
        """Sends what was submitted, closes the jobs of executors, waits for idle workers to exit, and disconnects.

        It waits for as long as an executor has unsent calls. Cancellations and downloads get only `_CLOSE_S`.
        Errors: DepalmaError if a worker had to be killed in its exit.
        """
        if self.closed:
            return
        self.closed = True
        try:
            for forwarder in list(self.forwarders):
                forwarder.close()
            self.single_calls.flush()
            for job in self.executor_jobs:
                job.close()
                while not job.flush(_CLOSE_S) and job.pending.unsent() and not in_background():
                    pass
            self._end_direct_calls()
            self.cancellations.wait(_CLOSE_S)
            self.stream.notices.echo.finish()
            self.submitted.extend(self.single_calls.pending.jobs())
            if is_ctrl_c(sys.exception()):  # If the program catches Ctrl-C, its end would name no jobs.
                self.tell_of_unfinished_jobs()
            self._end_fetchers()
            kills = worker_exits.wait_on_leaving(lambda endpoints: endpoints is self.endpoints, kill_late=True)
            worker_exits.fail_for(kills)
        finally:
            self._finalizer()
            large_data.recent.forget()

    def _end_direct_calls(self) -> None:
        """Fails the unfinished calls that skip the log, and closes the jobs of their pilots."""
        for program in self.programs.values():
            program.stop()
        if self.programs and not in_background():
            self.flush(_CLOSE_S, close_jobs=True)

    def run(self, call: ApiCall[T]) -> T:
        """Drives an `ApiCall` over this client's connections, and returns its value."""
        return api_call.run(call, self.request)

    def with_project(self, prepared: PreparedJob, *, in_loop: bool = False) -> PreparedJob:
        """Uploads a job's project and image, if it has any, and returns the job with references to them.

        `in_loop` says that many calls may follow, so that a recent upload may be reused.
        """
        return self.projects.attach(self.as_own(prepared), self.run, in_loop=in_loop)

    def as_own(self, prepared: PreparedJob) -> PreparedJob:
        """Returns a function job with this client's name, so that no other program shares its workers."""
        if prepared.spec.kind != "function":
            return prepared
        return replace(prepared, spec=replace(prepared.spec, client=self._name))

    def flush(self, timeout_s: float | None, *, close_jobs: bool = False) -> bool:
        """Waits until all submitted calls are sent, those of executors too. Returns False after the timeout.

        With `close_jobs`, the open jobs of executors are then closed, so that they can end.
        """
        jobs = [job.flush(timeout_s, close=close_jobs) for job in self.executor_jobs]
        return self.single_calls.flush(timeout_s) and all(jobs)

    def pending(self) -> list[PendingFutures]:
        """Returns the futures that are not done: those of single calls, and those of each executor."""
        return [self.single_calls.pending, *(job.pending for job in self.executor_jobs)]

    def _end_fetchers(self) -> None:
        """Waits for the background downloads of results.

        After `_CLOSE_S` their requests are refused, so that `close` does not hang while no master answers.
        """
        ended = threading.Event()

        def refuse_late() -> None:
            if not ended.wait(_CLOSE_S):
                self.connections.refuse()

        timer = start_thread(refuse_late, "depalma-close")
        self._fetchers.shutdown(wait=not in_background())
        ended.set()
        if timer is not None:
            timer.join()

    def fetch(self, payload: Payload) -> Data:
        """Returns the bytes of a payload, from the cluster if they are not inline."""
        return self.run(result_download.blob(payload))

    def download(self, payload: Payload | None, _timeout_s: float | None = None) -> Data | None:
        """Returns the bytes of a result, also after `close`: a future that is done has to give its value."""
        if payload is None or not payload.digest:
            return payload.inline if payload is not None else None
        call = result_download.blob(payload)
        if not self.closed:
            return self.run(call)
        with self.connections.temporary() as pool:
            return api_call.run(call, pool.call)

    def tell_of_unfinished_jobs(self) -> None:
        """Says once after Ctrl-C which jobs go on in the cluster. The jobs of executors are cancelled instead."""
        jobs = {*self.submitted.copy(), *self.single_calls.pending.jobs()}
        if not jobs or self.keeps_quiet:
            return
        self.keeps_quiet = True
        try:
            unfinished = self.unfinished_among(jobs, _ASK_S)
        except DepalmaError:
            say(f"no master answers; jobs may go on: depalmactl cancel {ids_text(sorted(jobs))}")
            return
        if unfinished:
            which = f"job {unfinished[0]} goes" if len(unfinished) == 1 else f"{len(unfinished):,} jobs go"
            say(f"{which} on: depalmactl cancel {ids_text(unfinished)}")

    def unfinished_among(self, jobs: set[int], deadline_s: float) -> list[int]:
        """Returns those of the jobs that wait or run, also after `close`. Errors: NoLeader, Rejected."""
        query = {"state": ",".join(UNFINISHED_STATES), "before": max(jobs) + 1}
        query["limit"] = min(max(jobs) - min(jobs) + 1, _REMEMBERED_JOBS)
        with self.connections.temporary() as pool:
            views = api_call.run(calls.jobs(query), partial(pool.call_once, deadline_s=deadline_s))
        return sorted(view.id for view in views if view.id in jobs and not view.is_cancelled)

    def check_futures(self, pickles: Iterable[bytes]) -> None:
        """Refuses pickled calls that contain a future of another cluster. Errors: ValueError."""
        sources.check_cluster(sources.futures_in(pickles), self.endpoints)

    def with_data(
        self, payload: Payload | None, then: Callable[[Data | None], None], fail: Callable[[BaseException], None]
    ) -> None:
        """Calls `then` with the bytes of a payload: at once if they are inline, otherwise from a background thread.

        If they cannot be downloaded, it calls `fail` with the error instead.
        """
        if payload is None or not payload.digest:
            then(payload.inline if payload is not None else None)
            return

        def fetch() -> None:
            try:
                data = self.fetch(payload)
            except DepalmaError as error:
                fail(error)
            else:
                then(data)

        try:
            self._fetchers.submit(fetch)
        except RuntimeError as error:  # The client is closed, and the future must not stay pending.
            fail(DepalmaError(f"the result of {payload.size_bytes} bytes was not fetched: {error}"))

    def cancel_soon(self, job: int, task: int | None = None) -> None:
        """Queues the cancellation of a job or a task for a background thread.

        It does nothing once the client is closed.
        """
        if self._finalizer.alive:
            self.cancellations.add(self.run, job, task)

    def after_fork(self) -> None:
        """Gives a forked child connections, threads and jobs of its own."""
        for futures in (*self.pending(), self.job_futures):
            futures.of_parent = True
        for program in self.programs.values():
            program.after_fork()
        self.connections.after_fork()
        self.stream.after_fork()
        self._begin_in_process()
        for executor in self.executors:
            executor._after_fork()


class CoreOwner:
    """Holds a `ClientCore`.

    It is the base of `Client`, so that handles and executors can take a client without importing `Client`.
    """

    def __init__(self, core: ClientCore) -> None:
        self._core = core


def core_of(client: CoreOwner) -> ClientCore:
    """Returns a client's `ClientCore`. That is no public attribute, so that users do not come to depend on it."""
    return client._core


def _end(connections: ConnectionPool, stream: ResultStream) -> None:
    """Closes a client's result stream and connections.

    As the client's finalizer, it must not refer to the client itself.
    """
    connections.refuse()
    stream.close()
    connections.close()
