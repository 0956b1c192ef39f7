"""The client's end of a WebSocket (RFC 6455) for threads: short binary messages, each of which is answered by one.

aiohttp's needs an event loop, and a fifth of a second to import.
"""

from __future__ import annotations

import os
import socket
from binascii import b2a_base64
from io import BufferedIOBase

from depalma.client.http.response import BadResponse

_WHOLE_BINARY = 0x82
_MASKED = 0x80
_LONGER = 126  #: in the place of the length: it follows in two bytes


def upgrade_headers() -> dict[str, str]:
    """Returns the headers of a GET that asks for a WebSocket."""
    key = b2a_base64(os.urandom(16), newline=False).decode()
    return {"Connection": "Upgrade", "Upgrade": "websocket", "Sec-WebSocket-Version": "13", "Sec-WebSocket-Key": key}


def send(sock: socket.socket, message: bytes) -> None:
    """Sends a message of up to MAX_SUBMISSION_BYTES. Errors: OSError."""
    size, mask = len(message), os.urandom(4)
    length = bytes([_MASKED | size]) if size < _LONGER else bytes([_MASKED | _LONGER]) + size.to_bytes(2)
    masked = int.from_bytes(message) ^ int.from_bytes((mask * (size // 4 + 1))[:size])
    sock.sendall(b"%c%b%b%b" % (_WHOLE_BINARY, length, mask, masked.to_bytes(size)))


def receive(file: BufferedIOBase) -> bytes:
    """Returns the next message, which must be shorter than 126 bytes. Errors: OSError, also for the socket's end."""
    head = file.read(2)
    if len(head) == 2 and head[0] == _WHOLE_BINARY and head[1] < _LONGER:
        message = file.read(head[1])
        if len(message) == head[1]:
            return message
    raise BadResponse("the WebSocket has ended")
