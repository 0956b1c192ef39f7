"""A follower's connection to the leader for one watcher, whose token it passes on: the leader decides on the
permissions."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection

import aiohttp

from depalma.api.context import Api
from depalma.api.forwarding import FORWARDED
from depalma.back_off import pauses
from depalma.security.trust import verifying

log = logging.getLogger(__name__)

PATH = "/v1/watch"
#: The leader sends something every second.
_SILENT_S = 3.0
_AGAIN_S = (0.05, 2.0)


class Relay:
    """Watches the views in `paths` on the leader.

    `send` gets its messages undecoded; `on_live` learns if it is connected.
    """

    def __init__(
        self,
        api: Api,
        token: str,
        paths: Collection[str],
        send: Callable[[bytes], None],
        on_live: Callable[[bool], None],
    ) -> None:
        self._api = api
        self._token = token
        self._paths = paths
        self._send = send
        self._on_live = on_live
        self._changed: set[str] | None = None  #: paths that the leader must be told about; None = not connected
        self._wake = asyncio.Event()

    def changed(self, path: str) -> None:
        """Notes that a path was added, added again, or removed."""
        if self._changed is not None:
            self._changed.add(path)
            self._wake.set()

    async def run(self) -> None:
        """Stays connected to the leader until it is cancelled, and reconnects with back-off."""
        for pause_s in pauses(*_AGAIN_S):
            try:
                await self._connect()
            except* (aiohttp.ClientError, OSError) as errors:
                log.debug("relaying views: %r", errors.exceptions)
            if (task := asyncio.current_task()) and task.cancelling():
                return  # an error at the same moment took the place of the cancellation
            self._changed = None
            self._on_live(False)
            await asyncio.sleep(pause_s)

    async def _connect(self) -> None:
        """Opens a socket to the leader with the watcher's token, and passes its messages on until it closes."""
        api = self._api
        async with asyncio.timeout(_SILENT_S):
            socket = await api.forwarder.http().ws_connect(
                api.leader_url() + PATH,
                headers={FORWARDED: "1"},
                ssl=verifying(api.services.trust),
                max_msg_size=0,
                timeout=aiohttp.ClientWSTimeout(ws_receive=_SILENT_S, ws_close=0.1),
            )
        async with socket, asyncio.TaskGroup() as group:
            await socket.send_json({"token": self._token})
            if (await socket.receive()).data != "[]":
                return  # refused: it does not lead any more, or the token has ended, which this master will notice too
            self._on_live(True)
            telling = group.create_task(self._tell(socket))
            while (message := await socket.receive()).type is aiohttp.WSMsgType.TEXT:
                if message.data != "[]":
                    # A frame is a JSON array of messages. Without its brackets it fits into the watcher's next frame.
                    self._send(message.data[1:-1].encode())
            telling.cancel()

    async def _tell(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        """Tells the leader all watched paths, and from then on each one that is added or removed."""
        changed = self._changed = set(self._paths)
        while True:
            self._wake.clear()
            # Removed paths go first, because the leader limits how many one socket may watch.
            paths = sorted(changed, key=self._paths.__contains__)
            changed.clear()
            for path in paths:
                await socket.send_json({"watch" if path in self._paths else "unwatch": path})
            await self._wake.wait()
