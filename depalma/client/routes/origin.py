"""The route that says how a result was made."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from depalma.client.routes.plain import get

if TYPE_CHECKING:
    from depalma.client.api_call import ApiCall
    from depalma.client.routes.json_types import ResultOriginJson

_PATH = "/v1/origin"
_EXTRA_TIME_S = 30.0


def of_jobs(jobs: Iterable[int | str]) -> ApiCall[ResultOriginJson]:
    """Returns the steps behind jobs and tasks, which are given as `42` and `"42.7"`."""
    return get(_PATH, {"jobs": ",".join(map(str, jobs))}, extra_time_s=_EXTRA_TIME_S)


def of_file(sha256: str) -> ApiCall[ResultOriginJson]:
    """Returns the tasks that have a file, and the steps behind the first. It may have to be repeated: `unsearched`."""
    return get(_PATH, {"sha256": sha256}, extra_time_s=_EXTRA_TIME_S)
