"""Cancels any number of waiting tasks of one job, batch by batch, and adds the events. [pure]

Releases before 0.4 store an outcome for each such task, and all events in one record: some 400 bytes a task, which are
copied and freed in one go. Their logs must give that state, so only since 0.4 do tasks share an outcome.
"""

from __future__ import annotations

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.completions import reason_for
from depalma.master.state.jobs import Job
from depalma.master.state.unmet_needs import UnmetNeed
from depalma.model import AttemptRef
from depalma.upgrades.task_sentences import need_in

_EVENTS_PER_RECORD = 100_000


class CancelledTasks:
    """The tasks of a job that one command cancels for one cause. Call `add_events` after the last batch."""

    def __init__(self, state: ClusterState, job: Job, at: float, cause: str) -> None:
        self._state = state
        self._job = job
        self._at = at
        self._cause = cause
        self._refs: list[AttemptRef] = []

    def cancel(self, positions: list[int], reason: str, need: UnmetNeed | None = None) -> None:
        """Cancels a batch of queued or blocked tasks, and collects them for the events of `add_events`.

        `reason` may hold a placeholder for each task's index. `need` is the job or result that the tasks have waited
        for in vain.
        """
        job = self._job
        self._refs += [(job.id, job.first + position, 0) for position in positions]
        if self._state.replays_before(5):  # Old rule: only the reason names what was waited for.
            need = need_in(reason)
        if self._state.replays_before(4):  # Old rule: each task has a record of its own.
            for position in positions:
                job.cancel_waiting(
                    [position], self._at, reason_for(job.first + position, reason) if need else reason, need
                )
            return
        job.cancel_waiting(positions, self._at, reason, need)
        if len(self._refs) >= _EVENTS_PER_RECORD:
            self.add_events()

    def add_events(self) -> None:
        """Records `task.cancelled` events for the tasks that were cancelled since the last call."""
        if self._refs:
            self._state.events.add("task.cancelled", self._at, refs=tuple(self._refs), detail={"reason": self._cause})
            self._refs = []
