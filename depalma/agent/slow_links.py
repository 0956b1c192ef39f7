"""Tells a slow connection from a dead one, by what the kernel knows of it."""

from __future__ import annotations

import contextlib
import fcntl
import socket
import struct
import termios
from typing import Any, NamedTuple

import aiohttp
from aiohttp.connector import Connection

#: Without a limit the kernel sends for a quarter of an hour, also from an address that the machine has left.
_UNACKNOWLEDGED_MS = 20_000
#: Of `struct tcp_info`: the round trip in µs, bytes acknowledged, bytes received.
_TCP_INFO = struct.Struct("=68xI48xQQ")
#: Shorter round trips may be nothing but delayed acknowledgements.
_FAR_S = 0.1


class RoamingConnector(aiohttp.TCPConnector):
    """Its connections fail when nothing that they send arrives any more; slow ones do not."""

    async def connect(self, *arguments: Any, **options: Any) -> Connection:
        """Returns a connection that fails when sent data stays unacknowledged (TCP_USER_TIMEOUT)."""
        connection = await super().connect(*arguments, **options)
        if connection.transport is not None and (sock := connection.transport.get_extra_info("socket")) is not None:
            with contextlib.suppress(OSError):  # it is closed already, which the request finds out
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, _UNACKNOWLEDGED_MS)
        return connection


class _Counts(NamedTuple):
    round_trip_us: int
    acknowledged: int
    received: int
    queued: int


class LinkProgress:
    """Follows one connection while an answer is awaited."""

    def __init__(self, sock: socket.socket | None = None) -> None:
        self._sock = sock
        self._asked_s = self._due_s = 0.0
        self._before: _Counts | None = None

    def overdue_s(self, asked_s: float, now_s: float, grace_s: float) -> float:
        """Returns for how long the answer to a frame sent at `asked_s` is overdue, allowing for a slow link.

        A distant leader gets two round trips. Whenever a large frame is seen to move, it gets another `grace_s`.
        """
        before, now = self._before, self._count()
        self._before = now
        if asked_s != self._asked_s:
            round_trip_s = now.round_trip_us / 1e6 if now else 0.0
            self._asked_s = asked_s
            self._due_s = asked_s + (min(grace_s, 2 * round_trip_s) if round_trip_s > _FAR_S else 0.0)
        # Only partial progress counts, since the kernel of a frozen leader also acknowledges, but all at once.
        elif (
            before
            and now
            and (now.received > before.received or 0 < now.acknowledged - before.acknowledged < before.queued)
        ):
            self._due_s = now_s + grace_s
        return max(0.0, now_s - self._due_s)

    def _count(self) -> _Counts | None:
        """Returns the kernel's round-trip time and byte counters for the connection; None if they are unreadable."""
        if self._sock is None:
            return None
        try:
            info = _TCP_INFO.unpack(self._sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size))
            queued = struct.unpack("i", fcntl.ioctl(self._sock.fileno(), termios.TIOCOUTQ, bytes(4)))
        except (OSError, ValueError, struct.error):  # it is closed, or a sandbox tells less
            return None
        return _Counts(*info, *queued)
