"""Large values beside the log: files named by a hash, on a majority of masters or on enough hosts.

A log command that references a digest is proposed only after `BlobService.put` or `BlobService.ensure_majority`
returned, so every blob that the log references outlives any one machine. Blobs never change. Unreferenced ones are
deleted after a grace period (blobs/upkeep.py), which is renewed on all masters that a new reference relies on.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import mmap
import time
from collections import OrderedDict
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Collection, Mapping
from contextlib import AbstractAsyncContextManager
from functools import partial
from pathlib import Path

import aiohttp
import msgspec

from depalma import items
from depalma.common.blob_files.chunked_files import budget_of, drop_from_page_cache
from depalma.common.blob_files.errors import BadBlob, NoMajority, NoRoom, UnknownBlob, Unreachable
from depalma.common.blob_files.pulling import Holder, HttpBlobs, pull
from depalma.common.blob_files.shared_tasks import SharedTasks
from depalma.common.config import ClusterConfig, Secrets
from depalma.common.security.pinned import context_trusting
from depalma.common.security.tokens import master_token
from depalma.common.security.trust import Trust, verifying
from depalma.master.blobs.admission import Admission
from depalma.master.blobs.data_locations import DataLocations
from depalma.master.blobs.freeing import Freeing
from depalma.master.blobs.host_copies import HostCopies
from depalma.master.blobs.host_links import HostLinks
from depalma.master.blobs.ledger import Ledger
from depalma.master.blobs.master_copies import MasterCopies
from depalma.master.blobs.readers import Readers
from depalma.master.blobs.references import ReferencedBlobs
from depalma.master.blobs.relay import Relay, relayed
from depalma.master.blobs.restore_hold import RestoreHold
from depalma.master.blobs.room import Room
from depalma.master.blobs.store import BlobStore
from depalma.master.blobs.uploads import Uploads
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.snapshot.new_cluster import blobs_of_data_sets
from depalma.model import Payload
from depalma.model.data.attachments import MOST_DIGESTS, Attached, Table
from depalma.model.data.digests import is_chunked, is_digest
from depalma.model.data.manifests import CHUNKED_FROM_BYTES, Bytes, Manifest
from depalma.model.protocols.blobs import Introduction, UploadState
from depalma.upgrades.attachments import table_in_payload

__all__ = ["BadBlob", "BlobService", "BlobStore", "NoMajority", "UnknownBlob", "is_digest", "master_token"]

log = logging.getLogger(__name__)

CHUNK_BYTES = 1024 * 1024
#: Blobs that `read` caches in memory: their total size, and the size of the largest.
CACHE_BYTES = 64 * 1024 * 1024
CACHE_ENTRY_BYTES = 8 * 1024 * 1024
#: Files that `item` keeps mapped into memory.
MAPPED_FILES = 64
#: Digests whose holders are remembered, so that using a blob again needs no request.
KNOWN_DIGESTS = 50_000
#: How long another master is assumed to still have a blob: a small part of the shortest grace period.
TRUST_S = 20.0
_TIMEOUT = aiohttp.ClientTimeout(total=600, sock_connect=1.0, sock_read=15.0)
_HEAD_TIMEOUT = aiohttp.ClientTimeout(total=2.0, sock_connect=1.0)
_TABLES = 4096
#: Where a master says which of some blobs it has.
HELD_PATH = "/internal/held-blobs"
SMALL_PATH = "/internal/small-blobs"


class BlobService:
    """Stores and reads blobs, on this master and its peers.

    `peers`: id to base URL of the other masters. `token`: their `master_token`. Call all methods on the event loop's
    thread.
    """

    def __init__(
        self,
        store: BlobStore,
        peers: Mapping[str, str],
        token: str,
        *,
        limit_bytes: int = 2**31,
        trust: Trust | None = None,
        master_id: str = "",
        budget_bytes: int = 0,
        copies: int = 2,
        grace_s: float = 600.0,
        state: Callable[[], ClusterState] = ClusterState,
        leader_id: Callable[[], str | None] = lambda: None,
    ) -> None:
        self.store = store
        self.state = state
        self._master_id = master_id
        self._leader_id = leader_id
        self.budget_bytes = budget_of(store.directory, budget_bytes)  #: for all chunked blobs
        self.referenced = referenced = ReferencedBlobs(state, self)
        self.readers = Readers(self, referenced)
        self.freeing = Freeing(self, referenced)
        self.restore_hold = RestoreHold(self, referenced)
        self.ledger = Ledger(
            self, referenced, lambda: self.room.old_before(), lambda digest: self.master_copies.will_fetch(digest)
        )
        self.admission = Admission(self, referenced, self.ledger, grace_s)
        self.room: Room = Room(
            self, referenced, self.ledger, self.freeing, self.restore_hold, lambda: self.uploads.recent()
        )
        self.uploads: Uploads = Uploads(self, self.readers, self.room, lambda: self.master_copies)
        self.leads = False
        self.hosts = HostLinks(state, DataLocations())  #: only a leader has any
        self.copies = HostCopies(self.hosts, copies)
        self.master_copies: MasterCopies = MasterCopies(self, referenced, self.admission)
        self._full_peers: set[str] = set()  #: those that had no room for the last blob
        self._trust = trust
        self.limit_bytes = limit_bytes
        self._peer_copies: OrderedDict[str, dict[str, float]] = OrderedDict()  #: digest → peer → when last confirmed
        self.set_peers(peers)
        self._headers = {"Authorization": f"Bearer {token}"}
        self._session: aiohttp.ClientSession | None = None
        self.used_s: dict[str, float] = {}  #: when a blob here was last stored, read or relied on
        self.held_until_s = 0.0  #: nothing is deleted before, as a backup is being made
        self.tasks = SharedTasks()
        self._background: set[asyncio.Task[bool]] = set()
        self._cache: OrderedDict[str, bytes] = OrderedDict()
        self._cache_bytes = 0
        self._mapped: OrderedDict[str, memoryview] = OrderedDict()
        self._tables: OrderedDict[str, Table] = OrderedDict()  #: cached tables of attachments, by digest

    @classmethod
    def for_master(
        cls,
        config: ClusterConfig,
        secrets: Secrets,
        master_id: str,
        store: BlobStore,
        trust: Trust | None = None,
        state: Callable[[], ClusterState] = ClusterState,
        leader_id: Callable[[], str | None] = lambda: None,
    ) -> BlobService:
        """Returns the blob service of one master of a cluster."""
        peers = {master.id: config.url(master) for master in config.masters if master.id != master_id}
        return cls(
            store,
            peers,
            master_token(secrets.raft_secret),
            limit_bytes=config.settings.max_blob_bytes,
            trust=trust,
            master_id=master_id,
            budget_bytes=config.settings.master_data_bytes,
            copies=config.settings.copies,
            grace_s=config.settings.blob_grace_s,
            state=state,
            leader_id=leader_id,
        )

    def set_leadership(self, leads: bool, locations: DataLocations) -> None:
        """Starts afresh after a change of leadership: forgets what hosts and other masters were known to have.

        Agents connect to each new leader, and list their blobs again.
        """
        self.leads = leads
        self.hosts.close()
        self.hosts = HostLinks(self.state, locations)
        self.copies = HostCopies(self.hosts, self.copies.wanted, min(self.limit_bytes, self.budget_bytes))
        self.copies.majority = self._majority
        self.master_copies = MasterCopies(self, self.referenced, self.admission)
        self._peer_copies.clear()  # The former leader may have freed blobs within their grace period.

    def set_token(self, token: str) -> None:
        """Uses another `master_token` from now on."""
        self._headers["Authorization"] = self._http().headers["Authorization"] = f"Bearer {token}"

    def set_peers(self, peers: Mapping[str, str]) -> None:
        """Sets the other masters: id to base URL."""
        self._peers = dict(peers)
        self._majority = self.copies.majority = (len(peers) + 1) // 2 + 1
        for digest, holders in self._peer_copies.items():
            self._peer_copies[digest] = {peer: at for peer, at in holders.items() if peer in peers}

    def path(self, digest: str) -> Path:
        """Returns the path of a blob's file, whether it exists or not."""
        return self.store.path(digest)

    def has(self, digest: str) -> bool:
        """Returns whether this master has a complete blob on disk."""
        return self.store.size(digest) is not None

    def use(self, digest: str) -> bool:
        """Renews a blob's grace period on this master, and returns whether the blob is on disk here."""
        self.used_s[digest] = time.monotonic()
        return self.has(digest)

    def drop(self, digest: str) -> None:
        """Deletes a blob that is neither referenced nor in use."""
        self._forget(digest)
        self._peer_copies.pop(digest, None)
        if is_chunked(digest):
            self.store.chunked.remove(digest)
        else:
            self.path(digest).unlink(missing_ok=True)

    def hold(self, for_s: float) -> None:
        """Keeps all blobs of this master for at least `for_s` seconds."""
        self.held_until_s = max(self.held_until_s, time.monotonic() + for_s)

    async def close(self) -> None:
        """Cancels running copies and closes the connections to the peers."""
        await self.tasks.close()
        await self.store.chunked.close()
        tasks = list(self._background)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        self._mapped.clear()
        if self._session is not None:
            await self._session.close()
        self.store.close()

    # ------------------------------------------------------------ writing

    async def put(self, stream: AsyncIterable[Bytes], digest: str, size_bytes: int = 0) -> bool:
        """Stores the bytes on a majority of masters; returns whether they were new here. `size_bytes`: if known.

        Errors: BadBlob (wrong digest, too large), NoMajority, OSError (this disk).
        """
        if size_bytes > CHUNK_BYTES and not self.has(digest):
            await self._put_everywhere(stream, digest, size_bytes)
            return True
        new = await self.put_here(stream, digest)
        await self._ensure(digest, ask_first=not new)
        return new

    async def _put_everywhere(self, stream: AsyncIterable[Bytes], digest: str, size_bytes: int) -> None:
        """Stores a stream here while relaying it to all other masters, and returns once a majority has the blob.

        Each peer verifies the bytes itself; one that has not kept up gets them from the file afterwards.
        """
        relays = {peer: Relay(partial(self._send_chunks, peer, digest, size_bytes)) for peer in self._peers}

        async def finish(peer: str, digest: str) -> bool:
            return await relays[peer].arrived() or await self._send(peer, digest)

        try:
            await self.put_here(relayed(stream, relays.values()), digest)
        except BaseException:
            for relay in relays.values():
                relay.cancel()
            raise
        await self._until_majority(digest, finish, relays)
        await self._confirm_majority(digest)

    async def put_here(self, stream: AsyncIterable[Bytes], digest: str, *, spare: bool = False) -> bool:
        """Stores the bytes on this master alone; returns whether they were new. Errors: BadBlob, OSError."""
        if self.use(digest):
            await _drain(stream, self.limit_bytes)
            return False
        await self.store.put(stream, digest, self.limit_bytes, spare=spare)
        self.use(digest)
        return True

    async def put_bytes(self, data: bytes) -> str:
        """Stores `data` on a majority of masters; returns its digest. Errors: NoMajority, OSError."""
        digest = await self.store.digest_of(data)
        await self.put(_once(data), digest)
        return digest

    async def put_small(self, contents: Mapping[str, bytes]) -> None:
        """Like `put` for several blobs, by their digests, with one request to each peer."""

        async def send(peer: str, _: str) -> bool:
            has_stored = await self.ask_peer(peer, SMALL_PATH, body) is not None
            for digest in contents if has_stored else ():
                self._note_holder(digest, peer)
            return has_stored

        body = msgspec.msgpack.encode({"contents": contents})
        await self.put_small_here(contents)
        for digest in contents:  # One round is enough for all, unless it fails.
            await self._until_majority(digest, send, self._peers.keys())
            await self.ensure_majority(digest)

    async def put_small_here(self, contents: Mapping[str, bytes]) -> None:
        """Like `put_here` for several blobs, by their digests."""
        await asyncio.gather(*(self.put_here(_once(data), digest) for digest, data in contents.items()))

    async def ensure_majority(self, digest: str) -> int:
        """Makes a blob durable, on a majority of masters or else on enough hosts, and returns its size.

        Call it before proposing a log command that names the blob. Errors: UnknownBlob, NoMajority, BadBlob.
        """
        if not is_digest(digest):
            raise BadBlob(f"{digest!r} is not a SHA-256 (64 lower-case hexadecimal digits)")
        if is_chunked(digest):
            return await self._ensure_chunked(digest)
        await self._ensure(digest, ask_first=True)
        return self.store.size(digest) or 0

    async def _ensure_chunked(self, digest: str) -> int:
        """Makes a chunked blob durable, on masters or on hosts, before a log command names it. Returns its size."""
        self.freeing.note_reliance(digest)
        # Masters open some blobs, such as the arguments of a map. The next leader must not need a host for these.
        if self.has(digest) or not self.copies.durable_holders(digest):
            try:
                await self.ensure_on_masters(digest)
                return self.store.size(digest) or 0
            except UnknownBlob:
                await self.hosts.find(digest)
            except NoRoom:
                pass
        size_bytes = self.hosts.size_bytes(digest) or self.store.size(digest) or 0
        # Another job with a data set does not have to wait while a lost copy of it is made again.
        is_tended = digest in self.copies.required and self.hosts.holders(digest)
        if not (is_tended and (digest in blobs_of_data_sets(self.state()) or self.referenced.jobs(digest))):
            await self.make_durable(digest, size_bytes)
        return size_bytes

    async def make_durable(self, digest: str, size_bytes: int, *, may_use_masters: bool = True) -> None:
        """Copies a blob that a host has to enough machines that it may be acknowledged (ADR 0065).

        If the masters have room, a large blob goes to other hosts first, and the masters fetch it later; failing that,
        they fetch it now. Otherwise it stays on hosts. Errors: UnknownBlob, BadBlob, NoMajority.
        """
        if may_use_masters and self.master_copies.can_take(digest, size_bytes):
            if size_bytes >= CHUNKED_FROM_BYTES and await self.copies.copy_to_peers(digest, size_bytes):
                return
            with contextlib.suppress(NoRoom):
                await self.master_copies.ensure(digest, size_bytes)
                return
        await self.copies.ensure(digest, size_bytes)

    async def ensure_on_masters(self, digest: str) -> None:
        """Spreads a chunked blob from one master to a majority. Errors: UnknownBlob, NoRoom, NoMajority."""
        try:
            await self._ensure(digest, ask_first=True)
        except NoMajority as error:
            if self._count(digest) + len(self._full_peers) < self._majority:
                raise
            raise NoRoom(f"the disks of the masters {', '.join(sorted(self._full_peers))} are full") from error

    def start_copy(self, digest: str, peer: str, host: Introduction | None = None) -> asyncio.Task[bool]:
        """Has another master fetch a chunked blob from a host, or else from here, where it may still be arriving.

        The task says whether it did.
        """
        return self.tasks.start(("send", peer, digest), partial(self._ask_to_fetch, peer, digest, host))

    async def _ask_to_fetch(self, peer: str, digest: str, host: Introduction | None = None) -> bool:
        """Has another master fetch a chunked blob, and repeats the request while that is pending.

        Returns whether it has it.
        """
        path, body = f"{digest}/fetch?source={self._master_id}", msgspec.to_builtins(host)
        try:
            while peer in self._peers:
                answer = await self._peer_blobs(peer).request("POST", path, json=body)
                if not msgspec.json.decode(answer, type=UploadState).pending:
                    self._full_peers.discard(peer)
                    self._note_holder(digest, peer)
                    return True
        except (UnknownBlob, BadBlob) as error:
            log.info("blob %s could not be copied to master %s: %s", digest, peer, error)
            if isinstance(error, NoRoom):
                self._full_peers.add(peer)
        return False

    async def _ensure(self, digest: str, *, ask_first: bool) -> None:
        """Returns once a majority of masters, this one included, has a blob and has lately renewed its grace period.

        `ask_first`: ask which peers have it before sending it. Errors: UnknownBlob, NoMajority.
        """
        if self.use(digest) and self._count(digest) >= self._majority:
            return
        # Asking is useless for a new blob, which no other master has, and for a chunked one, whose copy asks anyway.
        if ask_first and not (is_chunked(digest) and self.has(digest)):
            await self._until_majority(digest, self._ask_head, self._peers.keys() - self._fresh(digest))
        if not self.has(digest):
            if not self._fresh(digest):
                raise UnknownBlob(digest)
            await self.fetch(digest)
        await self._until_majority(digest, self._send, self._peers.keys() - self._fresh(digest))
        await self._confirm_majority(digest)

    async def _confirm_majority(self, digest: str) -> None:
        """Checks that a majority of masters has lately confirmed a blob, asking again if need be.

        Errors: NoMajority.
        """
        # Sending may have taken longer than TRUST_S.
        await self._until_majority(digest, self._ask_head, self._peers.keys() - self._fresh(digest))
        if self._count(digest) < self._majority:
            raise NoMajority(f"{self._count(digest)} of {len(self._peers) + 1} masters have blob {digest}")

    def _count(self, digest: str) -> int:
        """Returns how many masters are known to have a blob: this one, and the peers that have lately confirmed it."""
        return len(self._fresh(digest)) + self.has(digest)

    def _fresh(self, digest: str) -> set[str]:
        """Returns the peers that had the blob a moment ago: each keeps it for its grace period from then on."""
        since = time.monotonic() - TRUST_S
        return {peer for peer, at in self._peer_copies.get(digest, {}).items() if at >= since and peer in self._peers}

    def _note_holder(self, digest: str, peer: str) -> None:
        """Records that a peer has just confirmed a blob, in a cache that evicts the least recently confirmed blobs."""
        self._peer_copies.setdefault(digest, {})[peer] = time.monotonic()
        self._peer_copies.move_to_end(digest)
        if len(self._peer_copies) > KNOWN_DIGESTS:
            self._peer_copies.popitem(last=False)

    async def _until_majority(
        self, digest: str, act: Callable[[str, str], Awaitable[bool]], peers: Collection[str]
    ) -> None:
        """Runs `act` for all peers at once; returns when enough have the blob, while the rest continue in the
        background."""

        async def one(peer: str) -> bool:
            held = await act(peer, digest)
            if held:
                self._note_holder(digest, peer)
            return held

        if self._count(digest) >= self._majority:
            return
        pending = {asyncio.create_task(one(peer)) for peer in peers}
        for task in pending:
            self._background.add(task)
            task.add_done_callback(self._background.discard)
        while pending and self._count(digest) < self._majority:
            _, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)

    async def _ask_head(self, peer: str, digest: str) -> bool:
        """Returns whether a peer has a blob; False if it does not answer."""
        try:
            async with self._head(peer, digest) as answer:
                return answer.status == 200
        except aiohttp.ClientError, TimeoutError:
            return False

    def _head(self, peer: str, digest: str) -> AbstractAsyncContextManager[aiohttp.ClientResponse]:
        """Sends a peer a HEAD request for a blob, with a short timeout."""
        return self._http().head(self._url(peer, digest), timeout=_HEAD_TIMEOUT, ssl=verifying(self._trust))

    async def version_of(self, peer: str) -> int | None:
        """Returns the version of a peer's state; None if it does not answer."""
        if peer not in self._peers:
            return None
        try:
            # Every response has the version in a header, so a digest of no blob will do.
            async with self._head(peer, "0" * 64) as answer:
                return int(answer.headers.get("Depalma-Index", ""))
        except aiohttp.ClientError, TimeoutError, ValueError:
            return None

    def peers(self) -> Collection[str]:
        """Returns the ids of the other masters."""
        return self._peers.keys()

    async def ask_peer(self, peer: str, path: str, body: bytes) -> bytes | None:
        """Returns another master's response to a POST of msgpack; None if there is none, or an error."""
        if peer not in self._peers:
            return None
        headers = {"Content-Type": "application/msgpack", "Accept": "application/msgpack"}
        url, tls = self._peers[peer] + path, verifying(self._trust)
        try:
            async with self._http().post(url, data=body, headers=headers, ssl=tls) as answer:
                if answer.status == 200:
                    return await answer.read()
                log.info("master %s refused %s: %s %s", peer, path, answer.status, await _start_of(answer))
        except (aiohttp.ClientError, TimeoutError) as error:
            log.info("master %s does not answer %s: %s", peer, path, str(error) or type(error).__name__)
        return None

    async def _send(self, peer: str, digest: str) -> bool:
        """Copies a blob to a peer, and returns whether that worked.

        Plain blobs are pushed; the peer pulls chunked ones.
        """
        if is_chunked(digest):
            return await self._ask_to_fetch(peer, digest)
        return await self._send_chunks(peer, digest, self.store.size(digest) or 0, self.store.chunks(digest))

    async def _send_chunks(self, peer: str, digest: str, size: int, chunks: AsyncIterator[Bytes]) -> bool:
        """Uploads a plain blob's bytes to a peer. Returns whether the peer has stored them; a failure is logged."""
        if peer not in self._peers:
            return False
        url, headers, tls = self._url(peer, digest), {"Content-Length": str(size)}, verifying(self._trust)
        try:
            async with self._http().put(url, data=chunks, headers=headers, ssl=tls) as answer:
                if answer.status in (200, 201):
                    return True
                log.warning("master %s refused blob %s: %s %s", peer, digest, answer.status, await _start_of(answer))
        except (aiohttp.ClientError, TimeoutError, OSError) as error:
            log.info("blob %s could not be copied to master %s: %s", digest, peer, str(error) or type(error).__name__)
        return False

    # ------------------------------------------------------------ reading

    async def fetch(self, digest: str, source: str | Introduction = "") -> Path:
        """Returns the path of the blob's file, after copying it from another machine if it is not here.

        `source`: a host, or the master to which the blob is being uploaded. Errors: UnknownBlob, BadBlob, OSError.
        """
        if not is_digest(digest):
            raise UnknownBlob(digest)
        if is_chunked(digest):
            if not await self.store.chunked.is_sound(digest):
                await self.tasks.run(digest, lambda: self._fetch_chunked(digest, source))
        elif not self.has(digest):
            await self.tasks.run(digest, lambda: self._fetch(digest))
        return self.path(digest)

    async def _fetch_chunked(self, digest: str, source: str | Introduction) -> None:
        """Copies a chunked blob here from the given host or master; without a `source`, from any holder."""
        if isinstance(source, Introduction):
            # The masters' own session has their token, which no host may see.
            async with aiohttp.ClientSession(
                headers={"Authorization": f"Bearer {source.ticket}"}, auto_decompress=False
            ) as http:
                await self._pull(
                    digest, {source.name: HttpBlobs(http, source.url, context_trusting(source.certificate))}
                )
        elif source in self._peers:
            await self._pull(digest, {source: self._peer_blobs(source)})
        else:
            # Masters come first, to spare the hosts and their connections. Among them the leader comes last, since
            # every request and heartbeat of the cluster shares its link.
            masters = self._fresh(digest)
            followers = masters - {self._leader_id()}
            with contextlib.suppress(UnknownBlob):
                await self._pull(digest, {peer: self._peer_blobs(peer) for peer in followers or masters})
            if not self.has(digest):
                self._peer_copies.pop(digest, None)
                await self._pull(digest, await self.holders(digest))
        if source:
            # Most copies that are made for durability are never read, and should not crowd out other cached files.
            await asyncio.to_thread(drop_from_page_cache, self.path(digest))

    async def _pull(self, digest: str, holders: Mapping[str, Holder]) -> None:
        """Fetches a chunked blob from these holders, all at once. Errors: NoRoom; UnknownBlob if all of them fail."""

        async def begin(manifest: Manifest) -> list[int]:
            if manifest.size_bytes > self.limit_bytes and self.copies.durable_holders(digest):
                raise NoRoom(f"its {manifest.size_bytes:,} bytes are too much for a master to open (max_blob_bytes)")
            return await self.store.chunked.begin(manifest)

        errors = await pull(self.store.chunked, digest, holders, begin)
        if not self.use(digest):
            raise UnknownBlob(digest, f"blob {digest} cannot be fetched: {'; '.join(map(str, errors.values()))}")

    async def holders(self, digest: str, *, answering: bool = False) -> Mapping[str, Holder]:
        """Returns other machines that have a chunked blob, at least one, by name.

        Connected hosts that have it come first. Otherwise the other masters are asked, and then the leader waits a
        moment for hosts. With `answering`, the first host has just answered. Errors: UnknownBlob, Unreachable.
        """
        if not self.hosts.holders(digest):
            if not self._fresh(digest):
                await self.on_no_master({digest})
            if self._fresh(digest):
                return {peer: self._peer_blobs(peer) for peer in self._fresh(digest)}
            if not self.leads:
                raise UnknownBlob(digest)
        find = self.hosts.find_answering if answering else self.hosts.find
        try:
            return {link.host: link for link in await find(digest)}
        except UnknownBlob as error:
            jobs = self.referenced.jobs(digest)
            raise UnknownBlob(digest, f"data of job {jobs[0].id}: {error}" if jobs else str(error)) from None

    async def read_chunked[T](self, digest: str, read: Callable[[Holder], Awaitable[T]]) -> T:
        """Reads from this master's copy, or relays from another machine. Errors: UnknownBlob, BadBlob."""
        if self.has(digest):
            with contextlib.suppress(UnknownBlob):  # damaged
                return await read(self.store.chunked)
        problems = []
        for holder in (await self.holders(digest, answering=True)).values():
            try:
                return await read(holder)
            except (UnknownBlob, Unreachable) as error:
                problems.append(str(error))
        self._peer_copies.pop(digest, None)
        raise Unreachable(f"blob {digest[:12]} cannot be read: {'; '.join(problems)}")

    async def stream(self, manifest: Manifest, begin: int, end: int) -> AsyncIterator[Bytes]:
        """Yields a range of a chunked blob from wherever it is, verified. Errors: UnknownBlob, BadBlob."""

        async def read_verified(numbers: list[int], holder: Holder) -> Bytes:
            if holder is self.store.chunked:
                return await self.store.chunked.read(manifest.digest, numbers, always_verify=True)
            data = await holder.read(manifest.digest, numbers)
            await asyncio.to_thread(manifest.verified, numbers, data)
            return data

        for numbers in manifest.batches(manifest.covering(begin, end)):
            self.freeing.note_read(manifest.digest)
            data = await self.read_chunked(manifest.digest, partial(read_verified, numbers))
            offset = manifest[numbers[0]].offset
            yield data[max(0, begin - offset) : end - offset]

    async def on_no_master(self, digests: set[str]) -> set[str]:
        """Returns those of the blobs that no master has, and notes who has the others.

        Errors: Unreachable if too few masters answer to be sure.
        """
        lacking = {digest for digest in digests if not self.has(digest)}
        asked, silent = sorted(lacking), set[str]()

        async def ask(peer: str, some: list[str]) -> None:
            held = await self._held_by(peer, some)
            if held is None:
                silent.add(peer)
            for digest in held or ():
                self._note_holder(digest, peer)
                lacking.discard(digest)

        for first in range(0, len(asked), MOST_DIGESTS):
            await asyncio.gather(*(ask(peer, asked[first : first + MOST_DIGESTS]) for peer in self._peers))
        if lacking and len(silent) >= self._majority:
            raise Unreachable(f"the masters {', '.join(sorted(silent))} do not answer")
        return lacking

    async def _held_by(self, peer: str, digests: list[str]) -> list[str] | None:
        """Returns those of the blobs that a peer has; None if it does not answer in time."""
        answer = None
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_HEAD_TIMEOUT.total):
                answer = await self.ask_peer(peer, HELD_PATH, msgspec.msgpack.encode({"digests": digests}))
        return None if answer is None else msgspec.msgpack.decode(answer, type=list[str])

    async def answering_masters(self) -> set[str]:
        """Returns the other masters that say which blobs they have."""
        return {peer for peer in list(self._peers) if await self._held_by(peer, []) is not None}

    async def follower_with(self, digest: str) -> str:
        """Returns the base URL of another master that has a blob of this one; empty if there is none."""
        if self.has(digest):
            await self._until_majority(digest, self._ask_head, self._peers)
        return next((self._peers[peer] for peer in self._fresh(digest)), "")

    async def _fetch(self, digest: str) -> Path:
        """Downloads a plain blob from the first peer that has it, known holders first. Errors: UnknownBlob."""
        known = self._peer_copies.get(digest, {})
        for peer in sorted(self._peers, key=lambda peer: peer not in known):
            try:
                async with self._http().get(self._url(peer, digest), ssl=verifying(self._trust)) as answer:
                    if answer.status == 200:
                        await self.store.put(answer.content.iter_any(), digest, self.limit_bytes)
                        self._note_holder(digest, peer)
                        self.use(digest)
                        return self.path(digest)
            except (aiohttp.ClientError, TimeoutError, BadBlob) as error:
                log.warning("blob %s from master %s: %s", digest, peer, str(error) or type(error).__name__)
        raise UnknownBlob(digest)

    async def read(self, digest: str) -> bytes:
        """Returns the bytes, checked against the digest. Errors: UnknownBlob, OSError."""
        data = self._cache.get(digest)
        if data is not None:
            self._cache.move_to_end(digest)
            return data
        await self.fetch(digest)
        try:
            data = await self.store.read(digest)
        except BadBlob as error:  # damaged on disk; the file was moved aside
            log.error("%s; fetching it from another master", error)
            await self.fetch(digest)
            data = await self.store.read(digest)
        if len(data) <= CACHE_ENTRY_BYTES and digest not in self._cache:
            self._cache[digest] = data
            self._cache_bytes += len(data)
            while self._cache_bytes > CACHE_BYTES:
                self._cache_bytes -= len(self._cache.popitem(last=False)[1])
        return data

    async def check(self, digest: str) -> None:
        """Verifies the blob on disk; fetches a damaged one from another master. Errors: UnknownBlob."""
        try:
            if is_chunked(digest):
                await self.store.chunked.is_sound(digest, read_again=True)
            elif self.has(digest):
                await self.store.check(digest)
        except BadBlob as error:
            log.error("%s; fetching it from another master", error)
            self._forget(digest)
        await self.fetch(digest)

    def _forget(self, digest: str) -> None:
        """Removes a blob from the caches in memory."""
        data = self._cache.pop(digest, None)
        self._cache_bytes -= len(data or b"")
        self._mapped.pop(digest, None)

    async def item(self, digest: str, position: int, limit_bytes: int = 0) -> bytes:
        """Returns item `position` of a blob of packed items. Errors: UnknownBlob, items.BadItems, IndexError."""
        return items.read(await self._map(digest), position, limit_bytes)

    async def items_count(self, digest: str) -> int:
        """Returns how many items a blob of packed items has. Errors: UnknownBlob, items.BadItems."""
        return items.count(await self._map(digest))

    async def check_items(self, digest: str) -> None:
        """Returns if each item of a blob can be read. Errors: UnknownBlob, items.BadItems."""
        await asyncio.to_thread(items.check, await self._map(digest))

    async def attachments(self, payload: Payload, stated: Attached | None = None) -> Table:
        """Returns the table of attachments of packed arguments, or of a function whose spec has `stated` them.

        Errors: UnknownBlob, BadBlob, OSError.
        """
        if stated is not None:
            return ((0, stated),)
        if not payload.digest:
            return table_in_payload(payload.inline)
        table = self._tables.get(payload.digest)
        if table is None:
            table = self._tables[payload.digest] = table_in_payload(await self._map(payload.digest))
            if len(self._tables) > _TABLES:
                self._tables.popitem(last=False)
        return table

    async def _map(self, digest: str) -> memoryview:
        """Returns a verified view of a blob's bytes, fetching the blob if need be.

        Large blobs are mapped, and views cached.
        """
        view = self._mapped.get(digest)
        if view is not None:
            self._mapped.move_to_end(digest)
            return view
        path = await self.fetch(digest)
        if path.stat().st_size <= CACHE_ENTRY_BYTES:
            view = memoryview(await self.read(digest))
        else:
            if not self.store.chunked.is_fresh(digest):
                await self.check(digest)
            with path.open("rb") as file:
                view = memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ))
        self._mapped[digest] = view
        if len(self._mapped) > MAPPED_FILES:
            self._mapped.popitem(last=False)
        return view

    # ------------------------------------------------------------ peers

    def _http(self) -> aiohttp.ClientSession:
        if self._session is None:
            connector = aiohttp.TCPConnector(limit=0)  # requests that wait for a frozen master must not block others
            self._session = aiohttp.ClientSession(
                connector=connector, headers=self._headers, timeout=_TIMEOUT, auto_decompress=False
            )
        return self._session

    def _peer_blobs(self, peer: str) -> HttpBlobs:
        return HttpBlobs(self._http(), f"{self._peers[peer]}/internal/blobs", verifying(self._trust))

    def _url(self, peer: str, digest: str) -> str:
        return f"{self._peers[peer]}/internal/blobs/{digest}"


async def _once(data: bytes) -> AsyncIterator[bytes]:
    yield data


async def _drain(stream: AsyncIterable[Bytes], limit_bytes: int) -> None:
    """Reads and discards the stream: a sender that gets its response too early would see a broken pipe."""
    async for chunk in stream:
        limit_bytes -= len(chunk)
        if limit_bytes < 0:
            raise BadBlob("it exceeds the size limit of blobs", code="too_large")


async def _start_of(answer: aiohttp.ClientResponse) -> str:
    """Returns the beginning of a response's body as text, for the log."""
    return (await answer.content.read(300)).decode("utf-8", "replace")
