"""The API's port: accepts TLS, plain HTTP, or both, distinguished by the first byte of a connection.

Certificates are reloaded when their files change; open connections keep theirs.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import logging
import resource
import socket
import ssl
import threading
from collections.abc import Coroutine
from typing import Any

from depalma.common.event_loop import sleep_aligned
from depalma.common.http_server import HttpServerConnections, abort
from depalma.common.security import cross_signing
from depalma.common.security.certificates import CertificateFiles
from depalma.common.security.trust import BadCA, Trust, context_of, fingerprint
from depalma.consensus.addresses import own_addresses
from depalma.errors import ConfigError
from depalma.master.api.client_hello import HELLO_BYTES, is_of_browser

log = logging.getLogger(__name__)

BACKLOG = 1024
#: A connection that sends nothing, or does not finish the TLS handshake, is closed after this long.
HANDSHAKE_S = 10.0
LOOK_S = 2.0
#: Refusals for the same reason are logged at most this often.
LOG_EVERY_S = 10.0
_AGAIN_S = 1.0
_HANDSHAKE_BYTE = 22
_NO_CHECK_TIME = 0x200000  #: X509_V_FLAG_NO_CHECK_TIME: an expired certificate may be replaced while the master runs
_SHORTAGES = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})
_PLAIN = (
    b"HTTP/1.1 400 Bad Request\r\nContent-Type: application/problem+json\r\nConnection: close\r\n"
    b"Content-Length: %d\r\n\r\n%s"
)
_PROBLEM = (
    b'{"title":"this port speaks TLS","status":400,"code":"tls_needed","detail":"this port speaks TLS: say https:// '
    b"and give the certificate of the cluster's authority (--ca, DEPALMA_CA)\"}"
)
REASONS = ("plain_text", "wrong_ca", "expired", "wrong_name", "protocol", "refused_us", "timeout", "closed", "crowded")


class ServerKeys:
    """The TLS context of the API: the master's certificate, and the CA of the agents' certificates.

    Also keeps `trust`, with which this master connects to the others, up to date. Errors: ConfigError.
    """

    def __init__(self, files: CertificateFiles, trust: Trust) -> None:
        self._files = files
        self._trust = trust
        self._reloading = threading.Lock()
        self._seen = self._look()  #: the fingerprints of the files when they were last loaded
        self.context, self._for_browsers = self._read(), self._read(asks_for_certificate=False)

    def context_for(self, hello: bytes) -> ssl.SSLContext:
        """Returns the TLS context for a ClientHello.

        Browsers are asked for no certificate: they would prompt their users.
        """
        return self._for_browsers if is_of_browser(hello) else self.context

    @property
    def ca_pem(self) -> str:
        """The text of `ca.crt`."""
        return self._trust.pem

    async def watch(self) -> None:
        """Reloads the files whenever they change, until cancelled. Files that cannot be used are logged and ignored."""
        while True:
            await sleep_aligned(LOOK_S)
            try:
                await asyncio.get_running_loop().run_in_executor(None, self.reload)
            except ConfigError as error:
                log.error("the API keeps its present certificate: %s", error)

    def reload(self) -> None:
        """Reloads the files if they have changed (blocking). Errors: ConfigError."""
        with self._reloading:
            self._trust.refresh()
            seen = self._look()
            if seen != self._seen:
                self._seen = seen
                self.context, self._for_browsers = self._read(), self._read(asks_for_certificate=False)

    def _look(self) -> object:
        """Returns fingerprints of the certificate files, which change when the files do."""
        return [fingerprint(file) for file in (self._files.member, self._files.hosts, self._files.authority)]

    def _read(self, *, asks_for_certificate: bool = True) -> ssl.SSLContext:
        """Builds a server's TLS context from the certificate files. Errors: ConfigError."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        context.num_tickets = 0  # a resumed session would be accepted without checking its certificate
        context.set_alpn_protocols([cross_signing.ALPN])
        hosts = self._files.hosts
        try:
            if asks_for_certificate and hosts is not None and hosts.exists():
                context.load_verify_locations(cafile=hosts)
                context.verify_mode = ssl.CERT_OPTIONAL  # clients need none, but a wrong one is refused
            context.load_cert_chain(self._files.member)
            self._check_handshake(context)
        except (OSError, BadCA) as error:
            raise ConfigError(f"{self._files.member}, {hosts}: cannot be used: {error}") from error
        return context

    def _check_handshake(self, serving: ssl.SSLContext) -> None:
        """Runs a handshake in memory, to check that this cluster's clients accept the certificate, dates aside.

        Errors: OSError, BadCA.
        """
        asking = context_of(self._files.authority)
        asking.verify_flags = ssl.VerifyFlags(asking.verify_flags | _NO_CHECK_TIME)
        to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
        client = asking.wrap_bio(to_client, to_server)
        server = serving.wrap_bio(to_server, to_client, server_side=True)
        # These three steps take the client far enough to verify the server's certificate.
        for side in (client, server, client):
            with contextlib.suppress(ssl.SSLWantReadError):
                side.do_handshake()


