"""Uploads the end of each attempt's output to the masters, so that it survives the host.

What is due at the same moment goes as one blob: whoever gets the lock first uploads all that wait.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
from collections import deque

from depalma import items
from depalma.agent.blobs.blob_transfer import BlobTransfer
from depalma.agent.directory.agent_directory import OutputFiles
from depalma.agent.host.host_facts import printable
from depalma.model import AttemptRef
from depalma.model.output.tail import OutputTail, not_kept, pack

log = logging.getLogger(__name__)

#: Longer than any fail-over. No report waits longer for its output.
HAND_OVER_S = 5.0
#: At most so many in one blob: 8 MiB.
_TOGETHER = 64

_Waiting = tuple[AttemptRef, "asyncio.Future[OutputTail]"]


class OutputTails:
    """Uploads the output tails of ended attempts."""

    def __init__(self, output: OutputFiles, blobs: BlobTransfer) -> None:
        self._output = output
        self._blobs = blobs
        self._waiting: deque[_Waiting] = deque()
        self._uploading = asyncio.Lock()
        self._problem = ""  #: why the last upload failed: the next ones are tried only once

    async def keep(self, ref: AttemptRef) -> OutputTail:
        """Uploads the end of an ended attempt's output to a majority of masters, and returns where it is stored.

        If that fails for `HAND_OVER_S`, the result says why instead.
        """
        kept: asyncio.Future[OutputTail] = asyncio.get_running_loop().create_future()
        self._waiting.append((ref, kept))
        async with self._uploading:
            await asyncio.sleep(0)  # attempts that ended together are uploaded together
            while not kept.done():
                await self._upload([self._waiting.popleft() for _ in range(min(_TOGETHER, len(self._waiting)))])
        return kept.result()

    async def _upload(self, some: list[_Waiting]) -> None:
        """Uploads some attempts' tails as one blob, and resolves all their futures, even if it is cancelled."""
        reason = "the agent was cut off"
        digest = ""
        data: list[bytes] = []
        try:
            data = await asyncio.to_thread(self._read, [ref for ref, _ in some])
            blob = items.pack(data)
            name = hashlib.sha256(blob).hexdigest()
            problem = await self._blobs.offer(blob, name, 0.0 if self._problem else HAND_OVER_S)
            if problem and not self._problem:
                log.warning("output cannot be handed over to the masters: %s", problem)
            self._problem = problem
            reason = printable(f"no majority of masters took it: {problem}")
            digest = "" if problem else name
        finally:
            for place, (_, kept) in enumerate(some):
                if not kept.done():
                    if digest and not data[place]:
                        kept.set_result(not_kept("it could not be read"))
                    else:
                        kept.set_result(OutputTail(digest=digest, item=place) if digest else not_kept(reason))

    def _read(self, refs: list[AttemptRef]) -> list[bytes]:
        """Returns the tails of attempts; empty for one that cannot be read."""
        found = []
        for ref in refs:
            try:
                found.append(pack(self._output.tail(ref)))
            except OSError as error:
                log.warning("output of task %d.%d: %s", ref[0], ref[1], error)
                found.append(b"")
        return found
