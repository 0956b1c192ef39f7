"""`DepalmaCluster` runs dask.distributed's scheduler and workers as jobs (ADR 0048)."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import json
import logging
from collections.abc import Callable, Mapping
from ipaddress import ip_address
from typing import Any, TypeVar, Unpack

from distributed import Security, SpecCluster, Status, Worker
from distributed.comm import Comm, connect
from distributed.core import Server
from distributed.deploy import ProcessInterface
from msgspec.structs import replace

from depalma.client import functions
from depalma.client.client import Client, newest_open_client
from depalma.client.core import core_of
from depalma.client.executors import surroundings
from depalma.client.forwarding.port_forward import PortForward
from depalma.client.jobs import changes
from depalma.client.jobs.handles import JobHandle
from depalma.client.options import FunctionOptions
from depalma.client.process import lifetime
from depalma.client.submission import specs, submit_directory
from depalma.client.submission.job_fields import bad_option
from depalma.errors import DepalmaError, Rejected
from depalma.integrations import dask_caller
from depalma.integrations.dask_processes import CREDENTIALS, HOLD, SCHEDULER, SETTINGS, WORKER, MutualTls
from depalma.model import FINAL_STATES, JobView
from depalma.model.data.job_paths import SubmitDirectory

log = logging.getLogger(__name__)
T = TypeVar("T")

#: These hold for the scheduler too, which unpickles the graphs and so needs the same code.
_COMMON_OPTIONS = (
    "project", "packages", "python", "image",
    "code_index", "env", "cwd", "echo", "data", "user", "tags", "group", "priority",
)  # fmt: skip
_REFUSED_OPTIONS = ("hosts", "gang", "alternatives", "open", "durable", "ports")
#: These would have no effect, so they are refused with the reason.
_IDLE_OPTIONS = {
    "outputs": "a worker's job is cancelled at the end, and so keeps no files",
    "max_running": "each worker is a job of its own; use adapt(maximum=…)",
    "stdout": "what workers print is in the logs of their jobs",
    "stderr": "what workers print is in the logs of their jobs",
    "share": "workers have no ports to forward",
    "isolate": "Dask runs its tasks in the threads of a worker",
}
#: Arguments of `Worker` by which it finds its cluster.
_OWN_WORKER_OPTIONS = ("name", "security", "nanny", "scheduler_ip", "scheduler_port", "scheduler_file")
#: How often the job of a worker that is not connected is looked at.
_LOOK_S = 2.0
#: The cluster is closed when each of its workers has failed to start so many times in a row.
_STARTS = 3
#: The pause before a worker starts again doubles up to this.
_LONGEST_PAUSE_S = 60.0
#: How long closing waits for the scheduler's last warnings, and for the end of a worker's job.
_LAST_NEWS_S, _WORKER_END_S = 5.0, 60.0


class DepalmaCluster(SpecCluster):  # type: ignore[misc]
    """A Dask cluster whose scheduler and workers are jobs, with Dask's own `scale`, `adapt` and `close`.

    `options` are those of each worker's job: it has a thread for each of its `cpus`, and spills to disk before it
    reaches its `memory`. All jobs run in the project as it was at this call. The scheduler takes one CPU, on
    `scheduler_host` if that is given. `worker_options` are arguments of `distributed.Worker`. The default for `client`
    is the newest open one, or else the current context. With `dashboard`, the scheduler serves Dask's dashboard, which
    has no login: everybody on its host or on this machine can then read it.

    Workers run in this program's directory if hosts share it, by the rule of executors. With `in_scratch` they do not.

    The scheduler and each worker get `dask.config` as it is at their start, and the user's modules as of this call.
    A worker that crashes starts again, with a warning. If all fail to start three times in a row, the cluster closes.

    This program has to reach only the masters. Dask's connections use mutual TLS, with a new key for each cluster.
    The call returns when the scheduler runs. Errors: TypeError or ValueError for an option; DepalmaError with the
    reason if the scheduler cannot start.
    """

    def __init__(
        self,
        n_workers: int = 0,
        *,
        client: Client | None = None,
        scheduler_host: str = "",
        worker_options: Mapping[str, Any] | None = None,
        dashboard: bool = False,
        in_scratch: bool = False,
        asynchronous: bool = False,
        **options: Unpack[FunctionOptions],
    ) -> None:
        of_workers: dict[str, Any] = dict(options)
        for refused in of_workers.keys() & _REFUSED_OPTIONS:
            raise TypeError(f"{refused!r} is no option of Dask's workers, which are jobs of one task each")
        if "preload" in options:  # That of a job imports before a fork, and a nanny's process is none.
            raise TypeError("'preload' is no option of a DepalmaCluster; give Dask's own in worker_options")
        fields = specs.function_fields(
            options, ("n_workers", "client", "scheduler_host", "worker_options", "dashboard", "in_scratch")
        )
        if not isinstance(in_scratch, bool) or (in_scratch and options.get("cwd")):
            raise bad_option("in_scratch", in_scratch, "False, or True if there is no cwd")
        for idle in sorted(of_workers.keys() & _IDLE_OPTIONS):
            if of_workers.pop(idle):
                raise TypeError(f"{idle!r} is no option of a DepalmaCluster: {_IDLE_OPTIONS[idle]}")
        _check_worker_options(worker_options or {})
        self._failure = ""  #: why the cluster has closed itself
        self._failed = asyncio.Event()
        size = {"nthreads": max(1, int(fields.get("cpus", 1))), "memory_limit": fields.get("memory_bytes") or "auto"}
        size |= {key: value for key, value in (worker_options or {}).items() if key in size}
        common = {option: of_workers.pop(option) for option in _COMMON_OPTIONS if option in of_workers}
        security = MutualTls.temporary()
        common |= {"name": f"{options.get('name', 'dask')}-scheduler", "on_host": scheduler_host}
        common["ports"] = ("scheduler", "dashboard") if dashboard else ("scheduler",)
        scheduler = _SchedulerJob(self, client, security, common, size | dict(worker_options or {}), n_workers)
        if not in_scratch and not options.get("inputs"):
            scheduler.offer(submit_directory.current(), of_workers)
        if not asynchronous:
            scheduler.submit()  # in this thread, so that Ctrl-C ends the wait for a host
        of_workers["name"] = f"{options.get('name', 'dask')}-worker"
        if size["memory_limit"] == "auto":
            del size["memory_limit"]  # Then `scale(memory=…)` says that it needs a limit.
        worker = {"cls": _WorkerJob, "options": {"cluster": self, "job_options": of_workers, **size}}
        super().__init__(
            workers=dict.fromkeys(range(n_workers), worker),
            scheduler={"cls": lambda: scheduler},
            worker=worker,
            security=security,
            asynchronous=asynchronous,
        )

    @property
    def dashboard_link(self) -> str:
        """Dask's dashboard, on this machine's loopback. Empty without `dashboard`. The project needs `bokeh`."""
        return self.scheduler.dashboard_link if self.scheduler else ""

    def _give_up_if_none_starts(self, reason: str) -> None:
        """Closes the cluster if every worker has failed `_STARTS` times in a row to start.

        Without workers, a computation would wait for ever.
        """
        if self.status == Status.running and all(each.failed_starts >= _STARTS for each in self.workers.values()):
            self._failure = f"each of Dask's workers has failed {_STARTS} times to start, the last with: {reason}"
            log.error("%s; the cluster is closed", self._failure)
            self._failed.set()
            self.loop.add_callback(self.close)

    async def _wait_for_workers(self, n_workers: int = 0, timeout: float | None = None) -> None:
        """Waits for workers as Dask does, but raises RuntimeError if the cluster gives up because none starts."""
        waits = [asyncio.create_task(super()._wait_for_workers(n_workers, timeout))]
        waits.append(asyncio.create_task(self._failed.wait()))
        try:
            await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for wait in waits:
                wait.cancel()
        if self._failure:
            raise RuntimeError(self._failure)
        waits[0].result()


def _check_worker_options(options: Mapping[str, Any]) -> None:
    """Raises TypeError for an option that `distributed.Worker` does not take, or that the cluster sets itself.

    Otherwise the mistake would show only later, when each worker fails at its start.
    """
    known = {*inspect.signature(Worker).parameters, *inspect.signature(Server).parameters}
    for name in options:
        if name in _OWN_WORKER_OPTIONS:
            raise TypeError(f"worker_options: {name!r} is set by the cluster")
        if name not in known:
            raise TypeError(f"worker_options: {name!r} is no argument of distributed.Worker")


def _is_local(client: Client) -> bool:
    """Returns whether all hosts are one machine and have a loopback address.

    The address alone would not tell, since a host that connects through a tunnel has a loopback address too.
    """
    hosts = client.hosts()
    try:
        return len({host.machine for host in hosts}) == 1 and all(ip_address(h.address).is_loopback for h in hosts)
    except ValueError:  # a name, or no address
        return False


class _SchedulerJob(ProcessInterface):  # type: ignore[misc]
    """Dask's scheduler as a job, whose ports are forwarded to this machine."""

    job: JobHandle
    addresses: list[str]  #: at which workers look for it
    _hold: Comm
    directory: SubmitDirectory | None = None  #: the caller's, if the workers run there

    def __init__(
        self,
        cluster: DepalmaCluster,
        client: Client | None,
        security: Security,
        job_options: dict[str, Any],
        worker_options: dict[str, Any],
        n_workers: int,
    ) -> None:
        super().__init__()
        self._resources = contextlib.ExitStack()
        self.client = client or newest_open_client() or self._resources.enter_context(Client())
        self.address = self.dashboard_link = ""
        self._owner = cluster
        self._security = security
        self.job_options = job_options
        self._worker_options = worker_options
        self._n_workers = n_workers
        self._offered: SubmitDirectory | None = None
        self._options_of_workers: dict[str, Any] = {}
        self._settings: dask_caller.Settings = {}
        self._watch: asyncio.Task[None] | None = None
        self._settings_watch: asyncio.Task[None] | None = None

    def offer(self, directory: SubmitDirectory | None, options_of_workers: dict[str, Any]) -> None:
        """Has `submit` choose the caller's directory for workers with these options, if their hosts share it."""
        self._offered, self._options_of_workers = directory, options_of_workers

    def _in_directory(self, job: specs.PreparedJob) -> specs.PreparedJob:
        """Chooses the directory of the workers, and returns the scheduler's job in it if its own hosts share it too."""
        if (here := self._offered) is None:
            return job
        core = core_of(self.client)

        def ask(options: dict[str, Any], *, tells: bool) -> SubmitDirectory | None:
            of_executor = specs.function_job(int, [], is_open=True, options=self.job_options | {"ports": ()} | options)
            return core.run(surroundings.shared_directory(core.with_project(of_executor), here, tells=tells))

        self.directory = ask({"on_host": ""} | self._options_of_workers, tells=True)
        own = self.directory and ask({}, tells=False)
        return replace(job, spec=replace(job.spec, submit_directory=own, cwd=own.path)) if own else job

    def submit(self) -> None:
        """Submits the scheduler's job, and returns when the scheduler answers.

        After an error the job is cancelled. Errors: DepalmaError.
        """
        credentials = json.dumps([self._security.tls_ca_file, self._security.tls_client_key])
        options: Any = {"echo": False} | self.job_options
        options["env"] = {
            **(options.get("env") or {}),
            CREDENTIALS: credentials,
            SETTINGS: dask_caller.packed_settings(),
        }
        self._settings = dask_caller.changed_settings()
        # With `hosts` it is told its address. It is not restartable, since a second attempt would know no graphs.
        options |= {"hosts": 1, "restartable": False}
        try:
            dashboard = "dashboard" in options["ports"]
            arguments = {"n_workers": self._n_workers, "is_local": _is_local(self.client), "dashboard": dashboard}
            options["env"][SCHEDULER] = json.dumps(arguments)
            main = dask_caller.job_function(self._worker_options)
            job = specs.function_job(main, functions.one_call_each([self._worker_options]), options=options)
            self.job = self.client._start(self._in_directory(job), watch=True)
            self._resources.callback(self.job.cancel)
            host, port = self._forward("scheduler").address
            self.address = f"tls://{host}:{port}"
            if dashboard:
                self.dashboard_link = f"{self._forward('dashboard').url}status"
        except BaseException:
            self._resources.close()
            raise

    def _forward(self, port: str) -> PortForward:
        """Forwards a port of the scheduler to this machine. If its job has failed, this raises the job's own error."""
        try:
            return self._resources.enter_context(self.client.forward(self.job, port))
        except Rejected:
            if self.job.state in FINAL_STATES:
                list(self.job.results())  # raises the cause
            raise

    async def start(self) -> None:
        """Starts the job of Dask's scheduler if necessary, and opens the control connection (HOLD) to it.

        The scheduler sends its addresses and its news over that connection, and exits when the connection ends.
        """
        try:
            if not self.address:
                await asyncio.to_thread(self.submit)
        except asyncio.CancelledError:
            await self.close()
            raise
        hold = self._hold = await connect(self.address, **self._security.get_connection_args("client"))
        await hold.write({"op": HOLD, "reply": False})
        self.addresses = await hold.read()
        self._watch = asyncio.create_task(self._close_cluster_after(hold))
        self._settings_watch = asyncio.create_task(self._watch_settings())
        await super().start()

    async def _close_cluster_after(self, hold: Comm) -> None:
        """Reads the scheduler's news until its connection ends, and then closes the cluster.

        Without a scheduler, the jobs of the workers would wait for hosts in vain.
        """
        with contextlib.suppress(OSError):
            while True:
                self._take_news(*await hold.read())
        if self._owner.status == Status.running:
            log.warning("Dask's scheduler is gone, so its cluster is closed; see: depalmactl show %d", self.job.id)
            self.status, self._owner.shutdown_scheduler = Status.failed, False  # or Dask would wait for its answers
            await self._owner.close()
            await self.close()

    def _take_news(self, kind: str, subject: Any) -> None:
        """Logs a warning of the scheduler, or notes that a worker has joined or retired."""
        if kind == "warning":
            log.warning("%s", subject)
        elif worker := self._owner.workers.get(subject):
            worker.is_retired = kind == "retired"
            worker.has_joined, worker.failed_starts = True, 0

    async def give_up(self, worker: int) -> None:
        """Tells the scheduler that a worker will never join, so that `Client.run` does not wait for it."""
        with contextlib.suppress(OSError):
            await self._hold.write(worker)

    async def _watch_settings(self) -> None:
        """Checks periodically whether the program has changed a setting of Dask's scheduler too late, and warns."""
        while True:
            await asyncio.sleep(_LOOK_S)
            self._warn_of_late_settings()

    def _warn_of_late_settings(self) -> None:
        """Warns once of each setting of the scheduler that was changed in `dask.config` after its start, and so has no
        effect.
        """
        for path, value in dask_caller.changed_settings().items():
            if path[:2] == ("distributed", "scheduler") and self._settings.get(path, self) != value:
                self._settings[path] = value
                late = "%s was set after Dask's scheduler had started, and does not reach it; set it before"
                log.warning(late, dask_caller.dotted(path))

    async def close(self) -> None:
        """Waits briefly for the scheduler's last warnings, then cancels its job and stops forwarding its ports."""
        if self._settings_watch is not None:
            self._settings_watch.cancel()
            self._warn_of_late_settings()
        if self._watch is not None and self._watch is not asyncio.current_task():
            await asyncio.wait([self._watch], timeout=_LAST_NEWS_S)
        await _in_thread(self._resources.close)
        await super().close()


