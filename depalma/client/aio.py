"""The client for asyncio: the methods of `Client` as coroutines, on aiohttp.

Results come through the same background stream as those of `Client` (one thread, however many jobs), so that its
difficult parts exist once.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Iterator, Sequence
from contextvars import Context, copy_context
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self, TypeVar, Unpack, overload

import aiohttp
from yarl import URL

from depalma.client import api_call, functions
from depalma.client.api_call import ApiCall, AsyncCaller
from depalma.client.client import Client
from depalma.client.core import DEADLINE_S, PATIENCE_S, core_of
from depalma.client.executors.async_futures import AsyncTaskFuture
from depalma.client.executors.executor import Executor
from depalma.client.executors.futures import LoneFuture, PendingFutures, TaskFuture
from depalma.client.functions import Function
from depalma.client.http.late_response import inner_response
from depalma.client.http.transport import Exchange, Request, Response, SendTo, Wait
from depalma.client.jobs import calls, direct_maps
from depalma.client.jobs import changes as job_changes
from depalma.client.jobs.handles import TaskOutcome
from depalma.client.jobs.named_jobs import find_job, find_steps
from depalma.client.jobs.task_sequence import TaskSequence
from depalma.client.methods.cluster import ClusterMethods
from depalma.client.methods.data_sets import DataSetMethods, ValueMethods
from depalma.client.methods.hosts import HostMethods
from depalma.client.methods.jobs import HasId, JobMethods, add_schedule, find_ids
from depalma.client.methods.origin import OriginMethods
from depalma.client.methods.scheduling_policy import SchedulingPolicyMethods
from depalma.client.methods.users import UsersMethods
from depalma.client.methods.webhooks import WebhookMethods
from depalma.client.process import lifetime
from depalma.client.results import download as result_download
from depalma.client.results.task_outcome import error_of, value_of
from depalma.client.sessions import exec
from depalma.client.sessions.exec import ExecResult
from depalma.client.submission import map_jobs, option_checks, sources, specs, submitting
from depalma.client.submission.graph_dependencies import resolved
from depalma.client.submission.graphs import JobGraph, expect_notices, with_projects
from depalma.client.submission.specs import JobOptions
from depalma.common.request_trace import RequestTrace, noting
from depalma.common.security.trust import verifying
from depalma.errors import DepalmaError
from depalma.model import EventView, JobView, ScheduleView
from depalma.model.api.accounting import JobUse
from depalma.model.api.views import ExecGranted
from depalma.model.protocols.http_headers import LATE_TYPE
from depalma.model.protocols.results import TaskResult
from depalma.model.submission.reuse import ReuseForecast
from depalma.model.task_states import CUT_SHORT_STATES
from depalma.shipping.pickling import FutureArgument, Nested
from depalma.shipping.results import Data

if TYPE_CHECKING:
    from depalma.client.forwarding.port_forward import PortForward

T = TypeVar("T")


class AsyncClient(
    JobMethods,
    HostMethods,
    ClusterMethods,
    SchedulingPolicyMethods,
    UsersMethods,
    ValueMethods,
    DataSetMethods,
    OriginMethods,
    WebhookMethods,
    AsyncCaller,
):
    """A connection to one cluster for asyncio; arguments and guarantees are those of `Client`.

    Use it as `async with AsyncClient() as client`. It may outlive an event loop, and go on in the next.
    """

    def __init__(
        self,
        masters: Sequence[str] | str | None = None,
        *,
        token: str | None = None,
        token_file: str | os.PathLike[str] | None = None,
        context: str | None = None,
        ca: str | os.PathLike[str] | None = None,
        deadline_s: float = DEADLINE_S,
        patience_s: float = PATIENCE_S,
        echo: bool | None = None,
        project: str | os.PathLike[str] | bool | None = None,
        packages: Sequence[str] | None = None,
        python: str | os.PathLike[str] | None = None,
        image: str | os.PathLike[str] | None = None,
    ) -> None:
        self._sync = Client(
            masters,
            token=token,
            token_file=token_file,
            context=context,
            ca=ca,
            deadline_s=deadline_s,
            patience_s=patience_s,
            echo=echo,
            project=project,
            packages=packages,
            python=python,
            image=image,
        )
        self._core = core_of(self._sync)
        self._deadline_s = deadline_s
        #: For each event loop, its aiohttp session and the generator that closes the session.
        self._sessions: dict[asyncio.AbstractEventLoop, tuple[aiohttp.ClientSession, AsyncGenerator[None, None]]] = {}
        self._closed = False
        self._unanswered_calls = 0  #: submissions of single calls that still wait for the master's answer

    # ------------------------------------------------------------ work

    @overload
    async def submit(self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> asyncio.Future[T]: ...
    @overload
    async def submit(self, fn: str, /, *args: Any, **kwargs: Any) -> asyncio.Future[Any]: ...
    async def submit(self, fn: Function, /, *args: Any, **kwargs: Any) -> asyncio.Future[Any]:
        """Runs `fn(*args, **kwargs)`; returns its future, to be awaited. Cancelling it cancels the job.

        Calls in quick succession are sent together in the background, as by `Client.submit`; `flush` waits for that.
        """
        option_checks.of_call(fn, kwargs)
        prepared = specs.function_job(fn, [(args, kwargs)], options={})
        future = LoneFuture(self._core, self._core.cancel_soon)
        await asyncio.sleep(0)  # a burst may wait for nothing else, and must not starve the loop
        await self._await_sources(prepared.pickles, sent_before=self._core.single_calls.pending)
        if self._core.single_calls.await_sources(prepared, future):
            await self._submit_single(await self._with_project(prepared, in_loop=True), future)
        return AsyncTaskFuture(future)

    async def _submit_single(self, prepared: specs.PreparedJob, future: LoneFuture) -> None:
        """Submits one call as a job of its own, as `SingleCalls.submit` does, but without blocking the event loop.

        In a burst (many calls in quick succession) the call is only queued for a batch. Otherwise the coroutine waits
        for the master's answer, and raises its errors.
        """
        single_calls = self._core.single_calls
        overlaps = self._unanswered_calls > 0 or len(single_calls.pending) > 0
        if single_calls.is_in_burst(prepared) and overlaps and not (lifetime.ending or self._closed):
            if not single_calls.enqueue(prepared, future, may_wait=False):
                await _in_thread(single_calls.enqueue, prepared, future)
        else:
            self._unanswered_calls += 1
            try:
                await self._flush_burst()  # it may have futures that this call needs
                session = await self._prepared()
                single_calls.watch(prepared, future, await self._run(submitting.submit(prepared, session)), session)
            except Exception:
                single_calls.end_burst()
                raise
            finally:
                self._unanswered_calls -= 1
        single_calls.note_return()

    async def _flush_burst(self) -> None:
        """Waits until the calls that were batched in the background are sent, so that later requests cannot overtake
        them.
        """
        if not self._core.single_calls.flush(0):
            await _in_thread(self._core.single_calls.flush)

    async def map(
        self,
        fn: Function,
        items: Iterable[Any],
        *more: Iterable[Any],
        strict: bool = True,
        by_reference: bool = False,
        **options: Unpack[specs.FunctionOptions],
    ) -> AsyncJobHandle:
        """Runs `fn(item)` for each item: one job, one task an item. See `Client.map`."""
        if options.get("durable") is False:
            executor, fn = direct_maps.for_map(self._core, fn, by_reference, options)
            futures = (await _ready(executor, fn)).call_each(fn, (items, *more), strict=strict)
            return AsyncDirectMap(executor, futures)  # type: ignore[return-value]
        calls = functions.one_call_each(items, *more, strict=strict)
        return await self._start(specs.function_job(fn, calls, by_reference=by_reference, is_map=True, options=options))

    async def command(
        self,
        argv: Sequence[str],
        *,
        cwd: str | os.PathLike[str] = "",
        array: int | str | None = None,
        arguments: map_jobs.Arguments | None = None,
        csv: str | os.PathLike[str] | None = None,
        literal_braces: bool = False,
        **options: Unpack[JobOptions],
    ) -> AsyncJobHandle:
        """Runs a program: once, or once for each index of `array`, or once for each item. See `Client.command`."""
        own = {"cwd": cwd, "array": array, "arguments": arguments, "csv": csv, "literal_braces": literal_braces}
        return await self._start(map_jobs.command_job(argv, {**options, **own}))

    def executor(self, max_workers: int | None = None, **options: Unpack[specs.FunctionOptions]) -> Executor:
        """Returns a `concurrent.futures.Executor`, for `loop.run_in_executor`."""
        return self._sync.executor(max_workers, **options)

    async def add_schedule(
        self,
        name: str,
        /,
        cron: str,
        argv: Sequence[str],
        *,
        zone: str = "UTC",
        catch_up: str = "one",
        overlap: str = "run",
        cwd: str = "",
        array: int | str | None = None,
        **options: Unpack[JobOptions],
    ) -> ScheduleView:
        """Submits a command job at each tick of `cron`, as `Client.add_schedule` does."""
        options["name"] = options.get("name") or name
        prepared = await self._with_project(specs.command_job(argv, cwd=cwd, indices=array, options=options))
        return await self._run(add_schedule(name, cron, prepared, zone=zone, catch_up=catch_up, overlap=overlap))

    def graph(self, name: str = "") -> AsyncGraph:
        """Returns an empty graph: jobs that wait for each other, and are submitted all at once or not at all."""
        return AsyncGraph(self, name)

    async def steps(self, graph: str) -> dict[str, AsyncJobHandle]:
        """Returns the jobs of a submitted graph by step; see `Client.steps`."""
        return {step: AsyncJobHandle(self, job) for step, job in (await self._run(find_steps(graph))).items()}

    async def _with_project(self, prepared: specs.PreparedJob, *, in_loop: bool = False) -> specs.PreparedJob:
        """Uploads a job's project, image and `hf://` data in a thread, and returns the job that refers to them.

        `in_loop` says that many calls may follow, so that a recent upload may be reused.
        """
        if not self._core.projects.has_project(prepared):
            return self._core.as_own(prepared)
        # Preparing a project reads files and runs uv.
        return await _in_thread(lambda: self._core.with_project(prepared, in_loop=in_loop))

    async def _start(self, prepared: specs.PreparedJob) -> AsyncJobHandle:
        """Submits a job and returns its handle, which begins to collect the results at once."""
        await self._await_sources(prepared.pickles)
        session = await self._prepared()
        prepared = await self._with_project(prepared)
        submitted = await self._run(submitting.submit(prepared, session))
        self._core.submitted.append(submitted.id)
        handle = AsyncJobHandle(self, submitted.id, prepared)
        if prepared.spec.kind == "function":
            self._core.stream.notices.expect(submitted.id, prepared.echo, prepared.spec)
        handle._watch(session, submitted.master)
        return handle

    async def _await_sources(self, pickles: Iterable[bytes], sent_before: PendingFutures | None = None) -> None:
        """Waits until the futures inside these pickled calls have tasks, since the submission names those tasks by id.

        Futures in `sent_before` are not waited for: their batch is sent before these calls in any case.
        """
        futures = sources.futures_in(pickles)
        sources.check_cluster(futures, self._core.endpoints)
        futures = [future for future in futures if future._pending is not sent_before]
        if not all(future._job or future.done() for future in futures):
            await _in_thread(sources.first_unsent, futures, {})

    async def _prepared(self) -> str:
        """Returns the session of the result stream, which a submission names.

        Opening the stream blocks, and so runs in a thread.
        """
        return self._core.stream.session or await _in_thread(self._core.stream.prepare)

    # ------------------------------------------------------------ jobs

    async def submit_like(self, job: int | str | HasId, **options: Unpack[JobOptions]) -> AsyncJobHandle:
        """Submits one of your jobs again as a new job; see `Client.submit_like`."""
        earlier = job if isinstance(job, str) else (await self._run(find_ids([job])))[0]
        call = job_changes.submit_like(self._core.stream, earlier, options)
        copy = await self._run_in_thread(call)  # It may read many files.
        self._core.submitted.append(copy)
        return await self.job(copy)

    async def job(self, job_id: int | str) -> AsyncJobHandle:
        """Returns anybody's job by its id, or your newest of a name. Errors: Rejected (unknown_job)."""
        handle = AsyncJobHandle(self, await self._run(find_job(job_id)) if isinstance(job_id, str) else job_id)
        await handle.view()
        return handle

    async def jobs(self, **filters: object) -> list[JobView]:
        """Returns jobs, newest first; the filters are those of `Client.jobs`."""
        return await self._run(calls.jobs(filters))

    async def accounting(self, **filters: object) -> AsyncIterator[JobUse]:
        """Yields what jobs used, newest first; the filters are those of `Client.accounting`."""
        before: int | None = None
        while True:
            page = await self._run(calls.accounting_page({**filters, "before": before}))
            for row in page.rows:
                yield row
            if page.next is None:
                return
            before = page.next

    @contextlib.asynccontextmanager
    async def attach(
        self, job: int | str | HasId, *, task: int | None = None
    ) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
        """Attaches to the terminal of a running task as `Client.attach` does, with a reader and a writer."""
        from depalma.client.sessions.attaching import ask, attached_async

        async with attached_async(self._core.connections, await self._run(ask(job, task))) as ends:
            yield ends

    async def run_in(
        self,
        job: int | str | HasId,
        argv: Sequence[str],
        *,
        task: int | None = None,
        input: bytes = b"",
        timeout_s: float | None = None,
    ) -> ExecResult:
        """Runs a command inside a running task; see `Client.run_in`."""
        from depalma.client.sessions import exec_session

        (job_id,) = await self._run(find_ids([job]))

        async def grant() -> ExecGranted:
            return await self._run(exec.ask(job_id, task, argv))

        return await exec_session.run_in(self._core.connections, grant, input, timeout_s)

    async def forward(
        self,
        job: int | str | HasId,
        port: str | int | None = None,
        *,
        task: int | None = None,
        local_port: int = 0,
        timeout_s: float | None = None,
    ) -> PortForward:
        """Brings a port of a task to this machine's loopback; see `Client.forward`."""
        from depalma.client.forwarding import port_forward

        pending = await self._run(port_forward.start(self._core, job, port, task, local_port))
        return await pending.wait_async(timeout_s)

    # ------------------------------------------------------------ cluster

    async def events(self, after: int | None = None, *, follow: bool = False) -> AsyncIterator[EventView]:
        """Yields events after an index, or all that are kept; with `follow` it waits for more and never ends."""
        while True:
            page = await self._run(calls.events_page(after, calls.SLICE_S if follow else 0.0))
            for event in page.events:
                yield event
            if not page.events and not follow:
                return
            if page.events:
                after = page.events[-1].index
            elif after is None:
                after = page.latest

    # ------------------------------------------------------------ life

    async def flush(self) -> None:
        """Returns when the cluster has every call that was submitted so far, or its future has failed."""
        await _in_thread(self._sync.flush)

    async def close(self) -> None:
        """Like `Client.close`."""
        self._closed = True
        if known := self._sessions.get(asyncio.get_running_loop()):
            await known[1].aclose()
        await _in_thread(self._sync.close)

    async def __aenter__(self) -> AsyncClient:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def __repr__(self) -> str:
        return f"<AsyncClient {', '.join(self._sync.endpoints.urls)}>"

    def _repr_html_(self) -> str:
        return self._sync._repr_html_()

    # ------------------------------------------------------------ inside

    async def _run(self, call: ApiCall[T]) -> T:
        return await api_call.run_async(call, self._call)

    async def _run_in_thread(self, call: ApiCall[T]) -> T:
        return await _in_thread(self._core.run, call)

    async def _call(self, request: Request) -> Response:
        """Sends a request over aiohttp, retrying among the masters as its `Exchange` decides, and returns the
        response."""
        if request.carry is not None:
            return await _in_thread(self._core.connections.call, request)
        await self._flush_burst()
        clock = asyncio.get_running_loop().time
        exchange = Exchange(self._sync.endpoints, request, now=clock(), deadline_s=self._deadline_s)
        while True:
            if self._closed:
                raise DepalmaError("the client is closed")
            step = exchange.next(clock())
            if isinstance(step, Wait):
                await asyncio.sleep(step.seconds)
                continue
            trace, trust = RequestTrace(), self._core.connections.trust
            context = verifying(trust)
            try:
                answer = await self._send(step, exchange, trace)
            except (OSError, aiohttp.ClientError) as error:  # TimeoutError is an OSError
                if trace.begun:
                    exchange.unanswered()
                if trust is not None and isinstance(error, aiohttp.ClientConnectorCertificateError):
                    await _in_thread(trust.follow, step.url)
                    # The cluster's CA was renewed, so this failure does not count against the master.
                    if trust.context is not context:
                        continue
                exchange.failed(step, error, clock())
                if trust is not None:
                    await _in_thread(trust.refresh)  # its files may have been replaced
                continue
            if exchange.answered(step, answer, clock()):
                return answer

    async def _session(self) -> aiohttp.ClientSession:
        """Returns the aiohttp session of the running event loop.

        A session is bound to one loop, and the client may outlive that.
        """
        loop = asyncio.get_running_loop()
        if loop not in self._sessions:
            session = aiohttp.ClientSession(
                connector=aiohttp.TCPConnector(limit=0, keepalive_timeout=30),
                headers={"Authorization": f"Bearer {self._core.connections.token}"},
                trace_configs=[noting()],
            )
            closer = self._close_with_loop(loop)
            self._sessions[loop] = session, closer
            await anext(closer)
        return self._sessions[loop][0]

    async def _close_with_loop(self, loop: asyncio.AbstractEventLoop) -> AsyncGenerator[None, None]:
        """Closes a loop's aiohttp session when that loop ends. asyncio has no callback for the end of a loop, but it
        does close all suspended asynchronous generators, such as this one.
        """
        try:
            yield
        finally:
            await self._sessions.pop(loop)[0].close()

    async def _send(self, attempt: SendTo, exchange: Exchange, trace: RequestTrace) -> Response:
        """Makes one HTTP attempt at one master, without retries, and returns the whole response.

        `trace` records whether the request has begun, which tells the caller if a failed write may have arrived.
        """
        session, request, clock = await self._session(), exchange.request, asyncio.get_running_loop().time
        sending = session.request(
            request.method,
            URL(attempt.url + request.path, encoded=True),
            data=request.body or None,
            headers=exchange.headers,
            timeout=aiohttp.ClientTimeout(),
            allow_redirects=False,
            ssl=verifying(self._core.connections.trust),
            trace_request_ctx=trace,
            skip_auto_headers=("Content-Type", "User-Agent", "Accept-Encoding"),
        )
        async with asyncio.timeout(attempt.timeout_s) as silence, sending as response:
            headers = {name.lower(): value for name, value in response.headers.items()}
            is_late = response.status == 202 and headers.get("content-type") == LATE_TYPE
            pieces, patience_s = [], attempt.timeout_s
            async for piece in response.content.iter_any():
                pieces.append(piece)
                if is_late:
                    patience_s = exchange.heartbeat(attempt, clock())
                silence.reschedule(clock() + patience_s)
        if not is_late:
            return Response(response.status, headers, b"".join(pieces))
        inner = inner_response(headers, partial(next, iter(pieces), b""), lambda: None)
        return Response(inner.status, inner.headers, inner.read())


