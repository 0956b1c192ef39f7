"""The job of an executor with `durable=False`: it gives the calls to the client's `Program`, and submits pilots.

It takes the place of an `ExecutorJob`, and has one of these for the pilots.
"""

from __future__ import annotations

import itertools
import threading
from contextlib import suppress
from functools import partial
from typing import Any
from weakref import WeakKeyDictionary, WeakValueDictionary

from msgspec.structs import replace

from depalma.client import functions
from depalma.client.core import ClientCore
from depalma.client.direct import records
from depalma.client.direct.program import Posted, Program
from depalma.client.direct.records import Ending, Lane, Value
from depalma.client.direct.tally import Tally
from depalma.client.executors.executor_job import Call, ExecutorJob
from depalma.client.executors.futures import PendingFutures, TaskFuture, TaskReference, new_key
from depalma.client.output.notices import Expected
from depalma.client.process.background import in_background
from depalma.client.results import download
from depalma.client.submission.specs import PreparedJob
from depalma.errors import DepalmaError, JobCancelled
from depalma.model.protocols.direct_calls import INLINE_BYTES, LaneName
from depalma.model.protocols.results import TaskResult
from depalma.shipping.pickling import Packed

_job_numbers = itertools.count()
_programs_lock = threading.Lock()


class Handle:
    """What a future or an attachment has of its value. When the program drops it, the hosts may free the value."""

    __slots__ = ("pilot", "program", "value")

    def __init__(self, program: Program, value: Value) -> None:
        self.program = program
        self.value = value
        self.pilot = ""  #: the task in which the call has ended

    def cancel(self) -> None:
        """Cancels the call."""
        assert isinstance(self.value, records.Call)
        self.program.post(partial(self.program.plan.cancel, self.value))

    @property
    def job_id(self) -> int:
        """The job of the pilots that may run the call; 0 until there is one."""
        return int(self.value.lane.owner.id) if hasattr(self.value, "lane") else 0

    def __del__(self) -> None:
        value = self.value
        self.program.post(partial(self.program.plan.release, value), is_urgent=value.size_bytes > INLINE_BYTES)


#: The values of attachments and of durable futures, by program, for as long as these live.
_given: WeakKeyDictionary[Any, dict[str, Handle]] = WeakKeyDictionary()
#: The same values by program and key. All handles of a durable job name a task by one key, so they share its value.
_by_key: WeakValueDictionary[tuple[str, int], Value] = WeakValueDictionary()


