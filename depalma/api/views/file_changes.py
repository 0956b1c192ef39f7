"""Compares two archives of code file by file, within bounds of time and memory. Blocking: for a thread."""

from __future__ import annotations

import hashlib
from collections.abc import Container, Iterator
from difflib import SequenceMatcher
from itertools import takewhile
from pathlib import Path

from depalma.files import archive
from depalma.model.cluster_views import FileChange

MAX_FILES = 200
MAX_FILE_BYTES = 256 * 1024
#: Of all differences of one entry together.
_MAX_CHARACTERS = 1024 * 1024
#: Comparing takes quadratic time; more lines than these between the first and last change count as replaced.
_MAX_LINE_PAIRS = 3_000**2
_CONTEXT = 3


def archive_changes(name: str, old: Path | None, new: Path | None) -> list[FileChange]:
    """Returns the first MAX_FILES + 1 files of an entry that differ. Errors: ArchiveError."""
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
        path: b"".join(chunks) if size <= MAX_FILE_BYTES else b"\0" for path, size, chunks in files if path in paths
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
    if any(b"\0" in data or len(data) > MAX_FILE_BYTES for data in both):
        return FileChange(name, path, change, note=f"not text, or larger than {MAX_FILE_BYTES // 1024} KiB")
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