class AsyncGraph(JobGraph):
    """A graph of an `AsyncClient`."""

    def __init__(self, client: AsyncClient, name: str = "") -> None:
        super().__init__(name)
        self._client = client

    async def submit(self) -> dict[str, AsyncJobHandle]:
        """Submits all jobs, or none; returns a handle for each name. Errors: as `Graph.submit`."""
        prepared_jobs = await _in_thread(with_projects, self._client._core, resolved(self._jobs, self.name))
        await self._client._await_sources(one for job in prepared_jobs.values() for one in job.pickles)
        ids = await self._client._run(submitting.submit_graph(list(prepared_jobs.values())))
        expect_notices(self._client._core, prepared_jobs.values(), ids)
        return {
            name: AsyncJobHandle(self._client, job, prepared)
            for (name, prepared), job in zip(prepared_jobs.items(), ids, strict=True)
        }

    async def dry_run(self) -> dict[str, ReuseForecast]:
        """As `Graph.dry_run`."""
        prepared_jobs = await _in_thread(with_projects, self._client._core, resolved(self._jobs, self.name))
        await self._client._await_sources(one for job in prepared_jobs.values() for one in job.pickles)
        return await self._client._run(submitting.try_graph(prepared_jobs))


class AsyncTaskHandle(TaskOutcome):
    """A task that has ended."""

    def __init__(self, job: AsyncJobHandle, result: TaskResult) -> None:
        super().__init__(job, result)
        self._client = job._client

    async def error(self) -> Exception | None:
        """Returns what `result` would raise."""
        return None if self.state == "succeeded" else error_of(self.job_id, self._result, await self._download())

    async def result(self) -> Any:
        """Returns what the function returned (a command: its exit code). Errors: see `TaskHandle.result`."""
        return value_of(self.job_id, self._result, await self._download())

    async def run_here(self) -> Any:
        """Runs the task's call again in this thread, while its event loop waits. See `TaskFuture.run_here`."""
        from depalma.client import replay  # Few programs need it.

        return replay.run_here(self._client._core.connections, self.id)

    async def outputs(self, folder: str | os.PathLike[str] | None = None, *, force: bool = False) -> Path:
        """Returns the directory with the files that the task was asked to keep. See `TaskHandle.outputs`."""
        from depalma.client.transfers.task_archives import fetch_outputs  # loads tarfile

        return await self._client._run_in_thread(fetch_outputs(self.id, folder, force=force))

    async def _download(self) -> Data | None:
        payload = self._result.result
        return None if payload is None else await self._client._run(result_download.blob(payload))


