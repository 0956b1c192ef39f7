"""Keeps the requests to enter a task until their users connect, and relays the exec sessions that have no stream.

Only the event that records who opened a session is replicated (`state/handlers/exec.py`). A session without a stream
(`api/routes/task_streams.py`) ends when this master stops leading, or when the host or the user disconnects.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import logging
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from aiohttp import WSMsgType, web
from msgspec import Struct
from msgspec.structs import replace

from depalma.errors import Rejected
from depalma.master.leader.agent_session import AgentSession
from depalma.model.protocols import exec_sessions as exec_protocol
from depalma.model.protocols.agents import (
    CloseExec,
    ConnectStream,
    ExecEnded,
    ExecMessage,
    FromExecSession,
    OpenExec,
    OpenTunnel,
)
from depalma.model.protocols.exec_sessions import MAX_MESSAGE_BYTES, PER_HOST, PER_LEADER, WINDOW_BYTES, Exited

log = logging.getLogger(__name__)

#: A user has to connect within this time after the request.
COME_WITHIN_S = 15.0
#: More than an agent that respects the window can have in flight.
_QUEUE_BYTES = 2 * WINDOW_BYTES
_CLOSE_S = 1.0
#: After the end of a session its user has this long to read the rest.
_DRAIN_S = 60.0


class ExecRequest(Struct, frozen=True):
    """A requested exec session or tunnel whose user has not connected yet."""

    opens: OpenExec | OpenTunnel
    host: str
    until: float  #: loop time


class ExecSession:
    """An open exec session: the host's messages that its user has not received yet."""

    def __init__(self, number: int, agent: AgentSession) -> None:
        self.number = number
        self.agent = agent
        self.over = False  #: no more messages are accepted from the host
        self._queue: deque[bytes] = deque()
        self._queued_bytes = 0
        self._wake = asyncio.Event()

    def put(self, message: bytes) -> None:
        """Queues a host's message for the user. Ends the session if the host exceeds the flow-control window."""
        if self.over:
            return
        self._queued_bytes += len(message)
        if len(message) > MAX_MESSAGE_BYTES or self._queued_bytes > _QUEUE_BYTES:
            log.warning("an exec session of host %s has more unacknowledged data than is allowed", self.agent.host)
            self.agent.send(CloseExec(self.number))
            self.end(f"more was on the way from host {self.agent.host} than may be")
            return
        self._queue.append(message)
        self._wake.set()

    def end(self, error: str = "") -> None:
        """Ends the session; an error is its last message."""
        if not self.over:
            self.over = True
            if error:
                self._queue.append(exec_protocol.encode(Exited(None, error)))
            self._wake.set()

    async def write(self, websocket: web.WebSocketResponse) -> None:
        """Sends the queued messages to the user until the session has ended. Errors: ConnectionError."""
        while self._queue or not self.over:
            while self._queue:
                message = self._queue.popleft()
                self._queued_bytes -= len(message)
                await websocket.send_bytes(message)
            self._wake.clear()
            if not self.over:
                await self._wake.wait()
        async with asyncio.timeout(_CLOSE_S):
            await websocket.close()


