"""The routes that read what tasks have printed, and the code that a job ran."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from depalma.client.http.transport import BYTES, Request, Response, with_query
from depalma.client.routes.jobs import task_path
from depalma.client.routes.plain import get, get_unless_refused

if TYPE_CHECKING:
    from depalma.client.api_call import ApiCall
    from depalma.client.routes.json_types import JobContentsJson, OutputHitsJson, OutputWindowJson, StoredStepsJson

_MOST_HITS = 1000
_CODE_DOWNLOAD_S = 120.0


def logs(
    task: str,
    stream: str,
    *,
    attempt: int | None = None,
    offset: int | None = None,
    limit: int | None = None,
    wait_s: float = 0.0,
    raw: bool = False,
) -> ApiCall[Response]:
    """Returns up to `limit` bytes of a task's output from `offset` on, and waits up to `wait_s` for the first.

    The body has the bytes. The headers `depalma-attempt`, `depalma-next-offset`, `depalma-ended` and `depalma-note`
    describe them. With `raw`, a refusal is returned and not raised. Errors: Rejected (log_unavailable).
    """
    wait = f"{wait_s:g}s" if wait_s else None
    query = {"stream": stream, "attempt": attempt, "offset": offset, "limit": limit, "wait": wait}
    return (yield Request("GET", with_query(f"{task_path(task)}/logs", query), accept=BYTES, wait_s=wait_s, raw=raw))


def window(
    task: str, stream: str, attempt: int | None, limit_bytes: int, before: int | None = None
) -> ApiCall[OutputWindowJson]:
    """Returns the lines of a task's output that precede the offset `before`, by default its last lines."""
    query = {"attempt": attempt, "stream": stream, "before": before, "limit": limit_bytes}
    return get(f"{task_path(task)}/output", query)


def search(
    task: str, stream: str, attempt: int | None, text: str, *, match_case: bool, offset: int
) -> ApiCall[OutputHitsJson]:
    """Returns the next lines of a task's output that contain a text. `next` is the offset at which to go on."""
    query = {"attempt": attempt, "stream": stream, "q": text, "case": match_case, "offset": offset, "limit": _MOST_HITS}
    return get(f"{task_path(task)}/output/search", query)


def contents_unless_refused(job_id: int, indices: Iterable[int], of: str) -> ApiCall[JobContentsJson | None]:
    """Returns the `result`, `output` or `files` of those among some ended tasks that have short ones."""
    return get_unless_refused(f"/v1/jobs/{job_id}/contents", {"tasks": ",".join(map(str, indices)), "of": of})


def code_archive(job_id: int, *, with_script: bool = True) -> ApiCall[bytes]:
    """Returns the code that a job ran, as a .tar.gz. Errors: Rejected (no_result, output_gone)."""
    path = f"/v1/jobs/{job_id}/code" + "?no_script=1" * (not with_script)
    answer = yield Request("GET", path, accept=BYTES, wait_s=_CODE_DOWNLOAD_S)
    return answer.body


def stored_steps(jobs: Iterable[int], variables: Iterable[str]) -> ApiCall[StoredStepsJson]:
    """Returns these jobs and those behind them as a graph's file needs them, with the values of these variables."""
    return get("/v1/origin/steps", {"jobs": ",".join(map(str, jobs)), "env": ",".join(variables)}, extra_time_s=30.0)
