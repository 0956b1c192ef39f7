"""Says which checkpoints a host keeps beyond its budget, because a restore may find them nowhere else.

While the cluster works, those are the newest versions of the tasks that run here. But the loss of the masters ends
these tasks too. So a host without a leader keeps the newest version of every task, until new masters have had time to
fetch what they need.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable

from depalma.agent.blobs.note_files import NoteFiles
from depalma.agent.core.agent_core import AgentCore
from depalma.model.data.checkpoints import highest_of_each_task

_AFTER_OUTAGE_S = 600.0


class NeededVersions:
    """`stored` returns the latest archives that this host's attempts have committed."""

    def __init__(self, core: AgentCore, notes: NoteFiles, stored: Callable[[], Iterable[str]]) -> None:
        self._core = core
        self._notes = notes
        self._stored = stored
        self._from_outage: set[str] = set()  #: the newest checkpoints at the time when a leader last accepted the agent
        self._welcomed_s = 0.0

    def welcomed(self) -> None:
        """Notes that a leader has accepted the agent, and protects the newest checkpoints for `_AFTER_OUTAGE_S`.

        That leader's cluster may have been restored from a backup, and then needs time to fetch them from this host.
        """
        self._from_outage, self._welcomed_s = self._notes.newest(), time.monotonic()

    def digests(self) -> set[str]:
        """Returns the archives that only a full disk may evict."""
        attempts = self._core.attempts
        running = {(job, task) for job, task, _ in attempts}
        needed = {note.digest for note in highest_of_each_task(self._notes) if (note.job, note.task) in running}

        # The note of a gang's version comes with its last member's commit, and that of a moved task after its start.
        given = [attempt.argument for (_, _, number), attempt in attempts.items() if number > 1]
        resumed = {one.checkpoint for one in given} | {files.digest for one in given for files in one.checkpoint_ranks}
        needed |= resumed.union(self._stored()) - self._notes.by_digest.keys()

        if self._core.stopping or not self._core.connected:
            needed |= self._notes.newest()
        elif time.monotonic() < self._welcomed_s + _AFTER_OUTAGE_S:
            needed |= self._notes.newest() & self._from_outage
        return needed
