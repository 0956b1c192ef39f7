"""How the rest of the agent gets and stores blobs of both kinds; see blobs/DESIGN.md."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import io
import logging
import os
import shutil
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import TypeVar

import aiohttp
import msgspec

from depalma.agent.blobs.blob_cache import BlobCache, Cost, Derived
from depalma.agent.blobs.chain_fetch import ChainFetch
from depalma.agent.blobs.peers import Peers
from depalma.agent.blobs.plain_blobs import NOT_ADMITTED, BlobUnavailable, PlainBlobs
from depalma.common.back_off import pauses
from depalma.common.blob_files.chunked_files import Reuse, read_manifest
from depalma.common.blob_files.errors import BadBlob, NoRoom, StoreFull, UnknownBlob, Unreachable
from depalma.common.blob_files.pulling import REQUESTS_AT_ONCE, Holder, HttpBlobs
from depalma.common.blob_files.shared_tasks import SharedTasks
from depalma.common.files.chunking import cut
from depalma.common.security.pinned import context_trusting
from depalma.common.security.trust import Trust, verifying
from depalma.model import Payload
from depalma.model.data.digests import is_chunked, is_digest
from depalma.model.data.manifests import CHUNKED_FROM_BYTES, Bytes, Manifest, chunk_hash
from depalma.model.protocols.blobs import Holders, Introduction, UploadState

__all__ = ["BlobLost", "BlobTransfer", "BlobUnavailable", "NoRoomYet"]

log = logging.getLogger(__name__)
T = TypeVar("T")
#: Prepares the file of a blob, and returns the numbers of its missing chunks.
_Begin = Callable[[Manifest], Awaitable[list[int]]]

_FIRST_PAUSE_S, _LONGEST_PAUSE_S = 0.05, 1.0
#: A host that could not be reached is not tried again for this long; the masters relay instead.
_AVOID_S = 300.0
#: A part of a blob is asked for again for this long, which outlasts an election.
_READ_FOR_S = 30.0
#: Each transfer holds some batches in memory.
_UPLOADS_AT_ONCE, _FETCHES_AT_ONCE = 4, 8


class BlobLost(BlobUnavailable):
    """No master and no live host has the blob."""


class NoRoomYet(BlobUnavailable):
    """The store is full, and will take the blob once other data has been removed."""


class BlobTransfer:
    """Fetches blobs into the cache and uploads files. `masters` gives the base URLs, the leader first.

    Nothing is uploaded unless the agent `is_admitted` by a leader.
    """

    def __init__(
        self,
        root: Path,
        session: aiohttp.ClientSession,
        masters: Callable[[], list[str]],
        budget_bytes: int,
        trust: Trust | None = None,
        *,
        in_use: Callable[[str], bool] = lambda _: False,
        on_evicted: Callable[[str], None] = lambda _: None,
        has_sandboxes: Callable[[], bool] = bool,
        is_admitted: Callable[[], bool] = lambda: True,
    ) -> None:
        self.cache = BlobCache(root, budget_bytes, in_use, on_evicted)
        self.peers = Peers(self.cache.chunked)
        self.is_linked = asyncio.Event()  #: The `BlobLink` sets this.
        self._files = self.cache.chunked
        self._plain = PlainBlobs(session, masters, trust, is_admitted)
        self._is_admitted = is_admitted
        self._session = session
        self._masters = masters
        self._trust = trust
        self._has_sandboxes = has_sandboxes
        self._tasks = SharedTasks()
        self._upload_turn = asyncio.Semaphore(_UPLOADS_AT_ONCE)
        self._fetch_turn = asyncio.Semaphore(_FETCHES_AT_ONCE)
        self._avoid_until: dict[str, float] = {}  #: until when each unreachable host is skipped as a source
        self._bytes_per_s = 0.0  #: of the latest large fetch
        self.offer = self._plain.offer

    async def close(self) -> None:
        """Cancels all transfers, and stops serving other hosts."""
        await self._tasks.close()
        await self._files.close()
        await self.peers.close()

    def manifest(self, digest: str) -> Manifest:
        """Returns the manifest of a chunked blob that is here. Errors: BadBlob, OSError."""
        return read_manifest(self._files.path(digest))

    def spare(self, digest: str) -> None:
        """Notes that a blob has been unpacked, and can be evicted before all others."""
        self.cache.note_use(digest, Cost.NOTHING)

    def count_in_budget(self, entries: Callable[[], Iterable[Derived]]) -> None:
        """Lets directories share the host's budget. `entries` is called often, and should not touch the disk."""
        self.cache.derived.append(entries)

    # ------------------------------------------------------------ fetching

    async def have(self, digest: str, for_s: float, reuse: Reuse | None = None, *, will_sync: bool = False) -> Path:
        """Returns the verified file of a blob, after fetching it if necessary.

        `reuse` and `will_sync` are those of `ChunkedFiles.begin`.
        Errors: BlobLost; BlobUnavailable after `for_s` seconds without progress, or if the disk is full.
        """
        if not is_digest(digest):
            raise BlobUnavailable(f"{digest[:80]!r} is not a SHA-256")
        path = self.cache.directory / digest
        with self.cache.pinned(digest):
            if is_chunked(digest):
                if not await self._files.is_sound(digest):
                    begin = partial(self.cache.begin, reuse=reuse, will_sync=will_sync)
                    await self._tasks.run(digest, lambda: self._fetch_chunked(digest, for_s, begin))
            elif not path.exists():
                await self._plain.fetch(digest, path, for_s)
                self.cache.note_file(digest)
        self.cache.note_use(digest)
        return path

    async def fetch(self, digest: str, target: Path, for_s: float) -> None:
        """Puts a verified blob at `target`. Errors: as `have`; OSError."""
        if not is_chunked(digest):
            await self._plain.fetch(digest, target, for_s)
            return
        with self.cache.pinned(digest):
            cached = await self.have(digest, for_s)
            await self._tasks.run(target, lambda: asyncio.to_thread(_copy, cached, target))
        self.spare(digest)

    async def _fetch_chunked(self, digest: str, for_s: float, begin: _Begin) -> None:
        """Waits for a free download slot, and fetches a chunked blob, which is marked as arriving meanwhile."""
        async with self._fetch_turn:
            with self._files.expecting(digest):
                await self._keep_trying(digest, for_s, begin)

    async def _keep_trying(self, digest: str, for_s: float, begin: _Begin) -> None:
        """Retries the fetch of a chunked blob with back-off, until `for_s` seconds pass without progress.

        A new chunk counts as progress, and so does a newly failed holder, since the next try goes to another one.
        """
        failed = {host for host, until_s in self._avoid_until.items() if until_s > time.monotonic()}
        deadline_s, missing = time.monotonic() + for_s, self._files.missing_count(digest)
        for pause_s in pauses(_FIRST_PAUSE_S, _LONGEST_PAUSE_S, growth=1.5):
            failed_before = len(failed)
            try:
                problem = await self._fetch_once(digest, begin, failed)
            except UnknownBlob as error:
                raise BlobLost(str(error)) from None
            except NoRoom as error:
                raise BlobUnavailable(f"blob {digest[:12]} cannot be stored: {error}") from error
            except (BadBlob, OSError) as error:
                problem = str(error)
            if digest in self._files.sizes:
                return
            if self._files.missing_count(digest) != missing or len(failed) > failed_before:
                deadline_s, missing = time.monotonic() + for_s, self._files.missing_count(digest)
            if time.monotonic() + pause_s > deadline_s:
                raise BlobUnavailable(f"blob {digest[:12]} cannot be fetched: {problem}")
            await asyncio.sleep(pause_s)

    async def _fetch_once(self, digest: str, begin: _Begin, failed: set[str]) -> str:
        """Tries once to fetch a blob from the holders that the leader names, and returns their errors as text.

        The leader is asked to avoid the holders in `failed`, and those that fail in this try are added to that set.
        """
        if not self.is_linked.is_set():
            with contextlib.suppress(TimeoutError):  # without the link, the leader cannot name other hosts
                await asyncio.wait_for(self.is_linked.wait(), _LONGEST_PAUSE_S)
        leader = self._leader()
        answer = await self.ask_leader(f"blobs/{digest}/sources", {"avoid": sorted(failed)})
        holders = msgspec.json.decode(answer, type=Holders)
        if holders.peers:
            used = {peer.host: self.peers.blobs_of(peer) for peer in holders.peers}
        else:
            is_follower_usable = holders.follower in self._masters() and holders.follower not in failed
            url = holders.follower if is_follower_usable else leader
            used = {url: self._blobs_at(f"{url}/v1/blobs", ticket=holders.ticket)}
        fetch = ChainFetch(self._files, digest, used, self._bytes_per_s)
        await fetch.run(begin)
        self._bytes_per_s = fetch.bytes_per_s
        for name, error in fetch.errors.items():
            log.info("blob %s cannot be fetched from %s: %s", digest[:12], name, error)
            failed.add(name)
            if isinstance(error, Unreachable) and holders.peers:
                self._avoid_until[name] = time.monotonic() + _AVOID_S
        if self._files.sizes.get(digest, 0) >= CHUNKED_FROM_BYTES:
            log.info("blob %s was fetched from %s", digest[:12], ", ".join(sorted(fetch.senders)) or "this disk")
        return "; ".join(map(str, fetch.errors.values()))

    async def read_part(self, digest: str, read: Callable[[Holder], Awaitable[T]], size_bytes: int = 0) -> T:
        """Calls `read` with a holder of a chunked blob, to get about `size_bytes` of it without the rest.

        Much comes straight from a host or a follower, as for clients. Otherwise, or if that fails, the leader sends or
        relays it. Errors: BlobLost; BlobUnavailable if the leader fails for `_READ_FOR_S`.
        """
        with contextlib.suppress(UnknownBlob, BadBlob), self.cache.pinned(digest):
            if digest in self._files.sizes:
                return await read(self._files)
            if size_bytes >= CHUNKED_FROM_BYTES:
                answer = await self._blobs_at(f"{self._leader()}/v1/blobs").request("GET", f"{digest}/holder")
                other = msgspec.json.decode(answer, type=Introduction)
                if other.certificate:
                    # The agent's own session has its token, which no other host may see.
                    headers = {"Authorization": f"Bearer {other.ticket}"}
                    async with aiohttp.ClientSession(headers=headers, auto_decompress=False) as http:
                        return await read(HttpBlobs(http, other.url, context_trusting(other.certificate)))
                if other.url in self._masters():
                    return await read(self._blobs_at(f"{other.url}/v1/blobs"))
        deadline_s, waits = time.monotonic() + _READ_FOR_S, pauses(_FIRST_PAUSE_S, _LONGEST_PAUSE_S, growth=1.5)
        while True:
            try:
                return await read(self._blobs_at(f"{self._leader()}/v1/blobs"))
            except UnknownBlob as error:
                raise BlobLost(str(error)) from None
            except BadBlob as error:
                if time.monotonic() > deadline_s:
                    raise BlobUnavailable(f"blob {digest[:12]} cannot be read: {error}") from error
            await asyncio.sleep(next(waits))

    async def ask_leader(self, path: str, question: object) -> Bytes:
        """Posts JSON to a route below /v1/agent, and returns the answer. Errors: BadBlob, UnknownBlob."""
        return await self._blobs_at(f"{self._leader()}/v1/agent").request("POST", path, json=question)

    def _leader(self) -> str:
        return self._masters()[0]

    def _blobs_at(self, url: str, **query: str) -> HttpBlobs:
        return HttpBlobs(self._session, url, verifying(self._trust), query)

    # ------------------------------------------------------------ storing

    async def add(self, file: Path, durable: bool = True) -> Payload:
        """Moves a finished file into the cache, and uploads it unless it is chunked and need not be `durable`.

        Errors: as `upload`; OSError.
        """
        payload = await self.adopt(file, durable)
        if durable or not is_chunked(payload.digest):
            await self.upload(payload.digest)
        self.cache.evict()
        return payload

    async def adopt(self, file: Path, durable: bool = True, *, is_own: bool = False) -> Payload:
        """Names a finished file by its content, and moves it into the cache. The file is read once.

        `is_own`: the agent has written the file itself, where no sandbox reaches. Errors: OSError.
        """
        # A task may still have the file open. Without a copy, it could change what others get under this digest.
        is_exposed = not is_own and self._has_sandboxes()
        name = await asyncio.to_thread(_name_a_copy if is_exposed else _name, file, durable)
        if isinstance(name, Manifest):
            await self._files.adopt(file, name)
            payload = name.payload
        else:
            payload = name
            os.rename(file, self.cache.directory / payload.digest)
            self.cache.note_file(payload.digest)
        self.cache.note_use(payload.digest, Cost.COMPUTE)
        return payload

    async def upload(self, digest: str, *, awaits_hosts: bool = True) -> None:
        """Makes a cached blob durable, however long that takes.

        Without `awaits_hosts`, the store also counts as full if only hosts that are away may have room.
        Errors: BlobUnavailable if it is gone or damaged, or can never fit into the store; NoRoomYet.
        """
        with self.cache.pinned(digest):
            for pause_s in pauses(_FIRST_PAUSE_S, _LONGEST_PAUSE_S, growth=1.5):
                if not await self.try_upload(digest, patient=pause_s > _FIRST_PAUSE_S, awaits_hosts=awaits_hosts):
                    return
                await asyncio.sleep(pause_s)

    async def try_upload(self, digest: str, *, patient: bool = True, awaits_hosts: bool = True) -> str:
        """Tries `upload` once. Returns the problem, which is empty after a success. Errors: as `upload`."""
        path = self.cache.directory / digest
        with self.cache.pinned(digest):
            if not path.exists():
                raise BlobUnavailable(f"blob {digest[:12]} is not on this disk any more")
            if is_chunked(digest):
                problem = await self._try_upload_chunked(digest, awaits_hosts=awaits_hosts)
            else:
                problem = await self._plain.offer_file(path, digest, path.stat().st_size, patient=patient)
        if not problem:
            self.cache.note_use(digest, Cost.FETCH)
        return problem

    async def _try_upload_chunked(self, digest: str, *, awaits_hosts: bool) -> str:
        """Sends the leader a blob's manifest and missing chunks, and commits the upload.

        Returns the problem if a retry may help, and an empty string after a success. Errors: as `upload`.
        """
        if not self._is_admitted():
            return NOT_ADMITTED
        leader = self._blobs_at(f"{self._leader()}/v1/blobs")
        try:
            manifest = await self._files.manifest(digest)
            async with self._upload_turn:
                missing = await _until_done(leader, "PUT", f"{digest}/manifest", manifest.encoded)
                await self._send_chunks(leader, manifest, missing)
            await _until_done(leader, "POST", f"{digest}/commit", b"")
        except StoreFull as error:
            raise NoRoomYet(str(error)) from None
        except (NoRoom, UnknownBlob) as error:
            raise BlobUnavailable(str(error)) from None
        except BadBlob as error:
            if error.code == "too_few_hosts" and not awaits_hosts:
                raise NoRoomYet(str(error)) from None
            log.info("blob %s: %s", digest[:12], error)
            return str(error)
        return ""

    async def _send_chunks(self, leader: HttpBlobs, manifest: Manifest, missing: list[int]) -> None:
        """Uploads the missing chunks in parallel requests, whose senders share one iterator of batches."""
        batches = manifest.batches(missing)

        async def send_batches() -> None:
            for numbers in batches:
                await leader.write(manifest.digest, numbers, await self._files.read(manifest.digest, numbers))

        for error in await asyncio.gather(*(send_batches() for _ in range(REQUESTS_AT_ONCE)), return_exceptions=True):
            if error is not None:
                raise error


