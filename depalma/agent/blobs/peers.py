"""Serves blobs to other hosts and to clients, and reads those of other hosts, over TLS.

Each agent process makes its own key. Another host proves itself by a certificate, and a client by a ticket. Either
counts only after the leader has named it, and only for the blob that the leader has named with it.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import secrets
import socket
import ssl
import tempfile
import time
from collections.abc import Callable
from functools import lru_cache
from importlib import import_module
from typing import TYPE_CHECKING, Protocol

import aiohttp
from yarl import URL

from depalma.agent.blobs.right_of_way import RightOfWay
from depalma.agent.blobs.tickets import Tickets
from depalma.common.blob_files.chunked_files import ChunkedFiles
from depalma.common.blob_files.errors import BadBlob, UnknownBlob
from depalma.common.blob_files.pulling import HttpBlobs
from depalma.common.security.certificates import peer_identity
from depalma.model.data.manifests import BATCH_BYTES, parse_numbers
from depalma.model.protocols.blobs import INTERRUPTED, AdmitProgram, Peer
from depalma.model.protocols.direct_calls import CALLS_PATH, VALUES_PATH

if TYPE_CHECKING:
    from aiohttp import web

log = logging.getLogger(__name__)

#: Another host's permission ends when it has not been used for this long.
ALLOWED_S = 60.0
#: A connection on which nothing arrives is closed after this long.
_IDLE_S = 60.0


class ProgramServer(Protocol):
    """What shares the port (agent/programs/programs.py)."""

    def admit(self, order: AdmitProgram) -> None: ...

    async def serve(self, request: web.BaseRequest) -> web.StreamResponse | None: ...


class Peers:
    """This host's end of direct transfers. It opens a port only when the leader first asks for that."""

    def __init__(self, files: ChunkedFiles) -> None:
        self._files = files
        self.tickets = Tickets()
        self.programs: ProgramServer | None = None  #: takes the requests for calls that skip the log
        self._right_of_way = RightOfWay()
        self._key = self._certificate = b""
        self._allowed_until: dict[tuple[bytes, str], float] = {}  #: by certificate (DER) and digest
        self._server_context: ssl.SSLContext | None = None
        self._serving = contextlib.AsyncExitStack()
        self._url = URL()
        self._connections: Callable[[], asyncio.BaseProtocol] = asyncio.Protocol  #: those of the server, once it runs
        self._http: aiohttp.ClientSession | None = None
        # aiohttp reuses a connection only if it is given the same context object.
        self._client_context = lru_cache(maxsize=32)(self._context_trusting)
        self._starting = asyncio.Lock()

    async def listen(self, host: str, address: str) -> Peer:
        """Serves blobs on a free port of `address`, and returns the URL and certificate for peers. Errors: OSError."""
        async with self._starting:
            if self._server_context is None:
                # OpenSSL finds a trusted certificate by its name, so no two may have the same.
                self._key, self._certificate = await asyncio.to_thread(peer_identity, secrets.token_hex(16))
                self._server_context = self._context(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER))
                self._server_context.verify_mode = ssl.CERT_OPTIONAL  # Clients have no certificate.
            if self._url.host != address:  # the first time, or the machine has moved to another network
                await self._stop_listening()
                self._url = URL.build(scheme="https", host=address, port=await self._start_listening(address))
                log.info("serving blobs at %s", self._url)
        return Peer(host, str(self._url), self._certificate.decode())

    async def accept(self, connection: socket.socket) -> None:
        """Serves a connection that has come another way than by the port, and closes it in the end."""
        loop = asyncio.get_running_loop()
        with contextlib.suppress(OSError):  # The handshake has failed, as the other side can see.
            await loop.connect_accepted_socket(self._connections, connection, ssl=self._server_context)

    async def close(self) -> None:
        """Stops the blob server, and closes the connections to other hosts."""
        await self._stop_listening()
        if self._http is not None:
            await self._http.close()

    async def _start_listening(self, address: str) -> int:
        """Starts the HTTPS server for blobs on a free port of `address`, and returns that port."""
        # Most agents never need the server. Its import would keep the event loop from tasks for a tenth of a second.
        await asyncio.to_thread(import_module, "depalma.common.http_server")
        from aiohttp import web

        from depalma.common.http_server import HttpServerConnections, abort

        server = web.Server(
            self._serve,
            access_log=None,
            auto_decompress=False,
            keepalive_timeout=_IDLE_S,
            read_bufsize=BATCH_BYTES // 4,
        )
        connections = self._connections = HttpServerConnections(server)
        listener = await asyncio.get_running_loop().create_server(connections, address, 0, ssl=self._server_context)

        async def stop() -> None:
            listener.close()
            for transport in connections.transports():
                abort(transport)
            await server.shutdown(0.1)

        self._serving.push_async_callback(stop)
        return int(listener.sockets[0].getsockname()[1])

    async def _stop_listening(self) -> None:
        self._url = URL()
        await self._serving.aclose()

    def _context(self, context: ssl.SSLContext) -> ssl.SSLContext:
        """Configures a TLS context to present this agent's certificate, and to require one of the other side."""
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
        """Answers a request for a manifest or for chunks, or stores chunks, if the leader has authorised it."""
        from aiohttp import web

        from depalma.common.blob_files.sending import send_bytes

        is_of_program = request.path.startswith((CALLS_PATH, VALUES_PATH))
        if is_of_program and self.programs and (response := await self.programs.serve(request)) is not None:
            return response
        # Clients use the same paths as at a master. Hosts leave out the prefix.
        digest, _, part = request.path.removeprefix("/v1/blobs").removeprefix("/").partition("/")
        ticket, writing = request.headers.get("Authorization", "").removeprefix("Bearer "), request.method == "PUT"
        is_host = not writing and self._is_allowed_host(request, digest)
        if not (is_host or self.tickets.allows(ticket, digest, writing=writing)):
            refusal = web.json_response(
                {"code": "not_authorised", "detail": "the leader has not allowed it"}, status=403
            )
            refusal.force_close()
            return refusal
        try:
            if part == "manifest" and not writing:
                return await send_bytes(request, (await self._files.manifest(digest)).encoded)
            numbers = parse_numbers(request.query.get("numbers", ""))
            if self.tickets.gives_way(ticket):
                await self._right_of_way.give()
                return await send_bytes(request, await self._files.read(digest, numbers))
            if not writing:
                with self._right_of_way.taken():
                    return await send_bytes(request, await self._files.read(digest, numbers))
            await self._store(request, digest, numbers)
            self.tickets.note_written(ticket, numbers)
            return web.json_response({})
        except (UnknownBlob, BadBlob) as error:
            return web.json_response({"code": error.code, "detail": str(error)}, status=404)

    def _is_allowed_host(self, request: web.BaseRequest, digest: str) -> bool:
        """Returns whether the request is of a host that may read the blob, and if so prolongs that permission."""
        connection = request.get_extra_info("ssl_object")
        key = (connection.getpeercert(binary_form=True) if connection else b"", digest)
        if self._allowed_until.get(key, 0.0) < time.monotonic():
            return False
        self._allowed_until[key] = time.monotonic() + ALLOWED_S
        return True

    async def _store(self, request: web.BaseRequest, digest: str, numbers: list[int]) -> None:
        """Receives a batch of chunks that a client uploads, and writes it into the blob. Errors: BadBlob."""
        if not request.content_length or request.content_length > BATCH_BYTES:
            raise BadBlob(f"chunks need a Content-Length of at most {BATCH_BYTES}", code="too_large")
        pieces = []
        try:
            while piece := await asyncio.wait_for(request.content.readany(), _IDLE_S):
                pieces.append(piece)
        except OSError as error:
            raise BadBlob("the chunks have not arrived whole", code=INTERRUPTED) from error
        await self._files.write(digest, numbers, b"".join(pieces))

    def blobs_of(self, peer: Peer) -> HttpBlobs:
        """Returns an HTTP client for the blobs of another host, which trusts only its certificate. Errors: OSError."""
        return HttpBlobs(self.session(), peer.url, self._client_context(peer.certificate))

    def session(self) -> aiohttp.ClientSession:
        """Returns the session for requests to other hosts. The agent's own would show them its token."""
        if self._http is None:
            self._http = aiohttp.ClientSession(auto_decompress=False)
        return self._http

    def _context_trusting(self, certificate: str) -> ssl.SSLContext:
        context = self._context(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
        context.load_verify_locations(cadata=certificate)
        return context
