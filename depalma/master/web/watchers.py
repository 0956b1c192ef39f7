"""/v1/watch: the WebSocket on which a page, or a program, is kept up to date. It outlasts changes of the leader."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from collections.abc import Callable, Collection

import aiohttp
import msgspec
from aiohttp import WSCloseCode, WSMsgType, web
from msgspec import Struct

from depalma.common.back_off import pauses
from depalma.common.http_server import abort
from depalma.common.security.trust import verifying
from depalma.consensus import ConsensusError
from depalma.master.api.caller import Caller
from depalma.master.api.context import Api
from depalma.master.api.forwarding import FORWARDED
from depalma.master.api.problems import Problem
from depalma.master.api.route import Mode, Permission, Route
from depalma.master.web.feeds import Feeds, Watch, problem_message, watch_of
from depalma.master.web.pacing import BEAT_S, TICK_S

MAX_WATCHES = 200
_MAX_MESSAGE_BYTES = 64 * 1024
#: A watcher that leaves so much unread is cut off; it gets whole values when it comes back.
MAX_UNSENT_BYTES = 4 * 1024 * 1024
TOKEN_S = 10.0
#: After so long without the leader, a master shows what it has itself.
OWN_VIEWS_S = 1.0
#: Messages are collected this long, so that those of one tick are one frame.
_GATHER_S = 0.01
_TICKS_A_BEAT = round(BEAT_S / TICK_S)
log = logging.getLogger(__name__)

PATH = "/v1/watch"
#: The leader sends something every second.
_SILENT_S = 3.0
_AGAIN_S = (0.05, 2.0)


class _Message(Struct, frozen=True, forbid_unknown_fields=True):
    token: str = ""
    watch: str = ""
    unwatch: str = ""


_decode = msgspec.json.Decoder(_Message).decode


class Watchers:
    """The open sockets of one master, and the timer that refreshes their views.

    It runs only while there are sockets.
    """

    def __init__(self, api: Api, feeds: Feeds) -> None:
        self.api = api
        self.feeds = feeds
        self.open: set[_Watcher] = set()
        self._timer: asyncio.TimerHandle | None = None
        self._ticks = 0
        self._unsent: set[asyncio.Event] = set()  #: wake the senders of the sockets that have queued messages

    def leader(self) -> str:
        """Returns the id of the leader; empty if there is none, or if this master is elected but cannot answer yet."""
        leader = self.api.services.replica.leader_id or ""
        return leader if self.api.leads or leader != self.api.services.master_id else ""

    def add(self, watcher: _Watcher) -> None:
        """Keeps a socket up to date until it is removed from `open`."""
        self.open.add(watcher)
        watcher.follow(self.leader())
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(TICK_S, self._tick)

    def wake_soon(self, sender: asyncio.Event) -> None:
        """Wakes a socket's sender after _GATHER_S, with all others, so that the messages of one tick share a frame."""
        if not self._unsent:
            asyncio.get_running_loop().call_later(_GATHER_S, self._wake)
        self._unsent.add(sender)

    def close(self) -> None:
        """Ends all sockets, as the master stops."""
        for watcher in self.open:
            watcher.end(None)

    def _wake(self) -> None:
        """Wakes the senders of all sockets that have queued messages since `wake_soon` set the timer."""
        while self._unsent:
            self._unsent.pop().set()

    def _tick(self) -> None:
        """Lets each socket follow the current leader, sends its status once a second, and refreshes the due views."""
        self._timer = asyncio.get_running_loop().call_later(TICK_S, self._tick) if self.open else None
        self._ticks += 1
        leader, beat = self.leader(), not self._ticks % _TICKS_A_BEAT
        for watcher in self.open:
            watcher.follow(leader)
            if beat:
                watcher.send_status()
        self.feeds.tick(beat=beat)


WATCHERS: web.AppKey[Watchers] = web.AppKey("watchers", Watchers)


