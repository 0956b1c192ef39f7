"""Finds the files of a checkpoint directory that a task has open for writing."""

from __future__ import annotations

import os
from collections.abc import Iterable

from depalma.agent.monitor.written_files import written_by


def open_for_writing(pids: Iterable[int], scratch: str, directory: str) -> str:
    """Returns the name of one such file within `directory`; empty if there is none. Blocks."""
    # An image or a sandbox may have other links at the start of the path than the host.
    *_, above, name = os.path.realpath(scratch).split("/")
    mark = f"/{above}/{name}/{directory}/"
    return next((path.partition(mark)[2] for path in written_by(pids) if mark in path), "")
