"""The user's end of an exec session: a command, or a shell, inside a running task.

The session is requested like any other write; input and output then pass over a resumable stream, with a bounded window
in each direction (`depalma/model/exec_protocol.py`). With an agent or masters before 0.4 they pass over one connection,
and the session ends with it. Nothing is ever run twice. Imported when one begins, as aiohttp is slow to import.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from typing import Any, TypeVar

import aiohttp

from depalma.client.exec import ExecResult
from depalma.client.http.connections import ConnectionPool
from depalma.client.http.transport import Response
from depalma.client.resuming import PROXY_ADVICE, TRIES, ExecNotStarted, Watcher, connected
from depalma.errors import DepalmaError
from depalma.model.exec_protocol import (
    LARGE,
    MAX_MESSAGE_BYTES,
    SMALL,
    STDERR,
    STDIN,
    STDOUT,
    Credit,
    Data,
    End,
    Exited,
    FromUser,
    InFlight,
    ProtocolViolation,
    Sizes,
    encode,
    from_task,
)
from depalma.model.stream_protocol import COMMAND_PATIENCE_S
from depalma.model.views import ExecGranted
from depalma.security.trust import verifying
from depalma.streams.stream import Stream

T = TypeVar("T")
#: A leader that does not answer for about this time is considered lost.
ALIVE_S = 10.0
_CONNECT_S = 10.0
_TLS_CLOSE_CHECKS = 200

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
    if not granted.stream:
        return await _converse_once(connections, granted, source, sink)
    stream = Stream()

    async def send(message: bytes) -> None:
        stream.send(message)

    conversation = _Conversation(send, source, sink, LARGE)
    stream.on_message = conversation.take
    async with connected(connections, granted, stream, patience_s, watcher, outlasts_resets=outlasts_resets):
        await conversation.run(stream.over.wait())
    return conversation.last or Exited(None, stream.reason)


async def _converse_once(connections: ConnectionPool, granted: ExecGranted, source: Source, sink: Sink) -> Exited:
    """Runs an exec session over a single WebSocket, for agents and masters before 0.4.

    It cannot resume after a disconnection.
    """
    endpoints, trust = connections.endpoints, connections.trust
    url = endpoints.leader or endpoints.urls[0]
    headers = {"Authorization": f"Bearer {connections.token}"}
    if trust is not None:
        trust.refresh()
    async with aiohttp.ClientSession(headers=headers) as http:
        try:
            async with asyncio.timeout(_CONNECT_S):
                socket = await http.ws_connect(
                    url + granted.path,
                    max_msg_size=MAX_MESSAGE_BYTES + 1,
                    compress=0,
                    heartbeat=ALIVE_S,
                    timeout=aiohttp.ClientWSTimeout(ws_close=1.0),
                    ssl=verifying(trust),
                )
        except (aiohttp.WSServerHandshakeError, aiohttp.ClientConnectorError) as error:
            if isinstance(error, aiohttp.WSServerHandshakeError) and error.headers:
                answer = Response(error.status, {name.lower(): value for name, value in error.headers.items()})
                if answer.status == 421:
                    endpoints.follow(answer)  # a follower has forwarded the grant, but cannot carry the session
                if answer.is_proxied:
                    raise ExecNotStarted(
                        f"{url} answered {answer.status}, and nothing was run: {PROXY_ADVICE}"
                    ) from error
            raise ExecNotStarted(f"{url} does not lead any more, and nothing was run: {error}") from error
        except (aiohttp.ClientError, OSError, TimeoutError) as error:
            lost = f"the connection to {url} broke before anything was heard: {str(error) or type(error).__name__}"
            return Exited(None, f"{lost}; what may run on {granted.host} is ended, and nothing is run again")
        try:
            last = await _over_socket(socket, source, sink)
        finally:
            await _close(socket)
    broken = f"the connection to {url} broke; what ran on {granted.host} is ended, and nothing is run again"
    return last or Exited(None, broken)


async def _close(socket: aiohttp.ClientWebSocketResponse) -> None:
    """Closes a WebSocket, and waits briefly for the TLS shutdown, because the event loop may end right after this
    call."""
    raw = socket.get_extra_info("socket")
    await socket.close()
    for _ in range(_TLS_CLOSE_CHECKS):
        if raw is None or raw.fileno() < 0:
            return
        await asyncio.sleep(0.005)


async def _over_socket(socket: aiohttp.ClientWebSocketResponse, source: Source, sink: Sink) -> Exited | None:
    """Runs an exec session over one WebSocket. Returns its `Exited`; None if the connection ended without that."""

    async def send(message: bytes) -> None:
        with contextlib.suppress(ConnectionError, aiohttp.ClientError):  # `receive` notices it
            await socket.send_bytes(message)

    async def receive() -> None:
        try:
            while conversation.last is None and (frame := await socket.receive()).type is aiohttp.WSMsgType.BINARY:
                conversation.take(frame.data)
        except ProtocolViolation as error:
            conversation.last = Exited(None, f"what came from the cluster is not what was agreed: {error}")

    conversation = _Conversation(send, source, sink, SMALL)
    await conversation.run(receive())
    return conversation.last


class _Conversation:
    """The input and output of one exec session, with flow control in both directions.

    Incoming messages are queued at once, so that no master waits for a slow consumer of the output.
    """

    def __init__(self, send: Callable[[bytes], Awaitable[None]], source: Source, sink: Sink, sizes: Sizes) -> None:
        self.last: Exited | None = None  #: the message that has ended the session
        self._send_bytes = send
        self._source = source
        self._sink = sink
        self._sizes = sizes
        self._output, self._input = InFlight(sizes), InFlight(sizes)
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
        message = from_task(data, self._sizes)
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
            await self._send(Credit(len(data.data)))

    async def _send_input(self) -> None:
        """Sends the user's input in chunks, and waits whenever the task has not given enough credit."""
        async for message in self._source:
            if not isinstance(message, Data):
                await self._send(message)
                continue
            for start in range(0, len(message.data), self._sizes.chunk_bytes):
                part = message.data[start : start + self._sizes.chunk_bytes]
                while self._input.room_bytes < len(part):
                    self._window_open.clear()
                    await self._window_open.wait()
                self._input.add(len(part))
                await self._send(Data(STDIN, part))

    async def _send(self, message: FromUser) -> None:
        await self._send_bytes(encode(message))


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
