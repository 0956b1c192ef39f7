"""Finds the attachments (model/data/attachments.py) that jobs still need, by what `Job.reruns` says.

A task that may run in its job keeps its code and its data. One that can only be copied keeps its code, which is small
and shared by many jobs: with their data too, a loop of calls on large arrays would fill the store for `history_days`.
A job with `--keep` keeps both.
"""

from __future__ import annotations

import mmap
import os
from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from pathlib import Path
from typing import IO, NamedTuple

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.jobs import Job
from depalma.master.state.snapshot.new_cluster import blobs_of, blobs_of_job
from depalma.model import JobSpec, Payload
from depalma.model.data.attachments import Attached, Table, digests_in
from depalma.upgrades.attachments import table_in_payload
from depalma.upgrades.results_on_hosts import transient_results


class NeededPayload(NamedTuple):
    """A function or packed arguments whose attachments must stay."""

    payload: Payload
    with_data: bool = True  #: if False, only the code must stay
    stated: Attached | None = None  #: what the spec says of a function, whose payload then need not be read

    def digests(self, table: Table) -> set[str]:
        """Returns the attachments that must stay, given the table of the payload."""
        return digests_in(table) if self.with_data else {digest for _, attached in table for digest in attached.code}


def payloads_of_job(job: Job) -> Iterator[NeededPayload]:
    """Yields the function and the packed arguments whose attachments the job needs."""
    if job.spec.kind != "function" or not any(reruns := job.reruns()):
        return
    keeps_data = job.keeps_arguments
    if job.spec.function_pickle is not None:
        yield NeededPayload(job.spec.function_pickle, reruns.in_this_job or keeps_data, job.spec.attachments)
    for first, count, payload in job.chunks:
        reruns = job.reruns(range(first, first + count))
        if any(reruns):
            yield NeededPayload(payload, with_data=reruns.in_this_job or keeps_data)


def payloads_of_spec(spec: JobSpec) -> list[NeededPayload]:
    """Returns the function and the packed arguments of a job that does not exist yet."""
    payloads = ((spec.function_pickle, spec.attachments), (spec.arguments, None)) if spec.kind == "function" else ()
    return [NeededPayload(payload, stated=stated) for payload, stated in payloads if payload is not None]


def durable_blobs_of(state: ClusterState) -> set[str]:
    """Returns the blobs that the state names, without the results that old jobs have left on their hosts."""
    transient = {digest for job in state.jobs.values() for digest in transient_results(job) if digest}
    for job in state.jobs.values() if transient else ():
        transient -= set(blobs_of_job(job)).difference(transient_results(job))  # another job may have an equal one
    return blobs_of(state) - transient


def attachments_of(state: ClusterState, table_of_blob: Callable[[str], Table]) -> set[str]:
    """Returns the digests of all attachments that the state needs."""
    of_schedules = (payloads_of_spec(schedule.spec) for schedule in state.schedules.values())
    return attachments_in(chain(*of_schedules, *map(payloads_of_job, state.jobs.values())), table_of_blob)


def attachments_in(payloads: Iterable[NeededPayload], table_of_blob: Callable[[str], Table]) -> set[str]:
    """Returns the digests of the attachments that must stay for these payloads."""
    found: set[str] = set()
    for needed in payloads:
        payload = needed.payload
        if needed.stated is not None:
            found |= needed.digests(((0, needed.stated),))
        else:
            found |= needed.digests(
                table_of_blob(payload.digest) if payload.digest else table_in_payload(payload.inline)
            )
    return found


def table_in_file(file: IO[bytes], offset: int = 0) -> Table:
    """Returns the table of attachments of the blob at this offset of a file, without reading the rest of the blob."""
    if not os.fstat(file.fileno()).st_size:
        return ()
    with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as mapped:
        return table_in_payload(memoryview(mapped)[offset:])


def table_at(path: Path) -> Table:
    """Returns the table of attachments in a blob's file; an empty one if the file does not exist."""
    try:
        with path.open("rb") as file:
            return table_in_file(file)
    except FileNotFoundError:
        return ()
