"""Passes what an executor's calls print on to a stdout or stderr that is a pipe or a file.

There it is data, so unlike the echo for a person (`echo.py`), nothing is marked, folded or cut. A call's output comes
when the call has ended and before its result, so that of two calls is never mixed.
"""

from __future__ import annotations

import codecs
import logging
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress

from depalma.client import api_call, calls
from depalma.client.http.connections import ConnectionPool
from depalma.errors import DepalmaError
from depalma.model import output_tail
from depalma.model.wire import TaskResult

log = logging.getLogger("depalma")


def pass_on(connections: ConnectionPool, job: int, results: Iterable[TaskResult]) -> None:
    """Writes the whole output of tasks that have ended to this program's streams."""
    for result in results:
        for stream in ("stdout", "stderr") if result.tail is not None else ():
            try:
                _write(stream, _pieces(connections, f"{job}.{result.task}", result, stream))
            except DepalmaError as error:
                log.warning("depalma: the %s of task %d.%d is missing here: %s", stream, job, result.task, error)


def _pieces(connections: ConnectionPool, task: str, result: TaskResult, stream: str) -> Iterator[bytes]:
    """Yields one stream of a task. Errors: DepalmaError."""
    if result.tail is not None and result.tail.inline:
        yield output_tail.unpack(result.tail.inline).of(stream)[0]
        return
    offset = 0
    while True:
        chunk = api_call.run(calls.output_chunk(task, stream, offset, attempt=result.attempt), connections.call)
        if chunk.note:
            log.warning("depalma: %s", chunk.note)
        yield chunk.data
        if chunk.ended or chunk.next_offset <= offset:
            return
        offset = chunk.next_offset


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
