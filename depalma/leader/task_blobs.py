"""Finds the blobs that an agent has to fetch for the tasks that it is sent."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from depalma.model import JobSpec
from depalma.model.digests import is_chunked
from depalma.model.protocol import Assignment
from depalma.state.snapshot.new_cluster import blobs_of_spec

#: Why a task is taken back from an older agent, and its job kept from that host.
AGENT_TOO_OLD = "large data that its agent is too old to read (it needs Depalma 0.4)"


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


def needs_chunks(spec: JobSpec, task: Assignment) -> bool:
    """Returns whether a task needs a chunked blob, which agents before 0.4 cannot read.

    A plain second name (blobs/plain_names.py) would not help them, since pickles contain the digests of blobs too.
    """
    without_arguments = replace(spec, arguments=None)  # the task itself says whether it needs that blob
    return any(map(is_chunked, blobs_named([without_arguments], [task])))
