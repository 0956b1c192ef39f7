"""Connects a program to a host that it cannot reach itself, through the leader.

Each connection is a channel in a resumable stream, so a change of the leader only delays the bytes. A host has one
stream for messages and one for values, since a stream keeps all its channels in one queue. TLS and tickets are the
caller's business, as on a direct connection. The leader reads none of it.
"""

from __future__ import annotations

import asyncio
import contextlib
import secrets
import socket
import threading
from collections.abc import Coroutine
from concurrent.futures import CancelledError
from typing import Any
from urllib.parse import quote

from depalma.client.http.connections import ConnectionPool
from depalma.client.process.background import start_thread
from depalma.client.sessions.resuming import ExecNotStarted, connected
from depalma.common.streams import tcp
from depalma.common.streams.channels import Channels
from depalma.common.streams.stream import Stream
from depalma.model.api.views import ExecGranted
from depalma.model.protocols.streams import COMMAND_PATIENCE_S

_CLOSED = "the client is closed"


class Relay:
    """A program's way to its hosts through the leader. It runs in a thread of its own until `close`."""

    def __init__(self, connections: ConnectionPool, program: str) -> None:
        self._connections = connections
        self._program = program
        self._lock = threading.Lock()
        self._runner = asyncio.Runner(loop_factory=asyncio.new_event_loop)
        self._loop = self._runner.get_loop()
        self._closing = asyncio.Event()
        self._tunnels: dict[tuple[str, bool], Channels] = {}  #: by host, and whether they are for values
        self._tasks: set[asyncio.Task[None]] = set()
        self._thread = start_thread(self._run, "depalma-relay")
        self._is_closed = self._thread is None

    def connect(self, host: str, timeout_s: float, *, for_values: bool = False) -> socket.socket:
        """Returns a blocking socket that is connected to the port of the host's agent. Any thread may call it.

        The socket ends when the host is lost, the program's admission there runs out, the token is revoked, or no
        leader is reached for COMMAND_PATIENCE_S. Errors: OSError.
        """
        with self._lock:
            if self._is_closed:
                raise ConnectionError(_CLOSED)
            opening = asyncio.run_coroutine_threadsafe(self._open(host, for_values, timeout_s), self._loop)
        try:
            return opening.result()
        except CancelledError:
            raise ConnectionError(_CLOSED) from None
        except TimeoutError:
            raise TimeoutError(f"host {host} was not reached through the leader within {timeout_s:g} s") from None

    def close(self) -> None:
        """Ends all connections, at the hosts too, and then the thread."""
        with self._lock:
            if not self._is_closed:
                self._loop.call_soon_threadsafe(self._closing.set)
            self._is_closed = True
        if self._thread is not None:
            self._thread.join()
        self._loop.close()

    def _run(self) -> None:
        with self._runner:
            self._runner.run(self._serve())

    async def _serve(self) -> None:
        """Waits for `close`. Unlike the runner, it then spares the tasks that tell the hosts of the end."""
        await self._closing.wait()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def _open(self, host: str, for_values: bool, timeout_s: float) -> socket.socket:
        """Opens a channel to the host, in a new stream if need be, and returns a socket that is joined to it."""
        channels = self._tunnels.get((host, for_values))
        if channels is None or channels.retired.is_set():
            stream = Stream()
            channels = self._tunnels[host, for_values] = Channels(stream)
            self._spawn(self._hold(host, for_values, stream, channels))
        async with asyncio.timeout(timeout_s):
            channel = await channels.open("")
        try:
            near, far = socket.socketpair()
        except OSError:
            channel.close()
            raise
        far.setblocking(False)
        # A task that is cancelled before its start runs no `finally`.
        self._spawn(tcp.join(far, channel)).add_done_callback(lambda _: far.close())
        return near

    async def _hold(self, host: str, for_values: bool, stream: Stream, channels: Channels) -> None:
        """Keeps a stream connected to whichever master leads, and breaks its channels when it is over."""
        key = secrets.token_hex(16)
        path = f"/v1/pilots/{quote(self._program, safe='')}/streams/{key}?host={quote(host)}&values={for_values:d}"
        granted = ExecGranted(key, "", 0, host, path)
        try:
            with contextlib.suppress(ExecNotStarted):  # The channels get the reason.
                async with connected(self._connections, granted, stream, COMMAND_PATIENCE_S):
                    await stream.over.wait()
                    channels.ended()
        finally:
            channels.ended()
