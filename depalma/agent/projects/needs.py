"""The needs of a job that brings its own packages or source files. [pure]"""

from __future__ import annotations

from collections.abc import Iterable

from depalma.agent.core.needs import Need
from depalma.model.jobs import has_staged_files
from depalma.model.protocols.agents import JobTemplate
from depalma.model.software.environments import environment_key


class EnvironmentNeed(Need, frozen=True):
    """A project's environment, or a container image, is installed and intact."""

    key: str

    @classmethod
    def of_job(cls, template: JobTemplate) -> Iterable[Need]:
        key = environment_key(template.spec, authenticated=bool(template.proven_user))
        return [cls(key)] if key else ()


class ProjectSnapshotNeed(Need, frozen=True):
    """A project's snapshot is unpacked, so that workers can copy it. Staged files include the snapshot instead."""

    user: str
    digest: str

    @classmethod
    def of_job(cls, template: JobTemplate) -> Iterable[Need]:
        project = template.spec.project
        if project is None or project.source is None or has_staged_files(template.spec):
            return ()
        return [cls(template.proven_user, project.source.digest)]
