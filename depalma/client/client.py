"""The client for Python programs."""

from __future__ import annotations

import os
import socket
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager
from typing import TYPE_CHECKING, Any, TypeVar, Unpack, overload

from depalma.client import api_call, functions
from depalma.client.api_call import ApiCall, Caller
from depalma.client.connecting import contexts
from depalma.client.core import DEADLINE_S, PATIENCE_S, ClientCore, CoreOwner, core_of
from depalma.client.executors.executor import Executor, ExecutorOptions
from depalma.client.executors.futures import LoneFuture, TaskFuture
from depalma.client.functions import Function
from depalma.client.http.transport import Request, Response
from depalma.client.jobs import calls, direct_maps
from depalma.client.jobs import changes as job_changes
from depalma.client.jobs.handles import JobHandle
from depalma.client.jobs.named_jobs import find_job, find_steps
from depalma.client.methods.cluster import ClusterMethods
from depalma.client.methods.data_sets import DataSetMethods, ValueMethods
from depalma.client.methods.hosts import HostMethods
from depalma.client.methods.jobs import HasId, JobMethods, add_schedule, find_ids
from depalma.client.methods.origin import OriginMethods
from depalma.client.methods.scheduling_policy import SchedulingPolicyMethods
from depalma.client.methods.users import UsersMethods
from depalma.client.methods.webhooks import WebhookMethods
from depalma.client.output import notebook_display as display
from depalma.client.process import lifetime
from depalma.client.process.weak_list import WeakList
from depalma.client.sessions import exec
from depalma.client.sessions.exec import ExecResult
from depalma.client.submission import map_jobs, option_checks, specs, submitting
from depalma.client.submission.graphs import Graph
from depalma.client.submission.specs import JobOptions
from depalma.model import EventView, JobView, ScheduleView
from depalma.model.api.accounting import JobUse
from depalma.model.api.views import ExecGranted

if TYPE_CHECKING:
    from depalma.client.forwarding.port_forward import PortForward

T = TypeVar("T")
_clients: WeakList[Client] = WeakList()


