"""The connection between an srun and one node of its step, or between two step daemons."""

from __future__ import annotations

import asyncio
import json
import socket
import ssl
import struct
from enum import IntEnum
from typing import Any, NamedTuple

_HEADER = struct.Struct("!BII")  # kind, rank, length
_CONNECT_S = 60.0
#: Probes find a peer that has gone without a word. A connection outlasts a quarter of an hour without an answer.
_KEEPALIVE = {socket.TCP_KEEPIDLE: 10, socket.TCP_KEEPINTVL: 10, socket.TCP_KEEPCNT: 90}


class Kind(IntEnum):
    """What a frame carries. The first three are numbered like the descriptors."""

    STDIN = 0  #: to a node: input, or nothing at its end; back: the task has taken it
    STDOUT = 1
    STDERR = 2
    PMI = 3  #: one line, in either direction
    SIGNAL = 4  #: one byte: a signal for all tasks
    EXIT = 5  #: a task's exit code in digits, negative for a signal
    VALUE = 6  #: JSON


class Frame(NamedTuple):
    kind: Kind
    rank: int
    data: bytes


class Channel:
    """Frames in both directions."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer
        connection = writer.get_extra_info("socket")
        if connection is not None and connection.family != socket.AF_UNIX:
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            for option, value in _KEEPALIVE.items():
                connection.setsockopt(socket.IPPROTO_TCP, option, value)

    def send(self, kind: Kind, rank: int, data: bytes = b"") -> None:
        """Queues a frame. A lost connection raises nothing here, but makes `receive` return None."""
        if not self._writer.is_closing():
            self._writer.write(_HEADER.pack(kind, rank, len(data)) + data)

    def send_value(self, value: object) -> None:
        self.send(Kind.VALUE, 0, json.dumps(value).encode())

    async def drain(self) -> None:
        """Waits while the other end does not keep up. Errors: OSError."""
        await self._writer.drain()

    async def receive(self) -> Frame | None:
        """Returns the next frame; None if the connection has ended."""
        try:
            kind, rank, length = _HEADER.unpack(await self._reader.readexactly(_HEADER.size))
            return Frame(Kind(kind), rank, await self._reader.readexactly(length))
        except asyncio.IncompleteReadError, OSError:
            return None

    async def receive_value(self) -> Any:
        """Returns the JSON value in the next frame. Errors: ConnectionError."""
        frame = await self.receive()
        if frame is None:
            raise ConnectionError("another node of the job has closed its connection")
        return json.loads(frame.data)

    def close(self) -> None:
        """Closes the connection at once, and drops frames that are not sent yet."""
        self._writer.transport.abort()


async def connect(address: str, port: int, identity: str) -> Channel:
    """Connects to a step daemon. Errors: OSError."""
    async with asyncio.timeout(_CONNECT_S):
        return Channel(*await asyncio.open_connection(address, port, ssl=tls_context(identity, is_server=False)))


def unreachable(host: str, address: str, port: int, error: OSError) -> OSError:
    """Returns an error of `connect` in words for the user."""
    return OSError(f"cannot reach {host} at {address}, port {port}: {str(error) or 'no answer'}")


def tls_context(identity: str, *, is_server: bool) -> ssl.SSLContext:
    """Returns a context that accepts only peers with the same key. `identity` is a file with key and certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if is_server else ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_cert_chain(identity)
    context.load_verify_locations(identity)
    return context
