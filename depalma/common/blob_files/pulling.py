"""Reads chunked blobs from other machines. A master fetches one from several of them at once."""

from __future__ import annotations

import asyncio
import ssl
from collections import deque
from collections.abc import Awaitable, Callable, Mapping
from typing import TYPE_CHECKING, Any, Protocol

import aiohttp
import msgspec

from depalma.common.blob_files.chunked_files import ARRIVAL_S, ChunkedFiles
from depalma.common.blob_files.errors import BadBlob, NoRoom, UnknownBlob, Unreachable, error_of
from depalma.model.data.manifests import BATCH_BYTES, Bytes, Manifest, format_numbers

if TYPE_CHECKING:
    from aiohttp.abc import AbstractStreamWriter
    from aiohttp.web import StreamResponse

#: With two requests under way, the link is busy while a batch is read, hashed or written.
REQUESTS_AT_ONCE = 2
#: A socket takes about this much at once. The rest of a larger write would be copied into the transport's buffer.
_WRITE_BYTES = 256 * 1024
_TIMEOUT = aiohttp.ClientTimeout(total=None, sock_connect=5.0, sock_read=ARRIVAL_S + 10.0)


class Holder(Protocol):
    """A machine from which chunked blobs can be read. Errors: UnknownBlob, BadBlob."""

    async def manifest(self, digest: str) -> Manifest:
        """Returns a blob's manifest, verified."""

    async def read(self, digest: str, numbers: list[int]) -> Bytes:
        """Returns the bytes of some chunks, which the caller has to verify."""


class _Problem(msgspec.Struct):
    code: str
    detail: str


class Pieces(aiohttp.Payload):
    """A body that is written in pieces and not copied. Unlike an iterator, it can be sent again."""

    def __init__(self, data: Bytes) -> None:
        super().__init__(data)
        self._view = memoryview(data)

    @property
    def size(self) -> int:
        """The length of the body, for Content-Length."""
        return len(self._view)

    def decode(self, encoding: str = "utf-8", errors: str = "strict") -> str:
        """Returns the body as text; aiohttp requires this method of every payload."""
        return str(self._view, encoding, errors)

    async def write(self, writer: AbstractStreamWriter | StreamResponse) -> None:
        """Sends the body in pieces that a socket takes at once, and yields to the event loop after each."""
        for begin in range(0, len(self._view), _WRITE_BYTES):
            await writer.write(self._view[begin : begin + _WRITE_BYTES])
            await asyncio.sleep(0)  # A fast reader would otherwise have the event loop to itself for the whole body.


class HttpBlobs:
    """The blobs of a master or of another host, below a URL. A `Holder`."""

    def __init__(
        self, http: aiohttp.ClientSession, url: str, tls: ssl.SSLContext | bool, query: Mapping[str, str] | None = None
    ) -> None:
        self._http = http
        self._url = url
        self._tls = tls
        self._query = query or {}

    async def manifest(self, digest: str) -> Manifest:
        """Downloads a blob's manifest and verifies it. Errors: as `request`."""
        return await asyncio.to_thread(Manifest, await self.request("GET", f"{digest}/manifest"), digest)

    async def read(self, digest: str, numbers: list[int]) -> Bytes:
        """Downloads chunks of a blob; the caller has to verify them. Errors: as `request`."""
        return await self.request("GET", f"{digest}/chunks?numbers={format_numbers(numbers)}")

    async def write(self, digest: str, numbers: list[int], data: Bytes) -> None:
        """Sends chunks of an upload. Errors: as `request`."""
        path = f"{digest}/chunks?numbers={format_numbers(numbers)}"
        await self.request("PUT", path, data=Pieces(data))

    async def request(self, method: str, path: str, **body: Any) -> bytes:
        """Returns the body of a successful response. Errors: UnknownBlob, Unreachable, another BadBlob."""
        url = f"{self._url}/{path}"
        try:
            request = self._http.request(
                method, url, params=self._query, ssl=self._tls, timeout=_TIMEOUT, read_bufsize=BATCH_BYTES, **body
            )
            async with request as answer:
                data = await answer.read()
        except (aiohttp.ClientError, OSError) as error:
            raise Unreachable(f"{self._url}: {str(error) or type(error).__name__}") from error
        if answer.status < 300:
            return data
        try:
            problem = msgspec.json.decode(data, type=_Problem)
        except msgspec.DecodeError:
            raise Unreachable(f"{self._url} answers HTTP {answer.status}") from None
        raise error_of(problem.code, problem.detail)


async def first_manifest(digest: str, holders: Mapping[str, Holder], errors: dict[str, Exception]) -> Manifest | None:
    """Returns a blob's manifest from the first holder that has it, and adds the failures before that to `errors`."""
    for name, holder in holders.items():
        try:
            return await holder.manifest(digest)
        except (UnknownBlob, BadBlob) as error:
            errors[name] = error
    return None


async def pull(
    files: ChunkedFiles,
    digest: str,
    holders: Mapping[str, Holder],
    begin: Callable[[Manifest], Awaitable[list[int]]],
) -> dict[str, Exception]:
    """Fetches a blob until it is complete or all holders have failed. Returns the errors by the name of their holder.

    `begin` makes room for the blob and calls `files.begin`. Errors: NoRoom, BadBlob.
    """
    errors: dict[str, Exception] = {}
    manifest = await first_manifest(digest, holders, errors)
    if manifest is None:
        return errors
    # Every machine fetches in ascending order, so a holder that is itself still fetching has the early chunks first.
    batches = deque(manifest.batches(await begin(manifest)))

    async def take_batches(name: str) -> None:
        """Fetches batches from one holder until none is left.

        After an error the batch goes back for the other holders.
        """
        while batches and name not in errors:
            numbers = batches.popleft()
            try:
                await files.write(digest, numbers, await holders[name].read(digest, numbers))
            except (UnknownBlob, BadBlob) as error:
                errors.setdefault(name, error)
                batches.appendleft(numbers)

    while batches and len(errors) < len(holders):
        await asyncio.gather(*(take_batches(name) for _ in range(REQUESTS_AT_ONCE) for name in holders))
    for failure in errors.values():
        if isinstance(failure, NoRoom):
            raise failure
    if not batches:
        await files.finish(digest)
    return errors
