"""Cuts pieces of a task's output into lines, searches them, and finds the exception that has ended a command. [pure]

The agent appends that exception to the error of the attempt, as in `exit code 1: KeyError: 'lr'`. So lists and the
archive can show it without reading any output.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from itertools import accumulate, cycle
from typing import NamedTuple

#: Text, whether the case of its ASCII letters counts, and the most lines to find.
Search = tuple[bytes, bool, int]
MAX_LINES = 2_000
#: Most tasks whose outputs or results one request asks for.
MAX_CONTENTS = 250
#: Of a line that was found, so many bytes before and after the text are shown.
_AROUND = 200
_CONTINUATION = bytes(range(0x80, 0xC0))
_UP_TO_LINE_FEED = re.compile(rb"[^\n]+\n?|\n")

#: How much of the end of stderr is searched. The report of a launcher such as torchrun follows the traceback.
SEARCHED_BYTES = 16 * 1024
_MAX_CHARACTERS = 300
#: A program that has printed more lines than this after an exception has survived that exception.
_MAX_LINES_AFTER = 20
_COLOUR_OR_RANK = r"\x1b\[[0-9;]*m|^\[rank[0-9]+\]: ?"
_TRACEBACK = "Traceback (most recent call last):"
#: Python prints a SyntaxError without that heading. Java, JavaScript and R have such lines too.
_NAMED_LIKE_AN_ERROR = r'(Exception in thread "[^"]*" )?[\w.$]*(Error|Exception)(: | in .* : )'
#: torchrun raises this after one of its processes has failed, which is the real cause.
_OF_A_LAUNCHER = "torch.distributed.elastic.multiprocessing.errors.ChildFailedError"


class _Line(NamedTuple):
    offset: int
    is_stderr: bool
    text: bytearray


def last_lines(data: bytes, *, cut: bool) -> bytes:
    """Returns at most the last MAX_LINES lines of a piece of output.

    With `cut`, the piece may begin within a line. That line is dropped, unless it is the only one; then only the
    remains of a UTF-8 character are.
    """
    if cut:
        data = data.partition(b"\n")[2] or (data[:3].lstrip(_CONTINUATION) + data[3:]) or data
    parts = data.rsplit(b"\n", MAX_LINES)
    return data[len(parts[0]) + 1 :] if len(parts) > MAX_LINES else data


def first_lines(data: bytes, *, cut: bool) -> bytes:
    """Returns at most the first MAX_LINES lines of a piece of output.

    With `cut`, the piece may end within a line. That line is dropped, unless it is the only one; then only its last
    UTF-8 character is, which may be incomplete.
    """
    if cut:
        data = data[: data.rfind(b"\n") + 1] or (data[:-3] + data[-3:].rstrip(_CONTINUATION))[:-1] or data
    parts = data.split(b"\n", MAX_LINES)
    return data[: len(data) - len(parts[-1])] if len(parts) > MAX_LINES else data


def numbered(data: bytes, offset: int) -> list[tuple[int, str]]:
    """Returns the lines of a piece that begins at `offset`, each with its own offset."""
    lines = data.removesuffix(b"\n").split(b"\n") if data else []
    offsets = accumulate((len(line) + 1 for line in lines), initial=offset)
    return [(begin, line.decode(errors="replace")) for begin, line in zip(offsets, lines, strict=False)]


def numbered_by_stream(data: bytes, offset: int, runs: Iterable[int]) -> tuple[list[tuple[int, str]], list[int]]:
    """Like `numbered` for a piece of both streams. Also returns the offsets of the lines that are from stderr.

    `runs` are the lengths of its stretches, from stderr and stdout by turns. A line that the other stream has
    interrupted is put together again and stands where it ends. So a progress bar stays below the other lines.
    """
    lines: list[_Line] = []
    unfinished: dict[bool, _Line] = {}
    position = 0
    for length, is_stderr in zip(runs, cycle((True, False))):
        for part in _UP_TO_LINE_FEED.finditer(data, position, position + length):
            line = unfinished.setdefault(is_stderr, _Line(offset + part.start(), is_stderr, bytearray()))
            line.text.extend(part[0])
            if part[0].endswith(b"\n"):
                lines.append(unfinished.pop(is_stderr))
        position += length
    lines += unfinished.values()
    texts = [(line.offset, line.text.removesuffix(b"\n").decode(errors="replace")) for line in lines]
    return texts, [line.offset for line in lines if line.is_stderr]


def search(data: bytes, offset: int, wanted: Search, *, last: bool) -> tuple[list[tuple[int, str]], int]:
    """Returns the lines of a piece of output that contain a text, and the offset at which the next piece must begin.

    `data` begins at `offset`. Unless the piece is the `last` one, it must be longer than the text, and its unfinished
    last line is left to the next piece. A line that is longer than a piece counts as several.
    """
    text, case, most = wanted
    end = len(data) if last else data.rfind(b"\n") + 1
    following = end if end or last else max(1, len(data) - len(text) + 1)
    end = end or len(data)
    hits: list[tuple[int, str]] = []
    if not _may_have(data, text):
        return hits, offset + following
    folded, text = data, text if case else text.lower()
    capitals = b"" if case else bytes(letter for letter in set(text.upper()).difference(text) if letter in data)
    if capitals:
        # Case folding is the slowest step. The longest part of the text that lacks these letters must occur as it is,
        # so a piece without that part is ruled out first.
        parts = text.translate(bytes.maketrans(capitals.lower(), b"\n" * len(capitals))).split(b"\n")
        if max(parts, key=len) not in data:
            return hits, offset + following
        folded = data.lower()
    place = folded.find(text, 0, end)
    while place >= 0:
        begin, stop = data.rfind(b"\n", 0, place) + 1, data.find(b"\n", place)
        stop = len(data) if stop < 0 else stop
        shown = data[max(begin, place - _AROUND) : min(stop, place + len(text) + _AROUND)]
        hits.append((offset + begin, shown.decode(errors="replace")))
        if len(hits) >= most:
            return hits, offset + min(stop + 1, len(data))
        place = folded.find(text, stop + 1, end)
    return hits, offset + following


def _may_have(data: bytes, text: bytes) -> bool:
    """Returns False if `data` lacks one of the bytes of `text` in both cases, and so cannot contain the text.

    Looking for one byte is many times faster than folding the case, and rules out most pieces of uniform output.
    """
    return all(lower in data or upper in data for lower, upper in set(zip(text.lower(), text.upper(), strict=True)))


def exception_in(stderr: str) -> str:
    """Returns the first line of the last exception in a command's stderr.

    The result is empty if there is none, or if so much output follows that the program must have survived it. Colour
    codes and the rank prefixes of PyTorch are ignored.
    """
    found, lines_after = "", 0
    in_traceback = is_ignored = False
    for raw in stderr.split("\n"):
        line = re.sub(_COLOUR_OR_RANK, "", raw.rstrip().rpartition("\r")[2])
        if line.startswith(_OF_A_LAUNCHER):
            return found
        if line.startswith("Exception ignored "):  # Python says this of destructors while it shuts down.
            is_ignored = True
        elif line.endswith(_TRACEBACK) and not line.startswith(("  +", "  |", "    |")):  # not those in a group
            in_traceback = True
        elif not line[:1].strip():
            continue
        elif re.match(r"[\w.<>]+(: |:?$)" if in_traceback else _NAMED_LIKE_AN_ERROR, line):
            if not is_ignored:
                found, lines_after = "".join(filter(str.isprintable, line))[:_MAX_CHARACTERS], 0
            in_traceback = is_ignored = False
        else:
            lines_after += 1
    return found if lines_after <= _MAX_LINES_AFTER else ""
