"""A client of /v1/watch, as the page is one."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any

import aiohttp

from chaos.waiting import TooLate
from depalma.master.web.patches import apply


@dataclass
class Watching:
    socket: aiohttp.ClientWebSocketResponse
    views: dict[str, Any] = field(default_factory=dict)  #: by path, values or problems; and "status"
    messages: list[dict[str, Any]] = field(default_factory=list)

    async def watch(self, path: str) -> Any:
        """Returns the first value of a view, or its problem."""
        self.views.pop(path, None)
        await self.socket.send_json({"watch": path})
        return await self.until(path)

    async def until(self, path: str, ready: Callable[[Any], object] = bool) -> Any:
        deadline = asyncio.get_running_loop().time() + 60
        while path not in self.views or not ready(self.views[path]):
            frame = await self.socket.receive(60)
            assert frame.type is aiohttp.WSMsgType.TEXT, (frame, self.views)
            if asyncio.get_running_loop().time() > deadline:
                raise TooLate(self.views)
            for message in frame.json():
                self.messages.append(message)
                kind, name = message["type"], message.get("path", "status")
                new = message.get(kind, message)
                if kind != "patch":
                    self.views[name] = new
                elif name in self.views:  # or it was under way when the path was watched anew
                    self.views[name] = apply(self.views[name], new)
        return self.views[path]


@asynccontextmanager
async def watching(url: str, token: str, **options: Any) -> AsyncIterator[Watching]:
    async with aiohttp.ClientSession() as http, http.ws_connect(f"{url}/v1/watch", compress=15, **options) as socket:
        await socket.send_json({"token": token})
        yield Watching(socket)