class DirectJob:
    """Takes the calls of one executor. `add`, `flush`, `close`, `cancel` and `end_workers` are for any thread."""

    has_thread = True

    def __init__(self, core: ClientCore) -> None:
        self.pending = PendingFutures(core.connections)
        self.closed = False
        self._core = core
        self._program: Program | None = None
        self._expected = Expected(False, None)
        self._is_cancelled = False
        self._tally = Tally()
        #: The jobs of pilots. A lost value may need another after `close`.
        self._jobs = [ExecutorJob(core, self.pending, self._tally.word)]
        self._lanes: dict[LaneName, Lane] = {}
        self._pilots: dict[Lane, tuple[bytes, PreparedJob]] = {}  #: their argument, which names the code, and their job
        self._last: tuple[PreparedJob, PreparedJob] | None = None  #: the job of the last call, and that of its pilots

    @property
    def id(self) -> int:
        """The job of the pilots; 0 until there is one."""
        return self._jobs[-1].id

    def add(self, call: Call) -> None:
        """Has a call run. Errors: RuntimeError after `close`; ValueError for a future of another client."""
        if self.closed:
            raise RuntimeError("cannot schedule new futures after shutdown")
        program, future, data = self._program or self._begin(call.job), call.future, call.data
        record = records.Call(future._key, pickled=bytes(data), future=future)
        if isinstance(data, Packed):
            record.sources = tuple(self._source(program, source) for source in data.futures)
            record.attachments = {_handle_of(blob, program, blob.data)[0].value: blob.digest for blob in data.blobs}
        future._direct = Handle(program, record)
        self.pending.add(future)
        program.post(Posted(partial(self._start, record, call.job, getattr(data, "code", None)), future.fail))

    def _begin(self, job: PreparedJob) -> Program:
        self._expected = self._core.stream.notices.for_output(job.echo, is_pool=True)
        with _programs_lock:  # A host takes one user for each connection.
            if job.spec.user not in self._core.programs:
                self._core.programs[job.spec.user] = Program(self._core.connections)
            program = self._program = self._core.programs[job.spec.user]
        return program

    def _source(self, program: Program, future: TaskFuture | TaskReference) -> Value:
        """Returns the value of a future among the arguments. That of a durable task comes by way of this program."""
        if (handle := getattr(future, "_direct", None)) is not None:
            if handle.program is not program:
                raise ValueError(f"{future!r} belongs to another client or user: pass its result() in its place")
            value: Value = handle.value
            return value
        owner = future._as_future()
        handle, is_new = _handle_of(owner, program, None, future._key)
        if is_new:
            owner.add_done_callback(partial(self._fetch_soon, program, handle.value))
        return handle.value

    def _fetch_soon(self, program: Program, value: Value, future: TaskFuture) -> None:
        def fetch() -> None:
            try:
                if future.cancelled():
                    raise JobCancelled("the call depends on another one, which was cancelled")
                if error := future.exception():
                    raise error
                data = future._small_result or self._core.run(download.bytes_of(future.task_id))
            except BaseException as failure:  # It belongs to the calls that need the value.
                program.post(partial(program.plan.fail, value, failure))
            else:
                program.post(partial(program.plan.provide, value, data))

        program.transfers.submit(fetch)

    def flush(self, timeout_s: float | None = None, *, close: bool = False) -> bool:
        """Waits until the cluster knows of the pilots so far. With `close`, those that have no calls left are ended."""
        if self._program is None or in_background():
            return True
        with suppress(DepalmaError):  # The client is closed.
            self._program.ask(partial(self.end_if_done, for_now=close))
            self._program.ask(lambda: None)  # Pilots are asked for at the end of a turn.
        if self._program.is_closed:
            self._jobs[-1].close()
        return self._jobs[-1].flush(timeout_s, close=close and not len(self.pending))

    def close(self) -> None:
        """Takes no more calls. The job of the pilots is closed when all have ended."""
        self.closed = True
        if self._program is not None and not self.pending.of_parent:
            self._program.post(self.end_if_done)

    def cancel(self) -> None:
        """Cancels all futures, and the job of the pilots. No value is computed again afterwards."""
        self.closed = self._is_cancelled = True
        self.pending.cancel()
        if self._program is not None:
            self._jobs[-1].cancel()

    def cancel_task(self, job: int, task: int) -> None:
        """Does nothing: a future cancels its call by its `Handle`."""

    def end_workers(self) -> list[str]:
        """Waits until the executor's own workers have exited. Returns what `worker_exits.fail_for` takes."""
        self.flush()
        return [kill for job in self._jobs for kill in job.end_workers()]

    # ------------------------------------------------------------ in the program's thread

    def _start(self, call: records.Call, job: PreparedJob, code: Any) -> None:
        assert self._program is not None
        if self._last is None or self._last[0] is not job:
            pilots_of = f"{self._program.name}.{next(_job_numbers)}"
            spec = replace(job.spec, pilots_of=pilots_of, retries=0, timeout_retries=-1, lost_retries=-1)
            self._last = job, replace(job, spec=spec)
        pilots_of = self._last[1].spec.pilots_of
        self._tally.unended[pilots_of] += 1
        try:
            bundle = code.bundle() if code is not None else None
        except Exception as error:  # The user's files cannot be read, or are too large.
            call.lane = Lane((pilots_of, ()), job.spec, self)
            self._program.plan.fail(call, error)
            return
        name = pilots_of, (bundle.sha256,) if bundle else ()
        if name not in self._lanes:
            lane = self._lanes[name] = Lane(name, job.spec, self, self._expected.shows_output)
            self._pilots[lane] = functions.with_code(b"", code), self._last[1]
        call.lane = self._lanes[name]
        self._program.plan.start(call)

    def add_pilots(self, lane: Lane, count: int) -> None:
        """Submits pilots for a lane."""
        assert self._program is not None
        if self._jobs[-1].closed and not self._is_cancelled:
            self._jobs.append(ExecutorJob(self._core, self.pending, self._tally.word))
        self._program.jobs.add(self._jobs[-1])
        for _ in range(count):
            future = _PilotFuture(self._program, lane)
            try:
                self._jobs[-1].add(Call(future, *self._pilots[lane]))
            except RuntimeError:
                future.fail(JobCancelled("its executor was cancelled"))

    def end_if_done(self, *, for_now: bool = False) -> None:
        """Dismisses the pilots and closes their job, if no call is left and none is to come."""
        if self._program and (self.closed or for_now) and not any(lane.unfinished for lane in self._lanes.values()):
            for lane in self._lanes.values():
                self._program.plan.dismiss(lane)
            if self.closed and not self._tally.unended.total():  # A result may still wait for its pilot's output.
                self._jobs[-1].close()

    def settle(self, future: TaskFuture, lane: Lane, ending: Ending) -> None:
        """Completes a future: at once, unless that has to print or to run callbacks, which may wait."""
        assert self._program is not None
        is_cancelled = future.cancelled() or ending is self._program.plan.refusal
        self._tally.note_end(lane.name[0], ending, is_cancelled=is_cancelled)
        if self.closed and not self._tally.unended[lane.name[0]]:
            self._program.post(self.end_if_done)
        with future._condition:  # No callback can be added meanwhile.
            is_plain = isinstance(ending, tuple) and ending[1].tail is None and not ending[1].leftover_files
            if is_plain and len(future._done_callbacks) == 1:  # type: ignore[attr-defined]
                self._complete(future, ending)
                return
        self._program.callbacks.submit(partial(self._complete, future, ending))

    def _complete(self, future: TaskFuture, ending: Ending) -> None:
        if isinstance(ending, BaseException):
            future.fail(ending)
            return
        job, result = ending
        [result] = self._core.stream.notices.show(job, [result], self._expected)
        handle = future._direct
        fetch = partial(handle.program.download, handle.value)
        future.settle(job, result, self._core.with_data, original=True, download=fetch)


