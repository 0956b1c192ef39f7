"""Forwards requests from a follower to the leader, and the responses back; one hop at most."""

from __future__ import annotations

import asyncio
import hmac
import io
import socket
from collections.abc import Mapping

import aiohttp
from aiohttp import web
from yarl import URL

from depalma.common.request_trace import RequestTrace, noting
from depalma.common.security.tokens import proof
from depalma.common.security.trust import verifying
from depalma.master.api.body_budget import BodyBudget
from depalma.master.api.caller import SERVED
from depalma.master.api.problems import Problem
from depalma.master.api.request_parsing import PUBLIC_BODY_BYTES, read_body
from depalma.master.api.services import Services
from depalma.master.leader.known_masters import urls
from depalma.model.data.manifests import MAX_MANIFEST_BYTES
from depalma.model.protocols.agents import HOST_HEADER
from depalma.model.protocols.blobs import FOR_MASTERS_HEADER
from depalma.model.protocols.http_headers import HEARTBEAT_HEADER, LOGIN_HEADER
from depalma.model.protocols.results import SESSION_HEADER

FORWARDED = "Depalma-Forwarded"
#: The client's address, signed with the masters' secret so that a client cannot forge it.
FORWARDED_FOR = "Depalma-Forwarded-For"
#: Request headers that the leader uses; no others are forwarded.
_PASSED_ON = (
    "Accept",
    "Authorization",
    "Content-Type",
    FOR_MASTERS_HEADER,
    HEARTBEAT_HEADER,
    HOST_HEADER,
    LOGIN_HEADER,
    "Depalma-Seen",
    SESSION_HEADER,
    "Idempotency-Key",
    "Range",
    "User-Agent",
)
#: Response headers that belong to one connection, or that this server sets itself.
_OWN = frozenset(
    {
        "connection", "content-length", "date", "keep-alive", "proxy-authenticate", "proxy-authorization", "server",
        "te", "trailer", "transfer-encoding", "upgrade",
    }
)  # fmt: skip
#: Responses up to this size are forwarded in one piece, larger ones as a stream.
_WHOLE_BYTES = 256 * 1024
#: The leader may take any time to answer, but a connection on which its machine acknowledges nothing for 15 s ends.
_KEEPALIVE = {socket.TCP_KEEPIDLE: 5, socket.TCP_KEEPINTVL: 2, socket.TCP_USER_TIMEOUT: 15_000}
_CONNECT_S = 1.0
#: How often it is checked whether the leader that was asked still leads.
_CHECK_S = 0.05
#: An election does not end a request, as the old leader may still respond, unless there is no winner for this long.
_NO_LEADER_S = 2.0


