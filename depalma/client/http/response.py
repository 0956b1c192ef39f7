"""Reads an HTTP/1.1 response from a buffered file.

`http.client` parses headers as a mail message, which took half of the client's time for a call, and 10 ms to import.
"""

from __future__ import annotations

import re
from io import BufferedIOBase, BytesIO

MAX_LINE_BYTES = 65_536
MAX_HEADERS = 100
#: A body is read in pieces of this size at most, so that a wrong length reserves no memory.
PIECE_BYTES = 262_144
#: But one up to this size, such as a batch of chunks, is read at once, which saves a copy.
_AT_ONCE_BYTES = 4 * 1024 * 1024
_STATUS_LINE = re.compile(rb"HTTP/1\.(\d) +([1-9]\d\d)\s")
_CHUNK_SIZE = re.compile(rb"([0-9a-fA-F]{1,15})[ \t]*[;\r\n]")
_EMPTY_LINES = (b"\r\n", b"\n")


class BadResponse(OSError):
    """What came is no HTTP, or ends too early."""


def _incomplete() -> BadResponse:
    return BadResponse("the connection ended in the middle of the response (IncompleteRead)")


class HttpResponse:
    """Status and headers (names in lower case) are read at once, the body on demand.

    Errors of all methods: BadResponse, those of the file, and ConnectionResetError if nothing came at all.
    """

    def __init__(self, file: BufferedIOBase, method: str) -> None:
        self._file = file
        self.status = 100
        while self.status < 200:
            line = file.readline(MAX_LINE_BYTES)
            if not line:
                raise ConnectionResetError("the connection was closed without a response")
            if (found := _STATUS_LINE.match(line)) is None:
                raise BadResponse(f"it does not speak HTTP, but begins with {line[:40]!r}")
            self.status, self.headers, is_old = int(found[2]), self._headers(), found[1] == b"0"
        connection = self.headers.get("connection", "").lower()
        #: the connection cannot take another request
        self.will_close = "keep-alive" not in connection if is_old else "close" in connection
        self._more_chunks = self._in_chunk = False
        self._left: int | None = 0  #: bytes of the body or of the chunk; None: until the connection ends
        if method == "HEAD" or self.status in (204, 304):
            return
        if self.headers.get("transfer-encoding", "").lower() == "chunked":
            self._more_chunks = True
        elif (length := self.headers.get("content-length")) is None:
            self._left, self.will_close = None, True
        elif length.isdecimal() and len(length) < 19:
            self._left = int(length)
        else:
            raise BadResponse(f"its Content-Length is no number: {length[:40]!r}")

    def getheader(self, name: str, default: str = "") -> str:
        return self.headers.get(name.lower(), default)

    def read(self) -> bytes:
        """Returns the rest of the body."""
        if self._left and self._left <= _AT_ONCE_BYTES and not self._more_chunks:
            whole = self._file.read(self._left)
            self._left -= len(whole)
            if self._left:
                raise _incomplete()
            return whole
        body = BytesIO()  # joining pieces would need the memory twice
        while piece := self.read_piece():
            body.write(piece)
        return body.getvalue()

    def read_into(self, target: memoryview) -> None:
        """Reads the body directly into `target`, whose length it must match exactly."""
        if self._left == len(target) and not self._more_chunks:
            if self._file.readinto(target) != len(target):
                raise _incomplete()
            self._left = 0
            return
        while piece := self.read_piece():  # A proxy may have dropped the Content-Length.
            if len(piece) > len(target):
                raise BadResponse("the response is longer than what was asked for")
            target[: len(piece)] = piece
            target = target[len(piece) :]
        if target:
            raise _incomplete()

    def read_piece(self) -> bytes:
        """Returns the next bytes of the body as soon as there are any; none at its end."""
        if self._left is None:
            return self._file.read1(PIECE_BYTES)
        if not self._left and self._more_chunks:
            self._left = self._next_chunk()
        if not self._left:
            return b""
        piece = self._file.read1(min(self._left, PIECE_BYTES))
        if not piece:
            raise _incomplete()
        self._left -= len(piece)
        return piece

    def _next_chunk(self) -> int:
        """Reads the header of the next chunk of a chunked body, and returns the chunk's size; 0 at the end of the
        body."""
        if self._in_chunk and self._line() not in _EMPTY_LINES:
            raise BadResponse("a chunk of the response is longer than it says")
        line = self._line()
        if (found := _CHUNK_SIZE.match(line)) is None:
            raise BadResponse(f"the size of a chunk is no number: {line[:40]!r}")
        size = int(found[1], 16)
        self._more_chunks = self._in_chunk = size > 0
        if not size:
            self._headers()  # the trailer
        return size

    def _headers(self) -> dict[str, str]:
        """Reads header lines up to the empty line, and returns them by their names in lower case."""
        headers: dict[str, str] = {}
        name = ""
        for _count in range(MAX_HEADERS + 1):
            line = self._line()
            if line in _EMPTY_LINES:
                return headers
            text = line.decode("latin-1")
            if name and text[0] in " \t":  # a folded line
                value = headers[name] + " " + text.lstrip(" \t")
            else:
                name, _, value = text.partition(":")
                name = name.lower()
            headers[name] = value.strip(" \t\r\n")
        raise BadResponse(f"the response has more than {MAX_HEADERS} headers")

    def _line(self) -> bytes:
        line = self._file.readline(MAX_LINE_BYTES)
        if line[-1:] == b"\n":
            return line
        if len(line) < MAX_LINE_BYTES:
            raise _incomplete()
        raise BadResponse(f"a line of the response has more than {MAX_LINE_BYTES} bytes")
