"""The scheduler and the workers of a `DepalmaCluster`, as they run on the hosts.

A client sends this file with its jobs, so it imports nothing of Depalma.
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
import json
import logging
import os
import pickle
import signal
import socket
import ssl
import sys
import tempfile
import zlib
from collections.abc import Callable
from functools import partial
from ipaddress import ip_address
from typing import Any

import cloudpickle
import dask.config
from dask.task_spec import Task
from dask.utils import parse_timedelta
from distributed import Nanny, Scheduler, SchedulerPlugin, Security, Status, Worker, WorkerPlugin, rpc
from distributed.comm import Comm, get_address_host, unparse_host_port

#: The certificate and key that all parts share, as JSON. Unlike its arguments, a job's variables are shown to nobody.
CREDENTIALS = "DEPALMA_DASK_CREDENTIALS"
#: The caller's `dask.config`, which may hold secrets too.
SETTINGS = "DEPALMA_DASK_SETTINGS"
#: The arguments of `_schedule`, as JSON.
SCHEDULER = "DEPALMA_DASK_SCHEDULER"
#: The arguments of `_work`, as JSON. The job without this variable is the scheduler.
WORKER = "DEPALMA_DASK_WORKER"
#: The scheduler answers this request with its addresses and then with news, and ends when that connection does.
#: Each piece of news is `["joined", name]`, `["retired", name]` or `["warning", text]`.
#: The caller writes to it the name of each worker that will never join.
HOLD = "depalma_hold"
_WARN = "depalma_warn"
_IS_EVICTED = "depalma_is_evicted"
#: Arguments of `Worker` that its nanny has to know, or that it would overrule.
_FOR_NANNY = ("nthreads", "memory_limit", "local_directory", "death_timeout", "host", "interface", "silence_logs")
#: How the keys begin of the tasks that make the directory of a shuffle on disk: for bags, and for data frames.
_SHUFFLE_DIRECTORIES = ("partd-", "zpartd-")
_HOLD_WITHIN_S = 300.0
_CONNECT_S = 15.0
#: The nanny kills a closing worker after four fifths of this, unless the job's grace time is shorter.
_TEARDOWN_S = 40.0


def _clearing_errors(method: Callable[..., Any]) -> Callable[..., Any]:
    def call(*arguments: Any, **options: Any) -> Any:
        try:
            return method(*arguments, **options)
        except OSError as error:
            if not isinstance(error, ssl.SSLError):
                with contextlib.suppress(ssl.SSLError):  # Python clears the queue only when it raises an SSLError.
                    ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).set_ciphers("none of them")
            raise

    return call


class _TlsSocket(ssl.SSLSocket):
    """Python leaves a broken pipe in OpenSSL's queue of errors, which all connections of a thread share. Their next
    reads would fail too, so Dask would lose all its peers when one leaves (CPython's issue 148594)."""

    read = _clearing_errors(ssl.SSLSocket.read)
    send = _clearing_errors(ssl.SSLSocket.send)
    do_handshake = _clearing_errors(ssl.SSLSocket.do_handshake)


class MutualTls(Security):  # type: ignore[misc]
    """Dask's TLS, with sockets that fail one by one."""

    def get_connection_args(self, role: str) -> dict[str, Any]:
        """Returns the arguments with which Dask connects."""
        return _with_own_sockets(super().get_connection_args(role))

    def get_listen_args(self, role: str) -> dict[str, Any]:
        """Returns the arguments with which Dask listens."""
        return _with_own_sockets(super().get_listen_args(role))


def _with_own_sockets(arguments: dict[str, Any]) -> dict[str, Any]:
    arguments["ssl_context"].sslsocket_class = _TlsSocket
    return arguments


def security_of(certificate: str, key: str) -> Security:
    """Returns mutual TLS among all who have this key."""
    roles = ("client", "scheduler", "worker")
    fields = {f"tls_{role}_cert": certificate for role in roles} | {f"tls_{role}_key": key for role in roles}
    return MutualTls(require_encryption=True, tls_ca_file=certificate, **fields)


def main(worker_options: dict[str, Any]) -> None:
    """Runs the scheduler or a worker until it is closed."""
    security = security_of(*json.loads(os.environ.pop(CREDENTIALS)))
    _apply_settings(os.environ.pop(SETTINGS))
    if WORKER in os.environ:
        # What Dask left in the scratch directory would be reported as a file of the user's.
        with tempfile.TemporaryDirectory(dir=os.environ["DEPALMA_SCRATCH"], ignore_cleanup_errors=True) as spill:
            options = {"local_directory": dask.config.get("temporary-directory", None) or spill} | worker_options
            asyncio.run(_work(security, options, **json.loads(os.environ[WORKER])))
    else:
        asyncio.run(_schedule(security, **json.loads(os.environ[SCHEDULER])))


def _apply_settings(packed: str) -> None:
    """Writes the caller's settings, as `dask_caller.packed_settings` has packed them, into `dask.config`."""
    given = pickle.loads(zlib.decompress(base64.b64decode(packed)))
    # All are respelled before any is written, or the caller's own `a_b` and `a-b` would become one.
    respelled = {_spelled_as_here(path): data for path, data in given.items()}
    for path, data in respelled.items():
        section = dask.config.config
        for key in path[:-1]:
            if not isinstance(section.get(key), dict):
                section[key] = {}
            section = section[key]
        section[path[-1]] = pickle.loads(zlib.decompress(data))


def _spelled_as_here(path: tuple[Any, ...]) -> tuple[Any, ...]:
    """Returns the path of a setting, with the keys that `dask.config` has already in their spelling there."""
    section, keys = dask.config.config, []
    for key in path:
        keys.append(spelled_as_in(section, key))
        below = section.get(keys[-1])
        section = below if isinstance(below, dict) else {}
    return tuple(keys)


def spelled_as_in(section: dict[Any, Any], key: Any) -> Any:
    """Returns the key under which a section has a setting. To Dask, `worker_ttl` and `worker-ttl` are the same."""
    return dask.config.canonical_name(key, section) if isinstance(key, str) else key


# ---------------------------------------------------------------- the scheduler


class _News(SchedulerPlugin):  # type: ignore[misc]
    """Collects what the calling program has to be told, and refuses what would silently leave out workers."""

    name = "depalma-news"

    def __init__(self, scheduler: Scheduler, n_workers: int) -> None:
        self._queue: asyncio.Queue[tuple[str, object]] = asyncio.Queue()
        self._names: dict[str, object] = {}
        self._awaited: set[object] = set(range(n_workers))  #: the names of the first workers, until they join
        self._all_have_joined = asyncio.Event()
        self._scheduler = scheduler
        scheduler.handlers[_WARN] = scheduler.stream_handlers[_WARN] = self.warn
        scheduler.handlers["broadcast"] = self._broadcast

    def add_worker(self, scheduler: Scheduler, worker: str) -> None:
        """Queues the news that a worker has joined. Dask's scheduler calls this hook."""
        name = self._names[worker] = scheduler.workers[worker].name
        self.stop_awaiting(name)
        self._queue.put_nowait(("joined", name))

    def stop_awaiting(self, name: object) -> None:
        """Notes that a worker has joined, or never will."""
        self._awaited.discard(name)
        if not self._awaited:
            self._all_have_joined.set()

    def remove_worker(self, scheduler: Scheduler, worker: str, *, stimulus_id: str, **_: object) -> None:
        """Queues the news that a worker has retired, if it has left on purpose. Dask's scheduler calls this hook."""
        name = self._names.pop(worker, None)
        if stimulus_id.startswith(("retire-workers", "worker-close-gracefully")):
            self._queue.put_nowait(("retired", name))

    def update_graph(self, scheduler: Scheduler, *, tasks: list[Any], **_: object) -> None:
        """Fails a shuffle that assumes a common temporary directory. Dask's scheduler calls this hook.

        It would only log an error of the hook, so the task that makes that directory has to raise it.
        """
        for key in tasks:
            if isinstance(key, tuple) and len(key) == 1 and str(key[0]).startswith(_SHUFFLE_DIRECTORIES):
                scheduler.tasks[key].run_spec = Task(key, _refuse_shuffle)

    def warn(self, text: str, **_: object) -> None:
        """Queues a warning for the program that owns the cluster. Workers call this through the scheduler."""
        self._queue.put_nowait(("warning", text))

    async def _broadcast(self, *, msg: dict[str, Any], **arguments: Any) -> Any:
        """Broadcasts as the scheduler does. `Client.run` waits for the first workers, which Dask's own cluster has.

        Errors: TimeoutError, since their jobs may be queued for long.
        """
        if msg.get("op") == "run" and arguments.get("workers") is None and self._awaited:
            wait_s = parse_timedelta(dask.config.get("distributed.comm.timeouts.connect"))
            try:
                await asyncio.wait_for(self._all_have_joined.wait(), wait_s)
            except TimeoutError:
                raise TimeoutError(
                    f"Dask's `run` would miss {len(self._awaited)} of the workers, which have not started within "
                    f"{wait_s:g} s; call client.wait_for_workers first, or name those to be reached with workers="
                ) from None
        return await self._scheduler.broadcast(msg=msg, **arguments)

    async def send(self, comm: Comm) -> None:
        """Sends the queued news to the calling program until the connection ends."""
        with contextlib.suppress(OSError):
            while True:
                await comm.write(await self._queue.get())


def _refuse_shuffle() -> None:
    raise TypeError(
        "Dask shuffles this data through temporary files, which hosts do not share; "
        'make Dask\'s Client before you group a bag, and do not choose the shuffle method "disk"'
    )


async def _schedule(security: Security, n_workers: int, is_local: bool, dashboard: bool) -> None:
    """Runs the scheduler until it is closed, or the calling program's HOLD connection ends or is not opened in time."""
    port = int(os.environ["DEPALMA_PORT_SCHEDULER"])
    # Dask's HTTP servers ask nobody who they are, so they stay on the loopback, and run only on request.
    http = f"127.0.0.1:{os.environ['DEPALMA_PORT_DASHBOARD'] if dashboard else 0}"
    host = "127.0.0.1" if is_local else None
    scheduler = Scheduler(
        protocol="tls", host=host, port=port, security=security, dashboard=dashboard, dashboard_address=http
    )
    if not dashboard:
        scheduler.http_server.stop()  # No option turns it off, and it shows tasks and logs even without a dashboard.
    news = _News(scheduler, n_workers)
    scheduler.add_plugin(news)
    abandoned = asyncio.Event()
    timer = asyncio.get_running_loop().call_later(_HOLD_WITHIN_S, abandoned.set)

    async def hold(comm: Comm) -> None:
        """Serves the calling program's control connection: sends addresses and news, and stops Dask when it ends."""
        timer.cancel()
        with contextlib.suppress(OSError):
            await comm.write([f"tls://{unparse_host_port(each, port)}" for each in ([host] if host else _addresses())])
            sending = asyncio.create_task(news.send(comm))
            try:
                while True:
                    news.stop_awaiting(await comm.read())
            finally:
                sending.cancel()
        abandoned.set()

    scheduler.handlers[HOLD] = hold
    async with scheduler:
        await _until_closed(scheduler, abandoned)


def _addresses() -> list[str]:
    """Returns this host's addresses. The loopback is last, since a worker listens where it connects from."""
    import psutil  # comes with distributed, which is the package to name if both are missing

    entries = [entry for each in psutil.net_if_addrs().values() for entry in each]
    found = [os.environ["DEPALMA_GANG_ADDRESSES"], *(each.address for each in entries if each.family == socket.AF_INET)]
    return sorted(dict.fromkeys(found), key=lambda address: ip_address(address).is_loopback)


# ---------------------------------------------------------------- a worker


async def _work(
    security: Security,
    options: dict[str, Any],
    name: int,
    addresses: list[str],
    has_cwd: bool,
    has_hash_seed: bool,
) -> None:
    """Runs a worker under a nanny until it is closed.

    On SIGTERM, which means eviction or closing, the worker first hands its results to the others.
    """
    address = await _find_scheduler(security, addresses, name)
    dask.config.set({"distributed.worker.daemon": False})  # or tasks could not use `multiprocessing`
    options = {"silence_logs": logging.WARNING} | options
    of_nanny = {key: options.pop(key) for key in _FOR_NANNY if key in options}
    # The plain pickle with which a nanny starts its process could not take a lambda among the options.
    make_worker = partial(_make_worker, cloudpickle.dumps(options), has_cwd)
    nanny = _Nanny(address, name=name, security=security, worker_class=make_worker, **of_nanny)
    if has_hash_seed:  # The user has given one in `env`, which the nanny would replace by its own.
        nanny.env["PYTHONHASHSEED"] = nanny.pre_spawn_env["PYTHONHASHSEED"] = os.environ["PYTHONHASHSEED"]
    evicted = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, evicted.set)
    nanny.handlers[_IS_EVICTED] = evicted.is_set
    try:
        await nanny
    except RuntimeError as error:  # Dask's own text is only "Nanny failed to start".
        cause: BaseException = error
        while cause.__cause__ is not None:
            cause = cause.__cause__
        why = nanny.last_exit if "Nanny failed" in str(cause) else f"{type(cause).__name__}: {cause}"
        raise RuntimeError(f"the worker has ended at or just after its start: {why or cause}") from error
    async with nanny:
        # A worker takes tasks before its nanny has finished starting, and until then the nanny restarts nothing.
        if nanny.last_exit:
            raise RuntimeError(f"the worker has ended at or just after its start: {nanny.last_exit}")
        await _until_closed(nanny, evicted)
        if evicted.is_set():
            nanny.close_gracefully()  # It starts no further process.
            leaving = {"workers": [nanny.worker_address], "stimulus_id": f"depalma-evicted-{name}"}
            with contextlib.suppress(OSError):  # The scheduler may have ended first.
                await nanny.scheduler.retire_workers(close_workers=False, **leaving)  # hands its results to the others
            # A worker calls its nanny before its teardown, so the nanny must not close until the worker has ended.
            await nanny.kill(timeout=_TEARDOWN_S, reason="depalma-job-ends")
    await nanny.finished()  # It may be closing itself, and would log the interruption as an error.


