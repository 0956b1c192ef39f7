"""Tells the errors that an event loop reports, which stop a daemon, from its harmless remarks."""

from __future__ import annotations

import asyncio
import traceback
from collections.abc import Mapping


def error_in(context: Mapping[str, object]) -> BaseException | None:
    """Returns the error in the context of a loop's exception handler, or None for a remark.

    A remark may come without an exception, as aiohttp's "Unclosed connection" does when a connection is given up half
    way. It may also have an exception that says nothing about the daemon's state.
    """
    error = context.get("exception")
    if not isinstance(error, BaseException) or _is_left_over(error, context.get("future")) or _is_second_close(error):
        return None
    return error


def _is_left_over(error: BaseException, future: object) -> bool:
    """Returns whether an error is the unread outcome of a future that nobody needs any more.

    A cancelled `gather` reports its cancellation so. Some releases of aiohttp report a lost connection so, if a write
    to it was cancelled; they use the bare ConnectionError, which no system call raises. A task that ends by a lost
    connection is an error, because its work stays undone.
    """
    if future is None:
        return False
    is_lost_connection = type(error) is ConnectionError and not isinstance(future, asyncio.Task)
    return is_lost_connection or isinstance(error, asyncio.CancelledError)


def _is_second_close(error: BaseException) -> bool:
    """Returns whether asyncio itself has failed while closing a connection, with no other code involved.

    If a connection breaks just as its write buffer has drained, asyncio closes it twice, and fails the second time
    (CPython's issue 156512). That happens with TLS when the other side leaves in the middle of a large download.
    """
    frames = [frame for frame, _line in traceback.walk_tb(error.__traceback__)]
    is_within_asyncio = all(frame.f_globals.get("__package__") == "asyncio" for frame in frames)
    return is_within_asyncio and any(frame.f_code.co_name == "_call_connection_lost" for frame in frames)
