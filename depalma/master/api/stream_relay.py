"""Joins the WebSockets of a user and of an agent. Their messages are passed on unread."""

from __future__ import annotations

import asyncio
import contextlib

from aiohttp import WSMsgType, web

from depalma.common.http_server import abort
from depalma.master.api.context import Api
from depalma.model.protocols.streams import MAX_FRAME_BYTES

#: Both ends send heartbeats, so a relay on which nothing moves for this long is dead.
SILENT_S = 90.0
#: Relaying and scheduling share one event loop. So for `_BUSY_S` after each change of the cluster's state, each
#: direction of a stream is limited to this speed (docs/adr/0051).
_BYTES_PER_S_IF_BUSY = 25e6
_BUSY_S = 0.02
#: The event loop cannot sleep for less, and a keystroke should not wait at all.
_SHORTEST_PAUSE_S = 0.001
#: Messages that have piled up are passed on without waiting, so other work gets its turn after so many, or a large one.
_TURN_MESSAGES, _LARGE_BYTES = 16, 4096


async def splice(api: Api, user: web.Request, agent: web.Request) -> tuple[web.StreamResponse, web.StreamResponse]:
    """Upgrades both requests to WebSockets, and relays between them until either side closes.

    A side is read only as fast as the other one takes its messages. Cancellation aborts both connections.
    """
    of_user, of_agent = (web.WebSocketResponse(max_msg_size=MAX_FRAME_BYTES + 1, compress=False) for _ in range(2))
    try:
        with contextlib.suppress(ConnectionError):
            await of_user.prepare(user)
            await of_agent.prepare(agent)
            await _relay(api, of_user, of_agent)
    finally:
        abort(user.transport)
        abort(agent.transport)
    return of_user, of_agent


async def _relay(api: Api, user: web.WebSocketResponse, agent: web.WebSocketResponse) -> None:
    """Passes messages in both directions until one side closes, or nothing has moved for SILENT_S."""
    clock = asyncio.get_running_loop().time
    moved_s = clock()

    async def pass_on(source: web.WebSocketResponse, target: web.WebSocketResponse) -> None:
        """Forwards the messages of one direction, throttled while the cluster's state is changing."""
        nonlocal moved_s
        version, busy_until_s, count = api.state.version, 0.0, 0
        with contextlib.suppress(ConnectionError):
            while (message := await source.receive()).type is WSMsgType.BINARY:
                with contextlib.suppress(ConnectionError):  # the target's last messages still have to be passed on
                    await target.send_bytes(message.data)
                    moved_s = clock()
                if version != api.state.version:
                    version, busy_until_s = api.state.version, clock() + _BUSY_S
                pause_s = len(message.data) / _BYTES_PER_S_IF_BUSY if clock() < busy_until_s else 0.0
                count += 1
                if len(message.data) > _LARGE_BYTES or count % _TURN_MESSAGES == 0:
                    await asyncio.sleep(pause_s if pause_s >= _SHORTEST_PAUSE_S else 0)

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
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(SILENT_S):
            await asyncio.gather(user.close(), agent.close(), return_exceptions=True)