class _PilotFuture(TaskFuture[None]):
    """The future of a pilot's task, which tells the plan how that has ended."""

    def __init__(self, program: Program, lane: Lane) -> None:
        super().__init__()
        self._program = program
        self._lane = lane
        self.add_done_callback(self._note_cancellation)

    def _became(self, job: int, index: int) -> None:
        super()._became(job, index)
        self._program.search.hurry()

    def settle(self, job: int, result: TaskResult, *_: Any, **__: Any) -> None:
        """Passes the pilot's result on. Its output and its files were shown as those of any task."""
        if not self.done():
            shown = replace(result, tail=None, leftover_files=())
            self._program.post(partial(self._program.plan.pilot_ended, self._lane, job, shown))
            self._complete(self.set_result, None)

    def fail(self, error: BaseException) -> None:
        """Passes on that the pilot was refused, or that its result will never come."""
        if getattr(error, "code", "") == "job_closed":
            error = JobCancelled("the job of the call was cancelled")
        if not self.done():
            self._post_failure(error)
            self._complete(self.set_result, None)

    def _note_cancellation(self, _: object) -> None:
        if self.cancelled():
            self._post_failure(JobCancelled("its executor was cancelled"))

    def _post_failure(self, error: BaseException) -> None:
        self._program.post(partial(self._program.plan.pilot_failed, self._lane, error, was_submitted=bool(self._job)))


def _handle_of(owner: object, program: Program, data: bytes | None, key: int | None = None) -> tuple[Handle, bool]:
    """Returns the handle that an attachment or a durable future has in a program, and whether it is new."""
    handles = _given.setdefault(owner, {})
    if program.name in handles:
        return handles[program.name], False
    key = new_key() if key is None else key
    value = _by_key.get((program.name, key))
    if value is None or value.failure is not None:  # The task may have been retried.
        value = _by_key[program.name, key] = Value(key, len(data or b""), data, history_bytes=len(data or b""))
    return handles.setdefault(program.name, Handle(program, value)), True
