"""Finds the blobs that an agent has to fetch for the tasks that it is sent."""

from __future__ import annotations

from collections.abc import Iterable

from depalma.model import JobSpec
from depalma.model.protocol import Assignment
from depalma.state.snapshot.new_cluster import blobs_of_spec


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
