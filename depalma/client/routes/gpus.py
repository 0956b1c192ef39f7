"""The route that lists the GPUs of all hosts."""

from __future__ import annotations

from typing import TYPE_CHECKING

from depalma.client.routes.plain import get

if TYPE_CHECKING:
    from depalma.client.api_call import ApiCall
    from depalma.client.routes.json_types import GpuPageJson, GpuViewJson

_PATH = "/v1/gpus"


def gpus(*, host: str | None = None, model: str | None = None, state: str | None = None) -> ApiCall[list[GpuViewJson]]:
    """Returns the GPUs of all pages. An empty filter matches every GPU."""
    filters = {"host": host or None, "model": model or None, "state": state or None}
    found: list[GpuViewJson] = []
    while True:
        page: GpuPageJson = yield from get(_PATH, {**filters, "offset": len(found), "limit": 1000})
        found += page["gpus"]
        if len(found) >= page["total"]:
            return found


def first_page(*, consistency: str | None = None) -> ApiCall[GpuPageJson]:
    """Returns the first page of GPUs with the counts of all."""
    return get(_PATH, {"consistency": consistency})
