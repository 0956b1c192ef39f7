"""/v1/results: streams the results of tasks to clients as soon as they are committed.

A client may wait for thousands of results while the leader dies, and must get each result exactly once. A request for
each result would cost too much. The replicated state keeps the order in which the tasks of a job ended, and a client
holds a cursor into that order, with which it can resume at any leader (docs/adr/0005). So clients acknowledge nothing,
and a stream buffers nothing: a change only marks its job, and the backlog of a slow reader is the state itself.

A stream that wakes writes one batch for each marked job. Under load many results share a frame, and an idle stream
costs one keep-alive every `KEEP_ALIVE_S`.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from functools import partial

from aiohttp import web
from msgspec.structs import replace

from depalma.common.event_loop import Slices
from depalma.consensus import NotLeader
from depalma.master.api.caller import CALLER
from depalma.master.api.context import Api
from depalma.master.api.long_responses import live_response
from depalma.master.api.permissions import check_job
from depalma.master.api.problems import bad_field
from depalma.master.api.request_parsing import MAX_KEY_CHARACTERS, BodyDecoder, integer
from depalma.master.api.route import Mode, Permission, Route
from depalma.master.api.services import Services
from depalma.master.blobs.references import owner_of
from depalma.master.leader.change_notifier import LEADER
from depalma.master.state.completions import FinishedTask
from depalma.master.state.jobs import Job
from depalma.master.state.queue.sources import TaskId, cause_of
from depalma.model.output.tail import OutputTail
from depalma.model.protocols.results import (
    BATCH_BYTES,
    BATCH_RESULTS,
    KEEP_ALIVE,
    KEEP_ALIVE_S,
    RETRIED,
    ResultBatch,
    ResultsRequest,
    TaskResult,
    frame,
)
from depalma.model.task_states import states_of

#: A client that does not read for this long is disconnected.
STUCK_S = 60.0
MAX_JOBS = 100_000
#: Each job that a write examines counts as this many bytes, so that one write examines at most a thousand jobs.
_JOB_BYTES = BATCH_BYTES // 1000
_REQUEST = BodyDecoder(ResultsRequest)
STREAMS: web.AppKey[CompletionStreams] = web.AppKey("result_streams")


class CompletionStreams:
    """The open result streams of this master, by client session."""

    def __init__(self, services: Services) -> None:
        self._services = services
        self._by_session: dict[str, CompletionStream] = {}
        self._open: set[CompletionStream] = set()

    def __len__(self) -> int:
        return len(self._open)

    def open(self, session: str) -> CompletionStream:
        """Returns a new stream; ends an older one of the same session."""
        stream = CompletionStream(self._services)
        self._open.add(stream)
        if session:
            older = self._by_session.get(session)
            if older is not None:
                older.close()
            self._by_session[session] = stream
        return stream

    def forget(self, session: str, stream: CompletionStream) -> None:
        """Drops a stream that ended."""
        stream.close()
        self._open.discard(stream)
        if self._by_session.get(session) is stream:
            del self._by_session[session]

    def attach(self, session: str, job: int) -> bool:
        """Adds a new job to the result stream of the caller's session.

        Returns whether this master has such a stream.
        """
        stream = self._by_session.get(CALLER.get().scoped(session))
        if stream is None:
            return False
        stream.add_new(job)
        return True

    def close(self) -> None:
        """Ends all streams, because the master stops."""
        for stream in self._open:
            stream.close()


class CompletionStream:
    """Streams the results of some jobs, in order of completion, from a cursor in each job on."""

    def __init__(self, services: Services) -> None:
        self._services = services
        self._caller = CALLER.get()
        self._hub = services.notifier
        self.without_values: frozenset[int] = frozenset()  #: jobs whose results are sent without their payloads
        self._jobs: dict[int, int] = {}  #: job → cursor
        self._begun: set[int] = set()  #: jobs that have had a batch
        self._changed_jobs: OrderedDict[int, None] = OrderedDict()  #: in the order of their changes
        self._unsubscribe: dict[int, Callable[[], None]] = {}
        self._has_work = asyncio.Event()
        self._keep_alive: asyncio.TimerHandle | None = None
        self._closed = False
        self._unsubscribe_leader = self._hub.subscribe(LEADER, self._leader_changed)

    def add(self, job: int, cursor: int) -> None:
        """Adds a job of which the reader has the first `cursor` results."""
        if job not in self._jobs:
            self._follow(job, cursor)
            self._changed(job)

    def add_new(self, job_id: int) -> None:
        """Adds a job that the reader has just submitted.

        A job without results does not wake the stream: its first, empty batch goes out with the next write.
        """
        job = self._services.machine.state.jobs.get(job_id)
        if job is None or job.is_final or len(job.finished_order) or job_id in self._jobs:
            self.add(job_id, 0)
        else:
            self._follow(job_id, 0)
            self._changed_jobs[job_id] = None

    def _follow(self, job: int, cursor: int) -> None:
        """Sets the cursor of a job, and subscribes to the job's changes."""
        self._jobs[job] = cursor
        if not self._closed:
            self._unsubscribe[job] = self._hub.subscribe(("job", job), partial(self._changed, job))

    def close(self) -> None:
        """Ends the stream at its next step."""
        self._closed = True
        self._has_work.set()
        self._unsubscribe_leader()
        for unsubscribe in self._unsubscribe.values():
            unsubscribe()
        self._unsubscribe.clear()

    async def run(self, response: web.StreamResponse, *, follow: bool) -> None:
        """Writes frames until closed, or, without `follow`, until all present results are written.

        Errors: ConnectionError when the reader is gone or does not read.
        """
        try:
            async with asyncio.timeout(None) as stuck:
                self._begin_period(stuck)
                while not self._closed and (follow or self._changed_jobs):
                    await self._has_work.wait()
                    self._has_work.clear()
                    await self._write(response, stuck)
        except TimeoutError:
            raise ConnectionResetError(f"the reader took nothing for {STUCK_S:g} s") from None
        finally:
            if self._keep_alive is not None:
                self._keep_alive.cancel()

    async def _write(self, response: web.StreamResponse, stuck: asyncio.Timeout) -> None:
        """Writes one round of batches, or a keep-alive if one is due and there are no results."""
        if self._closed:
            return
        data = self._collect()
        if self._keep_alive is None:
            self._begin_period(stuck)
            data = data or KEEP_ALIVE
        if data:
            await response.write(data)
        if self._changed_jobs:
            self._has_work.set()
            await asyncio.sleep(0)  # lets other work run even if this reader takes everything at once

    def _begin_period(self, stuck: asyncio.Timeout) -> None:
        """Sets the timer of the next keep-alive, and extends the deadline after which the reader counts as stuck.

        Both are set once a period instead of for each result, because setting a timer costs more than a write.
        """
        loop = asyncio.get_running_loop()
        self._keep_alive = loop.call_later(KEEP_ALIVE_S, self._period_ended)
        stuck.reschedule(loop.time() + KEEP_ALIVE_S + STUCK_S)

    def _period_ended(self) -> None:
        """Wakes the stream to send a keep-alive. A `_keep_alive` of None tells `_write` that one is due."""
        self._keep_alive = None
        self._has_work.set()

    def _changed(self, job: int) -> None:
        """Marks a job as one that may have new results to send, and wakes the stream."""
        self._changed_jobs[job] = None
        self._has_work.set()

    def _leader_changed(self) -> None:
        """Ends the stream if this master has lost its leadership. The client resumes at the next leader."""
        if not self._services.replica.is_leader:
            self.close()

    def _collect(self) -> bytes:
        """Takes jobs from the marked ones, and returns their new results as frames, up to about BATCH_BYTES in all."""
        frames: list[bytes] = []
        room = BATCH_BYTES
        while self._changed_jobs and room > 0:
            job, _ = self._changed_jobs.popitem(last=False)
            batch = self._batch(job, room)
            room -= _JOB_BYTES
            if batch is not None:
                frames.append(frame(batch))
                room -= len(frames[-1])
        return b"".join(frames)

    def _batch(self, job_id: int, room: int) -> ResultBatch | None:
        """Returns the next results of a job and advances its cursor; None if there is nothing new.

        A job with more results stays marked as changed. One that is finished, unknown or unreadable leaves the stream.
        """
        cursor = self._jobs.get(job_id)
        if cursor is None:
            return None
        job = self._services.machine.state.jobs.get(job_id)
        # The reader may have named the job before it existed, so the permission is checked here too. A removed job
        # counts as unknown, because clients would take its missing results for the value None.
        if job is None or job.removed or not self._caller.may_read(job):
            self._drop(job_id)
            return ResultBatch(job_id, cursor, (), "unknown", True)
        results = self._results(job, cursor, room)
        cursor += len(results)
        more = cursor < len(job.finished_order)
        final = job.is_final and not more
        if not results and not final and job_id in self._begun:
            return None
        if more:
            self._changed_jobs[job_id] = None
        if final:
            self._drop(job_id)
        else:
            self._jobs[job_id] = cursor
            self._begun.add(job_id)
        return ResultBatch(job_id, cursor, tuple(results), job.state(), final)

    def _results(self, job: Job, cursor: int, room: int) -> list[TaskResult]:
        """Returns the job's next results from `cursor` on, in order of completion, up to about `room` bytes."""
        order = job.finished_order
        results: list[TaskResult] = []
        for place in range(cursor, min(len(order), cursor + BATCH_RESULTS)):
            index = order[place]
            # The task was retried after this completion. A placeholder keeps the reader's cursor right.
            if not order.counts_at(place):
                results.append(TaskResult(index, RETRIED))
                continue
            done = job.outcome(index)
            assert done is not None, f"task {job.id}.{index} is in the order of completion without an outcome"
            result = _task_result(job, index, done)
            # Noting the blob's owner now spares its download a scan of the whole job.
            if result.result is not None and result.result.digest:
                self._services.blobs.referenced.note_owner([result.result.digest], owner_of(job))
            if job.sources is not None:
                result = self._with_cause(result, cause_of(done))
            if job.id in self.without_values:
                result = replace(result, result=None)
            results.append(result)
            room -= _size_bytes(result)
            if room <= 0:
                break
        return results

    def _with_cause(self, result: TaskResult, cause: TaskId | None) -> TaskResult:
        """Adds the failure because of which a task was cancelled, if that is still known and the caller may read it."""
        job = self._services.machine.state.jobs.get(cause.job) if cause else None
        if cause is None or job is None or not self._caller.may_read(job):
            return result
        done = job.outcome(cause.task)
        if done is None or done.state in states_of("success", "withdrawn"):
            return result
        # The exception takes the place of the task's own result, which is what clients fetch.
        failure = replace(_task_result(job, cause.task, done), result=None, tail=None)
        return replace(result, result=done.result, cause=(job.id, failure))

    def _drop(self, job: int) -> None:
        """Stops streaming a job, and unsubscribes from its changes."""
        del self._jobs[job]
        self._begun.discard(job)
        self._changed_jobs.pop(job, None)
        unsubscribe = self._unsubscribe.pop(job, None)
        if unsubscribe is not None:
            unsubscribe()


