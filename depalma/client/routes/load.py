"""The routes that tell what the agents measure: the load of their hosts, and the processes of tasks."""

from __future__ import annotations

from typing import TYPE_CHECKING

from depalma.client.routes.plain import get

if TYPE_CHECKING:
    from depalma.client.api_call import ApiCall
    from depalma.client.routes.json_types import LoadListJson, ProcessesJson


def load(host: str | None, last_s: float | None) -> ApiCall[LoadListJson]:
    """Returns the load of one host or of all, with the history of the last `last_s` seconds if that is given."""
    return get("/v1/load", {"host": host, "history": None if last_s is None else f"{last_s:g}s"})


def processes(job_id: int | None) -> ApiCall[ProcessesJson]:
    """Returns the processes of the running tasks of one job or of all. An unknown job is no error."""
    return get("/v1/ps", {"job": job_id})
