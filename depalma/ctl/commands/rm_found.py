"""`jobs --do rm`: hands the jobs of a search to `rm`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from depalma.client.login import login_name
from depalma.client.routes import jobs as job_routes
from depalma.client.routes import users as user_routes
from depalma.ctl.commands.rm import remove
from depalma.ctl.failures import REFUSED, Failure
from depalma.ctl.render.output import show_value
from depalma.ctl.render.text_format import clean, count
from depalma.ctl.session import CliSession


def remove_found(session: CliSession, filters: Mapping[str, Any], *, yes: bool) -> None:
    """Removes the caller's jobs among those found, or those of `--user`. Errors: Failure if all are skipped.

    The shared token may remove anybody's results, and a forgotten `--me` could not be undone.
    """
    owners = _owners_by_job(session, filters)
    caller = session.run(user_routes.whoami())
    own_name = caller["name"] if caller["proven"] else login_name()
    jobs = [job for job, owner in owners.items() if filters["user"] or owner == own_name]
    if others := len(owners) - len(jobs):
        skipped = f"skipped {count(others, 'job')} of other users; to remove those, name their user with --user"
        if not jobs:
            raise Failure(skipped, exit_code=REFUSED, code="forbidden")
        session.warn(skipped)
    if jobs:
        remove(session, [], jobs, yes=yes)
    elif session.structured:
        show_value(session, {"removed": [], "freed_bytes": 0, "shared_bytes": 0}, [], key="removed")
    else:
        session.narrate("there are no such jobs")


def _owners_by_job(session: CliSession, filters: Mapping[str, Any]) -> dict[int, str]:
    """Returns the user of every job that a search finds, by the job's id."""
    owners: dict[int, str] = {}
    offset = 0
    while True:
        page = session.run(
            job_routes.search_page({**filters, "sort": None, "offset": offset, "limit": job_routes.PAGE})
        )
        owners |= {job["id"]: job["user"] for job in page["jobs"]}
        offset += job_routes.PAGE
        if offset >= page["total"]:
            for note in page["notes"]:
                session.warn(clean(note))
            return owners
