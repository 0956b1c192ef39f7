"""Joins the WebSockets of a user and of an agent, on the bulk loop. Their messages are passed on unread."""

from __future__ import annotations

import asyncio
import contextlib

from aiohttp import WSMsgType, web

from depalma.api.bulk_websockets import Upgrade, accepted, handed_over, upgraded
from depalma.api.context import Api
from depalma.model.stream_protocol import MAX_FRAME_BYTES

#: Both ends send heartbeats, so a relay on which nothing moves for this long is dead.
SILENT_S = 90.0


async def splice(api: Api, user: web.Request, agent: web.Request) -> tuple[web.StreamResponse, web.StreamResponse]:
    """Upgrades both requests and relays until either side closes. Cancelling it breaks both connections.

    A side is read only as fast as the other one takes its messages. Errors: Problem bad_field.
    """
    with contextlib.suppress(ConnectionError):
        async with handed_over(user) as of_user, handed_over(agent) as of_agent:
            await api.services.blobs.bulk.run(_relay(of_user, of_agent))
    return upgraded(), upgraded()


async def _relay(of_user: Upgrade, of_agent: Upgrade) -> None:
    clock = asyncio.get_running_loop().time
    moved_s = clock()

    async def pass_on(source: web.WebSocketResponse, target: web.WebSocketResponse) -> None:
        nonlocal moved_s
        with contextlib.suppress(ConnectionError):
            while (message := await source.receive()).type is WSMsgType.BINARY:
                with contextlib.suppress(ConnectionError):  # the target's last messages still have to be passed on
                    await target.send_bytes(message.data)
                    moved_s = clock()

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
