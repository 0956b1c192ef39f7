"""Keeps the user's end of a resumable stream connected: to whichever master leads, and again after each
disconnection."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Callable

import aiohttp

from depalma.client.http.connections import ConnectionPool
from depalma.client.http.transport import Exchange, Request, Response, SendTo
from depalma.common.streams.stream import Stream, dial
from depalma.errors import DepalmaError, NoLeader
from depalma.model.api.views import ExecGranted
from depalma.model.protocols.http_headers import USER_AGENT

#: Attempts to begin a stream; one fails if its leader is deposed before it has begun.
TRIES = 3
PROXY_ADVICE = "a proxy must pass WebSockets on, and to the leader"
#: The leader answers when the agent has connected too. Waiting longer would delay the return after a cut.
_DIAL_S = 5.0
_FIRST_CONNECTION_S = 20.0
_PAUSE_S = 0.1
_GOODBYE_S = 2.0

#: A callback that gets False when the connection is lost, and True when it is back.
Watcher = Callable[[bool], None]


class ExecNotStarted(DepalmaError):
    """The host was not reached, and nothing was run."""


@contextlib.asynccontextmanager
async def connected(
    connections: ConnectionPool,
    granted: ExecGranted,
    stream: Stream,
    patience_s: int,
    watcher: Watcher | None = None,
    *,
    outlasts_resets: bool = False,
) -> AsyncIterator[None]:
    """Keeps a stream connected during the block, and ends it afterwards. A disconnection may last `patience_s`.

    Without `outlasts_resets`, the host assumes soon after a closed connection that the client was killed, and ends the
    session. Errors: ExecNotStarted.
    """
    headers = {"Authorization": f"Bearer {connections.token}", "User-Agent": USER_AGENT}
    async with aiohttp.ClientSession(headers=headers) as http:
        carrier = _Carrier(connections, http, granted, stream, patience_s, watcher, outlasts_resets)
        task = asyncio.create_task(carrier.run())
        try:
            await carrier.has_outcome.wait()
            if not stream.has_begun:
                raise ExecNotStarted(f"nothing was run: {stream.reason}")
            yield
        finally:
            stream.finish()
            try:
                await asyncio.wait([task], timeout=_GOODBYE_S)
            finally:
                task.cancel()
                await asyncio.wait([task])
            if not task.cancelled():
                task.result()


class _Carrier:
    """Connects one stream to the leader's relay again and again, until the stream is over."""

    def __init__(
        self,
        connections: ConnectionPool,
        http: aiohttp.ClientSession,
        granted: ExecGranted,
        stream: Stream,
        patience_s: int,
        watcher: Watcher | None,
        outlasts_resets: bool,
    ) -> None:
        self.has_outcome = asyncio.Event()  #: the stream has begun, or never will
        self._connections = connections
        self._http = http
        self._granted = granted
        self._stream = stream
        self._patience_s = patience_s
        self._outlasts_resets = outlasts_resets
        self._watcher = watcher or (lambda is_connected: None)
        self._give_up_s: float | None = time.monotonic() + _FIRST_CONNECTION_S  #: None while it is connected
        stream.on_connected = self._on_connected

    def _on_connected(self) -> None:
        """Stops the countdown to giving up when the stream connects, and tells the watcher if it is a reconnection."""
        self._give_up_s = None
        if self.has_outcome.is_set():
            self._watcher(True)
        self.has_outcome.set()

    async def run(self) -> None:
        """Reconnects until the stream is over, and abandons the stream if it stays disconnected for too long."""
        stream, problem = self._stream, "the host does not answer"
        try:
            while not stream.over.is_set():
                if self._give_up_s is None:
                    self._give_up_s = time.monotonic() + self._patience_s
                    self._watcher(False)
                if (left_s := self._give_up_s - time.monotonic()) <= 0:
                    stream.abandon(f"host {self._granted.host} cannot be reached: {problem}")
                    return
                try:
                    await self._connect(left_s)
                except DepalmaError as error:  # also from the sign-in page of a Wi-Fi, which will go away
                    problem = str(error)
                    if not stream.has_begun and not isinstance(error, NoLeader):
                        stream.abandon(f"{problem}; {PROXY_ADVICE}")
                if not stream.over.is_set():
                    await asyncio.sleep(_PAUSE_S)
        finally:
            stream.abandon("the connection is closed")
            self.has_outcome.set()

    async def _connect(self, within_s: float) -> None:
        """Finds the leader, and relays the stream over one WebSocket until that closes.

        A final refusal of the handshake abandons the stream. Errors: DepalmaError.
        """
        endpoints, trust = self._connections.endpoints, self._connections.trust
        path = f"{self._granted.stream}&patience_s={self._patience_s}"
        exchange = Exchange(endpoints, Request("GET", path, raw=True), now=time.monotonic(), deadline_s=within_s)
        while True:
            step = exchange.next(time.monotonic())
            if not isinstance(step, SendTo):
                await asyncio.sleep(step.seconds)
                continue
            if trust is not None:
                trust.refresh()
            url = f"{step.url}{path}&direct={endpoints.is_direct(step.url) and not self._outlasts_resets:d}"
            try:
                async with dial(self._http, url, trust, _DIAL_S) as websocket:
                    if not await self._stream.carry(websocket, speaks_first=False):
                        endpoints.unreachable(step.url, time.monotonic())
                    return
            except aiohttp.WSServerHandshakeError as error:
                answer = Response(error.status, {name.lower(): value for name, value in (error.headers or {}).items()})
                if exchange.answered(step, answer, time.monotonic()):
                    self._stream.abandon(self._refusal(step.url, answer.status))
                    return
            except (aiohttp.ClientError, OSError) as error:
                exchange.failed(step, error, time.monotonic())

    def _refusal(self, url: str, status: int) -> str:
        """Returns the message for a refused WebSocket upgrade.

        Only its status is known, because aiohttp drops the body.
        """
        task = self._granted.task
        meanings = {
            401: "the token is not valid any more",
            403: f"you may not enter task {task} any more" if task else "you may not run jobs any more",
            404: f"the connection to host {self._granted.host} is lost; what ran there is ended with it",
        }
        return meanings.get(status, f"{url} answered {status}: {PROXY_ADVICE}")