class Client(
    JobMethods,
    HostMethods,
    ClusterMethods,
    SchedulingPolicyMethods,
    UsersMethods,
    ValueMethods,
    DataSetMethods,
    OriginMethods,
    WebhookMethods,
    CoreOwner,
    Caller,
):
    """A connection to one cluster; it follows the leader, and is thread-safe.

    Without arguments it connects to the cluster of `DEPALMA_MASTERS`, `DEPALMA_CONTEXT` or the current context. Masters
    with https URLs are verified with `ca`, the certificate of the cluster's own CA (`DEPALMA_CA`). A call that
    finds no leader, or loses its answer, is retried for `deadline_s` seconds; however often, it takes effect once.
    Waiting for results continues through up to `patience_s` seconds without any master.

    `echo` says whether what functions print, warn and log is shown here; by default it is in a terminal or a notebook.

    With `project="."`, jobs run in a snapshot of that directory, with its Python and packages. `project`, `packages`,
    `python` and `image` are as in `JobOptions`, and their defaults come from `[tool.depalma]` in `pyproject.toml`.

    Errors of every method: NoLeader after the deadline, Rejected (refused; nothing was changed), ConfigError.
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
        chosen = contexts.resolve(masters, token, token_file, context, ca=ca)
        options: dict[str, object] = {"project": project, "packages": packages, "python": python, "image": image}
        core = ClientCore(chosen, deadline_s=deadline_s, patience_s=patience_s, echo=echo, project_options=options)
        super().__init__(lifetime.registered(core))
        self.chosen_by = chosen.origin
        self.endpoints = self._core.endpoints
        _clients.add(self)

    # ------------------------------------------------------------ work

    @overload
    def submit(self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> TaskFuture[T]: ...
    @overload
    def submit(self, fn: str, /, *args: Any, **kwargs: Any) -> TaskFuture[Any]: ...
    def submit(self, fn: Function, /, *args: Any, **kwargs: Any) -> TaskFuture:
        """Runs `fn(*args, **kwargs)` as a job of one task; returns its future, a `concurrent.futures.Future`.

        `fn` may be `"pkg.mod:qualname"` of synced code. The future raises a JobFailed that is also an instance of the
        remote exception's class; its `cancel` cancels the job.

        Futures and jobs may stand anywhere in the arguments. The task waits on the cluster, and gets their values.

        It returns when the cluster has the job, except in a tight loop: those calls are sent together in the
        background, and `future.job_id` or `flush` waits for that.
        """
        option_checks.of_call(fn, kwargs)
        prepared = self._core.with_project(specs.function_job(fn, [(args, kwargs)], options={}), in_loop=True)
        future = LoneFuture(self._core, self._core.cancel_soon)
        self._core.single_calls.submit(prepared, future, at_once=lifetime.ending or self._core.closed)
        return future

    @overload
    def map(
        self,
        fn: Callable[..., T],
        items: Iterable[Any],
        *more: Iterable[Any],
        strict: bool = True,
        by_reference: bool = False,
        **options: Unpack[specs.FunctionOptions],
    ) -> JobHandle[T]: ...
    @overload
    def map(
        self,
        fn: str,
        items: Iterable[Any],
        *more: Iterable[Any],
        strict: bool = True,
        by_reference: bool = False,
        **options: Unpack[specs.FunctionOptions],
    ) -> JobHandle[Any]: ...
    def map(
        self,
        fn: Function,
        items: Iterable[Any],
        *more: Iterable[Any],
        strict: bool = True,
        by_reference: bool = False,
        **options: Unpack[specs.FunctionOptions],
    ) -> JobHandle:
        """Runs `fn(item)` for each item: one job, one task an item. See JobOptions for the options.

        `more` iterables give further arguments, as in the built-in `map`. Unequal lengths are a ValueError, unless
        `strict=False` lets the shortest end the map. If an iterable is a job, each task waits only for its own source.
        `by_reference`: the function is looked up by name in the synced code instead of being sent.

        With `durable=False` the calls are no tasks, and the handle has only its futures, `results`, `as_completed`,
        `wait`, `cancel`, `state` and `id`.
        """
        if options.get("durable") is False:
            executor, fn = direct_maps.for_map(self._core, fn, by_reference, options)
            futures = executor.call_each(fn, (items, *more), strict=strict)
            return direct_maps.DirectMap(executor, futures)  # type: ignore[return-value]
        calls = functions.one_call_each(items, *more, strict=strict)
        return self._start(
            specs.function_job(fn, calls, by_reference=by_reference, is_map=True, options=options), watch=True
        )

    def command(
        self,
        argv: Sequence[str],
        *,
        cwd: str | os.PathLike[str] = "",
        array: int | str | None = None,
        arguments: map_jobs.Arguments | None = None,
        csv: str | os.PathLike[str] | None = None,
        literal_braces: bool = False,
        **options: Unpack[JobOptions],
    ) -> JobHandle:
        """Runs a program: once, or once for each index of `array` (1000, or `"0-99%10"`: ten at a time), or once for
        each item, which fills the replacement strings of `depalmactl map`, such as `{}` and `{/.}`.

        The items are `arguments` (texts, numbers or paths, or lists of them for `{1}` and `{2}`), all combinations of
        named lists (`{"lr": [0.1, 0.2]}` for `{lr}`), the rows of the table `csv`, or the files of `each_file`. `csv`
        and `arguments` together give all combinations. With `literal_braces`, only `{}` is replaced.
        """
        own = {"cwd": cwd, "array": array, "arguments": arguments, "csv": csv, "literal_braces": literal_braces}
        return self._start(map_jobs.command_job(argv, {**options, **own}), watch=False)

    def executor(self, max_workers: int | None = None, **options: Unpack[ExecutorOptions]) -> Executor:
        """Returns a `concurrent.futures.Executor` whose calls run on the cluster with these options, at most
        `max_workers` at once."""
        return Executor(self, max_workers=max_workers, **options)

    def add_schedule(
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
        """Submits a command job at each tick of `cron`, exactly once, whichever master leads.

        `catch_up`: after ticks that were missed while there was no leader: one job for all of them, one each (`all`),
        or `none`. `overlap`: `skip` leaves a tick out while the last job is not over. Errors: Rejected (name_taken,
        bad_field).
        """
        options["name"] = options.get("name") or name
        prepared = self._core.with_project(specs.command_job(argv, cwd=cwd, indices=array, options=options))
        return self._run(add_schedule(name, cron, prepared, zone=zone, catch_up=catch_up, overlap=overlap))

    def graph(self, name: str = "") -> Graph:
        """Returns an empty graph: jobs that wait for each other, and are submitted all at once or not at all."""
        return Graph(self, name)

    def steps(self, graph: str) -> dict[str, JobHandle]:
        """Returns by step the jobs of your newest graph of a name, or of anybody's `"graph:42"`. Errors: Rejected."""
        return {step: JobHandle(self, job) for step, job in self._run(find_steps(graph)).items()}

    def _start(self, prepared: specs.PreparedJob, *, watch: bool) -> JobHandle:
        """Submits a job and returns its handle.

        With `watch`, the results are collected from now on, and not only when asked for.
        """
        self._core.check_futures(prepared.pickles)
        session = self._core.stream.prepare() if watch else ""
        prepared = self._core.with_project(prepared)
        submitted = self._run(submitting.submit(prepared, session))
        handle: JobHandle = JobHandle(self, submitted.id, prepared)
        if watch:
            self._core.stream.notices.expect(submitted.id, prepared.echo, prepared.spec)
            handle._watch(session, submitted.master)
        self._core.submitted.append(submitted.id)
        return handle

    # ------------------------------------------------------------ jobs

    def submit_like(self, job: int | str | HasId, **options: Unpack[JobOptions]) -> JobHandle:
        """Submits one of your jobs again as a new job, with these options replaced and `env` added.

        The id of a task, such as `"42.7"` or `"sweep.7"`, repeats that task with its index and arguments.
        Its dependencies, start time and hold are not copied. Errors: Rejected (unknown_job, job_gone, not_authorised).
        """
        earlier = job if isinstance(job, str) else self._run(find_ids([job]))[0]
        copy = self._run(job_changes.submit_like(self._core.stream, earlier, options))
        self._core.submitted.append(copy)
        return JobHandle(self, copy)

    def job(self, job_id: int | str) -> JobHandle:
        """Returns anybody's job by its id, or your newest of a name. Errors: Rejected (unknown_job)."""
        handle = JobHandle(self, self._run(find_job(job_id)) if isinstance(job_id, str) else job_id)
        handle.view()
        return handle

    def jobs(
        self,
        *,
        state: str | None = None,
        tag: str | None = None,
        name: str | None = None,
        user: str | None = None,
        graph: str | int | None = None,
        all: bool = False,
        since: float | None = None,
        until: float | None = None,
        limit: int | None = None,
        before: int | None = None,
    ) -> list[JobView]:
        """Returns jobs, newest first: those that are not over or ended within the hour, or all that are kept.

        `state` may be several, separated by commas; `name` may contain `*`, `?` and `[…]`. `since`: ended then or
        later, or not over; `until`: submitted before. `graph`: a graph's name, or the id of its first job.
        """
        params = {
            "state": state, "tag": tag, "name": name, "user": user, "all": all, "since": since, "until": until,
            "limit": limit, "before": before, "graph": graph,
        }  # fmt: skip
        return self._run(calls.jobs(params))

    def accounting(
        self,
        *,
        since: float | None = None,
        until: float | None = None,
        user: str | None = None,
        tag: str | None = None,
        name: str | None = None,
        unfinished: bool = False,
    ) -> Iterator[JobUse]:
        """Yields what each job used that ended from `since` on and before `until` (seconds since the epoch), newest
        first; with `unfinished` also those that have not ended. `depalma.accounting.grouped` sums them up.

        They come page by page, from live and archived jobs; a change of the leader does not interrupt them. Errors:
        Rejected.
        """
        params: dict[str, object] = {
            "since": since, "until": until, "user": user, "tag": tag, "name": name, "unfinished": unfinished or None,
        }  # fmt: skip
        while True:
            page = self._run(calls.accounting_page(params))
            yield from page.rows
            if page.next is None:
                return
            params["before"] = page.next

    def attach(self, job: int | str | HasId, *, task: int | None = None) -> AbstractContextManager[socket.socket]:
        """Attaches to the terminal of a running task that was started with `terminal=True` or `run --detach`.

        The `with` block gets a socket. It receives the scrollback and then all output, until the command ends; what is
        sent to it is typed. Leaving the block detaches. Errors: Rejected (no_terminal, and those of `run_in`);
        DepalmaError at the end of the block, if the task was killed or lost, or somebody else has attached.
        """
        from depalma.client.sessions.attaching import ask, attached

        return attached(self._core.connections, self._run(ask(job, task)))

    def run_in(
        self,
        job: int | str | HasId,
        argv: Sequence[str],
        *,
        task: int | None = None,
        input: bytes = b"",
        timeout_s: float | None = None,
    ) -> ExecResult:
        """Runs a command inside a running task (no `task`: the only one that runs): on its host, in its directory, with
        its variables, under its limits. Returns exit code, stdout and stderr.

        It ends with the attempt, with this call, and after `timeout_s` (TimeoutError). It does not affect how the task
        ends, and is never run again. Errors: Rejected (not_running, which_task, unknown_task, host_away, too_many);
        DepalmaError if the task ended, or its host was lost or out of reach for a minute, before the command was done.
        """
        from depalma.client.sessions import exec_session

        (job_id,) = self._run(find_ids([job]))

        async def grant() -> ExecGranted:
            return self._run(exec.ask(job_id, task, argv))

        return exec_session.in_a_thread(exec_session.run_in(self._core.connections, grant, input, timeout_s))

    def forward(
        self,
        job: int | str | HasId,
        port: str | int | None = None,
        *,
        task: int | None = None,
        local_port: int = 0,
        timeout_s: float | None = None,
    ) -> PortForward:
        """Brings a port of a task to this machine's loopback, and returns once its server answers.

        The address stays the same if the task moves or the leader changes. `job` may also be the name of a job of
        yours; then the next job with that name takes over. `port` is one of the job's `ports` (default: the first), or
        a number. Errors: TimeoutError with what it waited for; Rejected (unknown_job, unknown_port, job_ended,
        which_task, not_authorised); DepalmaError if `local_port` is taken.
        """
        from depalma.client.forwarding import port_forward

        return self._run(port_forward.start(self._core, job, port, task, local_port)).wait(timeout_s)

    # ------------------------------------------------------------ cluster

    def events(self, after: int | None = None, *, follow: bool = False) -> Iterator[EventView]:
        """Yields events after an index, or all that are kept; with `follow` it waits for more and never ends.

        Errors: Rejected (events_gone) if events after that index are no longer kept.
        """
        while True:
            page = self._run(calls.events_page(after, calls.SLICE_S if follow else 0.0))
            yield from page.events
            if page.events:
                after = page.events[-1].index
            elif not follow:
                return
            elif after is None:
                after = page.latest

    def request(self, request: Request, *, deadline_s: float | None = None) -> Response:
        """Returns the answer to any request."""
        return self._core.request(request, deadline_s=deadline_s)

    # ------------------------------------------------------------ life

    def flush(self) -> None:
        """Returns when the cluster has every call that was submitted so far, or its future has failed."""
        self._core.flush(None)

    def close(self) -> None:
        """Sends what was submitted, and closes executors and connections, and waits until idle workers have exited.

        Work on the cluster goes on; futures that are not done get an error.
        Errors: DepalmaError if a worker had to be killed, because its exit took longer than `grace_s`.
        """
        self._core.close()

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<Client {', '.join(self.endpoints.urls)}>"

    def _repr_html_(self) -> str:
        """Returns the table of masters by which a notebook shows the client."""
        return display.client_html(
            self.endpoints.urls, display.glance(self._core.connections, ClusterMethods.masters())
        )

    # ------------------------------------------------------------ inside

    def _run(self, call: ApiCall[T]) -> T:
        return api_call.run(call, self.request)


def newest_open_client() -> Client | None:
    """Returns the client that the program made last and has not closed."""
    still_open = [client for client in _clients if not core_of(client).closed]
    return still_open[-1] if still_open else None
