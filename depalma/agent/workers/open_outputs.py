"""In a worker: finds an output that an ended call has left open, as the monitor does for a command."""

from __future__ import annotations

import gc
import os
from collections.abc import Sequence

from depalma.agent.monitor import process_tree
from depalma.agent.monitor.written_files import written_below
from depalma.common.files.globs import matches


def open_output(directories: Sequence[str], outputs: Sequence[str]) -> str:
    """Returns an output in these directories that this process or one below it can write to; empty if there is none."""
    if _first_open(directories, outputs):
        gc.collect()  # What the call has dropped may still be open, as a connection of sqlite3 after `with`.
        return _first_open(directories, outputs)
    return ""


def _first_open(directories: Sequence[str], outputs: Sequence[str]) -> str:
    pids = [os.getpid(), *(pid for pid, _ in process_tree.descendants(os.getpid()))]
    names = (name for directory in directories for name in written_below(pids, directory))
    return next((name for name in names if any(matches(name, f"{glob}/**") for glob in outputs)), "")
