"""Tells how the results of a job with `--no-reuse` compare with the earlier ones."""

from __future__ import annotations

from typing import TYPE_CHECKING

from depalma.client.routes import jobs
from depalma.ctl.render.text_format import clean
from depalma.ctl.session import CliSession

if TYPE_CHECKING:
    from depalma.client.routes.json_types import JobViewJson


def findings(session: CliSession, job: JobViewJson) -> list[str]:
    """Returns the leader's sentences about such a job; none for any other."""
    options = job["asked"]["options"] if job["asked"] and not job["archived"] else ()
    if not any(option["field"] == "no_reuse" for option in options):
        return []
    found = session.run(jobs.explanation_unless_refused(job["id"]))
    return [*map(clean, found["reuse"])] if found else []
