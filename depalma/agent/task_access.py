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
from depalma.agent.runner import Runner
from depalma.model.nesting import CLUSTER_VARIABLES
from depalma.model.task_access import TaskAccess
from depalma.security.trust import Trust

log = logging.getLogger(__name__)

#: The number of our question for process trees; those of the leader are positive.
TREES_REQUEST = -1
_CREDENTIALS = struct.Struct("3i")
_AT_ONCE = 64
_MONITOR_S = 30.0

Trees = list[tuple[int, list[int]]]


class TaskAccessServer:
    """Answers at `runner.socket_name`."""

    def __init__(self, runner: Runner, core: AgentCore, masters: Callable[[], list[str]], trust: Trust | None) -> None:
        self._runner = runner
        self._core = core
        self._masters = masters
        self._trust = trust
        self._trees: asyncio.Future[Trees] | None = None
        self._one_question = asyncio.Lock()

    async def serve(self) -> None:
        """Runs until cancelled. Those who ask at the same time share one question to the monitor."""
        with socket.socket(socket.AF_UNIX) as listener:
            listener.bind(f"\0{self._runner.socket_name}")
            listener.listen(socket.SOMAXCONN)
            listener.setblocking(False)
            while True:
                try:
                    await self._answer_next(listener)
                except OSError as error:  # out of descriptors, or the monitor is being replaced
                    log.warning("a task could not be told how to reach the cluster: %r", error)
                    await asyncio.sleep(0.1)

    def take_trees(self, trees: Trees) -> None:
        """Takes the monitor's answer."""
        if self._trees is not None and not self._trees.done():
            self._trees.set_result(trees)

    async def _answer_next(self, listener: socket.socket) -> None:
        with contextlib.ExitStack() as stack:
            peers = [stack.enter_context((await asyncio.get_running_loop().sock_accept(listener))[0])]
            with contextlib.suppress(BlockingIOError):
                while len(peers) < _AT_ONCE:
                    peers.append(stack.enter_context(listener.accept()[0]))
            ca = self._trust.pem if self._trust is not None else ""
            inherited = {name: os.environ[name] for name in CLUSTER_VARIABLES if name in os.environ}
            tasks = await self.tasks_by_process()
            for peer in peers:
                job_id, _, _ = tasks.get(peer_pid(peer), "0").partition(".")
                if job := self._core.jobs.get(int(job_id)):
                    access = TaskAccess(tuple(self._masters()), job.template.token, ca, inherited)
                    with contextlib.suppress(ConnectionError):
                        peer.send(msgspec.json.encode(access), socket.MSG_DONTWAIT)

    async def tasks_by_process(self) -> dict[int, str]:
        """Returns the task, such as `42.7`, of each process. Errors: TimeoutError."""
        runner = self._runner
        async with asyncio.timeout(_MONITOR_S), self._one_question:
            self._trees = asyncio.get_running_loop().create_future()
            runner.link.send(("trees", TREES_REQUEST))
            runner.link.flush()
            trees = await self._trees
        for worker in list(runner.workers.values()):
            runner.read_answers(worker)  # it may have gone on to a task of another job
        return {pid: task for task, pids in runner.tasks_of(trees) for pid in pids}


def peer_pid(peer: socket.socket) -> int:
    """Returns the process at the other end of a Unix socket."""
    pid, _, _ = _CREDENTIALS.unpack(peer.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size))
    return int(pid)
