"""One budget for all request bodies that a master has in memory."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from aiohttp import web

from depalma.master.api.caller import CALLER
from depalma.master.api.problems import Problem

BUDGET_BYTES = 128 * 1024 * 1024
#: A body up to this size is not counted, and never waits: the buffers of its connection are larger anyway.
SMALL_BYTES = 64 * 1024
#: A body that brings less than SMALL_BYTES in this time loses its room to a request that needs it.
STALL_S = 2.0
#: How long a request waits for room, unread. Clients take a longer silence for a frozen master.
WAIT_S = 0.8
_BUSY = "this master has no room for another large request"


@dataclass
class _Room:
    """The part of the budget that one request has."""

    sender: tuple[str, str]
    size_bytes: int
    #: The request, and the means to end its reading. None when the body has arrived.
    arriving: tuple[web.BaseRequest, asyncio.Timeout] | None
    progress_s: float
    progress_bytes: int = 0  #: how much had arrived at `progress_s`


class BodyBudget:
    """Gives a large body its room before it is read, and takes that back when the answer begins.

    A sender gets room for a further body only if it then has less than is free now, so no sender can take all. Its
    first body needs only a free byte, so no body is too large for the budget.
    """

    def __init__(self) -> None:
        self._rooms: dict[object, _Room] = {}  #: by the task that serves the request
        self._by_sender: Counter[tuple[str, str]] = Counter()
        self._freed = asyncio.Event()

    @property
    def used_bytes(self) -> int:
        return self._by_sender.total()

    async def receive[T](
        self, read: Callable[[web.Request, int], Awaitable[T]], request: web.Request, limit_bytes: int
    ) -> T:
        """Returns `read(request, limit_bytes)`, once there is room. A body without a length counts as the limit.

        Errors: Problem busy; those of `read`.
        """
        size_bytes = (request.content_length or limit_bytes) if request.body_exists else 0
        if not SMALL_BYTES < size_bytes <= limit_bytes:  # `read` refuses a body above the limit at once
            return await read(request, limit_bytes)
        caller, task = CALLER.get(), asyncio.current_task()
        assert task is not None
        sender = caller.role, caller.name
        await self._wait_for_room(sender, size_bytes)
        timeout = asyncio.timeout(None)
        room = self._rooms[task] = _Room(sender, size_bytes, (request, timeout), time.monotonic())
        self._by_sender[sender] += size_bytes
        task.add_done_callback(self.release)
        try:
            async with timeout:
                return await read(request, limit_bytes)
        except TimeoutError:
            raise Problem("busy", f"{_BUSY}, and this body has stalled; nothing was changed, ask again") from None
        finally:
            room.arriving = None

    def release(self, task: object) -> None:
        """Frees the room of the request that an asyncio task serves, if it has any."""
        if (room := self._rooms.pop(task, None)) is not None:
            self._by_sender -= {room.sender: room.size_bytes}
            self._freed.set()
            self._freed.clear()

    def _has_room(self, sender: tuple[str, str], size_bytes: int) -> bool:
        own_bytes = self._by_sender[sender]
        return (own_bytes + size_bytes if own_bytes else 0) < BUDGET_BYTES - self.used_bytes

    async def _wait_for_room(self, sender: tuple[str, str], size_bytes: int) -> None:
        """Returns when the sender may have so many more bytes. Errors: Problem busy after WAIT_S."""
        if self._has_room(sender, size_bytes):
            return
        self._end_stalled()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(WAIT_S):
                while not self._has_room(sender, size_bytes):
                    await self._freed.wait()
                return
        raise Problem("busy", f"{_BUSY} at this moment; nothing was changed, ask again")

    def _end_stalled(self) -> None:
        """Ends the requests whose bodies have made no progress for STALL_S."""
        now_s = time.monotonic()
        for room in self._rooms.values():
            if room.arriving is None:
                continue
            request, timeout = room.arriving
            if request.content.total_bytes >= room.progress_bytes + SMALL_BYTES:
                room.progress_s, room.progress_bytes = now_s, request.content.total_bytes
            elif now_s - room.progress_s >= STALL_S:
                room.arriving = None
                timeout.reschedule(0)
