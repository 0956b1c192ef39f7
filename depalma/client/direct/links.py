"""A program's connections to hosts: the one for messages, which never blocks, and those for large values."""

from __future__ import annotations

import socket
import ssl
import threading
import time
from contextlib import closing
from typing import TYPE_CHECKING, cast

from depalma.client.http import sockets
from depalma.client.http.connections import ConnectionPool, HttpConnection
from depalma.client.http.pipeline import HIDDEN_S
from depalma.client.http.transport import ATTEMPT_S
from depalma.common.files.buffers import new_buffer
from depalma.model.protocols import direct_calls as wire
from depalma.model.protocols.blobs import Introduction
from depalma.model.protocols.streams import COMMAND_PATIENCE_S
from depalma.shipping.results import Data

if TYPE_CHECKING:
    from depalma.client.direct.relay import Relay

#: A transfer that moves no byte for this long is given up.
_STANDSTILL_S = 20.0
_RECORD_BYTES = 16_384  # of TLS
_MESSAGES_IN_A_FRAME = 100


class MessageSocket:
    """The connection for messages to one host. Errors of all methods: OSError, BadFrame."""

    def __init__(self, connection: HttpConnection, ticket: str) -> None:
        assert isinstance(connection.sock, ssl.SSLSocket)
        self.sock = connection.sock
        self.unsent = bytearray()
        self.close = connection.close
        connection.request("GET", wire.CALLS_PATH, headers=_authorised(ticket))
        answer = b""
        while b"\r\n\r\n" not in answer:  # A buffered reader would swallow the first messages.
            answer += self._read()
        head, _, rest = answer.partition(b"\r\n\r\n")
        if not head.startswith(b"HTTP/1.1 101 "):
            raise ConnectionError("the host has refused the ticket")
        self._received = bytearray(rest)
        self.sock.setblocking(False)

    def _read(self) -> bytes:
        if data := self.sock.recv(_RECORD_BYTES):
            return data
        raise ConnectionError("the host has closed the connection")

    def receive(self) -> list[wire.FromHost]:
        """Returns the messages that have arrived whole."""
        try:
            while True:
                self._received += (data := self._read())
                if len(data) < _RECORD_BYTES:
                    break
        except (ssl.SSLWantReadError, ssl.SSLWantWriteError):
            pass
        return wire.take_messages(self._received, wire.from_host)

    def send(self, messages: list[wire.ToHost]) -> None:
        """Sends what the socket takes of these and earlier messages, and leaves the rest in `unsent`."""
        for first in range(0, len(messages), _MESSAGES_IN_A_FRAME):
            self.unsent += wire.frame(messages[first : first + _MESSAGES_IN_A_FRAME])
        try:
            while self.unsent:
                del self.unsent[: self.sock.send(self.unsent)]
        except (ssl.SSLWantReadError, ssl.SSLWantWriteError):
            pass


class Links:
    """Opens the connections of one program. Each method blocks, and may run in any thread. Errors: OSError."""

    def __init__(self, connections: ConnectionPool, program: str) -> None:
        self._connections = connections
        self._program = program
        self._lock = threading.Lock()
        self._is_closed = False
        self._relay: Relay | None = None
        self.relayed: set[str] = set()  #: the hosts that are reached through the leader, until `open` tries anew

    def _connect(self, host: Introduction, *, for_values: bool = True) -> HttpConnection:
        """Connects directly, or else through the leader. Behind a proxy or a firewall it does not try directly."""
        pool, is_silent = self._connections, False
        connection = HttpConnection.to_host(host.url, host.certificate, timeout_s=ATTEMPT_S)
        is_hidden = pool.endpoints.is_proxied or time.monotonic() < pool.holders_hidden_until_s
        if not (is_hidden or host.name in self.relayed):
            try:
                connection.connect_over(sockets.connect(*connection.address, ATTEMPT_S), _STANDSTILL_S)
            except OSError as error:  # also another machine's certificate, at the same private address
                is_silent = isinstance(error, TimeoutError)
            else:
                return connection
        # The bytes stand still while the leader changes. The relay ends the connection if the host is lost.
        connection.connect_over(self._through_leader(host.name, for_values), COMMAND_PATIENCE_S)
        if not for_values:
            self.relayed.add(host.name)
        if is_silent:  # Only now is it clear that the host has not just died.
            pool.holders_hidden_until_s = time.monotonic() + HIDDEN_S
        return connection

    def _through_leader(self, host: str, for_values: bool) -> socket.socket:
        from depalma.client.direct.relay import Relay  # Other programs do without asyncio and aiohttp.

        with self._lock:
            if self._is_closed:
                raise ConnectionError("the client is closed")
            relay = self._relay = self._relay or Relay(self._connections, self._program)
        return relay.connect(host, _STANDSTILL_S, for_values=for_values)

    def open(self, host: Introduction) -> MessageSocket:
        """Returns the connection for messages."""
        self.relayed.discard(host.name)
        connection = self._connect(host, for_values=False)
        try:
            return MessageSocket(connection, host.ticket)
        except BaseException:
            connection.close()
            raise

    def download(self, host: Introduction, secret: str) -> memoryview:
        """Returns a value in memory that may be written to, so that its arrays can keep it."""
        with closing(self._connect(host)) as connection:
            connection.request("GET", wire.VALUES_PATH + secret)
            response = connection.getresponse()
            if response.status != 200:
                raise ConnectionError(f"{host.name} answers HTTP {response.status}")
            size_bytes = int(response.headers["content-length"])
            try:
                data = new_buffer(size_bytes)
            except OSError as error:  # It must not be taken for the loss of the host.
                raise MemoryError(f"this program has no memory for a value of {size_bytes:,} bytes") from error
            response.read_into(data)
            return data

    def upload(self, host: Introduction, key: int, data: Data) -> None:
        """Sends a value to a host, which says by a message whether it has stored it."""
        with closing(self._connect(host)) as connection:
            connection.request("PUT", f"{wire.VALUES_PATH}{key}", cast(bytes, data), _authorised(host.ticket))
            if (status := connection.getresponse().status) != 200:
                raise ConnectionError(f"{host.name} answers HTTP {status}")

    def close(self) -> None:
        """Ends what the connections share."""
        with self._lock:
            self._is_closed = True
        if self._relay is not None:
            self._relay.close()


def _authorised(ticket: str) -> dict[str, str]:
    return {"Authorization": f"Bearer {ticket}"}