class _WorkerJob(ProcessInterface):  # type: ignore[misc]
    """One of Dask's workers as a job, which is submitted again when it fails."""

    def __init__(self, _: str, *, name: int, cluster: DepalmaCluster, job_options: dict[str, Any], **size: Any) -> None:
        """Takes the arguments that SpecCluster passes.

        `size` is among them only so that `scale(cores=…)` and `scale(memory=…)` can read it.
        """
        super().__init__()
        self._name = name
        self._owner = cluster  # SpecCluster overwrites `_cluster`
        self._job_options = job_options
        self._job: JobHandle | None = None
        self._watch: asyncio.Task[None] | None = None
        self._submitting = asyncio.Lock()  #: A job that is being submitted has to be cancelled too.
        self.failed_starts = 0  #: in a row
        self.has_joined = False  #: since its job was submitted
        self.is_retired = False  #: It has left because the program or its `lifetime` said so.

    async def start(self) -> None:
        await self._submit()
        self._watch = asyncio.create_task(self._replace_after_failures())
        await super().start()

    async def _submit(self) -> None:
        """Submits the worker's job as a copy of the scheduler's job, with the worker's own resources and variables."""
        scheduler: _SchedulerJob = self._owner.scheduler
        common = scheduler.job_options
        arguments = {"name": self._name, "addresses": scheduler.addresses}
        arguments["has_cwd"] = bool(common.get("cwd") or scheduler.directory)
        arguments["has_hash_seed"] = "PYTHONHASHSEED" in (common.get("env") or {})
        env = dask_caller.nanny_variables() | dict(common.get("env") or {})
        env |= {WORKER: json.dumps(arguments), SETTINGS: dask_caller.packed_settings()}
        options: Any = {"restartable": True, "on_host": "", **self._job_options, "ports": (), "env": env}
        self.has_joined = False
        # A copy has the same snapshot of the project, however that has been edited since.
        core, here = core_of(scheduler.client), scheduler.directory
        fields = {"cwd": here.path, "submit_directory": here} if here else {}
        copy = await asyncio.to_thread(core.run, changes.submit_like(core.stream, scheduler.job.id, options, **fields))
        core.submitted.append(copy)
        self._job = JobHandle(scheduler.client, copy)
        if core.stream.notices.expect(self._job.id, common.get("echo")).is_echoed:
            self._job._watched()

    async def _replace_after_failures(self) -> None:
        """Submits the worker's job again, with back-off, each time it fails.

        Dask replaces only workers that it has seen, and does not know why one is missing.
        """
        while True:
            view = await self._ended_job()
            if view.state == "succeeded":
                return
            who = f"Dask's worker {self._name} (job {view.id})"
            reason = view.failure.cause if view.failure else view.reason
            if view.state == "cancelled":
                log.warning("%s has ended: %s", who, reason)
                await self._owner.scheduler.give_up(self._name)
                return
            self.failed_starts += not self.has_joined
            self._owner._give_up_if_none_starts(reason)
            if self._owner._failure:
                return
            log.warning("%s has failed, and starts again: %s", who, reason)
            await asyncio.sleep(min(2 ** min(self.failed_starts, 10) / 4, _LONGEST_PAUSE_S))
            try:
                async with self._submitting:
                    await self._submit()
            except DepalmaError as error:  # The next look finds the same job, and so tries again.
                log.warning("%s cannot be submitted again: %s", who, error)

    async def _ended_job(self) -> JobView:
        """Returns the worker's job once it has ended.

        The job is polled only while the worker is not connected to the scheduler.
        """
        while True:
            await asyncio.sleep(_LOOK_S)
            if self._job is None or self._name in self._owner.observed:
                continue
            try:
                view = await _in_thread(self._job.view)
            except DepalmaError as error:
                log.debug("job %d: %s", self._job.id, error)
                continue
            if view.state in FINAL_STATES:
                return view

    async def close(self) -> None:
        """Cancels the worker's job, and waits until the worker has run its teardown and printed its last output.

        If the cluster still wants this worker, a replacement is requested.
        """
        async with self._submitting:
            if self._watch is not None:
                self._watch.cancel()
        if (job := self._job) is not None:
            await _in_thread(job.cancel)
            if self.has_joined:
                await asyncio.sleep(0)  # At the program's end the wait blocks, so the other jobs are cancelled first.
                try:
                    await _in_thread(lambda: job.wait(_WORKER_END_S))
                except TimeoutError:
                    log.warning("Dask's worker %s has not ended yet; see: depalmactl show %d", self._name, job.id)
            elif self._owner.status == Status.running:
                await self._owner.scheduler.give_up(self._name)
        await super().close()
        if self._name in self._owner.plan and self._owner.status == Status.running and not self.is_retired:
            # Dask gives up a worker that has been away for 15 s, and would not replace it before the next `scale`.
            self._owner.scale(len(self._owner.plan))


async def _in_thread(function: Callable[[], T]) -> T:
    """Runs a blocking function in a thread, or in place at the program's end: Dask closes its clusters then, when no
    thread can be started.
    """
    return function() if lifetime.ending else await asyncio.to_thread(function)
