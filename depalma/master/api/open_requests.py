"""Looks after requests whose response has not begun: shows that the leader works, and drops reads that nobody awaits.

The form of a late response is described in `model/protocols/http_headers.py`. Interim responses (102) would be
simpler, but nginx takes one for the final response, and a browser shows none to its page.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import time
from collections.abc import Callable

from aiohttp import web
from msgspec import Struct

from depalma.common.event_loop import sleep_aligned
from depalma.consensus import ConsensusError
from depalma.master.api.long_responses import live_response
from depalma.master.api.services import Services
from depalma.model.protocols.http_headers import HEARTBEAT_HEADER, LATE_TYPE

#: The first heartbeat is due after this long, and comes with the next round. Clients wait for a second.
_QUIET_S = 0.3
#: A leader that is cut off must go on dropping reads.
_CONFIRM_S = 1.0


class _Open(Struct):
    request: web.Request
    beats_from_s: float  #: infinite if it gets no heartbeats
    may_be_dropped: bool
    is_late: bool = False  #: the outer response has begun


class OpenRequests:
    """The requests of one master, by the tasks of their handlers. `add_headers` completes an outer response."""

    def __init__(self, services: Services, add_headers: Callable[[web.Request, web.StreamResponse], None]) -> None:
        self._services = services
        self._add_headers = add_headers
        self._open: dict[asyncio.Task[object], _Open] = {}
        self._has_any = asyncio.Event()

    def begin(self, request: web.Request, *, is_read: bool) -> None:
        """Notes that the current task works on a request. If that is a read, it is cancelled when its client goes."""
        self._note(_Open(request, time.monotonic() + _quiet_s(request), is_read))

    def begin_forwarding(self, request: web.Request) -> None:
        """Notes that the current task only passes a request on. The leader sends the heartbeats, and ends a write."""
        self._note(_Open(request, math.inf, may_be_dropped=True))

    def _note(self, one: _Open) -> None:
        if (task := asyncio.current_task()) is not None:
            self._open[task] = one
            task.add_done_callback(self._forget)
            self._has_any.set()

    def _forget(self, task: asyncio.Task[object]) -> None:
        self._open.pop(task, None)

    def end(self, response: web.StreamResponse) -> None:
        """Notes that the current task is about to send its response."""
        if (task := asyncio.current_task()) is not None and (one := self._open.pop(task, None)) is not None:
            task.remove_done_callback(self._forget)
            if one.is_late:
                response.force_close()  # The outer response ends with the connection.

    async def run(self) -> None:
        """Makes its rounds while requests are open, until it is cancelled."""
        while True:
            await self._has_any.wait()
            await sleep_aligned()
            for task, one in list(self._open.items()):
                if one.request.transport is None:
                    del self._open[task]
                    if one.may_be_dropped:
                        task.cancel()
            if self._due() and await self._still_leads():
                for one in self._due():
                    self._beat(one)
            if not self._open:
                self._has_any.clear()

    def _due(self) -> list[_Open]:
        """Returns those that get a heartbeat. A proxy that sees a response may stop sending the request's body."""
        now_s = time.monotonic()
        return [one for one in self._open.values() if one.beats_from_s <= now_s and one.request.content.is_eof()]

    async def _still_leads(self) -> bool:
        """Asks a majority, since a leader that is cut off or deposed learns that later than its clients should go."""
        with contextlib.suppress(ConsensusError, TimeoutError):
            async with asyncio.timeout(_CONFIRM_S):
                await self._services.confirm_leadership()
                return True
        return False

    def _beat(self, one: _Open) -> None:
        """Writes past aiohttp, so that what that sends later, whatever it is, becomes the body of an outer response."""
        transport = one.request.transport
        if transport is not None and not transport.is_closing():
            transport.write(b"\n" if one.is_late else self._outer_head(one.request) + b"\n")
            one.is_late = True

    def _outer_head(self, request: web.Request) -> bytes:
        outer = live_response(LATE_TYPE)
        self._add_headers(request, outer)
        lines = ["HTTP/1.1 202 Accepted", "Connection: close", *map(": ".join, outer.headers.items()), "", ""]
        return "\r\n".join(lines).encode()


def _quiet_s(request: web.Request) -> float:
    """Returns after how long a request gets heartbeats; infinite if it asks for none, or its response has no body."""
    if request.method != "HEAD" and (asked := request.headers.get(HEARTBEAT_HEADER)) is not None:
        with contextlib.suppress(ValueError):
            return _QUIET_S + max(0.0, float(asked))
    return math.inf
