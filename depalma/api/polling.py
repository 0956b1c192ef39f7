"""How long one request waits for long work, before it is answered with `pending` and repeated."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable

from depalma.model.blob_protocol import POLL_S

_SHORTEST_SHARE = 0.8


async def within_one_poll[T](work: Awaitable[T]) -> T:
    """Returns the result of `work`, or raises TimeoutError after at most POLL_S.

    Nobody hears of a failure between two requests, and the second one starts the work anew. With a fixed wait, work
    that fails by a time limit of the same length would be repeated for ever. So the wait varies.
    """
    return await asyncio.wait_for(work, POLL_S * random.uniform(_SHORTEST_SHARE, 1.0))
