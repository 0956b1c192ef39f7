"""/v1/tasks/{task}/output: windows of lines anywhere in an attempt's output, and a search that runs on its host."""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator

from aiohttp import web

from depalma.master.api.context import Api
from depalma.master.api.problems import bad_field
from depalma.master.api.request_parsing import MAX_INTEGER, query_flag, query_integer
from depalma.master.api.route import Mode, Permission, Route
from depalma.master.api.routes.archived_jobs import or_archived
from depalma.master.api.routes.logs import MAX_LOG_BYTES, OutputReader
from depalma.master.api.routes.tasks import no_logs
from depalma.master.api.views.parameters import PAGE_QUERY, text_of
from depalma.model.api.job_views import Line, OutputHits, OutputWindow
from depalma.model.output import lines as output_lines

#: A search that has found nothing for so long answers with how far it came.
SEARCH_S = 1.0


async def window(api: Api, request: web.Request) -> web.StreamResponse:
    """Returns the lines from `offset` on, those up to `before`, or the last ones.

    `stream` is `stdout`, `stderr` or `both`. A window has at most `limit` bytes and 2,000 lines.
    """
    limit = query_integer(request, "limit", 32 * 1024, least=16, most=MAX_LOG_BYTES)
    offset, before = query_integer(request, "offset", -1), query_integer(request, "before", MAX_INTEGER)
    if offset >= 0 and "before" in request.query:
        raise bad_field("before", before, "either `offset` or `before`")
    reader = OutputReader(api, request, of_lines=True)
    # A read of no bytes tells the size of the output, and the offset from which it is kept.
    whole = await reader.read(0, 0, 0.0)
    end = min(before, whole.size_bytes)
    start = max(whole.offset, min(offset, end) if offset >= 0 else end - limit)
    if start < end:
        piece = await reader.read(start, min(limit, end - start), 0.0)
    else:
        piece = whole._replace(offset=start, lines_before=None)
    if offset >= 0:
        data, start = output_lines.first_lines(piece.data, cut=start + limit < end), piece.offset
    else:
        data = output_lines.last_lines(piece.data, cut=start > whole.offset)
        start = piece.offset + len(piece.data) - len(data)
    skipped = start - piece.offset
    if reader.stream == "both":
        lines, from_stderr = output_lines.numbered_by_stream(data, start, _runs_within(piece.runs, skipped, len(data)))
    else:
        lines, from_stderr = output_lines.numbered(data, start), []
    answer = OutputWindow(
        attempt=reader.attempt,
        offset=start,
        end=start + len(data),
        size_bytes=whole.size_bytes,
        first=whole.offset,
        ended=whole.complete,
        note=whole.note,
        lines=lines,
        line=None if piece.lines_before is None else piece.lines_before + piece.data.count(b"\n", 0, skipped) + 1,
        stderr=from_stderr,
        gap_at=whole.gap_at,
    )
    return api.reply(request, answer)


def _runs_within(runs: Iterable[int], skipped: int, size_bytes: int) -> Iterator[int]:
    """Clips the lengths of the alternating stretches of stderr and stdout to `size_bytes` bytes after `skipped`."""
    start = -skipped
    for length in runs:
        if start >= size_bytes:
            return
        yield max(0, min(start + length, size_bytes) - max(start, 0))
        start += length


async def search(api: Api, request: web.Request) -> web.StreamResponse:
    """Returns the next lines of an attempt's output that contain a text, and the offset at which to search on.

    `q` is plain text. The case of ASCII letters is ignored unless `case=1`.
    """
    case, limit = query_flag(request, "case"), query_integer(request, "limit", 100, least=1, most=1_000)
    offset, reader = query_integer(request, "offset", 0), OutputReader(api, request, of_lines=True)
    text = text_of(request.query, "q", is_name=False)
    if not text or "\n" in text:
        raise bad_field("q", text, "the text to look for, on one line")
    wanted = text.encode(errors="replace"), case, limit
    deadline = time.monotonic() + SEARCH_S
    hits: list[Line]
    while True:
        piece = await reader.read(offset, MAX_LOG_BYTES, 0.0, wanted)
        if piece.found is not None:
            hits, offset = piece.found
        else:  # what the masters keep, or an agent that cannot search
            last = piece.offset + len(piece.data) >= piece.size_bytes
            hits, offset = output_lines.search(piece.data, piece.offset, wanted, last=last)
        if hits or offset >= piece.size_bytes or time.monotonic() > deadline:
            following = offset if offset < piece.size_bytes else None
            return api.reply(request, OutputHits(hits, following, piece.size_bytes, piece.note))


_QUERY = PAGE_QUERY | {"stream", "attempt"}

ROUTES = (
    Route("GET", "/v1/tasks/{task}/output", Permission.OUTPUT, or_archived(window, no_logs), Mode.READ,
          "Read lines of a task's output, from its end or any other place", query=_QUERY | {"before"},
          returns=OutputWindow),
    Route("GET", "/v1/tasks/{task}/output/search", Permission.OUTPUT, or_archived(search, no_logs), Mode.READ,
          "Search a task's output on its host", query=_QUERY | {"q", "case"}, returns=OutputHits),
)  # fmt: skip
