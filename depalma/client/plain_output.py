"""Passes what an executor's calls print on to a stdout or stderr that is a pipe or a file.

There it is data, so unlike the echo for a person (`echo.py`), nothing is marked, folded or cut. A call's output comes
when the call has ended and before its result, so that of two calls is never mixed. A call fails if a part of its output
is missing.
"""

from __future__ import annotations

import codecs
import sys
from collections.abc import Iterator
from contextlib import suppress

from msgspec.structs import replace

from depalma.client import api_call, calls
from depalma.client.http.connections import ConnectionPool
from depalma.errors import DepalmaError
from depalma.model import output_tail
from depalma.model.wire import TaskResult


def pass_on(connections: ConnectionPool, job: int, result: TaskResult) -> TaskResult:
    """Writes the output of an ended task to this program's streams. Returns its result, failed if there is a gap."""
    for stream in ("stdout", "stderr") if result.tail is not None else ():
        try:
            _write(stream, _pieces(connections, f"{job}.{result.task}", result, stream))
        except DepalmaError as error:
            if result.state == "succeeded":
                result = replace(result, state="failed", result=None, error=f"its output is incomplete: {error}")
    return result


def _pieces(connections: ConnectionPool, task: str, result: TaskResult, stream: str) -> Iterator[bytes]:
    """Yields one stream of a task. Errors: DepalmaError, also after output that had a gap."""
    if result.tail is not None and result.tail.inline:
        yield output_tail.unpack(result.tail.inline).of(stream)[0]
        return
    offset, gap = 0, ""
    while True:
        chunk = api_call.run(calls.output_chunk(task, stream, offset, attempt=result.attempt), connections.call)
        gap = gap or chunk.note
        yield chunk.data
        if chunk.ended or chunk.next_offset <= offset:
            break
        offset = chunk.next_offset
    if gap:
        raise DepalmaError(gap)


def _write(name: str, pieces: Iterator[bytes]) -> None:
    """Writes bytes behind all that the program itself has printed. A stream that takes only text gets them decoded."""
    stream, decoder = getattr(sys, name), codecs.getincrementaldecoder("utf-8")("replace")
    for piece in filter(None, pieces):
        with suppress(OSError, ValueError, AttributeError):  # The stream is closed, or there is none.
            if hasattr(stream, "buffer"):
                stream.flush()
                stream.buffer.write(piece)
            else:
                stream.write(decoder.decode(piece))
            stream.flush()
