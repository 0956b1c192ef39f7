"""HTTP for threads: keep-alive connections, and the loop that drives an `Exchange`."""

from __future__ import annotations

import codecs
import os
import re
import socket
import threading
import time
from contextlib import closing
from functools import partial
from io import BufferedReader
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from depalma.client.http import sockets
from depalma.client.http.late_response import inner_response
from depalma.client.http.response import HttpResponse
from depalma.client.http.transport import Endpoints, Exchange, Request, Response, SendTo, Wait
from depalma.common.security.pinned import context_trusting
from depalma.errors import ConfigError, DepalmaError, NoLeader
from depalma.model.protocols.http_headers import LATE_TYPE

if TYPE_CHECKING:
    from depalma.common.security.trust import Trust

NEEDS_CA = (
    "https needs the certificate of the cluster's CA: give ca=… or --ca, or set DEPALMA_CA (behind a proxy that ends "
    "TLS: the proxy's CA, or a bundle such as /etc/ssl/certs/ca-certificates.crt)"
)
#: Idle connections kept per master.
IDLE_PER_MASTER = 8
#: Bodies up to this size are sent with their headers (one packet, one wake-up of the master).
_JOIN_BYTES = 256 * 1024
#: The errors on a kept-alive connection that the server has closed. Most likely the request was not processed.
_STALE = (ConnectionResetError, BrokenPipeError)
FAILURES = (OSError,)
_REQUEST_LINE = re.compile(r"[!-~]+ [!-~]+")


class HttpConnection:
    """One connection, opened by its first request. Errors of all methods: FAILURES."""

    def __init__(self, host: str, port: int, trust: Trust | None, timeout_s: float, prefix: str = "") -> None:
        self._prefix = prefix  #: the path below which a reverse proxy serves the API
        self.sock: socket.socket | None = None
        self.address = host, port
        self._trust = trust
        self._pinned = ""  #: the only certificate that the other side may have (PEM), in place of `trust`
        self._timeout_s = timeout_s
        self._reader: BufferedReader | None = None
        self._method = ""
        name = host if host.isascii() else host.encode("idna").decode()
        self._host = f"[{name.partition('%')[0]}]" if ":" in name else name
        if port != (443 if trust else 80):
            self._host += f":{port}"

    @classmethod
    def to(cls, url: str, trust: Trust | None, *, timeout_s: float) -> HttpConnection:
        """Returns a connection to a base URL, not yet opened. Errors: ConfigError, if it could not be verified."""
        parts = urlsplit(url)
        prefix = parts.path.rstrip("/")
        if parts.scheme != "https":
            return cls(parts.hostname or "", parts.port or 80, None, timeout_s, prefix)
        if trust is None:
            raise ConfigError(f"{url}: {NEEDS_CA}")
        return cls(parts.hostname or "", parts.port or 443, trust, timeout_s, prefix)

    @classmethod
    def to_host(cls, url: str, certificate: str, *, timeout_s: float) -> HttpConnection:
        """Returns a connection, not yet opened, to an agent whose certificate the leader has named."""
        parts = urlsplit(url)
        connection = cls(parts.hostname or "", parts.port or 443, None, timeout_s)
        connection._pinned = certificate
        return connection

    def connect(self) -> socket.socket:
        """Opens the connection, and with https verifies the server.

        If verification fails because the cluster's CA was renewed, it follows the renewal and tries once more.
        """
        if self._trust is None:
            return self._connect()
        import ssl  # not for plain http; a Trust has imported it

        trusted = self._trust.pem
        try:
            return self._connect()
        except ssl.SSLCertVerificationError:
            self._trust.follow(f"https://{self._host}")
            if self._trust.pem == trusted:
                raise
        return self._connect()

    def _connect(self) -> socket.socket:
        """Opens the socket, with TLS if the connection has a CA or a pinned certificate to verify the server by."""
        return self.connect_over(sockets.connect(*self.address, self._timeout_s), self._timeout_s)

    def connect_over(self, sock: socket.socket, timeout_s: float) -> socket.socket:
        """Takes a connected socket over, and verifies the other side. It is closed if that fails."""
        try:
            sock.settimeout(timeout_s)
            if self._trust is not None:
                self._trust.refresh()
                context = self._trust.context
                sock = context.wrap_socket(sock, server_hostname=self.address[0] if context.check_hostname else None)
            elif self._pinned:
                sock = context_trusting(self._pinned).wrap_socket(sock)
        except BaseException:
            sock.close()
            raise
        self.sock, self._reader = sock, sock.makefile("rb")
        return sock

    def request(self, method: str, path: str, body: bytes = b"", headers: dict[str, str] | None = None) -> None:
        """Sends a request. Errors also: ValueError for a path or a header that would be read as something else."""
        path = self._prefix + path
        if not _REQUEST_LINE.fullmatch(f"{method} {path}"):
            raise ValueError(f"{method} {path!r}: a path must be ASCII without spaces; percent-encode the rest")
        fields = {"Host": self._host, "Accept-Encoding": "identity", **(headers or {})}
        if body or method in ("POST", "PUT", "PATCH"):
            fields["Content-Length"] = str(len(body))
        head = "\r\n".join([f"{method} {path} HTTP/1.1", *map(": ".join, fields.items()), "", ""]).encode("latin-1")
        if not head.count(b"\n") == head.count(b"\r") == len(fields) + 2:
            raise ValueError("a header of the request, or the token, contains a line break")
        sock, self._method = self.sock or self.connect(), method
        for data in (head + body,) if len(body) <= _JOIN_BYTES else (head, body):
            if len(data) > sockets.LITTLE_BYTES:
                sockets.send_large(sock, data)
            else:
                sock.sendall(data)

    def getresponse(self) -> HttpResponse:
        """Returns the response to the last request, its body unread."""
        assert self._reader is not None
        return HttpResponse(self._reader, self._method)

    def exchange(self, request: Request, headers: dict[str, str]) -> HttpResponse:
        """Sends the request and returns the response, its body unread."""
        self.request(request.method, request.path, request.body, headers)
        return self.getresponse()

    def close(self) -> None:
        for part in (self._reader, self.sock):
            if part is not None:
                part.close()
        self._reader = self.sock = None


