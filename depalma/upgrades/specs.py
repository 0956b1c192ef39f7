"""Turns the specification of a job, as any earlier release has made it, into today's. [pure]"""

from __future__ import annotations

from depalma.model import JobSpec
from depalma.upgrades import job_variables
from depalma.upgrades.commands import upgraded_command


def upgraded_spec(spec: JobSpec) -> JobSpec:
    """Returns a specification in today's form. One that has that form already is returned as it is."""
    return upgraded_command(job_variables.with_fields(spec))
