"""Connections between members over mutual TLS: one for each pair, dialled by the member with the smaller id.

A frame is a length of four bytes, then the content; an empty frame is a keep-alive. The acceptor's first frame is empty
and tells the dialer that it was accepted: with TLS 1.3 the dialer's handshake ends before the acceptor has verified it.
"""

from __future__ import annotations

import asyncio
import logging
import struct
from collections.abc import Callable, Coroutine, Iterable
from functools import partial
from typing import cast

from depalma.common.back_off import pauses
from depalma.common.event_loop import sleep_aligned
from depalma.consensus.addresses import address_to_dial, own_addresses
from depalma.consensus.credentials import CredentialStore
from depalma.consensus.messages import MAX_FRAME_BYTES
from depalma.consensus.settings import Member, ReplicaSettings
from depalma.consensus.tls import Reason, Refusal, TlsChannel

logger = logging.getLogger(__name__)

_LENGTH = struct.Struct("<I")
HANDSHAKE_S = 3.0
DIAL_S = 1.0
RETRY_S = (0.05, 0.5)
#: a connection on which nothing was sent for this long gets a keep-alive at the next wake-up
PING_S = 0.5
#: limit of accepted connections that are not authenticated yet; one more replaces the oldest
MAX_UNAUTHENTICATED = 32
#: limit of one connection's send buffer; replication keeps far below it
MAX_UNSENT_BYTES = 64 << 20
#: refusals for one reason are logged at most this often
LOG_REFUSALS_S = 10.0


