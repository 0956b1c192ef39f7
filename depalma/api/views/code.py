"""/v1/code-log and /v1/code/{index}/diff: the code log by pages, and what changed between two of its entries."""

from __future__ import annotations

import asyncio
from bisect import bisect_left

from aiohttp import web

from depalma.api.context import Api
from depalma.api.problems import Problem
from depalma.api.request_parsing import integer, query_integer
from depalma.api.route import READ_QUERY, Mode, Permission, Route
from depalma.api.views.caches import CACHES
from depalma.api.views.file_changes import MAX_FILES, archive_changes, file_change
from depalma.api.views.parameters import PAGE_QUERY, page_of
from depalma.blobs.service import UnknownBlob
from depalma.errors import ArchiveError
from depalma.model.cluster_views import CodeDiff, CodePage, CodeRow, FileChange
from depalma.model.code_tree import COMMAND, CodeEntry, code_tree_at
from depalma.state.queries.views import is_awaited


async def log(api: Api, request: web.Request) -> web.StreamResponse:
    """Lists the entries of the code log, newest first, with how many hosts have applied each and how many have not."""
    page, hosts = page_of(request), api.state.hosts.values()
    of_all = sorted(host.code_index for host in hosts)
    of_awaited = sorted(host.code_index for host in hosts if is_awaited(host))
    rows = [
        CodeRow(
            index=entry.index,
            name="" if entry.kind == COMMAND else entry.name,
            kind=entry.kind,
            size_bytes=entry.size_bytes,
            added_at=entry.added_at,
            added_by=entry.added_by,
            rollback_of=entry.rollback_of,
            hosts=len(of_all) - bisect_left(of_all, entry.index),
            missing=bisect_left(of_awaited, entry.index),
            absent=bisect_left(of_all, entry.index) - bisect_left(of_awaited, entry.index),
        )
        for entry in api.state.code[::-1][page]
    ]
    return api.reply(request, CodePage(api.state.code_index, page.start, rows))


async def diff(api: Api, request: web.Request) -> web.StreamResponse:
    """Shows the files that differ between the hosts' code as of two entries of the code log."""
    entries = api.state.code
    to = integer(request.match_info["index"], "index", least=1)
    earlier = query_integer(request, "from", to - 1)
    if max(earlier, to) > len(entries):
        raise Problem("unknown_code", f"there is no code entry {max(earlier, to)}; the newest is {len(entries)}")
    old, new = code_tree_at(entries, earlier), code_tree_at(entries, to)
    files: list[FileChange] = []
    async with request.app[CACHES].unpacking:
        for name in sorted(old.keys() | new.keys()):
            try:
                files += await _changes(api, name, old.get(name), new.get(name))
            except (ArchiveError, UnknownBlob) as error:
                files.append(FileChange(name, "", "changed", note=f"it cannot be read: {error}"))
            if len(files) > MAX_FILES:
                break
    return api.reply(request, CodeDiff(earlier, to, files[:MAX_FILES], len(files) > MAX_FILES))


async def _changes(api: Api, name: str, old: CodeEntry | None, new: CodeEntry | None) -> list[FileChange]:
    """Returns the files and requirements that differ between two entries of one name. None means no entry."""
    blobs, changes = api.services.blobs, []
    digests = [entry.blob if entry else "" for entry in (old, new)]
    if digests[0] != digests[1]:
        before, after = [await blobs.fetch(digest) if digest else None for digest in digests]
        changes += await asyncio.to_thread(archive_changes, name, before, after)
    digests = [entry.requirements if entry else "" for entry in (old, new)]
    if digests[0] != digests[1]:
        was, now = [await blobs.read(digest) if digest else None for digest in digests]
        changes.append(await asyncio.to_thread(file_change, name, "(requirements)", was, now))
    return changes


ROUTES = (
    Route("GET", "/v1/code-log", Permission.VIEW, log, Mode.READ, "List the code log by pages, newest first",
          query=PAGE_QUERY, returns=CodePage),
    # Whoever may submit can read the code on a host anyway.
    Route("GET", "/v1/code/{index}/diff", Permission.SUBMIT, diff, Mode.READ,
          "Show what changed between two code entries", query=READ_QUERY | {"from"}, returns=CodeDiff),
)  # fmt: skip
