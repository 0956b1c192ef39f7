"""Writes down what a later agent needs to keep the files of the attempts that run now."""

from __future__ import annotations

import logging

from depalma.agent.attempt_listener import AttemptListener
from depalma.agent.core.events import LocalAttempt
from depalma.agent.runner import Runner
from depalma.agent.scratch.staging import StagingDirectory, name_of

log = logging.getLogger(__name__)


class AttemptNotes(AttemptListener):
    """Notes the slot of each attempt, and the patterns of its outputs."""

    def __init__(self, runner: Runner, staging: StagingDirectory) -> None:
        self._runner = runner
        self._staging = staging

    async def started(self, attempt: LocalAttempt) -> None:
        """Records an attempt's slot and output patterns on disk, so that its files are kept if this agent dies."""
        if scratch := self._runner.scratch_of(attempt):
            user = attempt.job.template.proven_user
            place = scratch.removeprefix(f"{self._runner.directories.of(user).scratch}/")
            try:
                self._staging.note_named(attempt.ref, attempt.outputs)
                self._runner.interrupted.note(attempt.ref, place, user)
            except OSError as error:
                log.warning("the files of attempt %s would not outlive this agent: %s", name_of(attempt.ref), error)

    def ended(self, attempts: dict[LocalAttempt, float]) -> None:
        """Deletes the notes on where these attempts ran, which only an interrupted attempt needs."""
        for attempt in attempts:
            self._runner.interrupted.forget(attempt.ref)
