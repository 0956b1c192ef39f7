"""/v1/code-log and /v1/code/{index}/diff: the code log by pages, and what changed between two of its entries."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Container, Iterator
from difflib import SequenceMatcher
from itertools import takewhile
from pathlib import Path

from aiohttp import web

from depalma.common.files import archive
from depalma.errors import ArchiveError
from depalma.master.api.context import Api
from depalma.master.api.problems import Problem
from depalma.master.api.request_parsing import integer, query_integer
from depalma.master.api.route import READ_QUERY, Mode, Permission, Route
from depalma.master.api.views.caches import CACHES
from depalma.master.api.views.parameters import PAGE_QUERY, page_of
from depalma.master.blobs.service import UnknownBlob
from depalma.master.state.queries.views import code_standing
from depalma.model.api.cluster_views import CodeDiff, CodePage, CodeRow, FileChange
from depalma.model.software.code_tree import COMMAND, CodeEntry, code_tree_at, withdrawals

MAX_FILES = 200
_MAX_FILE_BYTES = 256 * 1024
#: Of all differences of one entry together.
_MAX_CHARACTERS = 1024 * 1024
#: Comparing takes quadratic time; more lines than these between the first and last change count as replaced.
_MAX_LINE_PAIRS = 3_000**2
_CONTEXT = 3


async def log(api: Api, request: web.Request) -> web.StreamResponse:
    """Lists the entries of the code log, newest first, with how many hosts have applied each and how many have not."""
    page, withdrawn = page_of(request), withdrawals(api.state.code)
    rows = [_row(api, entry, withdrawn.get(entry.index, 0)) for entry in api.state.code[::-1][page]]
    return api.reply(request, CodePage(api.state.code_index, page.start, rows))


def _row(api: Api, entry: CodeEntry, withdrawn_by: int) -> CodeRow:
    """Returns an entry's row in a list, which counts the hosts that its view names, and has nothing of a command."""
    holders, missing, absent = code_standing(api.state.hosts.values(), entry, withdrawn_by)
    return CodeRow(
        index=entry.index,
        name="" if entry.kind == COMMAND else entry.name,
        kind=entry.kind,
        size_bytes=entry.size_bytes,
        added_at=entry.added_at,
        added_by=entry.added_by,
        rollback_of=entry.rollback_of,
        withdrawn_by=withdrawn_by,
        hosts=len(holders),
        missing=len(missing),
        absent=len(absent),
    )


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
        changes += await asyncio.to_thread(_archive_changes, name, before, after)
    digests = [entry.requirements if entry else "" for entry in (old, new)]
    if digests[0] != digests[1]:
        was, now = [await blobs.read(digest) if digest else None for digest in digests]
        changes.append(await asyncio.to_thread(file_change, name, "(requirements)", was, now))
    return changes


def _archive_changes(name: str, old: Path | None, new: Path | None) -> list[FileChange]:
    """Returns the first MAX_FILES + 1 files of an entry that differ. Errors: ArchiveError.

    It blocks, within bounds of time and memory, so it belongs in a thread.
    """
    before, after = _digests(old), _digests(new)
    paths = sorted(path for path in before.keys() | after.keys() if before.get(path) != after.get(path))[
        : MAX_FILES + 1
    ]
    was, now = _contents(old, set(paths)), _contents(new, set(paths))
    changes, left = [], _MAX_CHARACTERS
    for path in paths:
        shown = name if path == archive.MODULE_MEMBER and name.endswith(".py") else path
        changes.append(file_change(name, shown, was.get(path), now.get(path), with_lines=left > 0))
        left -= len(changes[-1].diff)
    return changes


def _digests(packed: Path | None) -> dict[str, bytes]:
    """Returns the SHA-256 of each file in an archive, by path; empty for no archive."""
    digests = {}
    for path, _, chunks in archive.files_in(packed) if packed else ():
        digest = hashlib.sha256()
        for chunk in chunks:
            digest.update(chunk)
        digests[path] = digest.digest()
    return digests


def _contents(packed: Path | None, paths: Container[str]) -> dict[str, bytes]:
    """Returns the contents of some files of an archive.

    A file that is too large becomes a NUL, so it counts as binary.
    """
    files = archive.files_in(packed) if packed else ()
    return {
        path: b"".join(chunks) if size <= _MAX_FILE_BYTES else b"\0" for path, size, chunks in files if path in paths
    }


def file_change(name: str, path: str, old: bytes | None, new: bytes | None, *, with_lines: bool = True) -> FileChange:
    """Returns the diff of one file. None as `old` or `new` means that the file is absent on that side."""
    if old is None:
        change = "added"
    elif new is None:
        change = "removed"
    else:
        change = "changed"
    both = (old or b"", new or b"")
    if any(b"\0" in data or len(data) > _MAX_FILE_BYTES for data in both):
        return FileChange(name, path, change, note=f"not text, or larger than {_MAX_FILE_BYTES // 1024} KiB")
    if not with_lines:
        return FileChange(name, path, change, note="too much has changed to show all of it")
    lines = list(_hunks(*(data.splitlines(keepends=True) for data in both)))
    added, removed = (sum(line.startswith(sign) for line in lines) for sign in (b"+", b"-"))
    text = b"".join(line if line.endswith(b"\n") else line + b"\n" for line in lines).decode(errors="replace")
    return FileChange(name, path, change, added, removed, text)


def _hunks(old: list[bytes], new: list[bytes]) -> Iterator[bytes]:
    """Yields the lines of a unified diff.

    The equal lines at both ends are cut off first, because comparing takes quadratic time. If too many lines are left
    even then, all of them are shown as replaced.
    """
    head = _beyond_context(old, new)
    tail = _beyond_context(old[head + _CONTEXT :][::-1], new[head + _CONTEXT :][::-1])
    old, new = old[head : len(old) - tail], new[head : len(new) - tail]
    groups = [[("replace", 0, len(old), 0, len(new))]]
    if len(old) * len(new) <= _MAX_LINE_PAIRS:
        groups = [list(group) for group in SequenceMatcher(None, old, new).get_grouped_opcodes(_CONTEXT)]
    for group in groups:
        was, now = group[-1][2] - group[0][1], group[-1][4] - group[0][3]
        yield b"@@ -%d,%d +%d,%d @@" % (head + group[0][1] + bool(was), was, head + group[0][3] + bool(now), now)
        for kind, old_start, old_stop, new_start, new_stop in group:
            yield from ((b" " if kind == "equal" else b"-") + line for line in old[old_start:old_stop])
            yield from (b"+" + line for line in new[new_start:new_stop] if kind != "equal")


def _beyond_context(old: list[bytes], new: list[bytes]) -> int:
    """Returns how many equal lines at the start no hunk shows."""
    return max(0, sum(takewhile(bool, map(bytes.__eq__, old, new, strict=False))) - _CONTEXT)


ROUTES = (
    Route("GET", "/v1/code-log", Permission.VIEW, log, Mode.READ, "List the code log by pages, newest first",
          query=PAGE_QUERY, returns=CodePage),
    # Whoever may submit can read the code on a host anyway.
    Route("GET", "/v1/code/{index}/diff", Permission.SUBMIT, diff, Mode.READ,
          "Show what changed between two code entries", query=READ_QUERY | {"from"}, returns=CodeDiff),
)  # fmt: skip