class _Nanny(Nanny):  # type: ignore[misc]
    """Tells the calling program of each crash, which Dask would only write to this job's log."""

    last_exit = ""

    def _on_worker_exit_sync(self, exitcode: int) -> None:
        """Notes how the worker's process has ended, for later messages. Dask calls this hook at each exit."""
        self.last_exit = f"exit code {exitcode}" if exitcode >= 0 else f"signal {-exitcode}"
        super()._on_worker_exit_sync(exitcode)

    async def _on_worker_exit(self, exitcode: int) -> None:
        """Warns the calling program, through the scheduler, that the worker has crashed, before Dask restarts it."""
        if exitcode and self.status == Status.running:
            who = f"Dask's worker {self.name} (job {os.environ['DEPALMA_JOB_ID']})"
            with contextlib.suppress(OSError):
                await getattr(self.scheduler, _WARN)(text=f"{who} has failed, and starts again: {self.last_exit}")
        await super()._on_worker_exit(exitcode)


class _WorkerWithoutHttp(Worker):  # type: ignore[misc]
    """Closes the HTTP server, for which Dask has no option, before it can answer a request."""

    def start_http_server(self, *arguments: Any, **keywords: Any) -> None:
        super().start_http_server(*arguments, **keywords)
        self.http_server.stop()


