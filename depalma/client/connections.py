"""HTTP for threads: keep-alive connections on stdlib `http.client`, and the loop that drives an `Exchange`."""

from __future__ import annotations

import encodings.idna  # noqa: F401 - or a thread imports it when it connects, and a fork meanwhile inherits the lock
import http.client
import os
import socket
import ssl
import threading
import time
from urllib.parse import urlsplit

from depalma.client import sockets
from depalma.client.transport import Endpoints, Exchange, Request, Response, SendTo, Wait
from depalma.errors import ConfigError, DepalmaError, NoLeader
from depalma.security.trust import Trust

NEEDS_AUTHORITY = "https needs the certificate of the cluster's authority: give ca=… or --ca, or set DEPALMA_CA"
#: Idle connections kept per master.
KEPT_PER_MASTER = 8
#: Bodies up to this size are sent with their headers (one packet, one wake-up of the master).
_JOIN_BYTES = 256 * 1024
#: What a server that closed an idle connection looks like from here: most likely the request was not processed.
_STALE = (
    http.client.RemoteDisconnected,
    ConnectionResetError,
    BrokenPipeError,
    ssl.SSLEOFError,
    ssl.SSLZeroReturnError,
)
FAILURES = (OSError, http.client.HTTPException)


class HttpConnection(http.client.HTTPConnection):
    """`HTTPConnection` that sends headers and a small body together."""

    _held: list[bytes] | None = None
    trust: Trust | None = None

    @classmethod
    def to(cls, url: str, trust: Trust | None, *, timeout_s: float) -> HttpConnection:
        """Returns a connection to a base URL, not yet opened. Errors: ConfigError, if it could not be verified."""
        parts = urlsplit(url)
        self = cls(parts.hostname or "", parts.port or (443 if parts.scheme == "https" else 80), timeout=timeout_s)
        if parts.scheme == "https":
            if trust is None:
                raise ConfigError(f"{url}: {NEEDS_AUTHORITY}")
            self.trust = trust
        return self

    def send(self, data: object) -> None:
        """Sends data, or holds it back while headers and body are collected."""
        if self._held is not None and isinstance(data, bytes):
            self._held.append(data)
        elif isinstance(data, bytes | bytearray | memoryview) and len(data) > sockets.LITTLE_BYTES:
            if self.sock is None:
                self.connect()
            sockets.send_large(self.sock, data)
        else:
            super().send(data)  # type: ignore[arg-type]

    def connect(self) -> None:
        """Connects; with `trust`, returns after the other side has proved to be a master."""
        self.sock = sockets.connect(self.host, self.port, self.timeout)
        if self.trust is not None:
            self.trust.refresh()
            self.sock = self.trust.context.wrap_socket(self.sock)

    def exchange(self, request: Request, headers: dict[str, str]) -> http.client.HTTPResponse:
        """Sends the request and returns the response, its body unread."""
        if len(request.body) <= _JOIN_BYTES:
            self._held = []
            try:
                self.request(request.method, request.path, request.body or None, headers)
                data = b"".join(self._held)
            finally:
                self._held = None
            self.send(data)
        else:
            self.request(request.method, request.path, request.body, headers)
        return self.getresponse()


class HttpStream:
    """An endless response: `read` it until it ends; `stop` from any thread ends it."""

    def __init__(
        self, url: str, answer: Response, connection: HttpConnection, response: http.client.HTTPResponse
    ) -> None:
        self.url = url  #: of the master that serves it
        self.answer = answer
        self._connection = connection
        self._response = response
        self._socket = connection.sock

    def read(self) -> bytes:
        """Returns the next bytes, none at the end. Errors: TimeoutError and other FAILURES."""
        return self._response.read1(262_144)

    def read_timeout(self, seconds: float) -> None:
        """Sets how long a read may wait."""
        if self._socket is not None:
            self._socket.settimeout(seconds)

    def stop(self) -> None:
        """Makes a read in another thread return."""
        try:
            if self._socket is not None:
                # The socket below TLS: the reading thread sees the end of the stream, not a broken TLS object.
                socket.socket.shutdown(self._socket, socket.SHUT_RDWR)
        except OSError:  # it was closed in the same moment
            return

    def close(self) -> None:
        """Frees the connection; for the reading thread."""
        self._response.close()
        self._connection.close()


