"""Tells the processes of a task how to reach the cluster, when `Client()` or `depalmactl` asks.

The token is in no variable and no file, where `env` would print it and other tasks could read it. The kernel says which
process asks, and the monitor whose task that is; anybody else gets nothing.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import socket
import struct
from collections.abc import Callable

import msgspec

from depalma.agent.core.agent_core import AgentCore
from depalma.agent.sampler import Sampler
from depalma.common.security.trust import Trust
from depalma.model import AttemptRef
from depalma.model.attempts.in_task import CLUSTER_VARIABLES
from depalma.model.attempts.task_access import TaskAccess

log = logging.getLogger(__name__)

_CREDENTIALS = struct.Struct("3i")
_AT_ONCE = 64


class TaskAccessServer:
    """Answers at the socket that tasks find in their environment."""

    def __init__(
        self, sampler: Sampler, core: AgentCore, masters: Callable[[], list[str]], trust: Trust | None
    ) -> None:
        self._sampler = sampler
        self._core = core
        self._masters = masters
        self._trust = trust

    async def serve(self, socket_name: str) -> None:
        """Runs until cancelled. Those who ask at the same time share one question to the monitor."""
        with socket.socket(socket.AF_UNIX) as listener:
            listener.bind(f"\0{socket_name}")
            listener.listen(socket.SOMAXCONN)
            listener.setblocking(False)
            while True:
                try:
                    await self._answer_next(listener)
                except OSError as error:  # out of descriptors, or the monitor is being replaced
                    log.warning("a task could not be told how to reach the cluster: %r", error)
                    await asyncio.sleep(0.1)

    async def _answer_next(self, listener: socket.socket) -> None:
        """Accepts a batch of waiting connections, and sends each process that belongs to a task its job's token."""
        with contextlib.ExitStack() as stack:
            peers = [stack.enter_context((await asyncio.get_running_loop().sock_accept(listener))[0])]
            with contextlib.suppress(BlockingIOError):
                while len(peers) < _AT_ONCE:
                    peers.append(stack.enter_context(listener.accept()[0]))
            ca = self._trust.pem if self._trust is not None else ""
            inherited = {name: os.environ[name] for name in CLUSTER_VARIABLES if name in os.environ}
            attempts = await self.attempts_by_process()
            for peer in peers:
                if (ref := attempts.get(peer_pid(peer))) and (job := self._core.jobs.get(ref[0])):
                    access = TaskAccess(tuple(self._masters()), job.template.token, ca, inherited)
                    with contextlib.suppress(ConnectionError):
                        peer.send(msgspec.json.encode(access), socket.MSG_DONTWAIT)

    async def attempts_by_process(self) -> dict[int, AttemptRef]:
        """Returns the attempt that each process belongs to. Errors: TimeoutError."""
        return {pid: ref for ref, pids in (await self._sampler.processes()).items() for pid in pids.all}


def peer_pid(peer: socket.socket) -> int:
    """Returns the process at the other end of a Unix socket."""
    pid, _, _ = _CREDENTIALS.unpack(peer.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size))
    return int(pid)
