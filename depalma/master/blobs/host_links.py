"""The leader's connections to the blobs on hosts: what each host has, and where another one can fetch it.

None of this is replicated. Each agent tells a new leader everything again.
"""

from __future__ import annotations

import asyncio
import contextlib
import secrets
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from itertools import count
from math import inf

from depalma.common.blob_files.errors import BadBlob, UnknownBlob, Unreachable, error_of
from depalma.master.blobs.chains import PEERS_AT_ONCE, Chains
from depalma.master.blobs.data_locations import DataLocations
from depalma.master.state.cluster_state import ClusterState
from depalma.model.data.digests import silent_holders, where_it_may_be
from depalma.model.data.manifests import Manifest
from depalma.model.protocols.blobs import (
    LEG_S,
    Admit,
    AdmitProgram,
    Allow,
    Call,
    Holding,
    Holdings,
    Introduction,
    Listen,
    Order,
    Peer,
    Ping,
    Read,
    Reply,
)

#: After so many hosts have failed a reader, the masters relay.
_MOST_FAILED_PEERS = 2 * PEERS_AT_ONCE
#: How long an order that needs no disk may take.
_ANSWER_S = 5.0
#: A host that was out of reach or slow takes no part in the first copies of new blobs for this long.
_SHUNNED_S = 300.0


class HostLink:
    """The connection to one agent. A `Holder`."""

    def __init__(self, host: str, send: Callable[[Call], Awaitable[None]], disconnect: Callable[[], None]) -> None:
        self.host = host
        self.blobs: dict[str, Holding] = {}
        self.room_bytes = self.budget_bytes = 0
        self.cleaned_jobs: set[int] = set()  #: the removed jobs whose left files the host has deleted
        self.noted: set[str] = set()  #: the blobs whose commit notes, if they have any, it has been sent
        self.parts: Collection[str] = ()  #: the blobs that it has begun to receive
        self.incoming_bytes = 0  #: of the blobs that it is copying as a peer
        self.is_open = True
        self.is_leaving = False  #: its agent is shutting down
        self.is_beside_leader = False  #: it is on the leader's machine, and so uses the same cable
        self._shunned_until_s = -inf
        self.last_served = 0  #: the turn in which this host was last named as a holder; the lowest is named next
        self.answered_s = -inf  #: when it last replied to an order, by the event loop's clock
        self._send = send
        self._disconnect = disconnect
        self._numbers = count(1)
        self._waiting: dict[int, asyncio.Future[Reply | None]] = {}
        self._peer: Peer | None = None

    async def call(self, order: Order, timeout_s: float | None = None) -> Reply:
        """Sends the agent an order, and returns its reply.

        Errors: Unreachable after a timeout or a disconnect, and the UnknownBlob or BadBlob that the agent reports.
        """
        number = next(self._numbers)
        self._waiting[number] = asyncio.get_running_loop().create_future()
        reply = None
        try:
            with contextlib.suppress(OSError):  # includes the timeout
                async with asyncio.timeout(timeout_s):
                    if self.is_open:
                        await self._send(Call(number, order))
                        reply = await self._waiting[number]
        finally:
            del self._waiting[number]
        if reply is None:
            raise Unreachable(f"host {self.host} does not answer")
        self.answered_s = asyncio.get_running_loop().time()
        if reply.code:
            raise error_of(reply.code, f"host {self.host}: {reply.problem}")
        return reply

    def answer(self, number: int, reply: Reply | None) -> None:
        """Completes the pending call with this number; None makes it fail as unanswered. A late reply is ignored."""
        waiting = self._waiting.get(number)
        if waiting is not None and not waiting.done():
            waiting.set_result(reply)

    def close(self) -> None:
        """Ends the connection and all calls."""
        self.is_open = False
        self._disconnect()
        for number in self._waiting:
            self.answer(number, None)

    def shun(self) -> None:
        """Avoids this host for the first copies of new blobs for a while, after a failed or slow transfer."""
        self._shunned_until_s = time.monotonic() + _SHUNNED_S

    @property
    def is_shunned(self) -> bool:
        """Whether a transfer with this host has lately failed or been very slow."""
        return time.monotonic() < self._shunned_until_s

    def is_durable(self, digest: str) -> bool:
        """Returns whether the host has a durable copy of a blob."""
        return digest in self.blobs and self.blobs[digest].is_kept

    async def peer(self) -> Peer:
        """Returns how other hosts reach and recognise this one. Errors: BadBlob."""
        self._peer = self._peer or (await self.call(Listen(), _ANSWER_S)).peer
        if self._peer is None:
            raise Unreachable(f"host {self.host} does not listen for other hosts")
        return self._peer

    async def manifest(self, digest: str) -> Manifest:
        """Reads a blob's manifest from this host and verifies it. Errors: UnknownBlob, BadBlob."""
        return await asyncio.to_thread(Manifest, (await self.call(Read(digest))).data, digest)

    async def read(self, digest: str, numbers: list[int]) -> bytes:
        """Reads chunks of a blob from this host; the caller has to verify them. Errors: UnknownBlob, BadBlob."""
        return (await self.call(Read(digest, numbers))).data


