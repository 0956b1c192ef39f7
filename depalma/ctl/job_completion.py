"""The job ids that the shell offers when the user presses Tab."""

from __future__ import annotations

import click
from click.shell_completion import CompletionItem

from depalma.client.routes import jobs as job_routes
from depalma.ctl.session import CliSession
from depalma.errors import DepalmaError

#: Tab never waits longer than this for the cluster.
_PATIENCE_S = 0.4


def job_ids(ctx: click.Context, incomplete: str) -> list[CompletionItem]:
    """Returns the live and recent jobs whose id has this prefix; none when the cluster does not answer at once."""
    session = ctx.ensure_object(CliSession)
    session.timeout_s = _PATIENCE_S
    try:
        rows = session.run(job_routes.job_page({"limit": 50, "consistency": "stale"}))["jobs"]
    except DepalmaError:
        return []
    items = [CompletionItem(str(row["id"]), help=f"{row['state']} {row['name']}") for row in rows]
    return [item for item in (CompletionItem("last"), *items) if str(item.value).startswith(incomplete)]
