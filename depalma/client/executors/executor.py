"""A `concurrent.futures.Executor` whose calls run on the cluster, as tasks of one open job (`executor_job.py`).

Everything is pickled by the thread that submits, so that it gets the errors. Futures raise what the function raised, as
the standard library's do.
"""

from __future__ import annotations

import pickle
import threading
import time
import types
import weakref
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sized
from concurrent.futures import Executor as StandardExecutor
from itertools import islice
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar, Unpack, overload

from msgspec.structs import replace

from depalma.client import functions, setup_method
from depalma.client.connecting import contexts
from depalma.client.core import ClientCore, CoreOwner, core_of
from depalma.client.executors import dask_shuffles, worker_exits
from depalma.client.executors.executor_job import Call, ExecutorJob
from depalma.client.executors.futures import MapFuture, TaskFuture
from depalma.client.executors.surroundings import Surroundings
from depalma.client.functions import Function, Pickled, Reference, Snapshot
from depalma.client.methods.hosts import HostMethods
from depalma.client.process import lifetime
from depalma.client.process.background import in_background
from depalma.client.process.ctrl_c import is_ctrl_c
from depalma.client.submission import option_checks, sources, specs
from depalma.client.submission.job_fields import bad_option
from depalma.client.submission.specs import PreparedJob
from depalma.model.attempts.pilots import option_needing_log
from depalma.shipping.pickling import Packed

if TYPE_CHECKING:
    from depalma.client.direct.direct_job import DirectJob

T = TypeVar("T")
#: After Ctrl-C, how long to wait for a master that takes the cancellation.
_INTERRUPTED_S = 2.0
#: So many calls beyond the slots hide the way to the hosts. Each one more would keep another of Dask's partitions.
_AHEAD = 8


class ExecutorOptions(specs.FunctionOptions, total=False):
    """The options of a job, and those of `ProcessPoolExecutor`."""

    initializer: Callable[..., object] | None
    initargs: Iterable[Any]
    max_tasks_per_child: int | None
    in_scratch: bool
    """Whether calls run in scratch directories even if hosts share the caller's. Default: False."""


class _Callee(NamedTuple):
    """The function of an executor's calls, in the form in which they send it."""

    job: PreparedJob
    value: object  #: stands for the function in each call; None if it is the job's own function
    pickled: bytes = b""  #: empty if it is pickled with each call


