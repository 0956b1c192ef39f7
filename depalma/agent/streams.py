"""The streams into this host: connects them when the leader asks, and keeps them while their users are away.

A stream carries an exec session, a tunnel to the ports of a task, or a program's connections to the agent's own port.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
from collections.abc import Callable, Coroutine
from typing import Any

import aiohttp

from depalma.agent.blobs.peers import Peers
from depalma.agent.core.agent_core import AgentCore
from depalma.agent.core.events import LocalAttempt
from depalma.agent.exec_sessions import ExecSessions
from depalma.agent.ports import channels as port_channels
from depalma.common.security.trust import Trust, verifying
from depalma.common.streams import tcp
from depalma.common.streams.channels import Channel, Channels
from depalma.common.streams.stream import Stream, dial
from depalma.model import AttemptRef
from depalma.model.protocols.agents import ConnectStream, OpenExec, OpenRelay, OpenTunnel, StreamClosed
from depalma.model.protocols.streams import STREAMS_ASSURED_PER_USER, STREAMS_PER_HOST

log = logging.getLogger(__name__)

_DIAL_S = 10.0
#: A network that fails is silent. A direct connection is closed by a client that was killed, or is about to return.
_PATIENCE_AFTER_CLOSE_S = 8.0


class _OpenStream:
    """A stream, and its latest connection."""

    def __init__(self, wanted: OpenExec | OpenTunnel | OpenRelay) -> None:
        self.wanted = wanted
        self.ref: AttemptRef = (0, 0, 0) if isinstance(wanted, OpenRelay) else (wanted.job, wanted.task, wanted.attempt)
        self.stream = Stream()
        self.is_started = False
        self.guest = wanted.guest if isinstance(wanted, OpenTunnel) else ""
        self.user = ""  #: the guest or else the job's user, once the stream has started
        self.channels: Channels | None = None  #: of a tunnel that has started
        self.ticket = ""
        self.connection: asyncio.Task[None] | None = None
        self.was_closed = asyncio.Event()  #: the leader says so of the user's side


class Streams:
    """The agent's ends of streams. `spawn` runs a task until the agent ends.

    `is_admitted` says whether the program of a user may use this host now.
    """

    def __init__(
        self,
        core: AgentCore,
        exec_sessions: ExecSessions,
        peers: Peers,
        is_admitted: Callable[[str, str], bool],
        http: aiohttp.ClientSession,
        trust: Trust | None,
        spawn: Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]],
    ) -> None:
        self._core = core
        self._exec_sessions = exec_sessions
        self._peers = peers
        self._is_admitted = is_admitted
        self._http = http
        self._trust = trust
        self._spawn = spawn
        self._open: dict[tuple[int, str], _OpenStream] = {}

    def take(self, leader_url: str, frame: ConnectStream | StreamClosed) -> None:
        """Handles the leader's order to connect a user's stream, or its notice that the user's side has closed.

        A new connection replaces the stream's former one. An order for a stream that is unknown or over is declined.
        """
        name, url = (frame.job, frame.key), f"{leader_url}/v1/agent/streams/{frame.ticket}"
        entry = self._open.get(name)
        if isinstance(frame, StreamClosed):
            if entry is not None and frame.is_revoked:
                entry.stream.abandon("the token is not valid any more")
            elif entry is not None and entry.ticket == frame.ticket:
                entry.was_closed.set()
            return
        if entry is None and frame.opens is not None and not self._is_shut_out(frame.opens):
            entry = self._open[name] = _OpenStream(frame.opens)
            self._spawn(self._hold(name, entry))
        if entry is None or entry.stream.over.is_set():
            self._spawn(self._decline(url))
            return
        entry.ticket = frame.ticket
        entry.was_closed.clear()
        if entry.connection is not None:
            entry.connection.cancel()
        entry.connection = self._spawn(self._connect(entry, url, frame.patience_s))

    def look(self) -> None:
        """Ends the tunnels into attempts that have ended, and the streams of programs that are no longer admitted."""
        for entry in self._open.values():
            if self._is_shut_out(entry.wanted):
                entry.stream.abandon("the program is not admitted any more")
            elif isinstance(entry.wanted, OpenTunnel) and self._running(entry.ref) is None:
                job, task, attempt = entry.ref
                reason = f"attempt {attempt} of task {job}.{task} does not run any more, or not yet"
                if entry.channels is None or not entry.channels.can_wind_down:
                    entry.stream.finish(reason)
                elif not entry.channels.retired.is_set():
                    entry.channels.wind_down(reason)
                    self._spawn(port_channels.finish_after_last_answers(entry.stream, entry.channels, reason))

    def forget_all(self) -> None:
        """Ends all streams: everything was killed, or is about to be."""
        for entry in self._open.values():
            entry.stream.abandon("the host was cut off from the masters, and has ended its tasks")

    def _is_shut_out(self, wanted: OpenExec | OpenTunnel | OpenRelay) -> bool:
        return isinstance(wanted, OpenRelay) and not any(
            self._is_admitted(user, wanted.program) for user in wanted.users
        )

    def _running(self, ref: AttemptRef) -> LocalAttempt | None:
        attempt = self._core.attempts.get(ref)
        return attempt if attempt is not None and attempt.state == "sent" else None

    # ------------------------------------------------------------ connections

    async def _hold(self, name: tuple[int, str], entry: _OpenStream) -> None:
        """Keeps a stream until it is over. Its session or tunnel starts at the first connection, and stops here."""
        with contextlib.ExitStack() as started:
            entry.stream.on_connected = lambda: self._start(entry, started)
            await entry.stream.over.wait()
        del self._open[name]
        if entry.connection is not None:
            entry.connection.cancel()

    async def _connect(self, entry: _OpenStream, url: str, patience_s: float) -> None:
        """Carries a stream over one connection.

        Afterwards it is abandoned, unless a new connection cancels this in time.
        """
        is_closed = False
        try:
            async with dial(self._http, url, self._trust, _DIAL_S) as websocket:
                is_closed = await entry.stream.carry(websocket, speaks_first=True)
        except (aiohttp.ClientError, OSError) as error:
            log.info("a stream cannot be connected: %r", error)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(patience_s if entry.is_started else _DIAL_S):
                await (entry.was_closed if is_closed else entry.stream.over).wait()
                await asyncio.sleep(_PATIENCE_AFTER_CLOSE_S)
        entry.stream.abandon("its user has not come back")

    async def _decline(self, url: str) -> None:
        """Tells the leader that the stream of a ticket is unknown here or over."""
        with contextlib.suppress(aiohttp.ClientError, OSError):  # the user asks again
            async with asyncio.timeout(_DIAL_S), self._http.delete(url, ssl=verifying(self._trust)):
                pass

    # ------------------------------------------------------------ what they carry

    def _start(self, entry: _OpenStream, started: contextlib.ExitStack) -> None:
        """Starts a stream's exec session or tunnel at its first connection, unless the host has too many."""
        if entry.is_started or entry.stream.over.is_set():
            return
        if isinstance(entry.wanted, OpenRelay):  # It is no session. Each admitted program may have one of each kind.
            for each in self._open.values():
                if each.is_started and each.wanted == entry.wanted:
                    each.stream.abandon("the program has opened another stream")
            entry.is_started = True
            self._start_tunnel(entry, started)
            return
        if (attempt := self._running(entry.ref)) is not None:
            entry.user = entry.guest or attempt.job.spec.user
        users = [
            each.user for each in self._open.values() if each.is_started and not isinstance(each.wanted, OpenRelay)
        ]
        if len(users) >= STREAMS_PER_HOST and users.count(entry.user) >= STREAMS_ASSURED_PER_USER:
            entry.stream.finish(f"this host has {len(users)} sessions and tunnels already; close one of yours first")
            return
        entry.is_started = True
        if isinstance(entry.wanted, OpenExec):
            started.enter_context(self._exec_sessions.over_stream(entry.stream, entry.wanted))
        else:
            self._start_tunnel(entry, started)
            self.look()

    def _start_tunnel(self, entry: _OpenStream, started: contextlib.ExitStack) -> None:
        """Serves each channel of a tunnel in a task of its own, until `started` is closed.

        Traffic counts as use of the attempt, for its idle limit.
        """
        tasks: set[asyncio.Task[None]] = set()

        def serve(channel: Channel) -> None:
            task = self._spawn(self._serve(entry, channel))
            tasks.add(task)
            task.add_done_callback(tasks.discard)

        @started.callback
        def stop() -> None:
            for task in tasks:
                task.cancel()

        def note_use() -> None:
            if (attempt := self._running(entry.ref)) is not None:
                attempt.was_used = True

        entry.channels = Channels(entry.stream, serve)
        entry.channels.on_data = note_use

    async def _serve(self, entry: _OpenStream, channel: Channel) -> None:
        """Connects one channel of a tunnel to its port, and closes the channel afterwards."""
        try:
            if isinstance(entry.wanted, OpenRelay):
                await self._serve_own_port(channel)
            elif (attempt := self._running(entry.ref)) is not None:
                await port_channels.serve(attempt, channel, is_guest=bool(entry.guest))
        except OSError as error:
            channel.close(error.strerror or str(error) or type(error).__name__)
        finally:
            channel.close()

    async def _serve_own_port(self, channel: Channel) -> None:
        """Joins a channel to the agent's own server by a socket pair, which no firewall of the host can block."""
        near, far = socket.socketpair()
        with near:
            near.setblocking(False)
            channel.accept()
            await asyncio.gather(self._peers.accept(far), tcp.join(near, channel))