def _task_result(job: Job, index: int, done: FinishedTask) -> TaskResult:
    """Returns what a result stream tells the client of a finished task."""
    # The digest of a longer tail is not sent: its blob also holds the output of other jobs.
    tail = OutputTail(done.tail.inline) if done.tail is not None else None
    leftover_files = done.directory.names[:1] if done.directory is not None else ()
    return TaskResult(
        index,
        done.state,
        done.exit_code,
        done.signal,
        done.error,
        done.result,
        done.host,
        done.attempt,
        done.error_code,
        tail,
        leftover_files,
        warnings=done.warnings,
        exception=done.exception,
        has_lacked_result=cause_of(done) is not None,
    )


def _size_bytes(result: TaskResult) -> int:
    """Returns about how much of a frame a result takes."""
    size_bytes = 48 + len(result.error)
    if result.result is not None:
        size_bytes += len(result.result.inline) + len(result.result.digest)
    if result.tail is not None:
        size_bytes += len(result.tail.inline)
    if result.leftover_files:
        size_bytes += len(result.leftover_files[0])
    if result.warnings:
        size_bytes += sum(map(len, result.warnings))
    if result.cause is not None:
        size_bytes += _size_bytes(result.cause[1])
    return size_bytes


async def stream(api: Api, request: web.Request) -> web.StreamResponse:
    """Streams results as frames until the client disconnects, or, without `follow`, until it has all.

    A frame is a length (4 bytes, little-endian) and so many bytes of msgpack, a `ResultBatch`; length 0 is a
    keep-alive. A job's `cursor` counts its results in order of completion. After a broken stream, go on at the leader
    with the last cursors, and you get each result once. Jobs that are submitted with the stream's `session` in the
    header `Depalma-Session` join it; those of a graph do so if the answer has `Depalma-Streamed`.
    """
    wanted: ResultsRequest = await api.parsed(request, _REQUEST)
    if len(wanted.session) > MAX_KEY_CHARACTERS or not wanted.session.isprintable():
        raise bad_field("session", wanted.session, f"up to {MAX_KEY_CHARACTERS} printable characters")
    if len(wanted.cursors) > MAX_JOBS:
        raise bad_field("cursors", f"{len(wanted.cursors)} jobs", f"up to {MAX_JOBS}")
    if len(wanted.without_values) > MAX_JOBS:
        raise bad_field("without_values", f"{len(wanted.without_values)} jobs", f"up to {MAX_JOBS}")
    cursors, slices = {}, Slices()
    for text, cursor in wanted.cursors.items():
        await slices.pause_if_due()
        job = integer(text, "cursors", least=1)
        cursors[job] = cursor
        if cursor < 0:
            raise bad_field(f"cursors.{job}", cursor, "0 or more")
    # Without it, a new leader could report a job as unknown that it has not applied yet.
    await api.services.barrier()
    for known in filter(None, map(api.state.jobs.get, cursors)):
        check_job(api.caller, Permission.OUTPUT, known)
        await slices.pause_if_due()
    if not api.leads:  # A stream is notified only of later changes of leadership, so it would miss this one.
        raise NotLeader(api.services.replica.leader_id)
    session = wanted.session and api.caller.scoped(wanted.session)
    response = live_response("application/octet-stream")
    results = request.app[STREAMS].open(session)
    results.without_values = frozenset(wanted.without_values)
    try:
        for job, cursor in cursors.items():
            results.add(job, cursor)
            await slices.pause_if_due()
        await response.prepare(request)
        await results.run(response, follow=wanted.follow)
        await response.write_eof()
    except ConnectionError:
        pass  # the reader went away; it reconnects with its cursors, here or elsewhere
    finally:
        request.app[STREAMS].forget(session, results)
    return response


ROUTES = (
    Route(
        "POST",
        "/v1/results",
        Permission.OUTPUT,
        stream,
        Mode.LEADER,
        "Stream results as tasks end (frames of wire.py)",
        body=_REQUEST,
    ),
)