class Forwarder:
    """Forwards requests that this master cannot answer itself; keeps its connections to the other masters."""

    def __init__(self, services: Services, bodies: BodyBudget) -> None:
        self._services = services
        self._bodies = bodies
        self._session: aiohttp.ClientSession | None = None
        self._pending: dict[asyncio.Timeout, str] = {}  #: requests under way → the leader they went to
        self._leader_seen_at = 0.0
        self._timer: asyncio.TimerHandle | None = None

    async def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._session is not None:
            await self._session.close()

    def http(self) -> aiohttp.ClientSession:
        """Returns the HTTP client session for requests to other masters, which is created at its first use."""
        if self._session is None:
            connector = aiohttp.TCPConnector(limit=0, keepalive_timeout=15, socket_factory=_watched_socket)
            self._session = aiohttp.ClientSession(
                connector=connector, auto_decompress=False, trace_configs=[noting()], skip_auto_headers=["User-Agent"]
            )
        return self._session

    def client_address(self, request: web.Request) -> str:
        """Returns where a request came from, also if another master has forwarded it."""
        forwarded = request.headers.get(FORWARDED_FOR)
        if forwarded is not None and forwarded.isascii():
            address = forwarded.partition(" ")[0]
            if hmac.compare_digest(forwarded, self._signed(address)):
                return address
        return request.remote or ""

    def _signed(self, address: str) -> str:
        """Returns a client's address with a signature that only masters can make, so that no client can forge it."""
        return f"{address} {proof(self._services.secrets.raft_secret, f'forwarded {address}')}"

    async def forward(self, request: web.Request, leader: str, *, write: bool, raw: bool = False) -> web.StreamResponse:
        """Sends a request on to the leader, and returns its response.

        `raw` allows the larger body of a manifest or chunks.

        Errors: Problem no_leader or busy (nothing was changed), outcome_unknown (a write may have been applied).
        """
        services = self._services
        limit_bytes = services.config.settings.max_body_bytes if SERVED.get().permission.roles else PUBLIC_BODY_BYTES
        body = await self._bodies.receive(read_body, request, MAX_MANIFEST_BYTES if raw else limit_bytes)
        base = urls(services.machine.state, services.config).get(leader)
        if base is None:
            raise Problem(
                "no_leader",
                f"leader {leader} has just joined, and this master does not know its address yet; ask again",
            )
        url = URL(base + request.rel_url.raw_path_qs, encoded=True)
        headers = {name: request.headers[name] for name in _PASSED_ON if name in request.headers}
        headers[FORWARDED] = "1"
        headers[FORWARDED_FOR] = self._signed(request.remote or "")
        timeout = aiohttp.ClientTimeout(sock_connect=_CONNECT_S)
        response: web.StreamResponse | None = None
        sent = RequestTrace()
        try:
            async with asyncio.timeout(None) as until:
                self._watch(until, leader)
                try:
                    send = self.http().request(
                        request.method,
                        url,
                        data=_sendable(body),
                        headers=headers,
                        timeout=timeout,
                        allow_redirects=False,
                        ssl=verifying(services.trust),
                        trace_request_ctx=sent,
                    )
                    async with send as answer:
                        response = _response(request, answer)
                        return await _copy(request, answer, response)
                finally:
                    del self._pending[until]
        except (aiohttp.ClientError, TimeoutError, ConnectionError) as error:
            if response is not None and response.prepared:
                if request.transport is None or request.transport.is_closing():
                    return response  # The client has gone, as it does when it has the whole of a late response.
                raise ConnectionResetError("the leader closed the connection in the middle of its response") from error
            raise _problem(error, leader, maybe_done=write and sent.begun) from error

    def _watch(self, until: asyncio.Timeout, leader: str) -> None:
        """Registers a forwarded request, so that its timeout `until` expires if the leader changes.

        Otherwise the request would go on waiting for a frozen leader, which never responds.
        """
        self._pending[until] = leader
        if self._timer is None:
            loop = asyncio.get_running_loop()
            self._leader_seen_at = loop.time()
            self._timer = loop.call_later(_CHECK_S, self._check_leader)

    def _check_leader(self) -> None:
        """Times out the forwarded requests whose master no longer leads, after a grace period for an election."""
        loop = asyncio.get_running_loop()
        leader = self._services.replica.leader_id
        if leader is not None:
            self._leader_seen_at = loop.time()
        elif loop.time() - self._leader_seen_at < _NO_LEADER_S:
            self._timer = loop.call_later(_CHECK_S, self._check_leader)
            return
        for until, asked in self._pending.items():
            if asked != leader and until.when() is None:
                until.reschedule(loop.time())
        self._timer = loop.call_later(_CHECK_S, self._check_leader) if self._pending else None


def _watched_socket(address: aiohttp.AddrInfoType) -> socket.socket:
    made = socket.socket(*address[:3])
    made.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in _KEEPALIVE.items():
        made.setsockopt(socket.IPPROTO_TCP, option, value)
    return made


def _sendable(body: bytes) -> bytes | io.BytesIO | None:
    """Returns the body as aiohttp's client takes it: a large one as a file, which it writes in pieces."""
    if len(body) > _WHOLE_BYTES:
        return io.BytesIO(body)
    return body or None


def _problem(error: Exception, leader: str, *, maybe_done: bool) -> Problem:
    """Returns the problem for a failed forwarding. `maybe_done` says that a write may have reached the leader."""
    why = "another master leads now" if isinstance(error, TimeoutError) and not str(error) else str(error)
    if maybe_done:
        return Problem(
            "outcome_unknown",
            f"leader {leader} did not answer ({why}); ask again with the same Idempotency-Key to learn the outcome",
        )
    return Problem("no_leader", f"leader {leader} does not answer ({why}); nothing was changed, ask again")


def _response(request: web.Request, answer: aiohttp.ClientResponse) -> web.StreamResponse:
    """Returns a response with the leader's status and headers: buffered if the body is small, otherwise streamed."""
    headers = _forwarded_headers(answer.headers)
    length = answer.content_length
    if request.method != "HEAD" and length is not None and length <= _WHOLE_BYTES:
        return web.Response(status=answer.status, headers=headers)
    response = web.StreamResponse(status=answer.status, headers=headers)
    response.content_length = length
    return response


async def _copy(
    request: web.Request, answer: aiohttp.ClientResponse, response: web.StreamResponse
) -> web.StreamResponse:
    """Copies the body of the leader's answer into the response to the client."""
    if isinstance(response, web.Response):
        response.body = await answer.read()
        return response
    await response.prepare(request)
    async for chunk in answer.content.iter_any():
        await response.write(chunk)
    await response.write_eof()
    return response


def _forwarded_headers(headers: Mapping[str, str]) -> dict[str, str]:
    """Returns the leader's response headers without the hop-by-hop ones and those that this server sets itself."""
    named = {name.strip().lower() for name in headers.get("Connection", "").split(",")}
    return {name: value for name, value in headers.items() if name.lower() not in _OWN | named}
