"""Makes the versions of `--checkpoint-every`."""

from __future__ import annotations

import asyncio
import time

from depalma.agent.attempt_listener import AttemptListener
from depalma.agent.checkpoints.committer import Committer
from depalma.agent.core.agent_core import AgentCore
from depalma.agent.core.events import LocalAttempt
from depalma.agent.scratch.checkpoint_directory import NotReady
from depalma.errors import CheckpointFailed

#: The directory is looked at again after this part of the job's interval, within these bounds.
_PAUSE_PART, _LEAST_PAUSE_S, _MOST_PAUSE_S = 0.25, 0.05, 10.0
#: A version between two files of one save is harmless, but useless. So the host waits so many pauses for a quiet one.
_MOST_PAUSES = 3


class Intervals(AttemptListener):
    """Follows each attempt whose job has an interval."""

    def __init__(self, core: AgentCore, committer: Committer) -> None:
        self._core = core
        self._committer = committer

    async def started(self, attempt: LocalAttempt) -> None:
        """Makes a version whenever one is due and the task has saved something new, until the attempt ends."""
        every_s, executor = attempt.job.spec.checkpoint_every_s, attempt.executor
        if not every_s or attempt.follows_rank_0:
            return
        pause_s = min(max(every_s * _PAUSE_PART, _LEAST_PAUSE_S), _MOST_PAUSE_S)
        due_s = next_try_s = time.monotonic() + every_s
        while self._committer.runs(attempt) and attempt.executor == executor:  # If it moves, another call takes over.
            if time.monotonic() < next_try_s - pause_s:
                await asyncio.sleep(pause_s)
                continue
            try:
                has_made_one = await self._try(attempt, pause_s)
                # While there is nothing new, the next version stays due, but does not become late.
                due_s = next_try_s = time.monotonic() + (every_s if has_made_one else 0.0)
            except CheckpointFailed as error:
                next_try_s = time.monotonic() + (0.0 if isinstance(error, NotReady) else every_s)
                if time.monotonic() > due_s + every_s and self._committer.runs(attempt):  # a whole interval late
                    self._committer.warn(attempt, str(error))

    async def _try(self, attempt: LocalAttempt, pause_s: float) -> bool:
        """Makes a version if there are new files, and returns whether it did. Errors: CheckpointFailed."""
        files = None
        for _ in range(_MOST_PAUSES + 1):
            if files is not None:
                await asyncio.sleep(pause_s)
            executor = self._core.executors.by_id.get(attempt.executor)
            if executor is None or attempt.is_being_ended or not self._committer.runs(attempt):
                await asyncio.sleep(pause_s)
                return False  # Its exit decides.
            files, before = await self._committer.files_of(attempt), files
            if files == before:
                break
        # A suspended task is quiet even in the middle of a save.
        return (
            bool(files)
            and executor is not None
            and not executor.suspended
            and await self._committer.at_interval(attempt)
        )