class _Watcher:
    """One socket. Its views come from this master's feeds, or from the leader's through a relay; never from both."""

    def __init__(self, request: web.Request, socket: web.WebSocketResponse, token: str, caller: Caller) -> None:
        self._all = request.app[WATCHERS]
        self._api = self._all.api
        self._request = request
        self._socket = socket
        self._token = token
        self._caller = caller
        self._is_follower = FORWARDED in request.headers  #: the other end is a relay, which tells the status itself
        self._watches: dict[str, Watch] = {}
        self._leader: str | None = None
        self._live = self._own_views = False  #: the views are the leader's; they come from this master's feeds
        self._live_at = time.monotonic()  #: when `_live` last changed
        self._relay: tuple[_Relay, asyncio.Task[None]] | None = None
        self._unsent: list[bytes] = []
        self._unsent_bytes = 0
        self._wake = asyncio.Event()
        self._tasks = asyncio.TaskGroup()
        self._ended: asyncio.Future[Problem | None] = asyncio.get_running_loop().create_future()

    async def serve(self) -> Problem | None:
        """Serves the socket until it has to be closed. Returns the problem to tell the other side, if there is one."""
        async with self._tasks:
            tasks = [self._tasks.create_task(self._receive()), self._tasks.create_task(self._keep_sending())]
            try:
                self._all.add(self)
                return await self._ended
            finally:
                self._all.open.discard(self)
                self._stop_views()
                for task in tasks:
                    task.cancel()

    def end(self, problem: Problem | None) -> None:
        """Makes `serve` return, and so closes the socket with this problem, if any. Only the first call counts."""
        if not self._ended.done():
            self._ended.set_result(problem)

    def follow(self, leader: str) -> None:
        """Takes the socket's views from this master if it is the `leader`, and otherwise from a relay to the leader.

        After OWN_VIEWS_S without contact with a leader, this master's own views are shown, which may be stale.
        """
        if self._ended.done():
            return
        if leader == self._leader:
            if not self._live and time.monotonic() > self._live_at + OWN_VIEWS_S:
                self._show_own_views(True)
            return
        self._leader = leader
        self._stop_views()
        leads = leader == self._api.services.master_id
        self._set_live(leads)
        if leads:
            self._show_own_views(True)
        elif self._is_follower:
            self.end(None)
        elif leader:
            relay = _Relay(self._api, self._token, self._watches, self._send, self._set_live)
            self._relay = relay, self._tasks.create_task(relay.run())
        else:
            self.send_status()

    def send_status(self) -> None:
        """Sends who leads and whether the views are live. A follower's relay gets only a frame as a heartbeat."""
        if self._is_follower:
            self._all.wake_soon(self._wake)  # an empty frame, if there is nothing else
            return
        services = self._api.services
        status = {
            "type": "status",
            "live": self._live,
            "master": services.master_id,
            "leader": self._leader,
            "term": services.replica.term,
            "masters": self._api.master_urls().split(","),
            "at": round(time.time(), 3),
        }
        self._send(msgspec.json.encode(status))

    def _set_live(self, live: bool) -> None:
        """Notes whether the views come from the leader.

        A change stops this master's own views, and is sent as a status.
        """
        if live != self._live:
            self._live, self._live_at = live, time.monotonic()
            self._show_own_views(False)
            self.send_status()

    def _show_own_views(self, wanted: bool) -> None:
        """Subscribes all watches of the socket to this master's feeds, or unsubscribes them."""
        if wanted != self._own_views:
            self._own_views = wanted
            for watch in self._watches.values():
                (self._all.feeds.add if wanted else self._all.feeds.remove)(watch)

    def _stop_views(self) -> None:
        """Stops both sources of the socket's views: this master's own feeds, and the relay to the leader."""
        self._show_own_views(False)
        if self._relay is not None:
            self._relay[1].cancel()
            self._relay = None

    async def _receive(self) -> None:
        """Handles the socket's `watch` and `unwatch` messages until it closes."""
        try:
            while (message := await _next(self._socket)) is not None:
                path = message.watch or message.unwatch
                if path in self._watches:
                    self._all.feeds.remove(self._watches.pop(path))
                if message.watch:
                    await self._watch(path)
                if self._relay is not None:
                    self._relay[0].changed(path)
        except Problem as problem:
            self.end(problem)
        self.end(None)

    async def _watch(self, path: str) -> None:
        """Adds the view at `path` to those that the socket watches, or sends the problem why that is refused."""
        try:
            if len(self._watches) >= MAX_WATCHES:
                raise Problem("too_large", f"a socket watches up to {MAX_WATCHES} paths; unwatch some")
            watch = self._watches[path] = await watch_of(self._request, self._caller, path, self._send)
        except Problem as problem:
            self._send(problem_message(self._api, path, problem))
            return
        if self._own_views:
            self._all.feeds.add(watch)

    def _send(self, message: bytes) -> None:
        """Queues a message for the next frame, or ends the socket if its reader has fallen too far behind."""
        if self._unsent_bytes > MAX_UNSENT_BYTES and self._wake.is_set():
            self.end(None)
            return
        self._unsent.append(message)
        self._unsent_bytes += len(message)
        self._all.wake_soon(self._wake)

    async def _keep_sending(self) -> None:
        """Sends the queued messages as frames. The token is checked before each frame, and so at least once a beat."""
        try:
            while await self._wake.wait():
                self._wake.clear()
                self._api.access.confirm(self._caller, self._token)
                messages, self._unsent, self._unsent_bytes = self._unsent, [], 0
                await self._socket.send_frame(b"[%s]" % b",".join(messages), WSMsgType.TEXT)
        except Problem as problem:
            self.end(problem)
        except ConnectionError:
            self.end(None)


