"""Carries one end of a resumable stream (`model/protocols/streams.py`) over one WebSocket after the other."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator, Callable
from typing import Any

import aiohttp

from depalma.common.security.trust import Trust, verifying
from depalma.model.protocols.exec_sessions import ProtocolViolation
from depalma.model.protocols.streams import MAX_FRAME_BYTES, StreamEnd

HEARTBEAT_S = 2.0
#: A connection is given up after so many heartbeats of ours without a frame. They are counted, not timed, as this
#: process may have been stopped itself.
_SILENT_BEATS = 4
#: On a slow link one message may take longer than that, and would never arrive if its repetition had no more time.
_CATCH_UP_BEATS = 30
#: The last frame on a silent connection. If only one direction has failed, the other end must not take us for dead.
_HEARS_NOTHING = b""
_LAST_FRAME_S = 0.1
_CLOSE_CHECKS = 200


class Stream:
    """Messages to and from the other end, once each and in order, whatever becomes of the connections."""

    def __init__(self) -> None:
        #: takes each message at once; ProtocolViolation ends the stream
        self.on_message: Callable[[memoryview], None] = lambda message: None
        self.on_connected: Callable[[], None] = lambda: None  #: each time, before the connection's first message
        self.over = asyncio.Event()
        self._end = StreamEnd()
        self._has_frames = asyncio.Event()
        self._silent_beats = 0
        self._peer_hears_nothing = False
        self._carrying = asyncio.Lock()

    @property
    def reason(self) -> str:
        """Why the stream has ended."""
        return self._end.reason or ""

    @property
    def has_begun(self) -> bool:
        """Whether the other end was ever heard."""
        return self._end.was_greeted

    def send(self, message: bytes) -> None:
        """Queues a message."""
        self._end.write(message)
        self._has_frames.set()

    def finish(self, reason: str = "") -> None:
        """Stops accepting messages to send. The stream is over once the other end has received the earlier ones."""
        self._end.end(reason)
        self._has_frames.set()

    def abandon(self, reason: str) -> None:
        """Ends the stream at once, without waiting for the other end to receive what was sent."""
        self.finish(reason)
        self.over.set()

    async def carry(self, websocket: aiohttp.ClientWebSocketResponse, *, speaks_first: bool) -> bool:
        """Carries the stream over one WebSocket, until either of them ends.

        Returns whether the connection worked until then.

        The agent `speaks_first`. So a client that has never heard the agent knows that nothing was started.
        """
        async with self._carrying:
            self._end.connected()
            self._silent_beats, self._peer_hears_nothing = 0, False
            silence = asyncio.create_task(self._beat())
            reader, writer = self._read(websocket), self._write(websocket, speaks_first)
            tasks: list[asyncio.Task[Any]] = [silence, asyncio.create_task(self.over.wait())]
            tasks += asyncio.create_task(reader), asyncio.create_task(writer)
            try:
                done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            finally:
                for task in tasks:
                    task.cancel()
                await asyncio.wait(tasks)
                if self._end.peer_has_ended:
                    self.over.set()
        for task in done:
            task.result()
        if silence in done:
            with contextlib.suppress(OSError, aiohttp.ClientError):
                await asyncio.wait_for(websocket.send_bytes(_HEARS_NOTHING), _LAST_FRAME_S)
        return silence not in done and self._end.is_greeted and not self._peer_hears_nothing

    async def _read(self, websocket: aiohttp.ClientWebSocketResponse) -> None:
        """Passes the messages from a WebSocket to `on_message`, until the connection ends or the other end says that it
        hears nothing.
        """
        end = self._end
        while (frame := await websocket.receive()).type is aiohttp.WSMsgType.BINARY:
            if frame.data == _HEARS_NOTHING:
                self._peer_hears_nothing = True
                return
            self._silent_beats, was_greeted = 0, end.is_greeted
            try:
                message = end.receive(frame.data)
            except ProtocolViolation as error:
                self.abandon(f"the stream is damaged: {error}")
                return
            if not was_greeted:
                self.on_connected()
            elif message is not None and end.reason is None:
                try:
                    self.on_message(message)
                except ProtocolViolation as error:
                    self.finish(f"a message was refused: {error}")
            if not was_greeted or end.is_ack_due or end.peer_has_ended:
                self._has_frames.set()

    async def _write(self, websocket: aiohttp.ClientWebSocketResponse, speaks_first: bool) -> None:
        """Sends the stream's frames as they become ready.

        Unless this end `speaks_first`, it waits for the other end's greeting.
        """
        end = self._end
        with contextlib.suppress(OSError, aiohttp.ClientError):
            while True:
                self._has_frames.clear()
                while (speaks_first or end.is_greeted) and (frame := end.next_frame()) is not None:
                    await websocket.send_bytes(frame)
                if end.peer_has_ended:
                    return
                await self._has_frames.wait()
        await self.over.wait()  # the reader ends the connection, after the frames that have arrived

    async def _beat(self) -> None:
        """Sends heartbeats, and returns when the other end has been silent for too many of them."""
        while self._silent_beats < (_CATCH_UP_BEATS if self._end.is_catching_up else _SILENT_BEATS):
            await asyncio.sleep(HEARTBEAT_S)
            self._silent_beats += 1
            self._end.heartbeat()
            self._has_frames.set()


@contextlib.asynccontextmanager
async def dial(
    http: aiohttp.ClientSession, url: str, trust: Trust | None, timeout_s: float
) -> AsyncIterator[aiohttp.ClientWebSocketResponse]:
    """Yields a WebSocket to the leader's relay, and afterwards closes it without a closing handshake.

    Errors: aiohttp.ClientError, OSError.
    """
    async with asyncio.timeout(timeout_s):
        websocket = await http.ws_connect(url, max_msg_size=MAX_FRAME_BYTES + 1, ssl=verifying(trust))
    raw = websocket.get_extra_info("socket")
    try:
        yield websocket
    finally:
        # Over a dead link the closing handshakes of WebSocket and TLS would keep the socket for minutes.
        if raw is not None:
            with contextlib.suppress(OSError):
                raw.shutdown(socket.SHUT_RDWR)
        await websocket.close()
        for _ in range(_CLOSE_CHECKS):  # Wait for the socket to close, since the event loop may end next.
            if raw is None or raw.fileno() < 0:
                break
            await asyncio.sleep(0.005)
