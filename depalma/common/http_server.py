"""Connections of the HTTP servers of masters and agents. An error in aiohttp's parser ends only its connection."""

from __future__ import annotations

import asyncio
import logging
import re
import time
from typing import Any

from aiohttp import web

log = logging.getLogger(__name__)

#: Unreadable requests are logged at most this often: anybody can send them, and they must not fill the disk.
LOG_EVERY_S = 10.0
_QUOTED = re.compile(r"""\bb\\?['"].*""", re.DOTALL)


class _ThrottledLog:
    """Logs requests that could not be read, at most one each LOG_EVERY_S."""

    def __init__(self) -> None:
        self._count = 0
        self._next_s = float("-inf")

    def __call__(self, error: BaseException | None) -> None:
        """Counts an unreadable request, and logs it unless another one was logged within LOG_EVERY_S."""
        self._count += 1
        now_s = time.monotonic()
        if now_s >= self._next_s:
            self._next_s = now_s + LOG_EVERY_S
            # The parser quotes the line that it could not read, which may be that of a token or an environment.
            what = _QUOTED.sub("…", f"{type(error).__name__}: {error}"[:500])
            log.warning("a request could not be read (%d so far): %r", self._count, what)


_log_unreadable = _ThrottledLog()


class HttpServerConnection(web.RequestHandler):
    """aiohttp's connection, closed on any exception of its parser.

    Some request lines make the parser raise an IndexError or a UnicodeError. Uncaught, it would reach the exception
    handler of the event loop, which stops the daemon: anybody could do that.
    """

    __slots__ = ()

    def data_received(self, data: bytes) -> None:
        """Parses received bytes; closes the connection if that fails."""
        try:
            super().data_received(data)
        except Exception as error:
            self._end(error)

    async def start(self) -> None:
        """Serves requests until the connection ends."""
        try:
            await super().start()
        except Exception as error:
            self._end(error)

    def _end(self, error: Exception) -> None:
        """Logs an error of the parser, and closes the connection."""
        _log_unreadable(error)
        self.force_close()

    def log_exception(self, *args: Any, **kw: Any) -> None:
        """Logs requests that could not be read; handlers deal with their own errors."""
        _log_unreadable(kw.get("exc_info"))


class HttpServerConnections:
    """Creates the protocol of each connection to the server, and counts the open ones."""

    def __init__(self, server: web.Server) -> None:
        self._server = server

    def __call__(self) -> asyncio.BaseProtocol:
        """Returns aiohttp's protocol for a new connection, as an `HttpServerConnection`."""
        made = self._server()
        # aiohttp's server has no hook for another class; both have the same members.
        made.__class__ = HttpServerConnection
        return made

    def __len__(self) -> int:
        return len(self._server.connections)

    def transports(self) -> list[asyncio.Transport]:
        """Returns the open connections."""
        return [each.transport for each in self._server.connections if each.transport is not None]


def abort(transport: asyncio.Transport | None) -> None:
    """Ends a connection at once, unless it has ended."""
    if transport is not None:
        transport.abort()
