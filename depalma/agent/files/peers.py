"""Serves blobs to other hosts and reads theirs, over mutual TLS.

Each agent process makes its own key. It accepts a certificate only after the leader has named it, and only for the blob
that the leader has named with it.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
import ssl
import tempfile
import time
from functools import lru_cache
from typing import TYPE_CHECKING

import aiohttp
from yarl import URL

from depalma.blobs.chunked_files import ChunkedFiles
from depalma.blobs.errors import BadBlob, UnknownBlob
from depalma.blobs.pulling import HttpBlobs
from depalma.model.blob_protocol import Peer
from depalma.model.manifests import parse_numbers
from depalma.security.certificates import peer_identity

if TYPE_CHECKING:
    from aiohttp import web

log = logging.getLogger(__name__)

#: A permission ends when it has not been used for this long.
ALLOWED_S = 60.0


class Peers:
    """This host's end of transfers between hosts. It opens a port only when the leader first asks for that."""

    def __init__(self, files: ChunkedFiles) -> None:
        self._files = files
        self._key = self._certificate = b""
        self._allowed_until: dict[tuple[bytes, str], float] = {}  #: by certificate (DER) and digest
        self._server_context: ssl.SSLContext | None = None
        self._runner: web.ServerRunner | None = None
        self._url = URL()
        self._http: aiohttp.ClientSession | None = None
        # A connection is used again only with the same context.
        self._client_context = lru_cache(maxsize=32)(self._context_trusting)
        self._starting = asyncio.Lock()

    async def listen(self, host: str, address: str) -> Peer:
        """Listens on a free port of this address, and returns how others get there. Errors: OSError."""
        from aiohttp import web  # most agents never need the server

        async with self._starting:
            if self._server_context is None:
                # OpenSSL finds a trusted certificate by its name, so no two may have the same.
                self._key, self._certificate = await asyncio.to_thread(peer_identity, secrets.token_hex(16))
                self._server_context = self._context(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER))
            if self._url.host != address:  # the first time, or the machine has moved to another network
                await self._stop_listening()
                self._runner = web.ServerRunner(web.Server(self._serve, access_log=None), shutdown_timeout=0.1)
                await self._runner.setup()
                await web.TCPSite(self._runner, address, 0, ssl_context=self._server_context).start()
                self._url = URL.build(scheme="https", host=address, port=self._runner.addresses[0][1])
                log.info("serving blobs to other hosts at %s", self._url)
        return Peer(host, str(self._url), self._certificate.decode())

    async def close(self) -> None:
        """Ends all connections."""
        await self._stop_listening()
        if self._http is not None:
            await self._http.close()

    async def _stop_listening(self) -> None:
        runner, self._runner, self._url = self._runner, None, URL()
        if runner is not None:
            await runner.cleanup()

    def _context(self, context: ssl.SSLContext) -> ssl.SSLContext:
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.check_hostname = False
        context.verify_mode = ssl.CERT_REQUIRED
        # `ssl` reads keys only from files. This one has no name by which a task might find it.
        with tempfile.TemporaryFile(buffering=0) as file:
            file.write(self._key + self._certificate)
            context.load_cert_chain(f"/proc/self/fd/{file.fileno()}")
        return context

    def allow(self, digest: str, certificate: str) -> None:
        """Lets the owner of a certificate read one blob. Errors: UnknownBlob, ValueError, OSError."""
        if self._server_context is None or not (digest in self._files.sizes or self._files.is_arriving(digest)):
            raise UnknownBlob(digest, f"blob {digest} is not served here")
        now_s, encoded = time.monotonic(), ssl.PEM_cert_to_DER_cert(certificate)
        self._server_context.load_verify_locations(cadata=encoded)
        self._allowed_until = {key: until_s for key, until_s in self._allowed_until.items() if until_s > now_s}
        self._allowed_until[encoded, digest] = now_s + ALLOWED_S

    async def _serve(self, request: web.BaseRequest) -> web.StreamResponse:
        from aiohttp import web

        from depalma.blobs.sending import send_bytes

        digest, _, part = request.path.removeprefix("/").partition("/")
        connection = request.get_extra_info("ssl_object")
        key = (connection.getpeercert(binary_form=True) if connection else b"", digest)
        if self._allowed_until.get(key, 0.0) < time.monotonic():
            return web.json_response({"code": "not_authorised", "detail": "the leader has not allowed it"}, status=403)
        self._allowed_until[key] = time.monotonic() + ALLOWED_S
        try:
            if part == "manifest":
                return await send_bytes(request, (await self._files.manifest(digest)).encoded)
            return await send_bytes(
                request, await self._files.read(digest, parse_numbers(request.query.get("numbers", "")))
            )
        except (UnknownBlob, BadBlob) as error:
            return web.json_response({"code": error.code, "detail": str(error)}, status=404)

    def blobs_of(self, peer: Peer) -> HttpBlobs:
        """Returns the blobs of another host. Errors: OSError."""
        if self._http is None:  # not the agent's own session, whose headers hold its token
            self._http = aiohttp.ClientSession(auto_decompress=False)
        return HttpBlobs(self._http, peer.url, self._client_context(peer.certificate))

    def _context_trusting(self, certificate: str) -> ssl.SSLContext:
        context = self._context(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
        context.load_verify_locations(cadata=certificate)
        return context