class HostLinks:
    """The links of one term of leadership."""

    def __init__(self, state: Callable[[], ClusterState], locations: DataLocations) -> None:
        self.state = state
        self.locations = locations
        #: A closed link stays until its host is lost, to tell a blob that is out of reach from one that is gone.
        self._links: dict[str, HostLink] = {}
        self._by_digest: dict[str, dict[str, HostLink]] = {}
        self._chains: dict[str, Chains] = {}  #: of the blobs that are being fetched
        self._turns = count(1)  #: numbers the times that a host is chosen to serve, for `HostLink.last_served`
        self._connected = asyncio.Event()  #: set whenever a host connects
        self._elected_s = time.monotonic()
        self._durable: set[str] = set()
        self.last_transfer_s = -inf  #: when a host or a client was last seen to move a blob

    def receive(self, link: HostLink, message: Holdings | Reply) -> None:
        """Handles an agent's reply to a call, or its report of the blobs and the room that it has.

        With its first such report, a link replaces the earlier link of its host.
        """
        if not link.is_open:
            return
        if isinstance(message, Reply):
            link.answer(message.number, message)
            return
        if self._links.get(link.host) is not link:
            self._remove(link.host)
            self._links[link.host] = link
            self._connected.set()
        link.room_bytes, link.budget_bytes, link.parts = message.room_bytes, message.budget_bytes, message.parts
        for digest, holding in message.blobs.items():
            self._note(link, digest, holding)

    def _note(self, link: HostLink, digest: str, holding: Holding | None) -> None:
        """Updates all indexes with what a host reports of one blob. `holding` is None if the host no longer has it."""
        holders = self._by_digest.setdefault(digest, {})
        if holding is None:
            link.blobs.pop(digest, None)
            link.noted.discard(digest)
            holders.pop(link.host, None)
            self.locations.discard(link.host, digest)
        else:
            link.blobs[digest] = holding
            holders[link.host] = link
            if digest in self._chains and (began_s := self._chains[digest].began_s.get(link.host)) is not None:
                self.locations.note_fetch(holding.size_bytes, time.monotonic() - began_s)
            self.locations.add(link.host, digest)
        if link.is_durable(digest):
            self._durable.add(digest)
        elif digest in self._durable and not any(holder.is_durable(digest) for holder in holders.values()):
            self._durable.remove(digest)
        if not holders:
            del self._by_digest[digest]
        self._stop_fetching(link, digest)

    def _stop_fetching(self, link: HostLink, digest: str) -> None:
        """Takes a host out of the chains that fetch a blob, so that no further reader is sent to it as a fetcher."""
        if (chains := self._chains.get(digest)) is not None:
            chains.leave(link.host)
            if not chains.sources:
                del self._chains[digest]

    def _remove(self, host: str) -> None:
        """Closes a host's link, and forgets all blobs that it had or was fetching."""
        link = self._links.pop(host, None)
        if link is not None:
            link.close()
            for digest in [*link.blobs, *self._chains]:
                self._note(link, digest, None)

    def hosts_changed(self, names: Collection[str]) -> None:
        """Disconnects hosts that have gone silent, so that nothing waits for them, and forgets those that are lost."""
        for name in names:
            host = self.state().hosts.get(name)
            if host is None or host.state in ("lost", "down"):
                self._remove(name)
            elif host.is_silent and name in self._links:
                self._links[name].close()

    def close(self) -> None:
        """Disconnects all hosts."""
        for link in self._links.values():
            link.close()

    # ------------------------------------------------------------ who has what

    def of(self, host: str) -> HostLink | None:
        """Returns a host's link, if it is connected."""
        link = self._links.get(host)
        return link if link is not None and link.is_open and host in self.state().hosts else None

    def latest(self, host: str) -> HostLink | None:
        """Returns a host's link even if it is closed; None if the host is lost, or has had none in this term."""
        return self._links.get(host)

    def connected(self) -> list[HostLink]:
        """Returns the links of all connected hosts."""
        return list(filter(None, map(self.of, self._links)))

    def digests(self) -> Collection[str]:
        """Returns all blobs that any host has."""
        return self._by_digest.keys()

    def durable_digests(self) -> set[str]:
        """Returns the blobs of which a host that is not lost has a durable copy. The set must not be changed."""
        return self._durable

    def size_bytes(self, digest: str) -> int | None:
        """Returns the size of a blob; None if no connected host has it."""
        return next((link.blobs[digest].size_bytes for link in self.holders(digest)), None)

    def holders(self, digest: str) -> list[HostLink]:
        """Returns the connected hosts that a blob can be read from."""
        links = self._by_digest.get(digest, {}).values()
        return [link for link in links if self.of(link.host) and link.blobs[digest].is_readable]

    def awaited(self, digest: str = "") -> list[str]:
        """Returns the hosts that are neither connected nor lost; with a digest, only those that may have the blob."""
        found = []
        for name, host in self.state().hosts.items():
            if host.state in ("up", "suspect") and not self.of(name):
                link = self._links.get(name)
                if link is None or not digest or digest in link.blobs:
                    found.append(name)
        return found

    def absent(self, digest: str) -> list[str]:
        """Returns the hosts that are not connected and may have a blob, including those that are lost or down."""
        gone = (host for host in self.state().hosts.values() if host.state in ("lost", "down") and host.facts)
        return sorted([host.name for host in gone] + self.awaited(digest))

    async def wait_for_hosts(self, digest: str = "") -> None:
        """Gives the `awaited` hosts a moment to connect, as they do after an election."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_ANSWER_S / 2):
                while self.awaited(digest) and not self.holders(digest):
                    self._connected.clear()
                    await self._connected.wait()

    async def wait_after_election(self) -> None:
        """Gives hosts a moment to connect, but only early in a term: a silent one must not delay every upload."""
        if time.monotonic() - self._elected_s < _ANSWER_S:
            await self.wait_for_hosts()

    async def find(self, digest: str) -> list[HostLink]:
        """Returns at least one holder. Errors: UnknownBlob if no live host has it; Unreachable if that is uncertain."""
        if not self.holders(digest):
            # A task's report takes another connection, and may have overtaken the news of its result.
            pings = (link.call(Ping(), _ANSWER_S / 2) for link in self.connected())
            await asyncio.gather(*pings, self.wait_for_hosts(digest), return_exceptions=True)
        holders = self.holders(digest)
        if holders:
            return holders
        awaited = self.awaited(digest)
        if awaited:
            raise Unreachable(silent_holders(digest, awaited))
        advice = where_it_may_be(self.absent(digest))
        raise UnknownBlob(digest, f"no master and no live host has blob {digest}; {advice}")

    async def find_answering(self, digest: str) -> list[HostLink]:
        """Returns the holders as `find` does, led by one that has just answered. Errors: as `find`.

        A frozen host stays connected for a while. A read from it would hang, and its client would blame the masters.
        """
        holders, since_s = await self.find(digest), asyncio.get_running_loop().time() - _ANSWER_S / 2

        async def ping(link: HostLink) -> None:
            with contextlib.suppress(BadBlob):
                await link.call(Ping(), _ANSWER_S / 2)

        def is_silent(link: HostLink) -> bool:
            return link.answered_s < since_s

        pings = {asyncio.create_task(ping(link)) for link in holders} if all(map(is_silent, holders)) else set()
        try:
            while pings and all(map(is_silent, holders)):
                _, pings = await asyncio.wait(pings, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for pending in pings:
                pending.cancel()
        if all(map(is_silent, holders)):
            raise Unreachable(silent_holders(digest, sorted({*self.awaited(digest), *(one.host for one in holders)})))
        return sorted(holders, key=is_silent)

    # ------------------------------------------------------------ for clients and masters

    def ticket_holders(self, digest: str, avoid: Collection[str] = (), *, spare_owners: bool) -> list[HostLink]:
        """Returns the hosts from which a blob can be read with a ticket, the next to serve first."""
        usable = [link for link in self.holders(digest) if link.host not in avoid]
        return self._in_turn(usable, spare_owners=spare_owners)

    def _in_turn(self, usable: list[HostLink], *, spare_owners: bool) -> list[HostLink]:
        """Orders hosts for serving a blob, the least recently used first.

        A host whose owner is at the machine serves only if no other host can, and with `spare_owners` never.
        """
        idle = [link for link in usable if self.state().hosts[link.host].presence is None]
        return sorted(idle if idle or spare_owners else usable, key=lambda link: link.last_served)

    async def introduce_reader(self, digest: str, avoid: Collection[str], *, is_on_masters: bool) -> Introduction:
        """Chooses a host that has a blob, and gives it a ticket with which a client may read the blob directly.

        Returns the host's address and the ticket; an empty introduction if no host can serve.
        """
        self.last_transfer_s = time.monotonic()
        candidates = self.ticket_holders(digest, avoid, spare_owners=is_on_masters)
        if not candidates:
            return Introduction()
        link = candidates[0]
        link.last_served = next(self._turns)
        return await self.admit(link, Admit(digest, secrets.token_hex(), is_for_writing=False))

    @contextlib.asynccontextmanager
    async def admitted_master(
        self, link: HostLink, digest: str, is_urgent: Callable[[], bool]
    ) -> AsyncIterator[Introduction]:
        """Lets a master read a blob from a host until the block ends. Errors: Unreachable."""
        ticket = secrets.token_hex()

        async def admit() -> Introduction:
            return await self.admit(link, Admit(digest, ticket, is_for_writing=False, gives_way=not is_urgent()))

        async def prolong() -> None:
            """Renews the ticket before it expires, until cancelled."""
            while True:
                await asyncio.sleep(LEG_S / 2)
                await admit()

        introduction = await admit()
        if not introduction.url:
            raise Unreachable(f"host {link.host} does not answer")
        prolonging = asyncio.create_task(prolong())
        try:
            yield introduction
        finally:
            prolonging.cancel()

    async def admit(self, link: HostLink, order: Admit | AdmitProgram) -> Introduction:
        """Tells a host to accept a ticket, a password for one blob or one program, and returns how to reach it.

        The introduction is empty if the host does not answer.
        """
        with contextlib.suppress(BadBlob, TimeoutError):
            async with asyncio.timeout(_ANSWER_S / 2):  # The client has to hear from us before it gives up.
                peer = await link.peer()
                await link.call(order)
            return Introduction(link.host, peer.url, peer.certificate, order.ticket)
        return Introduction()

    # ------------------------------------------------------------ between hosts

    async def introduce(self, host: str, digest: str, avoid: Collection[str], size_bytes: int = 0) -> list[Peer]:
        """Chooses the hosts from which `host` is to fetch a blob, and has them allow that.

        Returns them, the source first and then spares; none if `host` has to ask the masters. Hosts that are still
        fetching the blob count too, so the masters send it only to the first. `size_bytes` is needed only while no host
        has all of it.
        """
        link = self.of(host)
        if link is None:
            return []
        self.last_transfer_s = time.monotonic()
        holders = self.holders(digest)
        if len(holders) == 1 and holders[0].host in avoid:
            holders[0].shun()  # The leader now has to relay for it, so its next blobs may as well go to the masters.
        chains = self._chains.setdefault(digest, Chains())
        others = dict.fromkeys([*holders, *filter(None, map(self.of, chains.join(host, time.monotonic())))])
        usable = [other for other in others if other is not link and other.host not in avoid]
        if len(avoid) >= _MOST_FAILED_PEERS:
            usable = []
        names = [other.host for other in self._in_turn(usable, spare_owners=False)]
        size_bytes = holders[0].blobs[digest].size_bytes if holders else size_bytes
        chosen = [self._links[name] for name in chains.choose(host, names, size_bytes)]
        if chosen:
            chosen[0].last_served = next(self._turns)
        peers = await asyncio.gather(*(self._allow(other, link, digest) for other in chosen))
        return [peer for peer in peers if peer is not None]

    async def _allow(self, holder: HostLink, reader: HostLink, digest: str) -> Peer | None:
        """Has a holder accept a reader's certificate for one blob.

        Returns how to reach the holder; None if that failed.
        """
        try:
            holder_peer, reader_peer = await asyncio.gather(holder.peer(), reader.peer())
            await holder.call(Allow(digest, reader_peer.certificate), _ANSWER_S)
        except UnknownBlob, BadBlob:
            self._stop_fetching(holder, digest)
            return None
        return holder_peer