class _FutureOnDemand(AsyncTaskFuture):
    """The future of a job's task, which takes its outcome only once somebody waits for it or asks if it is done.

    So a value that only goes into another call is not downloaded.
    """

    _is_wanted = False
    _download: asyncio.Future[Any] | None = None

    def add_done_callback(self, fn: Callable[[Self], object], /, *, context: Context | None = None) -> None:
        if fn != self._pass_on_cancellation:
            self.done()
        # Without a context, the callback gets the current one.
        super().add_done_callback(fn, context=copy_context() if context is None else context)

    def done(self) -> bool:
        if not self._is_wanted:
            self._is_wanted = True
            self._follow()
        return super().done()

    def _as_argument(self) -> Nested:
        return self._future._as_argument()

    def _follow(self) -> None:
        """Takes the outcome if it is wanted and there. A large value is first downloaded in a thread."""
        if not self._is_wanted or not self._future.done() or self.done() or self._download is not None:
            return
        if self._future.cancelled():
            self.cancel()
        elif self._future._is_large:
            self._download = asyncio.ensure_future(_in_thread(self._future.result), loop=self.get_loop())
            self._download.add_done_callback(lambda done: self.cancel() if done.cancelled() else self._take(done))
        else:
            self._take(self._future)

    def _take(self, source: TaskFuture | asyncio.Future[Any]) -> None:
        with contextlib.suppress(asyncio.InvalidStateError):  # It was cancelled during the download.
            try:
                value = source.result()
            except Exception as error:  # The task has failed, or its value cannot be unpickled.
                self.set_exception(error)
            else:
                self.set_result(value)