class PeerConnection(asyncio.Protocol):
    """One TCP connection: first the TLS handshake and the check of the peer's id, then frames."""

    def __init__(self, connections: PeerConnections, channel: TlsChannel, peer: str | None) -> None:
        self._connections = connections
        self._channel = channel
        self._buffer = bytearray()
        self._transport: asyncio.Transport | None = None
        self._timeout: asyncio.TimerHandle | None = None
        self._refused = False
        self.accepted = peer is None  #: the peer has dialled us; it says nothing about authentication
        #: the peer's id: the one that was dialled, or that of the accepted certificate
        self.peer = peer
        self.authenticated = False
        self.closed = asyncio.get_running_loop().create_future()
        self._now = asyncio.get_running_loop().time
        self.heard_at = self.sent_at = self._now()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Begin the TLS handshake under a timeout, unless the replica is closing; asyncio calls this."""
        self._transport = cast(asyncio.Transport, transport)  # uvloop's is no subclass of it
        if not self._connections.admit(self):
            self._transport.abort()
            return
        self._timeout = asyncio.get_running_loop().call_later(HANDSHAKE_S, self._expire)
        self._flush()

    def connection_lost(self, exc: Exception | None) -> None:
        """Unregister the closed connection, and count it as refused if the peer had not authenticated itself."""
        if self._timeout is not None:
            self._timeout.cancel()
        if not self.authenticated:
            self.refuse(Reason.CLOSED, "it hung up before it had authenticated itself")
        self._connections.dismiss(self)
        if not self.closed.done():
            self.closed.set_result(None)

    def data_received(self, data: bytes) -> None:
        """Decrypt bytes from the peer, check its identity at the end of the handshake, and pass on its frames."""
        self.heard_at = self._now()
        try:
            content = self._channel.receive(data)
            if not self.authenticated and self._channel.peer is not None:
                self._check_peer(self._channel.peer, content)
        except Refusal as refusal:
            self.refuse(refusal.reason, str(refusal))
            return
        self._flush()
        if content:
            self._take(content)

    def _check_peer(self, peer: str, content: bytes) -> None:
        """Check the id in the peer's valid certificate. Raises Refusal if it is not the expected one."""
        if self.peer is None:
            if peer not in self._connections.members:
                raise Refusal(Reason.NOT_A_MEMBER, f"it is master {peer}, which is no other member of this cluster")
            self._authenticated_as(peer)
        elif peer != self.peer:
            raise Refusal(Reason.WRONG_NAME, f"it is master {peer}, where {self.peer} should be")
        elif content:  # the acceptor has accepted us too
            self._authenticated_as(peer)

    def _take(self, content: bytes) -> None:
        """Add decrypted bytes to the buffer, and pass on all complete frames except keep-alives."""
        buffer = self._buffer
        buffer += content
        start, frames = 0, []
        while len(buffer) - start >= _LENGTH.size:
            (length,) = _LENGTH.unpack_from(buffer, start)
            if length > MAX_FRAME_BYTES:
                self._drop(f"a frame of {length} bytes, where {MAX_FRAME_BYTES} are allowed")
                return
            end = start + _LENGTH.size + length
            if len(buffer) < end:
                break
            if length:
                frames.append(bytes(memoryview(buffer)[start + _LENGTH.size : end]))
            start = end
        del buffer[:start]
        if frames and not self.is_closing:
            assert self.peer is not None
            self._connections.on_frames(self.peer, frames)

    def send(self, frame: bytes) -> None:
        """Send the frame; it is lost if the connection is closed."""
        transport = self._transport
        if transport is None or transport.is_closing():
            return
        if transport.get_write_buffer_size() > MAX_UNSENT_BYTES:
            self._drop("it does not read what it is sent")
            return
        self.sent_at = self._now()
        self._channel.send(_LENGTH.pack(len(frame)) + frame)
        transport.write(self._channel.take())

    @property
    def is_closing(self) -> bool:
        return self._transport is None or self._transport.is_closing()

    def abort(self) -> None:
        """Close at once."""
        if self._transport is not None:
            self._transport.abort()

    def refuse(self, reason: Reason, why: str) -> None:
        """Close a connection whose peer is not, or no longer, a member; a TLS alert tells the peer if possible.

        A connection is counted once, and not if a peer that we dialled is only down or slow.
        """
        if self.authenticated:
            self._drop(why)
            return
        if not self._refused and (self.accepted or reason not in (Reason.TIMEOUT, Reason.CLOSED)):
            self._connections.count_refusal(reason, self._where(), why)
        self._refused = True
        if self._transport is not None and not self._transport.is_closing():
            self._flush()
            self._transport.close()  # not abort: the alert has to be sent; _expire aborts if that takes too long

    def _drop(self, why: str) -> None:
        logger.warning("closing the connection with %s: %s", self._where(), why)
        self.abort()

    def _authenticated_as(self, peer: str) -> None:
        """Put the connection into use. An acceptor sends the empty frame that tells the dialer that it was accepted."""
        self.peer = peer
        self.authenticated = True
        if self._timeout is not None:
            self._timeout.cancel()
        self._flush()
        if self.accepted:
            self.send(b"")
        self._connections.join(self)

    def _flush(self) -> None:
        """Write the bytes that the TLS layer has waiting, such as handshake records and alerts."""
        waiting = self._channel.take()
        if waiting and self._transport is not None:
            self._transport.write(waiting)

    def _expire(self) -> None:
        """Abort a connection whose peer has not authenticated itself in time."""
        self.refuse(Reason.TIMEOUT, f"no proof of who it is within {HANDSHAKE_S} s")
        self.abort()

    def _where(self) -> str:
        address = self._transport.get_extra_info("peername") if self._transport else None
        place = f"{address[0]}:{address[1]}" if address else "an unknown address"
        return f"{self.peer} at {place}" if self.peer else place


def _itself(connection: PeerConnection) -> PeerConnection:
    """The protocol factory for a connection object that exists already."""
    return connection


