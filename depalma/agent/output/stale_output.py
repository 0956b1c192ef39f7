"""Keeps a new attempt from showing the output of an earlier one that had the same numbers.

A cluster that was restored, or has begun empty, gives numbers out again. An attempt makes no file for a stream to which
it writes nothing, so the earlier file, which may be another user's, would pass for its own.
"""

from __future__ import annotations

import logging
import os
import secrets
from collections.abc import Callable
from pathlib import Path

from depalma.agent.directory.agent_directory import OutputFiles
from depalma.agent.leftovers.retention import ENDINGS
from depalma.model import AttemptRef
from depalma.model.protocols.agents import Assign

log = logging.getLogger(__name__)


class StaleOutput:
    """Looks at each assignment before the core does. `is_new` tells an attempt from the repeat of one."""

    def __init__(self, output: OutputFiles, trash: Path, is_new: Callable[[AttemptRef], bool]) -> None:
        self._output = output
        self._trash = trash
        self._is_new = is_new
        #: Those that had output here when they arrived. The tasks of all others cost no system call.
        self._jobs: set[int] = set()

    def discard_for(self, frame: Assign) -> None:
        """Moves old output files that have the names of newly assigned attempts to the trash."""
        self._jobs.update(each.job for each in frame.jobs if os.path.exists(f"{self._output.root}/{each.job}"))
        for task in frame.tasks:
            if task.job in self._jobs and self._is_new(ref := (task.job, task.task, task.attempt)):
                self._discard(self._output.final_stem(ref))

    def _discard(self, stem: Path) -> None:
        for path in filter(os.path.lexists, (f"{stem}{ending}" for ending in ENDINGS)):
            try:
                os.rename(path, self._trash / f"stale.{secrets.token_hex(8)}")
            except OSError as error:
                log.warning("the output of an earlier attempt cannot be removed: %s", error)
