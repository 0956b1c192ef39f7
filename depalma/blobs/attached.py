"""Which attachments (model/attachments.py) jobs still need: those of tasks that may run, now or after a retry."""

from __future__ import annotations

import mmap
import os
import re
from collections.abc import Callable, Iterator
from itertools import chain
from pathlib import Path
from typing import IO

from depalma.model import JobSpec, Payload
from depalma.model.attachments import Table, digests_in, table_of
from depalma.model.digests import is_chunked
from depalma.state.cluster_state import ClusterState
from depalma.state.jobs import Job
from depalma.state.snapshot.new_cluster import blobs_of, blobs_of_job
from depalma.state.task_states import CANCELLED, SUCCEEDED

_MAY_RUN = re.compile(b"[^%c%c]" % (SUCCEEDED, CANCELLED))
_NOT_SUCCEEDED = re.compile(b"[^%c]" % SUCCEEDED)
_ANY = re.compile(b".", re.DOTALL)


def payloads_of_job(job: Job) -> Iterator[Payload]:
    """Yields the function and the packed arguments whose attachments the job needs."""
    may_run = _MAY_RUN
    if not job.spec.durable:  # a result that is lost is computed again
        may_run = _ANY
    elif job.sources is not None:  # a retry of a source brings back the tasks that were cancelled because of it
        may_run = _NOT_SUCCEEDED
    if job.spec.kind != "function" or (job.is_final and (job.cancelled or not may_run.search(job.states))):
        return
    if job.spec.function_pickle is not None:
        yield job.spec.function_pickle
    for first, count, payload in job.chunks:
        if job.spec.gang or may_run.search(job.states, first, first + count):  # a gang runs again as a whole
            yield payload


def payloads_of_spec(spec: JobSpec) -> list[Payload]:
    """Returns the same of a job to come."""
    payloads = (spec.function_pickle, spec.arguments) if spec.kind == "function" else ()
    return [payload for payload in payloads if payload is not None]


def transient_results(job: Job) -> Iterator[str]:
    """Yields the digests of a job's results that stay on their hosts and may be lost; empty ones among them."""
    if job.spec.durable:
        return
    for index, task_state in enumerate(bytes(job.states)):
        outcome = job.outcome(index) if task_state == SUCCEEDED else None
        digest = outcome.result.digest if outcome is not None and outcome.result is not None else ""
        yield digest if is_chunked(digest) else ""


def durable_blobs_of(state: ClusterState) -> set[str]:
    """Returns the blobs that the state names, without the results that may be lost."""
    transient = {digest for job in state.jobs.values() for digest in transient_results(job) if digest}
    for job in state.jobs.values() if transient else ():
        transient -= set(blobs_of_job(job)).difference(transient_results(job))  # another job may have an equal one
    return blobs_of(state) - transient


def attachments_of(state: ClusterState, table_of_blob: Callable[[str], Table]) -> set[str]:
    """Returns the digests of all attachments that the state needs."""
    found: set[str] = set()
    of_schedules = (payloads_of_spec(schedule.spec) for schedule in state.schedules.values())
    for payload in chain(*of_schedules, *map(payloads_of_job, state.jobs.values())):
        found |= digests_in(table_of_blob(payload.digest) if payload.digest else table_of(payload.inline))
    return found


def table_in_file(file: IO[bytes], offset: int = 0) -> Table:
    """Returns the table of the blob at this offset of a file, without reading the rest of it."""
    if not os.fstat(file.fileno()).st_size:
        return ()
    with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as mapped:
        return table_of(memoryview(mapped)[offset:])


def table_at(path: Path) -> Table:
    """Returns the table of a blob's file; no rows if it is not there."""
    try:
        with path.open("rb") as file:
            return table_in_file(file)
    except FileNotFoundError:
        return ()
