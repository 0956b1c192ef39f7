"""Adds to the views of failed tasks, their jobs and their events what explains the failure.

This happens when they are read, not in the state: arguments and the ends of output lie in blobs beside the log.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from msgspec.structs import replace

from depalma import items
from depalma.master.blobs.service import BlobService, UnknownBlob
from depalma.master.blobs.store import BadBlob
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.jobs import Job
from depalma.master.state.queries.views import command_of, task_cause
from depalma.model.api.views import EventView, JobView, TaskFailure, TaskView
from depalma.model.output.tail import OutputTail, unpack
from depalma.model.submission.task_parameters import named_argument
from depalma.model.task_states import FAILURE_STATES
from depalma.upgrades.commands import with_columns_in

_STDERR_LINES = 10
_TEXT_BYTES = 2000
#: How long one answer waits for blobs that other masters have; then it goes without.
_PATIENCE_S = 0.5
_UNREADABLE = (UnknownBlob, BadBlob, OSError, ValueError, IndexError)  # OSError includes TimeoutError


async def with_failures[View: (JobView, TaskView, EventView)](
    state: ClusterState, blobs: BlobService, views: Sequence[View]
) -> list[View]:
    """Returns the views, with `failure` filled in for each failed job, task or event whose task the state still has."""
    found = list(views)
    reader = FailureReader(blobs)
    for place, view in enumerate(found):
        if (failed := _failed_task(state, view)) is not None:
            found[place] = replace(view, failure=await reader.failure(*failed))
            await asyncio.sleep(0)  # a page may have thousands
    return found


def _failed_task(state: ClusterState, view: JobView | TaskView | EventView) -> tuple[Job, int] | None:
    """Returns the job and the index of the failed task that a view is about; None if the state has no such failure."""
    if isinstance(view, JobView):
        job = state.jobs.get(view.id)
        return (job, job.first_bad) if job is not None and job.first_bad >= 0 else None
    if isinstance(view, TaskView):
        job = state.jobs.get(view.job) if view.state in FAILURE_STATES else None
        return None if job is None else (job, view.index)
    if view.kind != "task.lost" and view.detail.get("state") not in FAILURE_STATES:
        return None
    job = state.jobs.get(view.job or 0)
    if job is None:
        return None
    # After a `retry`, the state has another end than the event told of.
    if view.task is None:
        return (job, job.first_bad) if job.first_bad >= 0 and job.finished_at == view.at else None
    record = job.outcome(view.task)
    return (job, view.task) if record is not None and record.attempt == view.detail.get("attempt") else None


class FailureReader:
    """Reads arguments and stderr of failed tasks for one response.

    All fetches from other masters share one deadline.
    """

    def __init__(self, blobs: BlobService) -> None:
        self._blobs = blobs
        self._deadline = asyncio.get_running_loop().time() + _PATIENCE_S

    async def failure(self, job: Job, index: int) -> TaskFailure | None:
        """Returns what explains a task's failure: cause, command, argument and the end of stderr.

        None if it has not failed.
        """
        record, spec = job.outcome(index), job.spec
        if record is None or record.state not in FAILURE_STATES:
            return None
        data = await self.argument(job, index, _TEXT_BYTES) if spec.kind == "command" else None
        argument = None if data is None else data.decode(errors="backslashreplace")
        # A task that has failed without a host has the output of its environment's installer in its error.
        stderr = await self.stderr(record.tail) if record.host else record.error.rpartition("\n")[0][-_TEXT_BYTES:]
        return TaskFailure(
            task=f"{job.id}.{index}",
            state=record.state,
            cause=task_cause(record)[:_TEXT_BYTES] or record.state,
            error_code=record.error_code,
            memory_bytes=job.spec_of(record.alternative).memory_bytes if record.host else 0,
            ran_s=max(0.0, record.finished_at - (record.started_at or record.finished_at)),
            exit_code=record.exit_code,
            signal=record.signal,
            host=record.host,
            command=command_of(spec)[:_TEXT_BYTES],
            argument=argument,
            named_argument=named_argument(with_columns_in(spec, argument or ""), argument or ""),
            stderr=stderr,
            stderr_file=spec.stderr if record.host else "",
        )

    async def argument(self, job: Job, index: int, limit_bytes: int) -> bytes | None:
        """Returns the start of a task's argument; None if it has none, or that cannot be read."""
        if job.spec.indices and not job.chunks:  # In an array with gaps, a task's number does not tell its index.
            return b"index %d" % job.spec.indices[index]
        payload, position = job.argument_of(index)
        if payload is None:
            return None
        try:
            if payload.digest:
                return await self._item(payload.digest, position, limit_bytes)
            return items.read(payload.inline, position, limit_bytes)
        except _UNREADABLE:
            return None

    async def stderr(self, tail: OutputTail | None) -> str | None:
        """Returns the last lines of an attempt's stderr; None if they cannot be read."""
        if tail is None:
            return ""
        try:
            data = unpack(tail.inline or await self._item(tail.digest, tail.item)).stderr
        except _UNREADABLE:
            return None
        lines = data.rstrip()[-_TEXT_BYTES:].decode(errors="replace").split("\n")[-_STDERR_LINES:]
        return "\n".join(line.rstrip().rpartition("\r")[2] for line in lines)  # of a progress bar, its last state

    async def _item(self, digest: str, position: int, limit_bytes: int = 0) -> bytes:
        """Reads one item of a packed blob. The deadline applies only if the blob has to come from another machine."""
        async with asyncio.timeout_at(None if digest and self._blobs.has(digest) else self._deadline):
            return await self._blobs.item(digest, position, limit_bytes)
