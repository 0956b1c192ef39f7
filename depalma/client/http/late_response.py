"""Reads the response that a working master sends within an outer one, after heartbeats (`LATE_TYPE`)."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from io import BufferedReader, RawIOBase
from typing import TYPE_CHECKING

from depalma.client.http.response import PIECE_BYTES, BadResponse, HttpResponse

if TYPE_CHECKING:  # Clients in images and projects may run on Python 3.11, which lacks it.
    from collections.abc import Buffer


def inner_response(
    headers: Mapping[str, str], read_piece: Callable[[], bytes], on_heartbeat: Callable[[], None]
) -> HttpResponse:
    """Waits for the inner response, given the outer one's headers and body. Errors: those of `HttpResponse`."""
    while True:
        on_heartbeat()
        if not (piece := read_piece()):
            raise BadResponse("the connection ended while the master was working on the request")
        if beginning := piece.lstrip(b"\n"):
            break
    inner = HttpResponse(BufferedReader(_Body(beginning, read_piece), PIECE_BYTES), "GET")
    inner.headers |= {name: headers[name] for name in ("server", "via") if name in headers}  # They tell of a proxy.
    inner.will_close = True
    return inner


class _Body(RawIOBase):
    """The rest of the outer response's body, as a file."""

    def __init__(self, beginning: bytes, read_piece: Callable[[], bytes]) -> None:
        self._unread = memoryview(beginning)
        self._read_piece = read_piece

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Buffer, /) -> int:
        target, unread = memoryview(buffer), self._unread or memoryview(self._read_piece())
        size = min(len(target), len(unread))
        target[:size], self._unread = unread[:size], unread[size:]
        return size