class Executor(StandardExecutor):
    """Runs calls on the cluster, in place of a `ProcessPoolExecutor`; options are those of `JobOptions`.

    Without a client it makes its own, for the current context. `max_workers` (also as in `Executor(4)`): at most so
    many calls run at once; by default as many as the cluster has room for. `mp_context` has no effect.
    Calls get the variables that the program has set by its first call. Unless they have files or a `cwd` of their
    own, they run in its directory if any host shares that, and then only on such hosts.
    It has workers of its own, which keep their state from call to call, and call any `initializer` first.
    """

    _initializer_type = functions.Initializer
    _has_own_workers = True  #: otherwise, and without an initializer, its calls run in those of the client

    def __init__(
        self,
        client: CoreOwner | int | None = None,
        *,
        max_workers: int | None = None,
        mp_context: object = None,
        **options: Unpack[ExecutorOptions],
    ) -> None:
        if isinstance(client, int) and max_workers is None:
            client, max_workers = None, client
        if not isinstance(client, CoreOwner | None):
            raise TypeError(f"client: {client!r} given; allowed: a Client, or None for the current context")
        initializer, initargs = options.pop("initializer", None), options.pop("initargs", ())
        in_scratch = options.pop("in_scratch", False)
        if not isinstance(in_scratch, bool) or (in_scratch and options.get("cwd")):
            raise bad_option("in_scratch", in_scratch, "False, or True if there is no cwd")
        self._surroundings = Surroundings(in_scratch=in_scratch)
        durable = options.pop("durable", None)
        if not isinstance(durable, bool | None):
            raise bad_option("durable", durable, "True or False")
        self._durable, self._is_durable = durable, durable is not False
        self._options = option_checks.of_executor(options, max_workers)
        self._calls_per_worker = options.get("max_tasks_per_child") or 0
        self._initializer = None if initializer is None else self._initializer_type(initializer, initargs or ())
        self._own_client = client is None
        self._client = client or CoreOwner(lifetime.registered(ClientCore(contexts.resolve())))
        self._core = core_of(self._client)
        self._code = functions.ExecutorCode()
        self._prepared: PreparedJob | None = None
        self._siblings: dict[str, Executor] = {}  #: those that `with_options` has made, by their options
        self._is_sibling = False  #: it shares the workers of the executor that has made it
        self._begin()
        self._core.executors.add(self)
        dask_shuffles.begin(self)

    def _begin(self) -> None:
        """Gives the executor a new open job, which is closed when the executor is garbage-collected."""
        self._lock = threading.RLock()
        self._workers_name = setup_method.private_workers()
        self._job: ExecutorJob | DirectJob = ExecutorJob(self._core) if self._is_durable else _direct_job(self._core)
        self._core.executor_jobs.add(self._job)
        weakref.finalize(self, self._job.close).atexit = False

    # ------------------------------------------------------------ the standard's methods

    @overload
    def submit(self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> TaskFuture[T]: ...
    @overload
    def submit(self, fn: str, /, *args: Any, **kwargs: Any) -> TaskFuture[Any]: ...
    def submit(self, fn: Function, /, *args: Any, **kwargs: Any) -> TaskFuture:
        """Runs `fn(*args, **kwargs)` on the cluster; `fn` may be `"pkg.mod:qualname"` of synced code.

        The call gets the values that globals and arguments have now. If there are futures among them, it waits for
        these on the cluster and gets their values.
        Errors: RuntimeError after shutdown, pickling errors. An argument that `pickle` refuses too fails the future.
        """
        option_checks.of_call(fn, kwargs)
        return self._submit(self._callee(fn), args, kwargs)

    @overload
    def map(
        self,
        fn: Callable[..., T],
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int = 1,
        buffersize: int | None = None,
    ) -> Iterator[T]: ...
    @overload
    def map(
        self,
        fn: str,
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int = 1,
        buffersize: int | None = None,
    ) -> Iterator[Any]: ...
    def map(
        self,
        fn: Function,
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int = 1,
        buffersize: int | None = None,
    ) -> Iterator[Any]:
        """Submits all calls now, and yields their values in order. The rest is cancelled when one raises, when
        `timeout` seconds have passed, or when the iteration is given up.

        `chunksize` has no effect: calls are batched by themselves. With `buffersize`, only so many calls are submitted
        ahead of the values that were taken, so the iterables may be endless. All calls get the globals of this moment.
        """
        if chunksize and chunksize < 0:
            raise bad_option("chunksize", chunksize, "1 or more")
        deadline = None if timeout is None else time.monotonic() + timeout
        if buffersize is not None and (not isinstance(buffersize, int) or buffersize < 1):
            raise bad_option("buffersize", buffersize, "1 or more, or None")
        if type(self).submit is not Executor.submit:  # a subclass expects to see each call
            if buffersize is None:
                return super().map(fn, *iterables, timeout=timeout)  # type: ignore[arg-type]
            later = (self.submit(fn, *args) for args in zip(*iterables, strict=False))
            return _buffered_values(deque(islice(later, buffersize)), later, deadline)

        option_checks.of_call(fn, {})
        is_lazy = buffersize is not None or not all(isinstance(one, Sized) for one in iterables)
        callee = self._callee(fn, may_change=is_lazy)
        if buffersize is not None:
            later = (self._submit(callee, args, {}) for args in zip(*iterables, strict=False))
            return _buffered_values(deque(islice(later, buffersize)), later, deadline)
        futures: deque[MapFuture] = deque()
        try:
            for args in zip(*iterables, strict=False):
                futures.append(MapFuture(self._job.cancel_task))
                self._add(futures[-1], callee, args, {})
        except BaseException:
            _cancel(futures)
            raise
        self._finish_if_late()
        return _values(futures, deadline)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Takes no more calls and closes the job; with `wait` returns when all futures are done, and the workers
        have exited.

        `cancel_futures`, and Ctrl-C while it waits, cancel the job: running tasks are stopped too.
        Errors: DepalmaError if a worker had to be killed, because its exit took longer than `grace_s`.
        """
        dask_shuffles.end(self)
        jobs = self._jobs()
        try:
            for job in jobs:
                if cancel_futures:
                    job.cancel()
                else:
                    job.close()
            if wait and not in_background():
                self._wait(jobs)
        except BaseException as error:
            if is_ctrl_c(error):
                self._interrupt()
            raise

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        if is_ctrl_c(error):
            self._interrupt()
        else:
            self.shutdown(wait=True)

    # ------------------------------------------------------------ more

    def with_options(self, **options: Unpack[specs.FunctionOptions]) -> Executor:
        """Returns an executor with these options changed; it ends with this one. Equal options give the same one."""
        merged: Any = {**self._options, "durable": self._durable, **options}
        key = repr(sorted(merged.items()))
        with self._lock:
            if self._job.closed:
                raise RuntimeError("cannot change the options after shutdown")
            if key not in self._siblings:
                self._siblings[key] = Executor(self._client, **merged)
                self._siblings[key]._initializer = self._initializer
                self._siblings[key]._is_sibling = True
                self._siblings[key]._workers_name = self._workers_name
                self._siblings[key]._calls_per_worker = self._calls_per_worker
                self._siblings[key]._surroundings = self._surroundings
                dask_shuffles.end(self._siblings[key])  # Nobody shuts it down, as it ends with this one.
            return self._siblings[key]

    def __call__(self, graph: Any, keys: Any, **options: Any) -> Any:
        """Computes a graph for Dask, as in `collection.compute(scheduler=executor)`.

        Intermediate results stay on the hosts. The calls skip the log, unless the executor was given `durable=True`
        or an option that needs the log.
        """
        from depalma.client.executors import dask_scheduler  # It imports Dask.

        is_durable = option_checks.is_durable_for_library({**self._options, "durable": self._durable})
        executor = self if is_durable == self._is_durable else self.with_options(durable=False)
        return dask_scheduler.compute(executor, graph, keys, **options)

    def flush(self, timeout_s: float | None = None) -> None:
        """Returns when all calls so far were sent (after shutdown: and the job is closed), or after the timeout."""
        self._job.flush(timeout_s)

    @property
    def job_id(self) -> int | None:
        """The job on the cluster, once there is one."""
        return self._job.id or None

    @property
    def _max_workers(self) -> int:
        """How many calls to have under way: the executor's limit, or else a few more than the hosts have slots.

        Dask and other libraries read this attribute of the standard executors to decide how many calls to keep in
        flight.
        """
        limit = self._options.get("max_running")
        return limit or _AHEAD + sum(host.slots for host in self._core.run(HostMethods.hosts()) if host.state == "up")

    def __repr__(self) -> str:
        job = self._job
        where = f"job {job.id}" if job.id else "no job yet"
        return f"<Executor {where}, {len(job.pending)} pending{', shut down' if job.closed else ''}>"

    # ------------------------------------------------------------ inside

    def _submit(self, callee: _Callee, args: tuple[Any, ...], kwargs: dict[str, Any]) -> TaskFuture:
        """Queues one call for the executor's job, and returns its future."""
        future = TaskFuture(self._job.cancel_task)
        self._add(future, callee, args, kwargs)
        self._finish_if_late()
        return future

    def _add(self, future: TaskFuture, callee: _Callee, args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
        """Pickles one call, attaches the user code that it needs, and queues it for the open job."""
        try:
            call = functions.pack_call(callee.value, args, kwargs, callee.pickled, reuse=callee.job.spec.reuse)
        except Exception as error:
            # What a local pool could send must be raised at once, since such a program may never look at its futures.
            if self._job.closed or _can_be_pickled((args, kwargs)):
                raise
            self._job.pending.add(future)  # So it can stand in another call, which then fails too.
            future._refusal = error
            future.fail(error)
            return
        if isinstance(call, Packed) and call.futures:
            sources.check_cluster(call.futures, self._core.endpoints, is_durable=self._is_durable)
        call = self._code.add_to(call, callee.job.function)
        future._modules = self._code.modules
        self._job.add(Call(future, call, callee.job))

    def _prepare(self, fn: Function) -> PreparedJob:
        """Returns the executor's job without tasks, made at the first call, with the project's files as they are now.

        If that call is of a plain function, the function is stored with the job, so that later calls of it need not
        carry it.
        """
        with self._lock:
            if self._prepared is None:
                own, options = fn, self._options.copy()
                if self._initializer is not None and isinstance(fn, types.FunctionType):
                    own = self._initializer.before(fn)
                    options.setdefault("name", functions.display_name(fn))
                prepared = self._core.with_project(specs.function_job(own, [], is_open=True, options=options))
                if not self._is_durable and (option := option_needing_log(prepared.spec)):
                    raise ValueError(f"{option}: given with durable=False, whose calls are no tasks; leave one out")
                prepared = self._for_own_workers(self._surrounded(prepared))
                # With `reuse`, the job's function would count for the calls of other functions too.
                is_shared = isinstance(fn, types.FunctionType) and not prepared.spec.reuse
                if not is_shared or sources.futures_in([prepared.function]):
                    prepared = replace(prepared, function=b"")
                self._prepared = prepared
            elif self._prepared.attached is not None:
                self._prepared = self._prepared.attached.with_current_files(self._prepared, self._core.run)
            return self._prepared

    def _surrounded(self, prepared: PreparedJob) -> PreparedJob:
        return self._surroundings.added_to(prepared)

    def _for_own_workers(self, prepared: PreparedJob) -> PreparedJob:
        """Returns the job with the name of the executor's workers, and with what says how long these live."""
        has_initializer = self._initializer is not None
        spec = replace(
            prepared.spec,
            private_workers=self._workers_name if self._has_own_workers or has_initializer else "",
            keep_state=bool(prepared.spec.keep_state) or has_initializer,  # All its objects share its workers.
            calls_per_worker=self._calls_per_worker,
        )
        return replace(prepared, spec=spec)

    def _callee(self, fn: Function, *, may_change: bool = False) -> _Callee:
        """Returns the function as calls are to send it, with the current values of its globals and closure.

        If it equals the function that is stored with the job, its `value` is None, and calls leave it out. `may_change`
        says that user code runs before the last of the calls is pickled, so a callable object is pickled at once.
        """
        job = self._prepare(fn)
        fn = setup_method.after_setup(fn, reuse=job.spec.reuse) or fn
        if self._initializer is not None:
            may_be_of_job = isinstance(fn, types.FunctionType) and bool(job.function)
            fn = self._initializer.before(fn)
            if may_be_of_job and (pickled := functions.dumps(fn, reuse=job.spec.reuse)) == job.function:
                return _Callee(job, None, pickled)
        if isinstance(fn, str):
            is_of_job = bool(fn) and fn == job.spec.function
            return _Callee(job, None if is_of_job else Reference(fn))
        if isinstance(fn, types.FunctionType):
            pickled = functions.dumps(fn, reuse=job.spec.reuse)
            return _Callee(job, None if pickled == job.function else Pickled(pickled), pickled)
        if may_change:
            pickled = functions.dumps(fn, reuse=job.spec.reuse)
            return _Callee(job, Snapshot(pickled), pickled)
        # In one pickle with the arguments, the object of a method keeps what it shares with them.
        return _Callee(job, fn)

    def _finish_if_late(self) -> None:
        """Sends the calls at once if nothing else will.

        In an atexit handler no later hook waits for them, and the interpreter may start no threads.
        """
        if lifetime.is_late() or not self._job.has_thread:
            self._job.flush()
            self._core.stream.follow_here(lambda: not len(self._job.pending))

    def _jobs(self) -> list[ExecutorJob | DirectJob]:
        """Returns the open job of this executor, and those of the executors that `with_options` has made."""
        with self._lock:
            return [self._job, *(job for sibling in self._siblings.values() for job in sibling._jobs())]

    def _wait(self, jobs: list[ExecutorJob | DirectJob]) -> None:
        """Waits until the futures of these jobs are done and their cancellations are sent.

        It then ends the workers, unless this executor only shares them, and closes the client if the executor has made
        it.
        """
        for job in jobs:
            job.flush()
            job.pending.wait()
        self._core.cancellations.wait()
        kills = [] if self._is_sibling else [kill for job in jobs for kill in job.end_workers()]
        if self._own_client:
            self._core.close()
        worker_exits.fail_for(kills)

    def _interrupt(self) -> None:
        """Cancels all jobs of the executor after Ctrl-C, which would also kill the processes of a local pool."""
        dask_shuffles.end(self)
        jobs = self._jobs()
        for job in jobs:
            job.cancel()
        if all(job.flush(_INTERRUPTED_S) for job in jobs):
            self._core.cancellations.wait(_INTERRUPTED_S)

    def _after_fork(self) -> None:
        """Gives the executor a job of its own in a forked child, since the results of the old job go to the parent."""
        closed = self._job.closed
        self._begin()
        if self._prepared is not None:
            self._prepared = self._for_own_workers(self._core.as_own(self._prepared))
        if closed:
            self._job.close()


def _direct_job(core: ClientCore) -> DirectJob:
    from depalma.client.direct.direct_job import DirectJob  # Many programs do without it.

    return DirectJob(core)


def _can_be_pickled(value: object) -> bool:
    try:
        pickle.dumps(value)
    except Exception:  # Pickling runs user code.
        return False
    return True


def _values(futures: deque[MapFuture], deadline: float | None) -> Iterator[Any]:
    """Yields the values of a map in order, and cancels the remaining calls if the iteration ends early."""
    try:
        while futures:
            yield _take_first(futures, deadline)
    finally:
        _cancel(futures)


def _buffered_values(futures: deque[TaskFuture], later: Iterator[TaskFuture], deadline: float | None) -> Iterator[Any]:
    """Yields the values of a map in order, and submits one more call from `later` for each value that is taken."""
    try:
        while futures:
            futures[0].result(None if deadline is None else deadline - time.monotonic())
            futures.extend(islice(later, 1))
            yield futures.popleft().result()
    finally:
        _cancel(futures)


def _take_first(futures: deque[MapFuture], deadline: float | None) -> Any:
    """Returns the first future's value.

    The future stays in the queue on an error, so that it is cancelled with the rest.
    """
    value = futures[0].take(None if deadline is None else deadline - time.monotonic())
    futures.popleft()
    return value


def _cancel(futures: deque[MapFuture] | deque[TaskFuture]) -> None:
    while futures:
        futures.pop().cancel()  # the last first: a slot that becomes free finds nothing to start
