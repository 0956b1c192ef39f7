"""Joins the WebSockets of a user and of an agent, on the bulk loop. Their messages are passed on unread."""

from __future__ import annotations

import asyncio
import contextlib
import threading
import time

from aiohttp import WSMsgType, web

from depalma.api.bulk_websockets import Upgrade, accepted, handed_over, upgraded
from depalma.api.context import Api
from depalma.model.stream_protocol import MAX_FRAME_BYTES

#: Both ends send heartbeats, so a relay on which nothing moves for this long is dead.
SILENT_S = 90.0
#: A copy pauses for so many times the processor time that the main loop uses, but does not go below this speed.
_PAUSE_FACTOR, _LEAST_BYTES_PER_S = 3, 25e6
_SHORTEST_PAUSE_S = 0.002


class _GivingWay:
    """Slows a copy down while the main loop is busy, which has to win the interpreter's lock after each system call."""

    def __init__(self, main_thread: int) -> None:
        self._clock = time.pthread_getcpuclockid(main_thread)
        self._used_s = time.clock_gettime(self._clock)
        self._owed_s = 0.0

    async def after(self, size_bytes: int) -> None:
        before_s, self._used_s = self._used_s, time.clock_gettime(self._clock)
        self._owed_s += min(_PAUSE_FACTOR * (self._used_s - before_s), size_bytes / _LEAST_BYTES_PER_S)
        if self._owed_s >= _SHORTEST_PAUSE_S:
            await asyncio.sleep(self._owed_s)
            self._owed_s = 0.0


async def splice(api: Api, user: web.Request, agent: web.Request) -> tuple[web.StreamResponse, web.StreamResponse]:
    """Upgrades both requests and relays until either side closes. Cancelling it breaks both connections.

    A side is read only as fast as the other one takes its messages. Errors: Problem bad_field.
    """
    with contextlib.suppress(ConnectionError):
        async with handed_over(user) as of_user, handed_over(agent) as of_agent:
            await api.services.blobs.bulk.run(_relay(of_user, of_agent, threading.get_ident()))
    return upgraded(), upgraded()


async def _relay(of_user: Upgrade, of_agent: Upgrade, main_thread: int) -> None:
    clock = asyncio.get_running_loop().time
    moved_s = clock()

    async def pass_on(source: web.WebSocketResponse, target: web.WebSocketResponse) -> None:
        nonlocal moved_s
        giving_way = _GivingWay(main_thread)
        with contextlib.suppress(ConnectionError):
            while (message := await source.receive()).type is WSMsgType.BINARY:
                with contextlib.suppress(ConnectionError):  # the target's last messages still have to be passed on
                    await target.send_bytes(message.data)
                    moved_s = clock()
                await giving_way.after(len(message.data))

    async with accepted(of_user, MAX_FRAME_BYTES) as user, accepted(of_agent, MAX_FRAME_BYTES) as agent:
        directions = [asyncio.create_task(pass_on(user, agent)), asyncio.create_task(pass_on(agent, user))]
        try:
            while not any(each.done() for each in directions):
                left_s = moved_s + SILENT_S - clock()
                if left_s <= 0:
                    return
                await asyncio.wait(directions, timeout=left_s, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for each in directions:
                each.cancel()
            await asyncio.wait(directions)
        # The answer to a close frame shows that all messages before it have arrived.
        closing = asyncio.gather(user.close(), agent.close(), return_exceptions=True)
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(closing, SILENT_S)