class Listener:
    """Accepts connections and hands them to the HTTP server, whose protocols `make` creates. Without `keys`: no TLS.

    Connections use at most half of the process's file descriptors: a master that has none left for its journal stops.
    """

    def __init__(self, make: HttpServerConnections, keys: ServerKeys | None, *, plain: bool) -> None:
        self._make = make
        self._keys = keys
        self._plain = plain  #: whether HTTP without TLS is accepted
        self._sockets: list[socket.socket] = []
        self._tasks: set[asyncio.Task[None]] = set()
        self._shaking_hands: set[socket.socket] = set()
        self.refused = dict.fromkeys(REASONS, 0)  #: connections, by reason
        self._logged_s: dict[str, float] = {}  #: by reason: no refusal is logged before this time

    async def start(self, host: str, port: int) -> None:
        """Listens on all addresses of a name that this machine has. Errors: OSError."""
        found = [socket.getaddrinfo(own, port, type=socket.SOCK_STREAM)[0] for own in await own_addresses(host)]
        try:
            for family, kind, protocol, _, address in dict.fromkeys(found):
                self._sockets.append(_bind(family, kind, protocol, address))
        except BaseException:
            await self.close()
            raise
        self.serve()

    def serve(self, *listening: socket.socket) -> None:
        """Starts accepting connections on the listener's sockets, and on the given ones, which already listen."""
        self._sockets += listening
        for each in self._sockets:
            each.setblocking(False)
            asyncio.get_running_loop().add_reader(each, self._accept, each)
        if self._keys is not None:
            self._spawn(self._keys.watch())

    @property
    def ports(self) -> list[int]:
        """The ports of the listening sockets. For port 0, these are the ones that the system chose."""
        return [each.getsockname()[1] for each in self._sockets]

    async def reload(self) -> None:
        """Returns when new connections get the certificates that are in the files now. Errors: ConfigError."""
        if self._keys is not None:
            await asyncio.to_thread(self._keys.reload)

    def disconnect_all(self, but: asyncio.Transport | None) -> None:
        """Aborts all connections except `but`, also those that are still in a handshake with the old certificates."""
        for connection in self._shaking_hands:
            with contextlib.suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)
        for transport in self._make.transports():
            if transport is not but:
                abort(transport)

    async def close(self) -> None:
        """Stops accepting connections; open ones belong to the HTTP server."""
        for each in self._sockets:
            asyncio.get_running_loop().remove_reader(each)
            each.close()
        self._sockets.clear()
        await asyncio.sleep(0)  # a handshake that is cancelled before it has begun would not close its connection
        for task in list(self._tasks):
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Runs `work` in a background task, which `close` cancels."""
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def _accept(self, listening: socket.socket) -> None:
        """Accepts a socket's waiting connections and starts their handshakes, unless file descriptors are short."""
        loop = asyncio.get_running_loop()
        for _ in range(BACKLOG):
            try:
                connection, address = listening.accept()
            except BlockingIOError, InterruptedError, ConnectionAbortedError:
                return
            except OSError as error:
                if error.errno not in _SHORTAGES:
                    raise
                loop.remove_reader(listening)  # the shortage passes; accepting again at once would be a busy loop
                loop.call_later(_AGAIN_S, self._resume, listening)
                loop.call_exception_handler({"message": "accepting a connection", "exception": error})
                return
            if self._is_crowded():
                connection.close()
                self._refuse("crowded", str(address[0]), "connections use half of this process's file descriptors")
                continue
            connection.setblocking(False)
            self._spawn(self._handshake(connection, str(address[0])))

    def _is_crowded(self) -> bool:
        """Returns whether connections already use half of the process's file descriptors."""
        limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        return limit != resource.RLIM_INFINITY and len(self._tasks) + len(self._make) >= limit // 2

    def _resume(self, listening: socket.socket) -> None:
        """Accepts connections again after a shortage of file descriptors or memory, unless the socket was closed."""
        if listening in self._sockets:
            asyncio.get_running_loop().add_reader(listening, self._accept, listening)

    async def _handshake(self, connection: socket.socket, address: str) -> None:
        """Tells TLS from plain HTTP by a connection's first byte, and hands it to the HTTP server or refuses it."""
        passed = False
        try:
            try:
                async with asyncio.timeout(HANDSHAKE_S):
                    first = await _first_bytes(connection)
            except TimeoutError:
                self._refuse("timeout", address, f"it sent nothing for {HANDSHAKE_S:g} s")
                return
            if not first:
                return  # closed without a byte, as health checks do
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            tls = self._keys is not None and first[0] == _HANDSHAKE_BYTE
            if not (tls or self._plain):
                self._refuse("plain_text", address, "it does not speak TLS")
                await _answer_plain(connection)
                return
            passed = True
            self._shaking_hands.add(connection)
            await self._hand_over(connection, self._keys.context_for(first) if tls and self._keys else None)
        except ConnectionAbortedError:
            self._refuse("timeout", address, f"no handshake in {HANDSHAKE_S:g} s")
        except ConnectionError as error:
            self._refuse("closed", address, str(error) or "it closed the connection")
        except ssl.SSLError as error:
            self._refuse(_reason(error), address, getattr(error, "verify_message", "") or error.reason or str(error))
        except OSError as error:
            log.info("a connection from %s: %s", address, error)
        finally:
            self._shaking_hands.discard(connection)
            if not passed:
                connection.close()

    async def _hand_over(self, connection: socket.socket, context: ssl.SSLContext | None) -> None:
        """Gives a connection to the HTTP server, after the TLS handshake if there is a `context`.

        A client that negotiates the cross-signing protocol by ALPN gets only the CA's certificates, and is
        disconnected.
        """
        limit_s = None if context is None else HANDSHAKE_S
        transport, _ = await asyncio.get_running_loop().connect_accepted_socket(
            self._make, connection, ssl=context, ssl_handshake_timeout=limit_s
        )
        tls = None if transport.is_closing() else transport.get_extra_info("ssl_object")
        if self._keys is not None and tls is not None and tls.selected_alpn_protocol() == cross_signing.ALPN:
            transport.write(self._keys.ca_pem.encode())
            transport.close()

    def _refuse(self, reason: str, address: str, why: str) -> None:
        """Counts a refused connection for the metrics, and logs it at a limited rate."""
        self.refused[reason] += 1
        now_s = asyncio.get_running_loop().time()
        if now_s >= self._logged_s.get(reason, 0.0):
            self._logged_s[reason] = now_s + LOG_EVERY_S
            count = self.refused[reason]
            log.warning("refused a connection of the API from %s: %s (%s, %d so far)", address, why, reason, count)