class PeerConnections:
    """The connections of one replica."""

    def __init__(
        self,
        settings: ReplicaSettings,
        credential_store: CredentialStore,
        *,
        on_frames: Callable[[str, list[bytes]], None],
        on_connected: Callable[[str], None],
        on_disconnected: Callable[[str], None],
    ) -> None:
        self.on_frames = on_frames
        self._on_connected = on_connected
        self._on_disconnected = on_disconnected
        self._settings = settings
        self._credential_store = credential_store
        #: the other members by id; only these are accepted
        self.members = {member.id: member for member in settings.members if member.id != settings.id}
        #: number of refused connections by reason
        self.refused = dict.fromkeys(Reason, 0)
        self._logged_at: dict[Reason, float] = {}
        self._by_peer: dict[str, PeerConnection] = {}
        self._unauthenticated: dict[PeerConnection, None] = {}  # oldest first
        self._accepted: set[PeerConnection] = set()
        self._heard: dict[str, float] = {}
        self._server: asyncio.Server | None = None
        self._tasks: list[asyncio.Task[None]] = []
        self._dial_tasks: dict[str, tuple[Member, asyncio.Task[None]]] = {}
        self._started_at = 0.0
        self._closed = False

    async def start(self) -> None:
        """Listen and begin to dial. Raises OSError if the port cannot be bound."""
        loop = asyncio.get_running_loop()
        self._started_at = loop.time()
        me = self._settings.me
        self._tasks.append(self._begin(self._credential_store.watch()))
        self._server = await loop.create_server(self._accept, await own_addresses(me.host), me.raft_port)
        self._tasks.append(self._begin(self._keep_alive()))
        self._dial_others()

    def set_members(self, members: Iterable[Member]) -> None:
        """Set the peers: close connections to all others, and dial the new ones."""
        self.members = {member.id: member for member in members}
        for peer, connection in list(self._by_peer.items()):
            if peer not in self.members:
                connection.refuse(Reason.NOT_A_MEMBER, f"{peer} is no member of this cluster any more")
        if self._server is not None:
            self._dial_others()

    def _dial_others(self) -> None:
        """Keep one dialling task for each member with a greater id than ours, at its current address."""
        wanted = {peer: member for peer, member in self.members.items() if peer > self._settings.id}
        for peer, (member, task) in list(self._dial_tasks.items()):
            if wanted.get(peer) != member:
                task.cancel()
                del self._dial_tasks[peer]
        for peer in sorted(wanted.keys() - self._dial_tasks.keys()):
            self._dial_tasks[peer] = wanted[peer], self._begin(self._dial(wanted[peer]))

    def _begin(self, work: Coroutine[object, object, None]) -> asyncio.Task[None]:
        task = asyncio.get_running_loop().create_task(work)
        task.add_done_callback(self._ended)
        return task

    def _ended(self, task: asyncio.Task[None]) -> None:
        """Report a failed background task to the event loop's exception handler.

        These tasks run until they are cancelled. Without one, the replica would silently stop dialling, sending
        keep-alives or reloading certificates.
        """
        if not task.cancelled() and task.exception() is not None:
            asyncio.get_running_loop().call_exception_handler(
                {"message": "a connection's service failed", "exception": task.exception(), "task": task}
            )

    def close(self) -> None:
        """Close everything at once; no callback is called afterwards."""
        self._closed = True
        self._tasks += [task for _, task in self._dial_tasks.values()]
        for task in self._tasks:
            task.cancel()
        if self._server is not None:
            # asyncio drops a socket unclosed if its server closes in the turn after the accept.
            loop = self._server.get_loop()
            for listening in self._server.sockets:
                loop.remove_reader(listening)
            loop.call_soon(self._server.close)
        for connection in [*self._by_peer.values(), *self._unauthenticated]:
            connection.abort()

    async def wait_closed(self) -> None:
        """Return when all connections and tasks have ended after `close`."""
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await asyncio.sleep(0)  # a socket accepted just before `close` becomes a connection now; `admit` closes it
        connections = {*self._by_peer.values(), *self._unauthenticated, *self._accepted}
        await asyncio.gather(*(connection.closed for connection in connections))

    def send(self, peer: str, frame: bytes) -> None:
        """Send the frame; it is lost if there is no connection."""
        connection = self._by_peer.get(peer)
        if connection is not None:
            connection.send(frame)

    def contacts(self) -> dict[str, float]:
        """Seconds since anything came from each other member, or since our start."""
        now = asyncio.get_running_loop().time()
        heard = {**self._heard, **{peer: c.heard_at for peer, c in self._by_peer.items()}}
        return {peer: now - heard.get(peer, self._started_at) for peer in sorted(self.members)}

    # -- called by the connections -------------------------------------------------------------------------------

    def admit(self, connection: PeerConnection) -> bool:
        """Whether a new connection may begin its handshake.

        If too many are not authenticated, the oldest is closed: a master needs only milliseconds for its handshake.
        """
        if self._closed:
            return False
        waiting = [other for other in self._unauthenticated if other.accepted and not other.is_closing]
        if connection.accepted and len(waiting) >= MAX_UNAUTHENTICATED:
            waiting[0].refuse(Reason.CROWDED, f"{MAX_UNAUTHENTICATED} newer connections are not authenticated either")
        self._unauthenticated[connection] = None
        return True

    def count_refusal(self, reason: Reason, where: str, why: str) -> None:
        """Count a refused connection, and log it at most once in LOG_REFUSALS_S for each reason."""
        if self._closed:
            return
        self.refused[reason] += 1
        now = asyncio.get_running_loop().time()
        if now - self._logged_at.get(reason, float("-inf")) >= LOG_REFUSALS_S:
            self._logged_at[reason] = now
            count = self.refused[reason]
            logger.warning("refused a connection with %s: %s (%s, %d so far)", where, why, reason, count)

    def join(self, connection: PeerConnection) -> None:
        """Add an authenticated connection. It replaces an older one of the same member, which must be dead."""
        peer = connection.peer
        assert peer is not None
        self._unauthenticated.pop(connection, None)
        older = self._by_peer.pop(peer, None)
        if older is not None:
            older.abort()
            self._on_disconnected(peer)
        self._by_peer[peer] = connection
        logger.info("connected with %s", peer)
        self._on_connected(peer)

    def dismiss(self, connection: PeerConnection) -> None:
        """Remove a closed connection."""
        self._unauthenticated.pop(connection, None)
        peer = connection.peer
        if peer is None or self._by_peer.get(peer) is not connection:
            return
        del self._by_peer[peer]
        self._heard[peer] = connection.heard_at
        if not self._closed:
            logger.info("connection with %s closed", peer)
            self._on_disconnected(peer)

    # -- tasks ---------------------------------------------------------------------------------------------------

    def _accept(self) -> PeerConnection:
        """The listener's protocol factory. It tracks each accepted connection until it closes, for `wait_closed`."""
        connection = PeerConnection(self, TlsChannel(self._credential_store.credentials, accepting=True), None)
        self._accepted.add(connection)
        connection.closed.add_done_callback(lambda _: self._accepted.discard(connection))
        return connection

    async def _dial(self, member: Member) -> None:
        """Keep a connection to the member until cancelled: dial again after each loss, with back-off after failures."""
        loop = asyncio.get_running_loop()
        retry_pauses, failures = pauses(2 * RETRY_S[0], RETRY_S[1]), 0
        while True:
            channel = TlsChannel(self._credential_store.credentials, accepting=False)
            connection = PeerConnection(self, channel, member.id)
            try:
                async with asyncio.timeout(DIAL_S):
                    address = await address_to_dial(member.host, failures)
                    await loop.create_connection(partial(_itself, connection), address, member.raft_port)
                await asyncio.shield(connection.closed)  # cancelling this task leaves an open connection alone
            except (OSError, TimeoutError, UnicodeError) as error:  # UnicodeError: an invalid host name
                logger.debug("cannot reach %s: %s", member.id, error)
                failures += 1
            if connection.authenticated:  # The shortest pause is for a connection that has worked.
                retry_pauses = pauses(*RETRY_S)
            await asyncio.sleep(next(retry_pauses))

    async def _keep_alive(self) -> None:
        """Send keep-alives on idle connections, and close those whose peer is silent."""
        loop = asyncio.get_running_loop()
        last = loop.time()
        while True:
            await sleep_aligned()
            now = loop.time()
            we_slept = now - last > 2 * PING_S  # This process was stalled, so data may be waiting unread.
            last = now
            for connection in list(self._by_peer.values()):
                if now - connection.sent_at >= PING_S:
                    connection.send(b"")
                if not we_slept and now - connection.heard_at > self._settings.connection_timeout_s:
                    logger.warning("%s has been silent for %.1f s", connection.peer, now - connection.heard_at)
                    connection.abort()