class AsyncJobHandle(TaskSequence[AsyncTaskFuture], AsyncCaller):
    """A job of the cluster; see `JobHandle`. Its futures are those of asyncio, as in `await asyncio.gather(*job)`.

    While the number of its tasks is not known for good, as in an open job, using it as a sequence blocks for a request.
    """

    def __init__(self, client: AsyncClient, job_id: int, prepared: specs.PreparedJob | None = None) -> None:
        super().__init__(client._core, job_id, prepared)
        self._client = client
        self._on_loop: dict[int, _FutureOnDemand] = {}  #: by index
        self._waiters: set[asyncio.Future[None]] = set()

    async def follow(
        self, index: int | None = None, stream: str = "both", *, tail: int | None = None, grep: str | None = None
    ) -> AsyncIterator[str]:
        """Yields the output of a task as it is written. See `JobHandle.follow`."""
        follower = await self._run(self._follower(index, stream, tail, grep))
        while text := await self._run(follower.read_text()):
            yield text

    async def results(self, *, return_errors: bool = False) -> AsyncIterator[Any]:
        """Yields the values of all tasks in order of index. Errors: see `JobHandle.results`."""
        results = self._watched()
        index, count = await self._run(self._awaited())
        end = None if count is None else index + count
        while end is None or index < end:
            await self._until(lambda at=index: results.ready(at))  # type: ignore[misc]
            result = results.at_index(index)
            if result is None:
                if end is None:
                    return
                raise results.lack_of(index)
            if result.state != "succeeded" and not return_errors:
                result = await self._run(self._first_failure_in_gang(results, result))
            handle = AsyncTaskHandle(self, result)
            failed = result.state in CUT_SHORT_STATES or (return_errors and result.state != "succeeded")
            yield await (handle.error() if failed else handle.result())
            index += 1

    async def as_completed(self) -> AsyncIterator[AsyncTaskHandle]:
        """Yields the tasks as they end, failed ones too."""
        results = self._watched()
        left = await self._run(self._left_of_open_job())
        position = 0
        while left is None or left:
            await self._until(lambda at=position: results.arrived(at))  # type: ignore[misc]
            result = results.at_position(position)
            if result is None:
                return
            position += 1
            if left is None or result.task in left:
                if left is not None:
                    left.remove(result.task)
                yield AsyncTaskHandle(self, result)

    async def wait(self, timeout: float | None = None) -> JobView:
        """Returns the job's view when it is over. Errors: TimeoutError."""
        view = await self._run(calls.wait_job(self.id, timeout, tells_of_open=not self._is_opener))
        await _in_thread(lambda: self._core.stream.notices.catch_up(self.id))
        self._core.stream.notices.show_warnings_of(view)
        return view

    # ------------------------------------------------------------ inside

    async def _run(self, call: ApiCall[T]) -> T:
        return await self._client._run(call)

    async def _run_in_thread(self, call: ApiCall[T]) -> T:
        return await self._client._run_in_thread(call)

    def _futures(self, indices: range) -> Iterator[AsyncTaskFuture]:
        """Yields the futures of these tasks on the running loop."""
        results, loop = self._watched(), asyncio.get_running_loop()
        for index in indices:
            future, known = self._future(results, index), self._on_loop.get(index)
            if known is None or known._future is not future or known.get_loop() is not loop:
                known = self._on_loop[index] = _FutureOnDemand(future)
            yield known

    def _notifier(self) -> Callable[[], None]:
        return self._ring

    def _ring(self) -> None:
        """Wakes the coroutines that wait for results of this job. The thread of the result stream calls it."""
        for waiter in self._waiters.copy():
            with contextlib.suppress(RuntimeError):  # its loop is closed
                waiter.get_loop().call_soon_threadsafe(_wake, waiter)

    async def _until(self, ready: Callable[[], bool]) -> None:
        """Waits until `ready` holds, and checks it again whenever results arrive.

        If the result stream has no thread, `follow_here` reads it in this thread instead.
        """
        self._core.stream.follow_here(ready)
        while not ready():
            waiter = asyncio.get_running_loop().create_future()
            self._waiters.add(waiter)
            try:
                if not ready():  # Results may have arrived before the waiter was registered.
                    await waiter
            finally:
                self._waiters.discard(waiter)


