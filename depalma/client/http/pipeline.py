"""Keeps several requests to one machine in flight, without threads.

Each request has a connection of its own, and the responses are read in the order of the requests. While the client
works on one batch of chunks, the other machine and the network work on the next ones.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections import deque
from collections.abc import Iterator

from depalma.client.http.connections import HttpConnection
from depalma.client.http.transport import ATTEMPT_S, Connections
from depalma.errors import DepalmaError
from depalma.model.data.digests import BadBlob
from depalma.model.protocols.blobs import POLL_S, Introduction
from depalma.model.protocols.http_headers import USER_AGENT

#: A machine that moves no byte for this long is given up.
_STANDSTILL_S = ATTEMPT_S + POLL_S
#: A firewall that hides one holder probably hides all. After a connection has timed out, none is tried for this long.
HIDDEN_S = 60.0


class PipelineBroken(DepalmaError):
    """The other machine cannot be reached, refuses a request, or has sent damaged bytes."""


class Pipeline:
    """The connections to a holder or, if the introduction names none, to the master that the client talks to.

    Nothing is retried here. The caller falls back on ordinary requests, which also report why a blob cannot be had.
    """

    def __init__(self, holder: Introduction) -> None:
        self._holder = holder
        self._waiting: deque[HttpConnection] = deque()  #: those with a request in flight, the oldest first
        self._idle: list[HttpConnection] = []
        self._in_step = threading.Lock()
        self._is_closed = False

    def __len__(self) -> int:
        """Returns how many requests are in flight."""
        return len(self._waiting)

    @contextlib.contextmanager
    def step(self) -> Iterator[None]:
        """Surrounds calls of `send` and `receive`, so that `close` cannot run in the middle of them.

        Errors: PipelineBroken for any failure of the transfer.
        """
        try:
            with self._in_step:
                yield
        except (OSError, BadBlob) as error:
            raise PipelineBroken(f"{self._holder.name or 'the master'}: {error}") from error
        finally:
            if self._is_closed:
                self.close()

    def send(self, pool: Connections, method: str, path: str, body: bytes = b"") -> None:
        """Sends a request, and does not wait for the response."""
        connection = self._idle.pop() if self._idle else self._connect(pool)
        self._waiting.append(connection)
        # A host must never see the user's token, since its owner could act as that user.
        secret = self._holder.ticket if self._holder.certificate else pool.token
        connection.request(method, path, body, {"Authorization": f"Bearer {secret}", "User-Agent": USER_AGENT})

    def receive(self, into: memoryview | None = None) -> None:
        """Waits for the success of the oldest request, whose body must fill `into` if that is given."""
        response = self._waiting[0].getresponse()
        if response.status != 200:
            raise ConnectionError(f"it answers HTTP {response.status}")
        if into is None:
            response.read()
        else:
            response.read_into(into)
        if response.will_close:
            self._waiting.popleft().close()
        else:
            self._idle.append(self._waiting.popleft())

    def close(self) -> None:
        """Closes the connections.

        If a cancelled coroutine has left a step running in a thread, that step closes them when it ends.
        """
        self._is_closed = True
        if self._in_step.acquire(blocking=False):
            try:
                for connection in (*self._waiting, *self._idle):
                    connection.close()
            finally:
                self._in_step.release()

    def _connect(self, pool: Connections) -> HttpConnection:
        """Opens a connection to the holder or master. After a holder has timed out, none is tried for `HIDDEN_S`."""
        holder, now_s = self._holder, time.monotonic()
        if holder.name and now_s < pool.holders_hidden_until_s:
            raise ConnectionError("holders could not be reached a moment ago")
        if holder.certificate:
            connection = HttpConnection.to_host(holder.url, holder.certificate, timeout_s=ATTEMPT_S)
        else:
            url = pool.endpoints.way_to(holder.url, now_s)
            connection = HttpConnection.to(url, pool.trust, timeout_s=ATTEMPT_S)
        try:
            connection.connect().settimeout(_STANDSTILL_S)
        except TimeoutError:
            if holder.name:
                pool.holders_hidden_until_s = now_s + HIDDEN_S
            raise
        return connection
