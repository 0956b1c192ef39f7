"""In a worker: runs what an `async def` function returns."""

from __future__ import annotations

from types import CoroutineType
from typing import Any


def completed(returned: Any) -> Any:
    """Returns the result of a coroutine, which gets an event loop of its own, and any other value as it is."""
    if type(returned) is not CoroutineType:
        return returned
    import asyncio  # Only workers that need it pay for it.

    return asyncio.run(returned)
