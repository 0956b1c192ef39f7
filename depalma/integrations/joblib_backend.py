"""The joblib backend `depalma`: each `Parallel` is one executor, whose calls are its batches and skip the log."""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from typing import Any, Unpack
from weakref import WeakKeyDictionary

from joblib.parallel import AutoBatchingMixin, ParallelBackendBase
from msgspec.structs import replace

from depalma.client.client import Client, newest_open_client
from depalma.client.connecting import contexts
from depalma.client.core import ClientCore, CoreOwner, core_of
from depalma.client.executors.executor import Executor, ExecutorOptions
from depalma.client.functions import BatchInitializer
from depalma.client.methods.hosts import HostMethods
from depalma.client.process import lifetime
from depalma.client.process.background import ThreadPool
from depalma.client.submission import option_checks, specs
from depalma.client.submission.specs import FunctionOptions, PreparedJob
from depalma.common import own_variables
from depalma.model.jobs import OPTIONS
from depalma.shipping.large_data import SteadyArrays, steady_arrays
from depalma.shipping.versions import edition

_OUTERMOST_ONLY = {name for name, option in OPTIONS.items() if not option.nested}
_OF_WORKERS = {"initializer", "initargs"}
#: Given to `Parallel`, these would be ignored as loky ignores what it does not know, and the job would lack them.
_OF_CONFIGURATION = {*FunctionOptions.__annotations__, "client", "in_scratch"} - {"prefer"}  # joblib has that too
#: The client of a program that has none open, after its masters and token.
_default_client: tuple[tuple[str, ...], str, CoreOwner] | None = None
#: Of the last `Parallel` with an initializer: its client's name, the initializer's pickle, and its workers' name.
_last_initialized = ("", b"", "")


class _BatchExecutor(Executor):
    """The executor of one `Parallel`. As with loky, its workers stay for the next one, which so imports nothing."""

    _initializer_type = BatchInitializer
    _has_own_workers = False

    def submit_batch(self, batch: Callable[[], Any]) -> Future[Any]:
        """Submits a batch. No global keeps what an earlier `Parallel` has done to it, since it would not with loky."""
        before = edition.set(self._workers_name.encode())
        try:
            return self.submit(batch)
        finally:
            edition.reset(before)

    def _for_own_workers(self, prepared: PreparedJob) -> PreparedJob:
        """Gives a job with an initializer workers that live like a client's, and are new if it is another one."""
        global _last_initialized
        prepared = super()._for_own_workers(prepared)
        if self._initializer is None:
            return prepared
        last, wanted = _last_initialized, (prepared.spec.client, self._initializer.data)
        name = last[2] if last[:2] == wanted else self._workers_name
        _last_initialized = (*wanted, name)
        return replace(prepared, spec=replace(prepared.spec, private_workers="", client=name))