class ConnectionPool:
    """All connections of one client. Thread-safe; a forked child starts with none of its parent's."""

    def __init__(self, endpoints: Endpoints, token: str, *, deadline_s: float, trust: Trust | None = None) -> None:
        self.endpoints = endpoints
        self.trust = trust
        self.deadline_s = deadline_s
        self.token = token
        # Re-entrant: the garbage collector may close a client at any point of a thread.
        self._lock = threading.RLock()
        self._idle: dict[str, list[HttpConnection]] = {}
        self._process = os.getpid()
        self._closed = False

    def call(self, request: Request, *, deadline_s: float | None = None) -> Response:
        """Returns the cluster's response. Errors: NoLeader after the deadline, Rejected."""
        return self.carry(self.exchange(request, deadline_s=self.deadline_s if deadline_s is None else deadline_s))

    def call_once(self, request: Request, *, deadline_s: float) -> Response:
        """The same, but gives up when each master was asked."""
        answer = self._drive(self.exchange(request, deadline_s=deadline_s), again=False)
        assert isinstance(answer, Response)
        return answer

    def exchange(self, request: Request, *, deadline_s: float) -> Exchange:
        """Returns an exchange that starts now, for `carry`."""
        return Exchange(self.endpoints, request, now=time.monotonic(), deadline_s=deadline_s)

    def carry(self, exchange: Exchange) -> Response:
        """Runs an exchange and returns the response. Errors: NoLeader after the deadline, Rejected."""
        answer = self._drive(exchange)
        assert isinstance(answer, Response)
        return answer

    def open_stream(self, request: Request, *, deadline_s: float) -> HttpStream:
        """Returns the endless response of the leader. Errors: NoLeader, Rejected."""
        stream = self._drive(self.exchange(request, deadline_s=deadline_s))
        assert isinstance(stream, HttpStream)
        return stream

    def _drive(self, exchange: Exchange, *, again: bool = True) -> Response | HttpStream:
        while True:
            if self._closed:
                raise DepalmaError("the client is closed")
            step = exchange.next(time.monotonic())
            if isinstance(step, Wait):
                if not again:
                    raise NoLeader
                time.sleep(step.seconds)
                continue
            try:
                headers = {**dict(exchange.headers), "Authorization": f"Bearer {self.token}"}
                result = self._send(step, exchange.request, headers, exchange)
            except FAILURES as error:
                exchange.failed(step, error, time.monotonic())
                continue
            answer = result.answer if isinstance(result, HttpStream) else result
            if exchange.answered(step, answer, time.monotonic()):
                return result

    def _send(
        self, attempt: SendTo, request: Request, headers: dict[str, str], exchange: Exchange
    ) -> Response | HttpStream:
        connection = self._take(attempt.url)
        reused = connection is not None
        while True:
            if connection is None:
                connection = HttpConnection.to(attempt.url, self.trust, timeout_s=attempt.timeout_s)
            elif connection.sock is not None:
                connection.sock.settimeout(attempt.timeout_s)
            try:
                return self._converse(connection, attempt, request, headers)
            except _STALE:
                connection.close()
                if not reused:
                    raise
                exchange.unanswered()  # or the master did it, and died before it could answer
                connection, reused = None, False
            except BaseException:
                connection.close()
                raise

    def _converse(
        self, connection: HttpConnection, attempt: SendTo, request: Request, headers: dict[str, str]
    ) -> Response | HttpStream:
        response = connection.exchange(request, headers)
        lowered = {name.lower(): value for name, value in response.getheaders()}
        if request.stream and response.status < 300:
            return HttpStream(attempt.url, Response(response.status, lowered), connection, response)
        answer = Response(response.status, lowered, response.read())
        if response.will_close:
            connection.close()
        else:
            self._put(attempt.url, connection)
        return answer

    def _take(self, url: str) -> HttpConnection | None:
        with self._lock:
            if self._process != os.getpid():
                self._idle.clear()
                self._process = os.getpid()
            idle = self._idle.get(url)
            return idle.pop() if idle else None

    def _put(self, url: str, connection: HttpConnection) -> None:
        with self._lock:
            idle = self._idle.setdefault(url, [])
            if not self._closed and len(idle) < KEPT_PER_MASTER:
                idle.append(connection)
                return
        connection.close()

    def refuse(self) -> None:
        """Ends calls in progress at their next step, and refuses new ones."""
        self._closed = True

    def close(self) -> None:
        """Refuses calls and closes the idle connections."""
        self.refuse()
        with self._lock:
            idle, self._idle = self._idle, {}
        for connections in idle.values():
            for connection in connections:
                connection.close()

    def after_fork(self) -> None:
        """Makes the copy in a forked child usable: the lock may have been held by a thread that is not there."""
        self._lock = threading.RLock()
        self._idle = {}
        self._process = os.getpid()
