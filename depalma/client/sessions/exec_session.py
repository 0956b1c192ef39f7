"""The user's end of an exec session: a command, or a shell, inside a running task.

The session is requested like any other write; input and output then pass over a resumable stream, with a bounded window
in each direction (`depalma/model/protocols/exec_sessions.py`). Nothing is ever run twice.
Imported when one begins, as aiohttp is slow to import.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from typing import Any, TypeVar

from depalma.client.http.connections import ConnectionPool
from depalma.client.sessions.exec import ExecResult
from depalma.client.sessions.resuming import TRIES, ExecNotStarted, Watcher, connected
from depalma.common.streams.stream import Stream
from depalma.errors import DepalmaError
from depalma.model.api.views import ExecGranted
from depalma.model.protocols.exec_sessions import (
    MAX_DATA_BYTES,
    STDERR,
    STDIN,
    STDOUT,
    Credit,
    Data,
    End,
    Exited,
    FromUser,
    InFlight,
    encode,
    from_task,
)
from depalma.model.protocols.streams import COMMAND_PATIENCE_S

T = TypeVar("T")

Source = AsyncIterator[FromUser]
Sink = Callable[[int, bytes], Awaitable[None]]


async def converse(
    connections: ConnectionPool,
    granted: ExecGranted,
    source: Source,
    sink: Sink,
    *,
    patience_s: int = COMMAND_PATIENCE_S,
    watcher: Watcher | None = None,
    outlasts_resets: bool = False,
) -> Exited:
    """Runs an exec session, a command inside a running task, and returns how it has exited.

    `source` yields its input, and `sink` has got all its output by then. The connection may be interrupted for up to
    `patience_s`. `watcher` and `outlasts_resets` are as for `resuming.connected`. Errors: ExecNotStarted; what `source`
    and `sink` raise, which ends the session.
    """
    stream = Stream()
    conversation = _Conversation(stream, source, sink)
    stream.on_message = conversation.take
    async with connected(connections, granted, stream, patience_s, watcher, outlasts_resets=outlasts_resets):
        await conversation.run(stream.over.wait())
    return conversation.last or Exited(None, stream.reason)


class _Conversation:
    """The input and output of one exec session, with flow control in both directions.

    Incoming messages are queued at once, so that no master waits for a slow consumer of the output.
    """

    def __init__(self, stream: Stream, source: Source, sink: Sink) -> None:
        self.last: Exited | None = None  #: the message that has ended the session
        self._stream = stream
        self._source = source
        self._sink = sink
        self._output, self._input = InFlight(), InFlight()
        self._window_open = asyncio.Event()  #: the task has given credit for further input
        self._received: asyncio.Queue[Data | None] = asyncio.Queue()

    async def run(self, receiving: Coroutine[Any, Any, object]) -> None:
        """Sends input and writes output until the coroutine `receiving` returns, and then writes the remaining
        output."""
        receiver, writer = asyncio.create_task(receiving), asyncio.create_task(self._write_output())
        tasks: set[asyncio.Task[Any]] = {receiver, writer, asyncio.create_task(self._send_input())}
        waiting = set(tasks)
        try:
            while receiver in waiting:
                done, waiting = await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
                for task in done:
                    task.result()
            self._received.put_nowait(None)
            await writer
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    def take(self, data: bytes | memoryview) -> None:
        """Handles a message from the task: its exit, credit for further input, or output, which is queued.

        Errors: ProtocolViolation.
        """
        message = from_task(data)
        if isinstance(message, Exited):
            self.last = message
        elif isinstance(message, Credit):
            self._input.consumed(message.size_bytes)
            self._window_open.set()
        else:
            self._output.add(len(message.data))
            self._received.put_nowait(message)

    async def _write_output(self) -> None:
        """Passes the task's output to the sink, and gives the task credit for each piece that was consumed."""
        while (data := await self._received.get()) is not None:
            await self._sink(data.stream, data.data)
            self._output.consumed(len(data.data))
            self._send(Credit(len(data.data)))

    async def _send_input(self) -> None:
        """Sends the user's input in chunks, and waits whenever the task has not given enough credit."""
        async for message in self._source:
            if not isinstance(message, Data):
                self._send(message)
                continue
            for start in range(0, len(message.data), MAX_DATA_BYTES):
                part = message.data[start : start + MAX_DATA_BYTES]
                while self._input.room_bytes < len(part):
                    self._window_open.clear()
                    await self._window_open.wait()
                self._input.add(len(part))
                self._send(Data(STDIN, part))

    def _send(self, message: FromUser) -> None:
        self._stream.send(encode(message))


# ---------------------------------------------------------------- for programs


async def run_in(
    connections: ConnectionPool, grant: Callable[[], Awaitable[ExecGranted]], data: bytes, timeout_s: float | None
) -> ExecResult:
    """Runs a command with this input inside a task, and returns its result.

    A session that never started is requested again. Errors: DepalmaError, TimeoutError; the command is then ended.
    """
    written = {STDOUT: bytearray(), STDERR: bytearray()}

    async def sink(stream: int, part: bytes) -> None:
        written[stream] += part

    async def source() -> Source:
        yield Data(STDIN, data)
        yield End()

    async with asyncio.timeout(timeout_s):
        for left in reversed(range(TRIES)):
            granted = await grant()
            try:
                exited = await converse(connections, granted, source(), sink)
                break
            except ExecNotStarted:
                if not left:
                    raise
    if exited.exit_code is None:
        raise DepalmaError(exited.error)
    if exited.error:  # The command could not be started.
        written[STDERR] += f"{exited.error}\n".encode()
    return ExecResult(granted.task, granted.host, exited.exit_code, *map(bytes, written.values()))


def in_a_thread(coroutine: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine in a new thread and returns its result.

    `asyncio.run` would fail in a caller that has a running loop.
    """
    done: list[T] = []
    failed: list[BaseException] = []

    def run() -> None:
        try:
            done.append(asyncio.run(coroutine))
        except BaseException as error:
            failed.append(error)

    thread = threading.Thread(target=run, name="depalma-exec", daemon=True)
    thread.start()
    thread.join()
    if failed:
        raise failed[0]
    return done[0]