class ExecSessions:
    """The exec sessions that this leader relays."""

    def __init__(self, by_host: Mapping[str, AgentSession]) -> None:
        self._by_host = by_host
        self._requests: dict[str, ExecRequest] = {}  #: by the key with which the user will connect
        self._open: dict[int, ExecSession] = {}
        #: the asyncio tasks that relay a stream, with its agent
        self._relays: dict[asyncio.Task[Any], AgentSession] = {}
        self._numbers = itertools.count(1)
        self.clock: Callable[[], float] = lambda: asyncio.get_running_loop().time()

    def check(self, host: str) -> None:
        """Checks that a session on this host can be opened now. Errors: Rejected."""
        agent = self._by_host.get(host)
        if agent is None:
            raise Rejected(f"host {host} is not connected to the leader now; ask again", code="host_away")
        self._forget_late()
        hosts = [one.agent.host for one in self._open.values()] + [one.host for one in self._requests.values()]
        if hosts.count(host) >= PER_HOST:
            raise Rejected(
                f"there are {PER_HOST} exec sessions on host {host} already, the most at once", code="too_many"
            )
        if len(hosts) >= PER_LEADER:
            raise Rejected(
                f"there are {PER_LEADER} exec sessions in the cluster already, the most at once", code="too_many"
            )

    def expect(self, key: str, request: ExecRequest) -> None:
        """Keeps a request until its user connects with this key, which is valid once."""
        self._requests[key] = request

    def take(self, key: str) -> ExecRequest | None:
        """Returns and removes the request with this key."""
        self._forget_late()
        return self._requests.pop(key, None)

    def with_request(self, order: ConnectStream, host: str) -> ConnectStream:
        """Returns the order for a stream with its pending exec or tunnel request attached.

        Only the first connection finds the request; a reconnect gets the order unchanged.
        """
        request = self.take(order.key)
        if request is None or (request.opens.job, request.host) != (order.job, host):
            return order
        return replace(order, opens=request.opens)

    @contextlib.contextmanager
    def relaying(self, agent: AgentSession) -> Iterator[None]:
        """Cancels the current asyncio task if, during the block, the host disconnects or this master stops leading.

        A relayed stream must not outlive the agent's connection, since the credentials may have ceased to be valid.
        """
        task = asyncio.current_task()
        assert task is not None
        self._relays[task] = agent
        try:
            yield
        finally:
            del self._relays[task]

    def _forget_late(self) -> None:
        """Drops the requests whose users have not connected in time."""
        now = self.clock()
        self._requests = {key: request for key, request in self._requests.items() if request.until > now}

    async def serve(self, websocket: web.WebSocketResponse, host: str, wanted: OpenExec) -> None:
        """Opens an exec session on the host, and relays between it and the user's WebSocket until either side ends."""
        agent = self._by_host.get(host)
        exec_session = ExecSession(next(self._numbers), agent) if agent is not None else None
        if exec_session is None or agent is None:
            await websocket.send_bytes(exec_protocol.encode(Exited(None, f"host {host} is not connected any more")))
            await websocket.close()
            return
        self._open[exec_session.number] = exec_session
        agent.send(replace(wanted, session=exec_session.number))
        writer = asyncio.create_task(exec_session.write(websocket))
        reader = asyncio.create_task(_listen(websocket, exec_session))
        try:
            await asyncio.wait([writer, reader], return_when=asyncio.FIRST_COMPLETED)
            if exec_session.over:
                await asyncio.wait([writer], timeout=_DRAIN_S)
        finally:
            del self._open[exec_session.number]
            if not exec_session.over:
                exec_session.end()
                agent.send(CloseExec(exec_session.number))
            for task in (reader, writer):
                task.cancel()
            results = await asyncio.gather(reader, writer, return_exceptions=True)
        for result in results:
            if isinstance(result, Exception) and not isinstance(result, ConnectionError | TimeoutError):
                raise result

    def told(self, agent: AgentSession, frame: FromExecSession) -> None:
        """Passes a host's frame to its session; ignores frames for ended sessions and for those of other hosts."""
        exec_session = self._open.get(frame.session)
        if exec_session is None or exec_session.agent is not agent:
            return
        if isinstance(frame, ExecEnded):
            exec_session.end()
        else:
            exec_session.put(frame.message)

    def lost(self, agent: AgentSession) -> None:
        """Ends the exec sessions of a disconnected host, whose agent ends them too.

        Resumable streams only lose their relay.
        """
        for task in self._relays:
            if self._relays[task] is agent:
                task.cancel()
        for exec_session in self._open.values():
            if exec_session.agent is agent:
                exec_session.end(f"the connection to host {agent.host} is lost; what ran there is ended with it")

    def close_all(self, why: str) -> None:
        """Ends all sessions and drops all requests."""
        self._requests.clear()
        for task in self._relays:
            task.cancel()
        for exec_session in self._open.values():
            exec_session.end(f"{why}; what ran on host {exec_session.agent.host} is ended with it")


async def _listen(websocket: web.WebSocketResponse, exec_session: ExecSession) -> None:
    """Sends the user's messages to the host, no faster than the host accepts them."""
    async for message in websocket:
        if message.type is not WSMsgType.BINARY or len(message.data) > MAX_MESSAGE_BYTES:
            return
        await exec_session.agent.send_bulk(ExecMessage(exec_session.number, message.data))
