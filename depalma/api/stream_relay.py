"""Joins the connection of a user to that of an agent."""

from __future__ import annotations

import asyncio
import contextlib

from aiohttp import WSMsgType, web

from depalma.api.connection import abort
from depalma.api.context import Api
from depalma.model.stream_protocol import MAX_FRAME_BYTES

_SILENT_S = 90.0


async def splice(api: Api, user: web.Request, agent: web.Request) -> tuple[web.StreamResponse, web.StreamResponse]:
    """Upgrades both requests and passes their messages on unread, until either side closes."""
    near, far = (web.WebSocketResponse(max_msg_size=MAX_FRAME_BYTES + 1, compress=False, timeout=1.0) for _ in range(2))
    await far.prepare(agent)
    await near.prepare(user)
    tasks = [asyncio.create_task(_pass_on(near, far)), asyncio.create_task(_pass_on(far, near))]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
        abort(user.transport)
        abort(agent.transport)
    return near, far


async def _pass_on(source: web.WebSocketResponse, sink: web.WebSocketResponse) -> None:
    with contextlib.suppress(OSError):
        while (message := await source.receive(_SILENT_S)).type is WSMsgType.BINARY:
            await sink.send_bytes(message.data)
