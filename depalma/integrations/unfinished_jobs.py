"""Lists the jobs that have not ended, for plugins that watch them or clean up after them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from depalma.model.task_states import UNFINISHED_STATES

if TYPE_CHECKING:
    from depalma.client.client import Client

_STATES = ",".join(UNFINISHED_STATES)


def unfinished_jobs(client: Client, tag: str | None = None) -> set[int]:
    """Returns the ids of all jobs that have not ended, or of those among them with a tag."""
    found: set[int] = set()
    while page := client.jobs(state=_STATES, tag=tag, limit=1000, before=min(found, default=None)):
        found.update(job.id for job in page)
    return found
