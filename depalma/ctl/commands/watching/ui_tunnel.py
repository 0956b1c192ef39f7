"""Forwards a browser's connections from a port of 127.0.0.1 to the masters. It adds TLS, but no token."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from urllib.parse import urlsplit

from depalma.common.security.trust import Trust, verifying
from depalma.ctl.failures import Failure

_CONNECT_S = 1.0
Stream = tuple[asyncio.StreamReader, asyncio.StreamWriter]


def serve(masters: list[str], trust: Trust | None, port: int, on_ready: Callable[[str], None]) -> None:
    """Forwards each connection to a local port to a master, until interrupted.

    `on_ready` gets the local base URL. Errors: Failure.
    """

    browsers: dict[asyncio.StreamWriter, str] = {}  #: the open connections, each with the URL of its master

    async def pass_on(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer):
            if (found := await _connect(masters, trust)) is None:
                return
            url, master = found
            # A machine that loses power closes nothing, and the browser would go on sending requests to it.
            for other, its_url in browsers.items():
                if its_url != url:
                    other.transport.abort()
            browsers[writer] = url
            try:
                await asyncio.gather(_copy(reader, master[1]), _copy(master[0], writer))
            finally:
                del browsers[writer]

    async def run() -> None:
        try:
            server = await asyncio.start_server(pass_on, "127.0.0.1", port)
        except OSError as error:
            raise Failure(f"port {port} cannot be used ({error.strerror}); choose another with --port") from error
        with contextlib.closing(server):
            await asyncio.to_thread(on_ready, f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}")
            await asyncio.Event().wait()

    asyncio.run(run())


async def _connect(masters: list[str], trust: Trust | None) -> tuple[str, Stream] | None:
    """Returns the first master that accepts a connection, with that connection, or None.

    A master that does not is moved to the end of `masters`, so that later connections do not wait for it.
    """
    for url in list(masters):
        parts = urlsplit(url)
        tls = verifying(trust) if parts.scheme == "https" else None
        try:
            async with asyncio.timeout(_CONNECT_S):
                return url, await asyncio.open_connection(parts.hostname, parts.port or (443 if tls else 80), ssl=tls)
        except OSError:
            masters.sort(key=url.__eq__)
    return None


async def _copy(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
    """Copies one direction of a connection until it ends or breaks, and then closes the target."""
    with contextlib.closing(target), contextlib.suppress(OSError):
        while data := await source.read(256 * 1024):
            target.write(data)
            await target.drain()