async def _until_done(leader: HttpBlobs, method: str, path: str, body: bytes) -> list[int]:
    """Repeats a request while the leader answers `pending`. Returns the numbers of the chunks that it lacks."""
    while True:
        state = msgspec.json.decode(await leader.request(method, path, data=io.BytesIO(body)), type=UploadState)
        if not state.pending:
            return state.missing


def _name(path: Path, durable: bool, copy: Callable[[Bytes], object] = len) -> Manifest | Payload:
    """Returns the manifest of a file, or the name of a plain blob. `copy` is given exactly the bytes that were hashed.

    Cutting by content doubles the work, and pays only for `durable` blobs, whose later versions are uploaded too.
    """

    def entry(chunk: Bytes) -> tuple[bytes, int]:
        copy(chunk)
        return chunk_hash(chunk), len(chunk)

    with path.open("rb") as file:
        size_bytes = os.fstat(file.fileno()).st_size
        if size_bytes >= CHUNKED_FROM_BYTES or not durable:
            return Manifest.of(map(entry, cut(file, size_bytes) if durable else _equal_chunks(file)))
        copy(data := file.read(size_bytes))
        return Payload(digest=hashlib.sha256(data).hexdigest(), size_bytes=len(data))


def _equal_chunks(file: io.BufferedReader) -> Iterator[memoryview]:
    """Yields a file in chunks of one size; each is valid until the next is asked for."""
    buffer = memoryview(bytearray(CHUNKED_FROM_BYTES))
    while size_bytes := file.readinto(buffer):
        yield buffer[:size_bytes]


def _name_a_copy(path: Path, durable: bool) -> Manifest | Payload:
    """Replaces a file by a copy with a new inode, and returns the name of that as `_name` does."""
    part = path.with_name(f"{path.name}.part")
    try:
        with part.open("wb") as copy:
            name = _name(path, durable, copy.write)
        path.unlink()  # ext4 writes a file to disk at once if its rename replaces another.
        part.rename(path)
        return name
    finally:
        part.unlink(missing_ok=True)


def _copy(source: Path, target: Path) -> None:
    """Copies a file under a temporary name and renames it, so that `target` is complete and has a new inode."""
    part = target.with_name(f"{target.name}.part")
    try:
        shutil.copyfile(source, part)
        part.rename(target)
    finally:
        part.unlink(missing_ok=True)
