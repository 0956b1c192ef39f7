"""Labels the spools of each slot with the attempt that writes them. Standard library only.

A user's monitor dies together with her tasks. The agent then needs the labels to keep their output
(`agent/sandboxes/task_directories.py`).
"""

from __future__ import annotations

import contextlib
import os

#: `SLOT.attempt` has `JOB/TASK.ATTEMPT`, filled up with spaces so that one write replaces it.
LABEL_ENDING, LABEL_BYTES = ".attempt", 64


class SpoolLabels:
    """The labels in one directory of spools."""

    def __init__(self, spool: str) -> None:
        self._spool = spool
        self._open: dict[int, int] = {}

    def write(self, slot: int, output_path: str) -> None:
        """Labels a slot for the command whose output will be `…/JOB/TASK.ATTEMPT.out`. A failure is ignored."""
        label = "/".join(output_path.rpartition(".")[0].rsplit("/", 2)[1:])
        with contextlib.suppress(OSError):
            if slot not in self._open:
                flags = os.O_WRONLY | os.O_CREAT | os.O_NONBLOCK
                self._open[slot] = os.open(f"{self._spool}/{slot}{LABEL_ENDING}", flags, 0o600)
            os.pwrite(self._open[slot], label.encode().ljust(LABEL_BYTES), 0)
