"""Fetches the tables of a graph's samples, and makes the flat rows of them that Python and CSV share."""

from __future__ import annotations

from typing import TYPE_CHECKING

from depalma.client.api_call import ApiCall
from depalma.client.routes import job_reports

if TYPE_CHECKING:
    from depalma.client.routes.json_types import SampleTablesJson

FLAT_COLUMNS = ("sample", "step", "task", "outcome", "reason")
_PAGE = 1000


def fetch_samples(job: int | str, state: str | None, limit: int | None = None) -> ApiCall[SampleTablesJson]:
    """Returns the tables of a job's graph, each with its first `limit` rows or with all. Errors: Rejected."""
    size = min(limit or _PAGE, _PAGE)
    answer = yield from job_reports.samples(job, state, 0, size)
    total = max((table["total"] for table in answer["tables"]), default=0)
    wanted = min(total, limit or total)
    for offset in range(size, wanted, size):
        page = yield from job_reports.samples(job, state, offset, min(size, wanted - offset))
        # A step may get its tasks meanwhile, which changes the tables; and under a filter, rows may move.
        if [table["jobs"] for table in page["tables"]] != [table["jobs"] for table in answer["tables"]]:
            return (yield from fetch_samples(job, state, limit))
        for table, more in zip(answer["tables"], page["tables"], strict=True):
            known = {row["sample"] for row in table["rows"]}
            table["rows"] += (row for row in more["rows"] if row["sample"] not in known)
    return answer


def flat_rows(answer: SampleTablesJson) -> list[tuple[str, str, str, str, str]]:
    """Returns the `FLAT_COLUMNS` of each task."""
    return [
        (row["sample"], step, cell["task"], cell["outcome"], cell["reason"])
        for table in answer["tables"]
        for row in table["rows"]
        for step, cell in zip(table["steps"], row["cells"], strict=True)
        if cell is not None
    ]
