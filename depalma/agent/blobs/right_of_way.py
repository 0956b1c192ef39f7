"""Delays background transfers to masters that catch up, while this host sends blobs that somebody waits for."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Iterator
from math import inf

#: A transfer counts as going on for this long after a batch, which covers the gap to the request for the next one.
_GAP_S = 0.25
#: A batch is held back for this long at most, so that the masters make progress, and their request does not time out.
_LONGEST_WAIT_S = 3.0


class RightOfWay:
    """Gives urgent outgoing batches (`taken`) priority over those of background transfers (`give`)."""

    def __init__(self) -> None:
        self._sending = 0
        self._last_sent_s = -inf

    @contextlib.contextmanager
    def taken(self) -> Iterator[None]:
        """Marks the sending of a batch that somebody waits for."""
        self._sending += 1
        try:
            yield
        finally:
            self._sending -= 1
            self._last_sent_s = time.monotonic()

    async def give(self) -> None:
        """Delays a background batch until no urgent transfer is going on, but for `_LONGEST_WAIT_S` at most."""
        for _ in range(round(_LONGEST_WAIT_S / _GAP_S)):
            if not self._sending and time.monotonic() - self._last_sent_s >= _GAP_S:
                return
            await asyncio.sleep(_GAP_S)