class AsyncDirectMap(direct_maps.CallSequence[AsyncTaskFuture]):
    """A map with `durable=False`; see `DirectMap`. Its futures are those of asyncio."""

    def __init__(self, executor: direct_maps.ClientCalls, calls: list[direct_maps.CallFuture]) -> None:
        super().__init__(executor, calls)
        self._on_loop: dict[int, _FutureOnDemand] = {}  #: by index

    def __getitem__(self, position: Any) -> Any:
        if isinstance(position, slice):
            return [self[call.index] for call in self._calls[position]]
        call = self._calls[position]
        known = self._on_loop.get(call.index)
        if known is None or known.get_loop() is not asyncio.get_running_loop():
            known = self._on_loop[call.index] = _FutureOnDemand(call)
        return known

    async def results(self, *, return_errors: bool = False) -> AsyncIterator[Any]:
        """Yields the values in order. Errors: see `JobHandle.results`."""
        for call in self._calls:
            if not call.done():
                await _ends_of([call]).get()
            outcome = partial(direct_maps.outcome_of, call, None, return_errors)
            yield await _in_thread(outcome) if call._is_large else outcome()

    async def as_completed(self) -> AsyncIterator[_EndedCall]:
        """Yields the calls as they end, failed ones too."""
        ends = _ends_of(self._calls)
        for _ in self._calls:
            yield _EndedCall(await ends.get())

    async def wait(self, timeout: float | None = None) -> AsyncDirectMap:
        """Returns this map when all its calls have ended. Errors: TimeoutError."""
        async with asyncio.timeout(timeout):
            async for _ in self.as_completed():
                pass
        return self

    async def cancel(self) -> bool:
        """As `DirectMap.cancel`."""
        return self._cancel()


