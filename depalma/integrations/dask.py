"""`DepalmaCluster` runs dask.distributed's scheduler and workers as jobs (ADR 0048)."""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
from collections.abc import Callable, Mapping
from typing import Any, TypeVar, Unpack

from distributed import Security, SpecCluster, Status
from distributed.comm import Comm, connect
from distributed.deploy import ProcessInterface

from depalma.client import lifetime, specs
from depalma.client.client import Client, newest_open_client
from depalma.client.forwarding.port_forward import PortForward
from depalma.client.job import JobHandle
from depalma.client.options import FunctionOptions
from depalma.errors import DepalmaError, Rejected
from depalma.integrations import dask_processes
from depalma.integrations.dask_processes import CREDENTIALS, HOLD, WORKER
from depalma.model import FINAL_STATES

log = logging.getLogger(__name__)
T = TypeVar("T")

#: These hold for the scheduler too, which unpickles the graphs and so needs the same code.
_COMMON_OPTIONS = (
    "project", "packages", "python", "image",
    "code_index", "env", "cwd", "echo", "data", "user", "tags", "group", "priority",
)  # fmt: skip
_REFUSED_OPTIONS = ("hosts", "gang", "alternatives", "open", "durable", "ports")
#: How often the job of a worker that is not connected is looked at.
_LOOK_S = 2.0


class DepalmaCluster(SpecCluster):  # type: ignore[misc]
    """A Dask cluster whose scheduler and workers are jobs, with Dask's own `scale`, `adapt` and `close`.

    `options` are those of each worker's job: it has a thread for each of its `cpus`, and spills to disk before it
    reaches its `memory`. All jobs run in the project as it was at this call. The scheduler takes one CPU, on
    `scheduler_host` if that is given. `worker_options` are arguments of `distributed.Worker`. The default for `client`
    is the newest open one, or else the current context.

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
        asynchronous: bool = False,
        **options: Unpack[FunctionOptions],
    ) -> None:
        of_workers: dict[str, Any] = dict(options)
        for refused in of_workers.keys() & _REFUSED_OPTIONS:
            raise TypeError(f"{refused!r} is no option of Dask's workers, which are jobs of one task each")
        fields = specs.function_fields(options, ("n_workers", "client", "scheduler_host", "worker_options"))
        size = {"nthreads": max(1, int(fields.get("cpus", 1))), "memory_limit": fields.get("memory_bytes") or "auto"}
        common = {option: of_workers.pop(option) for option in _COMMON_OPTIONS if option in of_workers}
        security = Security.temporary()
        common |= {"name": f"{options.get('name', 'dask')}-scheduler", "on_host": scheduler_host}
        scheduler = _SchedulerJob(self, client, security, common, size | dict(worker_options or {}))
        if not asynchronous:
            scheduler.submit()  # in this thread, so that Ctrl-C ends the wait for a host
        of_workers["name"] = f"{options.get('name', 'dask')}-worker"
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
        """Dask's dashboard, on this machine's loopback. It needs `bokeh` in the project."""
        return f"{self.scheduler.dashboard_url}status" if self.scheduler else ""


class _SchedulerJob(ProcessInterface):  # type: ignore[misc]
    job: JobHandle
    addresses: list[str]  #: at which workers look for it

    def __init__(
        self,
        cluster: DepalmaCluster,
        client: Client | None,
        security: Security,
        job_options: dict[str, Any],
        worker_options: dict[str, Any],
    ) -> None:
        super().__init__()
        self._resources = contextlib.ExitStack()
        self.client = client or newest_open_client() or self._resources.enter_context(Client())
        self.address = self.dashboard_url = ""
        self._owner = cluster
        self._security = security
        self._job_options = job_options
        self._worker_options = worker_options

    def submit(self) -> None:
        """Returns when the scheduler answers; otherwise its job is cancelled. Errors: DepalmaError."""
        credentials = json.dumps([self._security.tls_ca_file, self._security.tls_client_key])
        options: Any = {"echo": False} | self._job_options
        options["env"] = {**(options.get("env") or {}), CREDENTIALS: credentials}
        # With `hosts` it is told its address. It is not restartable, since a second attempt would know no graphs.
        options |= {"hosts": 1, "ports": ("scheduler", "dashboard"), "restartable": False}
        try:
            self.job = self.client.map(dask_processes.main, [self._worker_options], **options)
            self._resources.callback(self.job.cancel)
            host, port = self._forward("scheduler").address
            self.address, self.dashboard_url = f"tls://{host}:{port}", self._forward("dashboard").url
        except BaseException:
            self._resources.close()
            raise

    def _forward(self, port: str) -> PortForward:
        try:
            return self._resources.enter_context(self.client.forward(self.job, port))
        except Rejected:
            if self.job.state in FINAL_STATES:
                list(self.job.results())  # raises the cause
            raise

    async def start(self) -> None:
        try:
            if not self.address:
                await asyncio.to_thread(self.submit)
        except asyncio.CancelledError:
            await self.close()
            raise
        hold = await connect(self.address, **self._security.get_connection_args("client"))
        await hold.write({"op": HOLD, "reply": False})
        self.addresses = await hold.read()
        self._watch = asyncio.create_task(self._close_cluster_after(hold))
        await super().start()

    async def _close_cluster_after(self, hold: Comm) -> None:
        """Without its scheduler, the jobs of a cluster's workers would wait for hosts in vain."""
        with contextlib.suppress(OSError):
            await hold.read()
        if self._owner.status == Status.running:
            log.warning("Dask's scheduler is gone, so its cluster is closed; see: depalmactl show %d", self.job.id)
            self.status, self._owner.shutdown_scheduler = Status.failed, False  # or Dask would wait for its answers
            await self._owner.close()
            await self.close()

    async def close(self) -> None:
        await _in_thread(self._resources.close)
        await super().close()