class HttpStream:
    """An endless response: `read` it until it ends; `stop` from any thread ends it."""

    def __init__(self, url: str, answer: Response, connection: HttpConnection, response: HttpResponse) -> None:
        self.url = url  #: of the master that serves it
        self.answer = answer
        self._connection = connection
        self._response = response
        self._socket = connection.sock

    def read(self) -> bytes:
        """Returns the next bytes of the response; empty at its end. Errors: TimeoutError and other FAILURES."""
        return self._response.read_piece()

    def read_timeout(self, seconds: float) -> None:
        """Sets how long a read may wait."""
        if self._socket is not None:
            self._socket.settimeout(seconds)

    def stop(self) -> None:
        """Shuts the socket down, so that a `read` that blocks in another thread returns."""
        try:
            if self._socket is not None:
                # The socket below TLS: the reading thread sees the end of the stream, not a broken TLS object.
                socket.socket.shutdown(self._socket, socket.SHUT_RDWR)
        except OSError:  # it was closed in the same moment
            return

    def close(self) -> None:
        """Closes the connection. Only the reading thread may call this; other threads use `stop`."""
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
        self.is_closed = False
        self.holders_hidden_until_s = 0.0  #: until then, blobs go through the masters (pipeline.py)
        self._stale: tuple[type[OSError], ...] = _STALE
        if trust is not None:
            import ssl

            self._stale += ssl.SSLEOFError, ssl.SSLZeroReturnError
        if not "".join(endpoints.urls).isascii():
            codecs.lookup("idna")  # or a thread imports it when it connects, and a fork meanwhile inherits the lock

    def temporary(self, deadline_s: float | None = None) -> closing[ConnectionPool]:
        """Returns other connections to the same cluster, for requests that must work after these were closed."""
        deadline_s = self.deadline_s if deadline_s is None else deadline_s
        return closing(ConnectionPool(self.endpoints, self.token, deadline_s=deadline_s, trust=self.trust))

    def call(self, request: Request, *, deadline_s: float | None = None) -> Response:
        """Returns the cluster's response. Errors: NoLeader after the deadline, Rejected."""
        return self.carry(self.exchange(request, deadline_s=self.deadline_s if deadline_s is None else deadline_s))

    def call_once(self, request: Request, *, deadline_s: float) -> Response:
        """Returns the cluster's response as `call` does, but raises NoLeader after one round over the masters instead
        of backing off.
        """
        answer = self._drive(self.exchange(request, deadline_s=deadline_s), again=False)
        assert isinstance(answer, Response)
        return answer

    def exchange(self, request: Request, *, deadline_s: float) -> Exchange:
        """Returns the state machine that plans the retries of one request. Its deadline runs from now."""
        return Exchange(self.endpoints, request, now=time.monotonic(), deadline_s=deadline_s)

    def carry(self, exchange: Exchange) -> Response:
        """Sends the request of an `Exchange`, with the retries that this plans, and returns the response.

        Errors: NoLeader after the deadline, Rejected.
        """
        answer = self._drive(exchange)
        assert isinstance(answer, Response)
        return answer

    def open_stream(self, request: Request, *, deadline_s: float) -> HttpStream:
        """Returns the endless response of the leader. Errors: NoLeader, Rejected."""
        stream = self._drive(self.exchange(request, deadline_s=deadline_s))
        assert isinstance(stream, HttpStream)
        return stream

    def _drive(self, exchange: Exchange, *, again: bool = True) -> Response | HttpStream:
        """Performs the steps of an `Exchange` with blocking I/O until it has its final response.

        Without `again`, it raises NoLeader after one round over the masters instead of backing off. A request with a
        `carry` function does its own I/O, and gets an empty response.
        """
        while True:
            if self.is_closed:
                raise DepalmaError("the client is closed")
            if exchange.request.carry is not None:
                exchange.request.carry(self)
                return Response(200, {})
            step = exchange.next(time.monotonic())
            if isinstance(step, Wait):
                if not again:
                    raise NoLeader
                time.sleep(step.seconds)
                continue
            try:
                headers = {**dict(exchange.headers), "Authorization": f"Bearer {self.token}"}
                result = self._send(step, exchange, headers)
            except FAILURES as error:
                exchange.failed(step, error, time.monotonic())
                continue
            answer = result.answer if isinstance(result, HttpStream) else result
            if exchange.answered(step, answer, time.monotonic()):
                return result

    def _send(self, attempt: SendTo, exchange: Exchange, headers: dict[str, str]) -> Response | HttpStream:
        """Makes one attempt at one master.

        If a kept-alive connection turns out to be closed, the request is sent again on a new one.
        """
        connection = self.take(attempt.url)
        reused = connection is not None
        while True:
            if connection is None:
                connection = HttpConnection.to(attempt.url, self.trust, timeout_s=attempt.timeout_s)
            elif connection.sock is not None and connection.sock.gettimeout() != attempt.timeout_s:
                connection.sock.settimeout(attempt.timeout_s)
            try:
                return self._converse(connection, attempt, exchange, headers)
            except self._stale:
                connection.close()
                if not reused:
                    raise
                exchange.unanswered()  # The master may also have done the request, and died before it answered.
                connection, reused = None, False
            except BaseException:
                connection.close()
                raise

    def _converse(
        self, connection: HttpConnection, attempt: SendTo, exchange: Exchange, headers: dict[str, str]
    ) -> Response | HttpStream:
        """Sends a request and reads the response.

        The connection then returns to the pool, unless it is closing or carries a stream.
        """
        request = exchange.request
        response = connection.exchange(request, headers)
        if response.status == 202 and response.getheader("content-type") == LATE_TYPE:
            wait_on = partial(self._wait_on, connection, attempt, exchange)
            response = inner_response(response.headers, response.read_piece, wait_on)
        is_web_page = response.getheader("content-type").startswith("text/html")  # such as the login of a proxy
        if request.stream and response.status < 300 and not is_web_page:
            return HttpStream(attempt.url, Response(response.status, response.headers), connection, response)
        answer = Response(response.status, response.headers, response.read())
        if response.will_close:
            connection.close()
        else:
            self.put(attempt.url, connection)
        return answer

    def _wait_on(self, connection: HttpConnection, attempt: SendTo, exchange: Exchange) -> None:
        """Takes a heartbeat. Errors: DepalmaError, if the client was closed meanwhile."""
        if self.is_closed:
            raise DepalmaError("the client is closed")
        assert connection.sock is not None
        connection.sock.settimeout(exchange.heartbeat(attempt, time.monotonic()))

    def take(self, url: str) -> HttpConnection | None:
        """Removes and returns an idle connection to a base URL, if there is one.

        Those inherited through a fork are dropped.
        """
        with self._lock:
            if self._process != os.getpid():
                self._idle.clear()
                self._process = os.getpid()
            idle = self._idle.get(url)
            return idle.pop() if idle else None

    def put(self, url: str, connection: HttpConnection) -> None:
        """Keeps an idle connection for reuse, or closes it if the pool is full or closed."""
        with self._lock:
            idle = self._idle.setdefault(url, [])
            if not self.is_closed and len(idle) < IDLE_PER_MASTER:
                idle.append(connection)
                return
        connection.close()

    def refuse(self) -> None:
        """Ends calls in progress at their next step, and refuses new ones."""
        self.is_closed = True

    def close(self) -> None:
        """Refuses calls and closes the idle connections."""
        self.refuse()
        with self._lock:
            idle, self._idle = self._idle, {}
        for connections in idle.values():
            for connection in connections:
                connection.close()

    def after_fork(self) -> None:
        """Resets the pool in a forked child.

        The sockets belong to the parent, and a thread that no longer exists may hold the lock.
        """
        self._lock = threading.RLock()
        self._idle = {}
        self._process = os.getpid()
