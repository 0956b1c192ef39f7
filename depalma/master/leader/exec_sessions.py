"""Keeps the requests to enter a task until their users connect, and knows whose streams this leader relays.

Only the event that records who opened a session is replicated (`state/handlers/exec.py`). The session itself is known
only to the two ends of its stream (`api/routes/task_streams.py`).
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from depalma.errors import Rejected
from depalma.master.leader.agent_session import AgentSession
from depalma.model.protocols.agents import ConnectStream, OpenExec, OpenTunnel

#: A user has to connect within this time after the request.
COME_WITHIN_S = 15.0
#: Requests whose users have not connected yet: for one host, and in all. Each host limits its open streams itself.
PER_HOST, PER_LEADER = 8, 64


class ExecRequest(Struct, frozen=True):
    """A requested exec session or tunnel whose user has not connected yet."""

    opens: OpenExec | OpenTunnel
    host: str
    until: float  #: loop time


class ExecSessions:
    """The exec sessions and tunnels that this leader expects or relays."""

    def __init__(self, by_host: Mapping[str, AgentSession]) -> None:
        self._by_host = by_host
        self._requests: dict[str, ExecRequest] = {}  #: by the key with which the user will connect
        #: the asyncio tasks that relay a stream, with its agent
        self._relays: dict[asyncio.Task[Any], AgentSession] = {}
        self.clock: Callable[[], float] = lambda: asyncio.get_running_loop().time()

    def check(self, host: str) -> None:
        """Checks that a session on this host can be opened now. Errors: Rejected."""
        agent = self._by_host.get(host)
        if agent is None:
            raise Rejected(f"host {host} is not connected to the leader now; ask again", code="host_away")
        self._forget_late()
        hosts = [one.host for one in self._requests.values()]
        if hosts.count(host) >= PER_HOST:
            raise Rejected(f"{PER_HOST} sessions on host {host} wait for their users to connect", code="too_many")
        if len(hosts) >= PER_LEADER:
            raise Rejected(f"{PER_LEADER} sessions in the cluster wait for their users to connect", code="too_many")

    def expect(self, key: str, request: ExecRequest) -> None:
        """Keeps a request until its user connects with this key, which is valid once."""
        self._requests[key] = request

    def with_request(self, order: ConnectStream, host: str) -> ConnectStream:
        """Returns the order for a stream with its pending exec or tunnel request attached.

        Only the first connection finds the request; a reconnect gets the order unchanged.
        """
        self._forget_late()
        request = self._requests.pop(order.key, None)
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

    def lost(self, agent: AgentSession) -> None:
        """Stops relaying the streams of a disconnected host. Their ends connect again."""
        for task in self._relays:
            if self._relays[task] is agent:
                task.cancel()

    def close_all(self) -> None:
        """Stops relaying all streams, and drops all requests."""
        self._requests.clear()
        for task in self._relays:
            task.cancel()
