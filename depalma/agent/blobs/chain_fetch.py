"""Fetches a chunked blob as a link of a chain (blobs/chains.py): from one holder, while the others are spares.

A spare takes over when the source fails, or is much slower. No fixed rate could tell a slow source from a slow network,
so now and then each spare races the source for the next batches.
"""

from __future__ import annotations

import asyncio
import time
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from itertools import islice
from typing import Any, TypeVar

from depalma.common.blob_files.chunked_files import ChunkedFiles
from depalma.common.blob_files.errors import BadBlob, NoRoom, UnknownBlob
from depalma.common.blob_files.pulling import REQUESTS_AT_ONCE, Holder, first_manifest
from depalma.model.data.manifests import BATCH_BYTES, CHUNKED_FROM_BYTES, Manifest

T = TypeVar("T")

#: Only whole batches are passed on, so a blob is divided into this many, as far as their sizes allow.
_BATCHES = 32
#: On a fast link a batch holds what arrives in this time, since the smallest ones cost a quarter more processor time.
_BATCH_S = 0.05
#: A spare wins if it sends the first number of batches before the source has sent the second.
_SPARE_BATCHES, _SOURCE_BATCHES = 8, 3
#: The pause between races is this many times as long as they took, because they load the links of the spares.
_PAUSE_FACTOR = 5
#: The longest pause is shorter than the time after which a spare forgets its permission (`peers.ALLOWED_S`).
_SHORTEST_PAUSE_S, _LONGEST_PAUSE_S = 1.0, 20.0


class ChainFetch:
    """One try to fetch a blob. The first of the `holders` is the source. `bytes_per_s` is the expected rate."""

    def __init__(self, files: ChunkedFiles, digest: str, holders: Mapping[str, Holder], bytes_per_s: float = 0) -> None:
        self.bytes_per_s = bytes_per_s  #: After a large fetch, it is the measured rate.
        self.errors: dict[str, Exception] = {}  #: by the name of their holder
        self.senders: set[str] = set()
        self._files = files
        self._digest = digest
        self._holders = holders
        self._missing: OrderedDict[int, list[int]] = OrderedDict()  #: the chunks of each batch, by its number
        self._source_has_sent = asyncio.Semaphore(0)  #: counts batches since the race began

    async def run(self, begin: Callable[[Manifest], Awaitable[list[int]]]) -> None:
        """Fetches the missing chunks until the blob is complete or all holders have failed.

        `begin` prepares the file and returns the numbers of the missing chunks. Errors: as `pulling.pull`.
        """
        manifest = await first_manifest(self._digest, self._holders, self.errors)
        if manifest is None:
            return
        wanted_bytes = max(CHUNKED_FROM_BYTES, manifest.size_bytes // _BATCHES, int(self.bytes_per_s * _BATCH_S))
        numbers = await begin(manifest)
        self._missing.update(enumerate(manifest.batches(numbers, min(BATCH_BYTES, wanted_bytes))))
        began_s = time.monotonic()
        winner = None
        while self._missing and (names := [name for name in self._holders if name not in self.errors]):
            source = winner or names[0]
            names.remove(source)
            winner = await _first_of(self._read_all(source), self._faster_one(names))
        if self._missing:
            return
        if (size_bytes := manifest.size_of(numbers)) >= CHUNKED_FROM_BYTES:
            self.bytes_per_s = size_bytes / (time.monotonic() - began_s)
        await self._files.finish(self._digest)

    async def _read_all(self, source: str) -> None:
        """Reads the missing batches from a holder until none is left, or records the holder's error.

        The order is ascending because the holder may still be fetching the blob itself, in that order.
        """
        batches = filter(self._missing.__contains__, list(self._missing))

        async def read_batches() -> None:
            for batch in batches:
                await self._read(source, batch)
                self._source_has_sent.release()

        readers = [asyncio.create_task(read_batches()) for _ in range(REQUESTS_AT_ONCE)]
        try:
            await asyncio.gather(*readers)
        except NoRoom:
            raise
        except (UnknownBlob, BadBlob) as error:
            self.errors[source] = error
        finally:
            await _cancel(readers)

    async def _read(self, name: str, batch: int) -> None:
        """Copies one batch from the holder `name` into the blob, unless another holder has delivered it already."""
        if numbers := self._missing.get(batch):
            data = await self._holders[name].read(self._digest, numbers)
            await self._files.write(self._digest, numbers, data)
            self._missing.pop(batch, None)
            self.senders.add(name)

    async def _faster_one(self, spares: list[str]) -> str:
        """Races each spare holder against the current source now and then, and returns the first that is faster."""
        raced_s = 0.0
        while True:
            await asyncio.sleep(max(_SHORTEST_PAUSE_S, min(_LONGEST_PAUSE_S, _PAUSE_FACTOR * raced_s)))
            began_s = time.monotonic()
            for spare in spares:
                if await _first_of(self._run_of_source(), self._run_of_spare(spare)):
                    return spare
            raced_s = time.monotonic() - began_s

    async def _run_of_source(self) -> None:
        """Runs the source's side of a race: returns when it has sent `_SOURCE_BATCHES` more batches."""
        self._source_has_sent = asyncio.Semaphore(0)
        for _ in range(_SOURCE_BATCHES):
            await self._source_has_sent.acquire()

    async def _run_of_spare(self, spare: str) -> bool:
        """Runs a spare holder's side of a race: reads the next missing batches, and returns whether that worked."""
        try:
            # From the back: little is then sent twice, and nothing at all by a spare that is not well ahead.
            for batch in reversed(list(islice(self._missing, _SPARE_BATCHES))):
                await self._read(spare, batch)
        except NoRoom:
            raise
        except (UnknownBlob, BadBlob):  # It may only lack these chunks so far, and stays a spare.
            return False
        return True


async def _first_of(*works: Coroutine[Any, Any, T]) -> T:
    """Returns the result of the work that ends first, and cancels the others."""
    tasks = [asyncio.create_task(work) for work in works]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        return min(done, key=tasks.index).result()
    finally:
        await _cancel(tasks)


async def _cancel(tasks: list[asyncio.Task[T]]) -> None:
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
