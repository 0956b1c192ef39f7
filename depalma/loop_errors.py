"""Tells the errors that an event loop reports, which stop a daemon, from its harmless remarks."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping


def error_in(context: Mapping[str, object]) -> BaseException | None:
    """Returns the error in the context of a loop's exception handler, or None for a remark.

    aiohttp remarks "Unclosed connection" when a connection is given up half way. And a cancelled `gather` that
    nobody awaits any more reports its cancellation as an exception that was never retrieved.
    """
    error = context.get("exception")
    is_unread_cancellation = isinstance(error, asyncio.CancelledError) and "future" in context
    return error if isinstance(error, BaseException) and not is_unread_cancellation else None