class _WorkerJob(ProcessInterface):  # type: ignore[misc]
    def __init__(self, _: str, *, name: int, cluster: DepalmaCluster, job_options: dict[str, Any], **size: Any) -> None:
        """`size` is in the options only for `scale(cores=…)` and `scale(memory=…)`."""
        super().__init__()
        self._name = name
        self._owner = cluster  # SpecCluster overwrites `_cluster`
        self._job_options = job_options
        self._job: JobHandle | None = None
        self._watch: asyncio.Task[None] | None = None

    async def start(self) -> None:
        scheduler: _SchedulerJob = self._owner.scheduler
        env = {WORKER: json.dumps({"name": self._name, "addresses": scheduler.addresses})}
        options: Any = {"restartable": True, "on_host": "", **self._job_options, "ports": (), "env": env}
        # A copy has the same snapshot of the project, however that has been edited since.
        self._job = await asyncio.to_thread(scheduler.client.submit_like, scheduler.job, **options)
        self._watch = asyncio.create_task(self._tell_failure(self._job))
        await super().start()

    async def _tell_failure(self, job: JobHandle) -> None:
        """Logs why the job has failed: Dask only knows that a worker is missing."""
        while True:
            await asyncio.sleep(_LOOK_S)
            if self._name in self._owner.observed:
                continue
            try:
                view = await _in_thread(job.view)
            except DepalmaError as error:
                log.debug("job %d: %s", job.id, error)
                continue
            if view.state in FINAL_STATES:
                if view.state != "succeeded":
                    log.warning("Dask's worker %d (job %d) has ended: %s", self._name, job.id, view.reason)
                return

    async def close(self) -> None:
        if self._watch is not None:
            self._watch.cancel()
        if self._job is not None:
            await _in_thread(self._job.cancel)
        await super().close()
        if self._name in self._owner.plan and self._owner.status == Status.running:
            # Dask gives up a worker that has been away for 15 s, and would not replace it before the next `scale`.
            self._owner.scale(len(self._owner.plan))


async def _in_thread(function: Callable[[], T]) -> T:
    """Dask closes its clusters at the program's end, when no thread can be started any more."""
    return function() if lifetime.ending else await asyncio.to_thread(function)