def _make_worker(pickled_options: bytes, has_cwd: bool, /, **from_nanny: Any) -> Worker:
    """Creates the worker inside the process that the nanny has started, and makes it survive the SIGTERM of an
    eviction.
    """
    sys.stdout.reconfigure(line_buffering=True)  # type: ignore[union-attr]
    given = pickle.loads(pickled_options)
    options = from_nanny | {"dashboard_address": "127.0.0.1:0"} | given
    if not (options["host"] or options["interface"]):
        options["host"] = get_address_host(options["nanny"])  # or it would listen on all addresses
    if not has_cwd:
        options["plugins"] = (*options.get("plugins", ()), _NewFiles())
    worker = (Worker if given.get("dashboard") or given.get("dashboard_address") else _WorkerWithoutHttp)(**options)

    async def end_unless_evicted() -> None:
        """Dies of SIGTERM as usual, unless the job is being evicted.

        Then this process has to live until it has handed over its results.
        """
        with contextlib.suppress(OSError):
            if await getattr(worker.rpc(worker.nanny), _IS_EVICTED)():
                return
        if worker.status in (Status.closing, Status.closed):  # It can ask nobody now, and is about to exit.
            return
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        signal.raise_signal(signal.SIGTERM)

    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, worker.loop.add_callback, end_unless_evicted)
    # Children of `multiprocessing` are ended with this signal, and must neither survive it nor pass it on to us.
    os.register_at_fork(after_in_child=_forget_sigterm)
    return worker


