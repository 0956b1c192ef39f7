"""Transfers plain blobs, which have no chunks, between this host and the masters."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import logging
import os
from collections import Counter
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import aiohttp

from depalma.agent.directory.disk_space import DISK_ERRORS
from depalma.common.back_off import pauses
from depalma.common.security.trust import Trust, verifying
from depalma.errors import DepalmaError

log = logging.getLogger(__name__)

_CHUNK_BYTES = 256 * 1024
_FIRST_PAUSE_S = 0.05
_LONGEST_PAUSE_S = 1.0
_STALL_S = 10.0
#: The time to connect is short at first, to get past a dead master, and then long enough for a slow link.
_CONNECT_S, _SLOW_CONNECT_S = 2.0, 10.0
_OFFER_S = 5.0
_REMEMBERED = 10_000
#: When all masters have denied having a blob so many times, which takes two seconds, waiting longer does not help.
_DENIALS = 8
#: Why an agent uploads nothing before a leader accepts it: masters that have started without their disks would take the
#: blob, while the report that names the blob goes to the real masters later.
NOT_ADMITTED = "no leader has accepted this agent"


class BlobUnavailable(DepalmaError):
    """A blob cannot be fetched in time, or cannot be stored."""


class _NotFound(BlobUnavailable):
    """A master has answered that it does not have the blob."""


class PlainBlobs:
    """Fetches and uploads whole files. `masters` gives the base URLs, the leader first."""

    def __init__(
        self,
        session: aiohttp.ClientSession,
        masters: Callable[[], list[str]],
        trust: Trust | None,
        is_admitted: Callable[[], bool] = lambda: True,
    ) -> None:
        self._is_admitted = is_admitted
        self._session = session
        self._trust = trust
        self._masters = masters
        #: how each transfer ends: with an error, with the blob (True), or by its cancellation (False)
        self._fetching: dict[Path, asyncio.Future[BlobUnavailable | bool]] = {}
        self._doubted: dict[tuple[str, str], None] = {}  #: (master, digest) of downloads that had a wrong SHA-256

    async def fetch(self, digest: str, target: Path, for_s: float) -> None:
        """Fetches a blob to `target` and verifies it. Errors: BlobUnavailable after `for_s` seconds."""
        while (under_way := self._fetching.get(target)) is not None:
            # Two transfers into one file would damage it, although each verifies what it has received.
            await asyncio.wait([under_way])
            outcome = under_way.result()
            if isinstance(outcome, BlobUnavailable):
                raise outcome
            if outcome:
                return
        mine = self._fetching[target] = asyncio.get_running_loop().create_future()
        outcome = False
        try:
            await self._fetch(digest, target, for_s)
            outcome = True
        except BlobUnavailable as error:
            outcome = error
            raise
        finally:
            del self._fetching[target]
            mine.set_result(outcome)

    async def _fetch(self, digest: str, target: Path, for_s: float) -> None:
        """Tries all masters in turn, with back-off, until one has sent the blob. Errors: BlobUnavailable."""
        denials: Counter[str] = Counter()
        end = asyncio.get_running_loop().time() + for_s
        problem = "no master is known"
        connect_s, most_bytes = _CONNECT_S, 0
        for pause_s in pauses(_FIRST_PAUSE_S, _LONGEST_PAUSE_S, growth=1.5):
            for url in self._masters():
                try:
                    await self._fetch_from(url, digest, target, connect_s)
                    return
                except (aiohttp.ClientError, OSError, TimeoutError, BlobUnavailable) as error:
                    if isinstance(error, OSError) and error.errno in DISK_ERRORS:  # no other master helps
                        with contextlib.suppress(OSError):
                            os.unlink(f"{target}.part")
                        raise BlobUnavailable(f"blob {digest[:12]} cannot be stored: {error.strerror}") from error
                    denials[url] += isinstance(error, _NotFound)
                    problem = f"{url}: {str(error) or type(error).__name__}"
            connect_s = min(_SLOW_CONNECT_S, connect_s + 1)
            if (have_bytes := _fetched_bytes(target)) > most_bytes:  # Progress extends the deadline.
                most_bytes = have_bytes
                end = asyncio.get_running_loop().time() + for_s
            if asyncio.get_running_loop().time() + pause_s > end or min(denials.values(), default=0) >= _DENIALS:
                raise BlobUnavailable(f"blob {digest[:12]} cannot be fetched: {problem}")
            await asyncio.sleep(pause_s)

    async def _fetch_from(self, url: str, digest: str, target: Path, connect_s: float) -> None:
        """Downloads a blob from one master, resuming a partial file, and renames it to `target` once verified."""
        part = _part_of(target)
        timeout = aiohttp.ClientTimeout(total=None, sock_connect=connect_s, sock_read=_STALL_S)
        seen, have_bytes = await asyncio.to_thread(_begun, part)
        headers = {"Range": f"bytes={have_bytes}-"} if have_bytes else {}
        # A master that sent wrong bytes is asked to check its own copy first.
        doubt = "?check=1" if (url, digest) in self._doubted else ""
        async with self._session.get(
            f"{url}/v1/blobs/{digest}{doubt}", timeout=timeout, headers=headers, ssl=verifying(self._trust)
        ) as answer:
            if answer.status == 416:
                part.unlink(missing_ok=True)
            if answer.status == 404:
                raise _NotFound("HTTP 404")
            if answer.status not in (200, 206):
                raise BlobUnavailable(f"HTTP {answer.status}")
            if answer.status == 200:
                seen, have_bytes = hashlib.sha256(), 0
            with open(part, "ab" if have_bytes else "wb") as file:  # noqa: ASYNC230 - page cache, in small pieces
                async for chunk in answer.content.iter_chunked(_CHUNK_BYTES):
                    seen.update(chunk)
                    file.write(chunk)
        if seen.hexdigest() != digest:
            part.unlink()
            self._doubted[url, digest] = None
            raise BlobUnavailable("what came has another SHA-256")
        os.rename(part, target)
        self._doubted.pop((url, digest), None)
        while len(self._doubted) > _REMEMBERED:
            del self._doubted[next(iter(self._doubted))]

    async def offer(self, data: bytes, digest: str, for_s: float) -> str:
        """Uploads bytes to a majority of masters, with retries for `for_s` seconds.

        Returns the last problem, or an empty string after a success. Every master is asked at least once.
        """
        end = asyncio.get_running_loop().time() + for_s
        timeout = aiohttp.ClientTimeout(total=_OFFER_S, sock_connect=1)
        back_off = pauses(_FIRST_PAUSE_S, _LONGEST_PAUSE_S, growth=1.5)
        while problem := await self._put(digest, len(data), lambda: data, timeout):
            pause_s = next(back_off)
            if asyncio.get_running_loop().time() + pause_s >= end:
                break
            await asyncio.sleep(pause_s)
        return problem

    async def offer_file(self, path: Path, digest: str, size_bytes: int, *, patient: bool = True) -> str:
        """Asks each master once to store a file on a majority. Returns the problem; empty when they have it."""
        connect_s = _SLOW_CONNECT_S if patient else _CONNECT_S
        timeout = aiohttp.ClientTimeout(total=None, sock_connect=connect_s, sock_read=15 * connect_s)
        return await self._put(digest, size_bytes, lambda: _chunks(path), timeout)

    async def _put(
        self,
        digest: str,
        size_bytes: int,
        body: Callable[[], bytes | AsyncIterator[bytes]],
        timeout: aiohttp.ClientTimeout,
    ) -> str:
        """Offers a blob to one master after the other. Returns the last problem; empty = it was uploaded."""
        if not self._is_admitted():
            return NOT_ADMITTED
        urls = self._masters()
        problem = "no master is known"
        headers = {"Content-Length": str(size_bytes), "Content-Type": "application/octet-stream"}
        for url in urls:
            try:
                put = self._session.put(
                    f"{url}/v1/blobs/{digest}",
                    data=body(),
                    timeout=timeout,
                    headers=headers,
                    ssl=verifying(self._trust),
                )
                async with put as answer:
                    if 200 <= answer.status < 300:
                        return ""
                    leader = answer.headers.get("Depalma-Leader", "").rstrip("/")
                    problem = f"{url} answers HTTP {answer.status} ({answer.reason})"
                    if answer.status == 421 and leader and leader not in urls:
                        urls.append(leader)
            except (aiohttp.ClientError, OSError, TimeoutError) as error:
                problem = f"{url}: {str(error) or type(error).__name__}"
            log.info("blob %s: %s", digest[:12], problem)
        return problem


def _part_of(target: Path) -> Path:
    return target.with_name(target.name + ".part")


def _fetched_bytes(target: Path) -> int:
    try:
        return _part_of(target).stat().st_size
    except OSError:
        return 0


def _begun(part: Path) -> tuple[hashlib._Hash, int]:
    """Returns the hash and the length of what an earlier try has fetched."""
    seen = hashlib.sha256()
    length_bytes = 0
    with contextlib.suppress(FileNotFoundError), part.open("rb") as file:
        while chunk := file.read(_CHUNK_BYTES):
            seen.update(chunk)
            length_bytes += len(chunk)
    return seen, length_bytes


async def _chunks(path: Path) -> AsyncIterator[bytes]:
    with open(path, "rb") as file:  # noqa: ASYNC230
        while chunk := file.read(_CHUNK_BYTES):
            yield chunk
