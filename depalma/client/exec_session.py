"""The user's end of an exec session: a command, or a shell, inside a running task.

The session is requested like any other write; input and output then pass over one connection to the leader, with a
bounded window in each direction (`depalma/model/exec_protocol.py`). Nothing is ever run twice: a broken connection ends
the session. Imported when one begins, as aiohttp is slow to import.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from typing import Any, TypeVar

import aiohttp

from depalma.client.exec import ExecResult
from depalma.client.http.connections import ConnectionPool
from depalma.client.http.transport import Response
from depalma.errors import DepalmaError
from depalma.model.exec_protocol import (
    CHUNK_BYTES,
    MAX_MESSAGE_BYTES,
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
    encode,
    from_task,
)
from depalma.model.views import ExecGranted
from depalma.security.trust import verifying

T = TypeVar("T")
#: A leader that does not answer for about this time is considered lost.
ALIVE_S = 10.0
_CONNECT_S = 10.0
_TLS_CLOSE_CHECKS = 200
#: Attempts to begin a session; one fails if its leader is deposed before the session has begun.
TRIES = 3

Source = AsyncIterator[FromUser]
Sink = Callable[[int, bytes], Awaitable[None]]


class ExecNotStarted(DepalmaError):
    """The master that was to carry the exec session is not the leader: nothing was run."""


async def converse(connections: ConnectionPool, granted: ExecGranted, source: Source, sink: Sink) -> Exited:
    """Carries an exec session to its end and returns its last message, after all output was given to `sink`.

    Errors: ExecNotStarted; what `source` and `sink` raise, which ends the session.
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
                    advice = "a proxy must pass WebSockets on, and to the leader"
                    raise ExecNotStarted(f"{url} answered {answer.status}, and nothing was run: {advice}") from error
            raise ExecNotStarted(f"{url} does not lead any more, and nothing was run: {error}") from error
        except (aiohttp.ClientError, OSError, TimeoutError) as error:
            lost = f"the connection to {url} broke before anything was heard: {str(error) or type(error).__name__}"
            return Exited(None, f"{lost}; what may run on {granted.host} is ended, and nothing is run again")
        try:
            last = await _ExecConnection(socket, source, sink).run()
        finally:
            await _close(socket)
    broken = f"the connection to {url} broke; what ran on {granted.host} is ended, and nothing is run again"
    return last or Exited(None, broken)


async def _close(socket: aiohttp.ClientWebSocketResponse) -> None:
    """Closes a connection, and waits a moment for the TLS shutdown: the loop may end with this call."""
    raw = socket.get_extra_info("socket")
    await socket.close()
    for _ in range(_TLS_CLOSE_CHECKS):
        if raw is None or raw.fileno() < 0:
            return
        await asyncio.sleep(0.005)


class _ExecConnection:
    """One connection. It is always read, so that the master never waits for a slow consumer of the output."""

    def __init__(self, socket: aiohttp.ClientWebSocketResponse, source: Source, sink: Sink) -> None:
        self._socket = socket
        self._source = source
        self._sink = sink
        self._output, self._input = InFlight(), InFlight()
        self._window_open = asyncio.Event()
        self._received: asyncio.Queue[Data | None] = asyncio.Queue()

    async def run(self) -> Exited | None:
        """Returns the last message; None if the connection ended without one."""
        receiver, writer = asyncio.create_task(self._receive()), asyncio.create_task(self._write_output())
        tasks: set[asyncio.Task[Any]] = {receiver, writer, asyncio.create_task(self._send_input())}
        waiting = set(tasks)
        try:
            while receiver in waiting:
                done, waiting = await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
                for task in done:
                    task.result()
            self._received.put_nowait(None)
            await writer
            return receiver.result()
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _receive(self) -> Exited | None:
        async for frame in self._socket:
            if frame.type is not aiohttp.WSMsgType.BINARY:
                return None
            try:
                message = from_task(frame.data)
                if isinstance(message, Exited):
                    return message
                if isinstance(message, Credit):
                    self._input.consumed(message.size_bytes)
                    self._window_open.set()
                else:
                    self._output.add(len(message.data))
                    self._received.put_nowait(message)
            except ProtocolViolation as error:
                return Exited(None, f"what came from the cluster is not what was agreed: {error}")
        return None

    async def _write_output(self) -> None:
        while (data := await self._received.get()) is not None:
            await self._sink(data.stream, data.data)
            self._output.consumed(len(data.data))
            await self._send(Credit(len(data.data)))

    async def _send_input(self) -> None:
        async for message in self._source:
            if not isinstance(message, Data):
                await self._send(message)
                continue
            for start in range(0, len(message.data), CHUNK_BYTES):
                part = message.data[start : start + CHUNK_BYTES]
                while self._input.room_bytes < len(part):
                    self._window_open.clear()
                    await self._window_open.wait()
                self._input.add(len(part))
                await self._send(Data(STDIN, part))

    async def _send(self, message: FromUser) -> None:
        try:
            await self._socket.send_bytes(encode(message))
        except (ConnectionError, aiohttp.ClientError):
            return  # _receive notices it, and reports it


# ---------------------------------------------------------------- for programs


async def run_in(
    connections: ConnectionPool, grant: Callable[[], Awaitable[ExecGranted]], data: bytes, timeout_s: float | None
) -> ExecResult:
    """Runs a command with this input and returns its result. Errors: DepalmaError, TimeoutError; it is ended then."""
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
    if exited.error:  # it could not be started
        written[STDERR] += f"{exited.error}\n".encode()
    return ExecResult(granted.task, granted.host, exited.exit_code, *map(bytes, written.values()))


def in_a_thread(coroutine: Coroutine[Any, Any, T]) -> T:
    """Returns what a coroutine returns, run in a loop of its own, whether the caller has one or not."""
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