def _forget_sigterm() -> None:
    """Restores the default handling of SIGTERM in a forked child, and detaches it from the parent's event loop."""
    signal.set_wakeup_fd(-1)
    signal.signal(signal.SIGTERM, signal.SIG_DFL)


class _NewFiles(WorkerPlugin):  # type: ignore[misc]
    """Warns of the first file that a task writes in the job's directory, where its author will not look for it."""

    name = "depalma-new-files"

    def setup(self, worker: Worker) -> None:
        """Notes what the job's directory holds at the worker's start, to recognise new files. Dask calls this."""
        self._worker = worker
        self._directory = os.getcwd()
        self._known: set[tuple[str, int]] | None = self._entries()
        self._listings = {name: self._listing(name) for name, _ in self._known}

    def _listing(self, name: str) -> set[str] | None:
        """Returns the names in a directory, without what an import adds; None for a file."""
        try:
            return set(os.listdir(os.path.join(self._directory, name))) - {"__pycache__"}
        except OSError:
            return None

    def _entries(self) -> set[tuple[str, int]]:
        """Returns the name and modification time of each visible entry in the job's directory."""
        entries = set()
        for name in os.listdir(self._directory):
            path = os.path.join(self._directory, name)
            if name[0] != "." and name != "__pycache__":
                with contextlib.suppress(FileNotFoundError):
                    entries.add((name, os.lstat(path).st_mtime_ns))
        return entries

    def transition(self, key: object, start: str, finish: str, **_: object) -> None:
        """Checks for new files in the job's directory whenever a task of Dask has finished, until it has warned
        once."""
        if self._known is None or finish != "memory":
            return
        entries = self._entries()
        changed, self._known = [name for name, _ in entries - self._known], entries
        # A temporary file changes the time of its directory, but not the listing.
        if new := [name for name in changed if (old := self._listings.get(name)) is None or old != self._listing(name)]:
            self._known = None
            text = (
                f"a task has written {min(new)!r} to the directory of job {os.environ['DEPALMA_JOB_ID']}, which ends "
                'with that job. Use an absolute path, or DepalmaCluster(cwd=".") if the hosts share your directory'
            )
            self._worker.batched_send({"op": _WARN, "text": text})


async def _find_scheduler(security: Security, addresses: list[str], name: int) -> str:
    """Returns the first of the addresses at which the scheduler answers, after unregistering an earlier attempt of this
    worker.

    Errors: ConnectionError.
    """
    for address in addresses:
        with contextlib.suppress(OSError):
            async with rpc(address, connection_args=security.get_connection_args("worker"), timeout=_CONNECT_S) as peer:
                # An earlier attempt is dead, but if its host was lost, the scheduler keeps its name for minutes.
                for earlier, info in (await peer.identity(n_workers=-1))["workers"].items():
                    if info["name"] == name:
                        await peer.unregister(address=earlier, stimulus_id=f"depalma-restart-{name}")
                return address
    raise ConnectionError(f"{os.environ['DEPALMA_HOST']} cannot reach Dask's scheduler at {' or '.join(addresses)}")


async def _until_closed(server: Scheduler | Nanny, stop: asyncio.Event) -> None:
    """Waits until Dask's scheduler or nanny has closed, or until `stop` is set."""
    waits = [asyncio.create_task(server.finished()), asyncio.create_task(stop.wait())]
    await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
