"""Collects what a task needs beside its message: the results that it gets as arguments, and the blobs to fetch."""

from __future__ import annotations

import pickle
from collections.abc import Iterable

from msgspec.structs import replace

from depalma.master.blobs.service import BlobService
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.queue.sources import outcome_of
from depalma.master.state.snapshot.new_cluster import blobs_of_spec
from depalma.master.state.steps import Steps, batches
from depalma.model import JobSpec
from depalma.model.protocols.agents import Assignment
from depalma.model.submission.sources import Source

#: A larger table of results goes as a blob, since it has to fit into one message to a worker.
TABLE_LIMIT_BYTES = 32_768
_PROTOCOL = 5


def with_results(state: ClusterState, assignment: Assignment, sources: Iterable[Source]) -> Steps[Assignment | None]:
    """Returns the assignment with the results of its sources; None if one of them is no longer there.

    They have the form that `shipping/source_results.py` reads.
    """
    table: dict[int, bytes | str] = {}
    for batch in batches(sources):
        for source in batch:
            outcome = outcome_of(state, source)
            if outcome is None or outcome.state != "succeeded" or state.jobs[source.job].removed:
                return None
            if outcome.result is not None:
                table[source.key] = outcome.result.digest or outcome.result.inline
        yield
    digests = dict.fromkeys(result for result in table.values() if isinstance(result, str))
    return replace(assignment, attached=(*assignment.attached, *digests), source_results=pickle.dumps(table, _PROTOCOL))


async def with_table_as_blob(assignment: Assignment, host: str, blobs: BlobService) -> Assignment:
    """Returns the assignment with a digest in the place of its table. Errors: those of `put_bytes`.

    No job names that blob, so it is soon collected. A host that comes too late for it gives the task back.
    """
    digest = await blobs.put_bytes(assignment.source_results)
    await blobs.readers.note_made_for(host, digest)
    return replace(assignment, attached=(*assignment.attached, digest), source_results=pickle.dumps(digest, _PROTOCOL))


def blobs_named(specs: Iterable[JobSpec], tasks: Iterable[Assignment]) -> set[str]:
    """Returns the digests of all blobs that these job specs and assignments refer to."""
    found: set[str] = set()
    for spec in specs:
        found.update(blobs_of_spec(spec))
    for task in tasks:
        if task.attached or task.user_code or task.argument_blob or task.checkpoint:
            found.update(task.attached, task.user_code, (task.argument_blob, task.checkpoint))
    found.discard("")
    return found
