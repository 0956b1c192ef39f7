"""The need of an attempt that starts with files. [pure]"""

from __future__ import annotations

from collections.abc import Iterable

from depalma.agent.core.needs import Need
from depalma.model import AttemptRef
from depalma.model.jobs import has_staged_files
from depalma.model.protocols.agents import Assignment, JobTemplate


class StagedFilesNeed(Need, frozen=True):
    """The directory that becomes an attempt's scratch directory is filled."""

    attempt: AttemptRef | None = None  #: None among the needs of the job

    @classmethod
    def of_job(cls, template: JobTemplate) -> Iterable[Need]:
        return [cls()] if has_staged_files(template.spec) else ()

    def of_attempt(self, assignment: Assignment) -> Need:
        return StagedFilesNeed((assignment.job, assignment.task, assignment.attempt))

    @property
    def stays_prepared(self) -> bool:
        """False, because the staged directory serves only one attempt, whose scratch directory it becomes."""
        return False