class DepalmaBackend(AutoBatchingMixin, ParallelBackendBase):  # type: ignore[misc]
    """Runs joblib's calls on the cluster of `client`: by default the newest open one, else the current context.

    Unlisted keywords are the options of a job. Errors: those of wrong options, at once.
    """

    supports_retrieve_callback = True
    supports_inner_max_num_threads = True

    def __init__(
        self,
        client: Client | None = None,
        nesting_level: int | None = None,
        inner_max_num_threads: int | None = None,
        *,
        initializer: Callable[..., object] | None = None,
        initargs: Iterable[Any] = (),
        in_scratch: bool = False,
        **options: Unpack[FunctionOptions],
    ) -> None:
        super().__init__(nesting_level=nesting_level, inner_max_num_threads=inner_max_num_threads)
        # Libraries use `Parallel` for small inner loops too: inside a task only those that ask for jobs get them.
        self.default_n_jobs = 1 if nesting_level else -1
        self._client = client
        self._worker_defaults: ExecutorOptions = {"initializer": initializer, "initargs": tuple(initargs)}
        self._in_scratch = in_scratch
        self._options: FunctionOptions = specs.with_absolute_paths({**options, "durable": True})
        self._options["durable"] = options.get("durable")
        self._is_durable = option_checks.is_durable_for_library(self._options)
        self._downloads = ThreadPool(4, "depalma-batches")
        #: By `Parallel`. Several use one backend at a time when they return generators.
        self._executors: dict[Any, _BatchExecutor] = {}
        # joblib takes calls ahead of sending them, so no program can change their arrays while a `Parallel` runs.
        self._arrays = SteadyArrays()
        self._worker_options: WeakKeyDictionary[Any, ExecutorOptions] = WeakKeyDictionary()  #: by `Parallel`

    def configure(self, n_jobs: int = 1, parallel: Any = None, **keywords: Any) -> int:
        """Takes the further keywords of a `Parallel`. Errors: TypeError for an option of a job."""
        for option in sorted(keywords.keys() & _OF_CONFIGURATION):
            raise TypeError(f"Parallel got the argument {option!r}; give the options of a job to parallel_config")
        options: Any = {name: value for name, value in keywords.items() if name in _OF_WORKERS}
        self._worker_options[parallel] = self._worker_defaults | options
        count: int = super().configure(n_jobs, parallel)
        return count

    def effective_n_jobs(self, n_jobs: int | None) -> int:
        """Returns how many calls run at once; -1 is as many as the cluster has room for, -2 one less."""
        if n_jobs == 0:
            raise ValueError("n_jobs=0 would run nothing: give -1 for the whole cluster, or the most calls at once")
        n_jobs = n_jobs or self.default_n_jobs
        if n_jobs > 0:
            return n_jobs
        hosts = core_of(self._chosen_client()).run(HostMethods.hosts())
        slots = sum(host.slots for host in hosts if host.state == "up")
        # With 1, joblib would run the calls in this process.
        return max(2, int(slots / self._options.get("cpus", 1)) + 1 + n_jobs)

    def start_call(self) -> None:
        """Forgets the arrays that were sent, since the program may change them between two calls of a `Parallel`."""
        self._arrays.forget()

    stop_call = start_call

    def submit(self, func: Callable[[], Any], callback: Any) -> Future[Any]:
        """Submits one batch of joblib's calls as one call. An error is put into the future, and not raised."""
        future: Future[Any]
        before = steady_arrays.set(self._arrays)
        try:
            future = self._executor_of(callback.parallel).submit_batch(func)
        except Exception as error:  # joblib also submits from callbacks, where nobody would see it
            future = Future()
            future.set_exception(error)
        finally:
            steady_arrays.reset(before)
        future.add_done_callback(functools.partial(self._pass_on, callback))
        return future

    apply_async = submit  # its name before joblib 1.5

    def _pass_on(self, callback: Callable[[Future[Any]], None], future: Future[Any]) -> None:
        """Gives joblib a batch that has ended. A large result is downloaded first, since joblib takes one at a time."""

        def download() -> None:
            loaded: Future[Any] = Future()
            try:
                loaded.set_result(future.result())
            except BaseException as error:  # joblib raises it where the program sees it.
                loaded.set_exception(error)
            callback(loaded)

        if getattr(future, "_is_large", False):
            self._downloads.submit(download)
        else:
            callback(future)

    def retrieve_result_callback(self, future: Future[Any]) -> Any:
        """Returns the results of a batch, or raises what one of its calls raised."""
        return future.result()

    def abort_everything(self, ensure_ready: bool = True) -> None:
        """Cancels the job of the `Parallel` that has failed or was interrupted."""
        for parallel in [parallel for parallel in list(self._executors) if parallel._aborting]:
            self._executors.pop(parallel).shutdown(cancel_futures=True)

    def terminate(self) -> None:
        """Closes the job of the `Parallel` that is done."""
        for parallel in [parallel for parallel in list(self._executors) if not parallel._running]:
            self._executors.pop(parallel).shutdown()
        self.reset_batch_stats()

    def get_nested_backend(self) -> tuple[DepalmaBackend, None]:
        """Returns the backend of `Parallel`s inside a task: the cluster that runs it."""
        options: Any = {name: value for name, value in self._options.items() if name not in _OUTERMOST_ONLY}
        # To the task, this program's variables are inherited ones.
        options |= {"env": own_variables.changes()[0] | dict(options.get("env") or {}), "in_scratch": self._in_scratch}
        return DepalmaBackend(None, (self.nesting_level or 0) + 1, self.inner_max_num_threads, **options), None

    def __reduce__(self) -> tuple[Callable[..., DepalmaBackend], tuple[object, ...]]:
        """Pickles only the backend's options, without its client and executors, so that it can be sent to a task."""
        make = functools.partial(DepalmaBackend, in_scratch=self._in_scratch, **self._options)
        return make, (None, self.nesting_level, self.inner_max_num_threads)

    def _chosen_client(self) -> CoreOwner:
        return self._client or newest_open_client() or _client_of_context()

    def _executor_of(self, parallel: Any) -> _BatchExecutor:
        """Returns the executor of a `Parallel`, which is made at its first batch with `n_jobs` as its limit."""
        if parallel not in self._executors:
            options: ExecutorOptions = {"name": "joblib", **self._options, **self._worker_options.get(parallel, {})}
            options["in_scratch"], options["durable"] = self._in_scratch, self._is_durable
            if parallel.n_jobs != -1:
                n_jobs = self.effective_n_jobs(parallel.n_jobs)
                options["max_running"] = min(n_jobs, options.get("max_running") or n_jobs)
            if self.inner_max_num_threads:
                threads = dict.fromkeys(self.MAX_NUM_THREADS_VARS, str(self.inner_max_num_threads))
                options["env"] = {**threads, **options.get("env", {})}
            self._executors[parallel] = _BatchExecutor(self._chosen_client(), **options)
        return self._executors[parallel]


def _client_of_context() -> CoreOwner:
    """Returns a client for the current context. It stays open, since its workers would end with it."""
    global _default_client
    settings = contexts.resolve()
    if _default_client is None or _default_client[:2] != (settings.masters, settings.token):
        _default_client = settings.masters, settings.token, CoreOwner(lifetime.registered(ClientCore(settings)))
    return _default_client[2]