class _EndedCall(FutureArgument):
    """A call with `durable=False` that has ended, in the form of an `AsyncTaskHandle`."""

    def __init__(self, call: direct_maps.CallFuture) -> None:
        self._call = call
        self.index, self.state, self.host = call.index, call.state, call.host

    async def error(self) -> BaseException | None:
        return self._call.error

    async def result(self) -> Any:
        return await _in_thread(direct_maps.outcome_of, self._call, None, False)

    def _as_argument(self) -> Nested:
        return self._call._as_argument()


def _ends_of(calls: Iterable[direct_maps.CallFuture]) -> asyncio.Queue[direct_maps.CallFuture]:
    """Returns a queue into which each of the calls is put when it has ended."""
    loop, ends = asyncio.get_running_loop(), asyncio.Queue[direct_maps.CallFuture]()

    def put(call: Any) -> None:
        with contextlib.suppress(RuntimeError):  # The loop is closed.
            loop.call_soon_threadsafe(ends.put_nowait, call)

    for call in calls:
        call.add_done_callback(put)
    return ends


async def _ready(executor: direct_maps.ClientCalls, fn: Function) -> direct_maps.ClientCalls:
    """Returns an executor whose project is uploaded, which happens in a thread."""
    if executor._prepared is None or executor._prepared.attached is not None:
        await _in_thread(executor._prepare, fn)
    return executor


def _wake(waiter: asyncio.Future[None]) -> None:
    if not waiter.done():
        waiter.set_result(None)


async def _in_thread(work: Callable[..., T], *arguments: object) -> T:
    """Runs blocking work in a thread.

    While the program ends it runs the work in place, because asyncio's thread pool accepts none then.
    """
    return work(*arguments) if lifetime.ending else await asyncio.to_thread(work, *arguments)
