"""TLS inside the messages of another connection: for joining a cluster whose API is plain HTTP."""

from __future__ import annotations

import ssl
from collections.abc import Awaitable, Callable
from typing import TypeVar

T = TypeVar("T")

MESSAGE_BYTES = 256 * 1024
_LENGTH_BYTES = 4


class TunnelFailed(Exception):
    """The other side sent something invalid, closed the connection, or refused our certificate."""


class TlsTunnel:
    """One end of the tunnel, over the functions `send` and `receive`. Errors of all methods: TunnelFailed."""

    def __init__(
        self,
        context: ssl.SSLContext,
        send: Callable[[bytes], Awaitable[None]],
        receive: Callable[[], Awaitable[bytes]],
        *,
        server_side: bool = False,
    ) -> None:
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=server_side)
        self._send = send
        self._receive = receive

    async def handshake(self) -> object:
        """Performs the TLS handshake, and returns the other side's certificate, which the context has verified."""
        await self._step(self._tls.do_handshake)
        return self._tls.getpeercert()

    async def write(self, data: bytes) -> None:
        """Sends one message, prefixed with its length."""
        await self._step(lambda: self._tls.write(len(data).to_bytes(_LENGTH_BYTES, "big") + data))

    async def read(self) -> bytes:
        """Returns the next message, after checking its length prefix against the limit."""
        size = int.from_bytes(await self._exactly(_LENGTH_BYTES), "big")
        if size > MESSAGE_BYTES:
            raise TunnelFailed(f"a message of {size} bytes; allowed: {MESSAGE_BYTES}")
        return await self._exactly(size)

    async def _exactly(self, size: int) -> bytes:
        """Reads exactly `size` decrypted bytes."""
        data = b""
        while len(data) < size:
            missing = size - len(data)
            part = await self._step(lambda missing=missing: self._tls.read(missing))  # type: ignore[misc]
            if not part:
                raise TunnelFailed("the other side has closed the tunnel")
            data += part
        return data

    async def _step(self, operation: Callable[[], T]) -> T:
        """Runs a TLS operation, exchanging messages until it is complete."""
        while True:
            try:
                value = operation()
            except ssl.SSLWantReadError:
                await self._flush()
                data = await self._receive()
                if not data:
                    raise TunnelFailed("the other side has closed the connection") from None
                self._incoming.write(data)
            except ssl.SSLError as error:
                await self._flush()  # the alert, which tells the other side why
                raise TunnelFailed(getattr(error, "verify_message", "") or error.reason or str(error)) from error
            else:
                await self._flush()
                return value

    async def _flush(self) -> None:
        """Sends the encrypted bytes that TLS has produced over the outer connection."""
        if data := self._outgoing.read():
            await self._send(data)