def _bind(family: int, kind: int, protocol: int, address: Any) -> socket.socket:
    """Returns a socket that listens on `address`. Errors: OSError, whose message names the address."""
    made = socket.socket(family, kind, protocol)
    try:
        made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            made.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        # No SO_REUSEPORT: starting a second master on the same port must fail.
        made.bind(address)
        made.listen(BACKLOG)
    except OSError as error:
        made.close()
        raise OSError(error.errno, f"cannot listen on {address}: {(error.strerror or str(error)).lower()}") from None
    return made


async def _first_bytes(connection: socket.socket) -> bytes:
    """Returns the first bytes without consuming them; empty if the other side closed the connection."""
    loop = asyncio.get_running_loop()
    while True:
        try:
            return connection.recv(HELLO_BYTES, socket.MSG_PEEK)
        except BlockingIOError, InterruptedError:
            readable = loop.create_future()
            loop.add_reader(connection, _set, readable)
            try:
                await readable
            finally:
                loop.remove_reader(connection)


def _set(future: asyncio.Future[None]) -> None:
    """Resolves a future unless it is done: the event loop may call a socket's reader again before it is removed."""
    if not future.done():
        future.set_result(None)


async def _answer_plain(connection: socket.socket) -> None:
    """Answers plain HTTP with a problem that says to use https."""
    loop = asyncio.get_running_loop()
    try:
        async with asyncio.timeout(1.0):
            await loop.sock_recv(connection, 65_536)  # closing with unread bytes would discard the response
            await loop.sock_sendall(connection, _PLAIN % (len(_PROBLEM), _PROBLEM))
    except TimeoutError:
        return


def _reason(error: ssl.SSLError) -> str:
    """Returns the label in REASONS for a failed handshake. The numbers are OpenSSL's X509_V_ERR codes."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return {9: "expired", 10: "expired", 26: "wrong_name"}.get(error.verify_code, "wrong_ca")
    return "refused_us" if "_ALERT_" in (error.reason or "") else "protocol"
