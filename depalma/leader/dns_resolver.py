"""Resolves host names in threads of their own, so that a name server that hangs delays only its own webhook, and not
the end of the process."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import threading
from typing import Any

from aiohttp.abc import AbstractResolver, ResolveResult

Found = list[tuple[Any, Any, int, str, Any]]


class DnsResolver(AbstractResolver):
    """Does one look-up at a time; a repeated question waits for the one in progress."""

    def __init__(self) -> None:
        self._asked: tuple[tuple[str, int, int], asyncio.Future[Found]] | None = None

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_INET
    ) -> list[ResolveResult]:
        """Returns the addresses. Errors: OSError."""
        question = (host, port, int(family))
        if self._asked is None or self._asked[0] != question or self._asked[1].done():
            self._asked = question, _ask(question)
        found = await asyncio.shield(self._asked[1])
        flags = socket.AI_NUMERICHOST | socket.AI_NUMERICSERV
        return [
            ResolveResult(hostname=host, host=address[0], port=address[1], family=kind, proto=proto, flags=flags)
            for kind, _, proto, _, address in found
        ]

    async def close(self) -> None:
        """Does nothing: a look-up that hangs is abandoned with its thread."""


def _ask(question: tuple[str, int, int]) -> asyncio.Future[Found]:
    """Starts `getaddrinfo` for (host, port, family) in a daemon thread, and returns a future of its result.

    The event loop's own thread pool is avoided, since a look-up that hangs there would delay the exit of the process.
    """
    loop = asyncio.get_running_loop()
    answer: asyncio.Future[Found] = loop.create_future()

    def tell(found: Found | None, error: OSError | None) -> None:
        """Completes the future on the event loop's thread."""
        if answer.cancelled():
            return
        if error is None:
            answer.set_result(found or [])
        else:
            answer.set_exception(error)
            answer.exception()  # marks it as retrieved: the caller may be gone

    def look_up() -> None:
        host, port, family = question
        found: Found | None = None
        problem: OSError | None = None
        try:
            found = socket.getaddrinfo(host, port, family=family, type=socket.SOCK_STREAM)
        except OSError as error:
            problem = error
        except UnicodeError as error:
            problem = OSError(f"{host!r} is no name of a host: {error}")
        with contextlib.suppress(RuntimeError):  # the event loop is closed
            loop.call_soon_threadsafe(tell, found, problem)

    threading.Thread(target=look_up, name="webhook name look-up", daemon=True).start()
    return answer