async def _next(socket: web.WebSocketResponse) -> _Message | None:
    """Returns the next message; None once the socket is closed. Errors: Problem bad_json."""
    message = await socket.receive()
    if message.type not in (WSMsgType.TEXT, WSMsgType.BINARY):
        return None
    try:
        return _decode(message.data)
    except msgspec.MsgspecError, UnicodeError:
        raise Problem("bad_json", 'allowed messages: {"token": TOKEN}, {"watch": PATH}, {"unwatch": PATH}') from None


async def _token(socket: web.WebSocketResponse) -> str:
    """Returns the token of the first message: browsers cannot send it as a header. Errors: Problem."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(TOKEN_S):
            if (message := await _next(socket)) is not None and message.token:
                return message.token
    raise Problem("not_authenticated", f'the first message must be {{"token": TOKEN}}, within {TOKEN_S:g} s')


async def watch(api: Api, request: web.Request) -> web.StreamResponse:
    """Serves a WebSocket that keeps up to 200 GET routes up to date, with the permissions that they have when fetched.

    Send `{"token": "…"}` first, then `{"watch": "/v1/jobs/42"}` or `{"unwatch": …}`. Each frame is a JSON array of
    messages. Their `type` is `status` (every second), `value`, `patch` or `problem`. A patch is a list of operations:
    `[keys, value]` sets the place to which `keys` leads, `[keys]` deletes it, and `[keys, start, count, items]`
    replaces items of an array. Ignore patches for which you have no value.

    A view is sent four times a second at most, and under load down to every 10 s. When the socket closes or is silent,
    connect to another of the `masters` in the status. A `problem` without a path closes it, with 4000 + the status.
    """
    socket = web.WebSocketResponse(max_msg_size=_MAX_MESSAGE_BYTES, heartbeat=60.0, timeout=0.5)
    if not socket.can_prepare(request):
        raise Problem("bad_field", f"{PATH} is a WebSocket; fetch a view's own path to read it once")
    await socket.prepare(request)
    try:
        token = await _token(socket)
        caller = await api.access.identify(token)
        api.access.authorise(caller, Permission.VIEW, request)
        problem = await _Watcher(request, socket, token, caller).serve()
    except Problem as refusal:
        problem = refusal
    except ConsensusError as error:
        problem = Problem("no_leader", f"the token cannot be checked now: {error}; connect again")
    try:
        async with asyncio.timeout(1.0):
            if problem is not None:
                await socket.send_frame(b"[%s]" % problem_message(api, "", problem), WSMsgType.TEXT)
            await socket.close(code=4000 + problem.status if problem else WSCloseCode.GOING_AWAY)
    except ConnectionError, TimeoutError:
        abort(request.transport)  # it does not read
    return socket


class _Relay:
    """Watches the views in `paths` on the leader.

    A follower has one for each watcher, whose token it passes on: the leader decides on the permissions.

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


ROUTES = (
    Route("GET", PATH, Permission.ANYBODY, watch, Mode.LOCAL, "Watch views (WebSocket; its first message is the token)",
          status=101),
)  # fmt: skip
