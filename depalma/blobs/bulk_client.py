"""The requests of a master that carry blobs to and from other masters. They run on the bulk loop."""

from __future__ import annotations

import ssl
from collections.abc import Awaitable, Callable, Mapping
from typing import NamedTuple, TypeVar

import aiohttp

from depalma.blobs.bulk_loop import BulkLoop
from depalma.blobs.pulling import HttpBlobs
from depalma.model.manifests import Bytes, Manifest

T = TypeVar("T")


class BulkClient:
    """An HTTP session on the bulk loop. `headers` is read anew for each request, as the token may be replaced."""

    def __init__(self, bulk: BulkLoop, headers: Mapping[str, str]) -> None:
        self._bulk = bulk
        self._headers = headers
        self._session: aiohttp.ClientSession | None = None

    async def run(self, request: Callable[[aiohttp.ClientSession], Awaitable[T]]) -> T:
        """Returns what a request returns. It must touch nothing that belongs to the main loop."""

        async def with_session() -> T:
            if self._session is None:
                self._session = aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0), auto_decompress=False)
            self._session.headers.update(self._headers)
            return await request(self._session)

        return await self._bulk.run(with_session())

    async def close(self) -> None:
        """Closes the connections."""
        if self._session is not None:
            await self._bulk.run(self._session.close())
            self._session = None


class MasterBlobs(NamedTuple):
    """The blobs of another master. A `Source`."""

    client: BulkClient
    url: str
    tls: ssl.SSLContext | bool

    async def manifest(self, digest: str) -> Manifest:
        """See `Source`."""
        return await self.client.run(lambda http: HttpBlobs(http, self.url, self.tls).manifest(digest))

    async def read(self, digest: str, numbers: list[int]) -> Bytes:
        """See `Source`."""
        return await self.client.run(lambda http: HttpBlobs(http, self.url, self.tls).read(digest, numbers))

    async def post(self, path: str) -> Bytes:
        """Returns the answer to an empty POST. Errors: as a `Source`."""
        return await self.client.run(lambda http: HttpBlobs(http, self.url, self.tls).request("POST", path))
