"""The agent's end of its fork servers (`forkserver.py`), one for each of the keys that were used last.

Forking a worker costs some milliseconds, a tenth of starting Python. As long as there is no fork server, or if it does
not answer, workers are started without one.
"""

from __future__ import annotations

import array
import asyncio
import logging
import marshal
import socket
from collections.abc import Callable
from typing import Any

from depalma.agent.core.worker_key import WorkerKey
from depalma.agent.monitor import messages as msg
from depalma.agent.sandboxes.monitor_router import MonitorRouter
from depalma.agent.workers.worker_handle import WorkerHandle

log = logging.getLogger(__name__)

_KEEP = 4
#: A fork server is killed when it owes a worker, and has forked none for so long.
_FORK_WITHIN_S = 5.0
_MESSAGE_BYTES = 262_144


class ForkServerClient:
    """One fork server, and the workers that it was asked for."""

    def __init__(self, first_worker: WorkerHandle) -> None:
        self.worker_key = first_worker.worker_key.of_fork_server
        self.plan = first_worker.plan  #: from which it is started
        self.key = 0  #: the monitor's name for it
        self.ready = False
        self.asked: dict[int, WorkerHandle] = {}
        self.forked = 0  #: how many workers
        self.near, self.far = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self.near.setblocking(False)


class ForkServerClients:
    """The fork servers of an agent. `start` starts the process of one; `spawn` starts a worker without any."""

    def __init__(
        self, link: MonitorRouter, start: Callable[[ForkServerClient], None], spawn: Callable[[WorkerHandle], None]
    ) -> None:
        self._link = link
        self._start = start
        self._spawn = spawn
        self._by_key: dict[WorkerKey, ForkServerClient] = {}  #: most recently used last
        self._ending: list[ForkServerClient] = []

    def fork(self, handle: WorkerHandle) -> None:
        """Starts a worker, by a fork if that is possible now."""
        key = handle.worker_key.of_fork_server
        server = self._by_key.pop(key, None)
        if server is not None:
            self._by_key[key] = server
        else:
            self._open(handle)
        if server is None or not server.ready or not self._ask(server, handle):
            self._spawn_unforked(handle)

    def _spawn_unforked(self, handle: WorkerHandle) -> None:
        """Starts a worker as a new interpreter, and repeats any order to suspend or kill it that came before."""
        self._spawn(handle)
        self._repeat(handle)

    def _repeat(self, handle: WorkerHandle) -> None:
        """Repeats the orders to suspend or kill a worker that were sent before the monitor knew the worker."""
        for reason in sorted(handle.suspended):
            self._link.send(msg.Suspend(handle.key, reason))
        if handle.stopped:
            self._link.send(msg.Kill(handle.key, 0.0))

    def _ask(self, server: ForkServerClient, handle: WorkerHandle) -> bool:
        """Asks a fork server to fork a worker, with a timeout. Returns whether the request could be sent."""
        rights = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", [handle.far.fileno()]))]
        try:
            server.near.sendmsg([marshal.dumps(("fork", handle.number, handle.key))], rights)
        except OSError:
            return False
        server.asked[handle.number] = handle
        asyncio.get_running_loop().call_later(_FORK_WITHIN_S, self._give_up, server, handle.number, server.forked)
        return True

    def _give_up(self, server: ForkServerClient, number: int, forked: int) -> None:
        """Kills a fork server that owes the worker, and has forked no other. `ended` then starts it directly."""
        if number not in server.asked or self._by_key.get(server.worker_key) is not server:
            return
        if server.forked != forked:
            asyncio.get_running_loop().call_later(_FORK_WITHIN_S, self._give_up, server, number, server.forked)
        else:
            log.warning("a worker of code index %d could not be forked in time", server.worker_key.code_index)
            self._link.send(msg.Kill(server.key, 0.0))
            self._link.flush()

    def _open(self, first_worker: WorkerHandle) -> None:
        """Starts a fork server for workers like this one. At the limit, the least recently used one is ended."""
        if len(self._by_key) >= _KEEP:
            self._retire(next(iter(self._by_key)))
        server = ForkServerClient(first_worker)
        self._by_key[server.worker_key] = server
        self._start(server)
        server.far.close()
        asyncio.get_running_loop().add_reader(server.near, self._readable, server)

    def _retire(self, key: WorkerKey) -> None:
        """Kills a fork server."""
        server = self._by_key.pop(key)
        self._ending.append(server)
        self._link.send(msg.Kill(server.key, 0.0))

    def _readable(self, server: ForkServerClient) -> None:
        """Handles all pending messages of a fork server, and registers the workers it has forked with the monitor."""
        while True:
            try:
                data = server.near.recv(_MESSAGE_BYTES)
            except BlockingIOError:
                return
            except ConnectionResetError:
                continue  # it died before it had read everything; its last answers follow
            except OSError:
                data = b""
            if not data:
                asyncio.get_running_loop().remove_reader(server.near)
                return  # the monitor will tell that it has ended
            message = _message(server, data)
            if message is None:
                log.warning("the process that workers are forked from sent what is no answer: it is killed")
                self._link.send(msg.Kill(server.key, 0.0))
                self._link.flush()
            elif message[0] == "ready":
                server.ready = True
            else:
                _, number, pid, start = message
                handle = server.asked.pop(number)
                server.forked += 1
                self._link.adopt(msg.Adopt(handle.key, pid, start), server.worker_key.proven_user)
                self._repeat(handle)
                self._link.flush()

    def end(self, indices: frozenset[int]) -> None:
        """Ends the fork servers of these code indices; new ones are started when they are needed."""
        for key in [key for key in self._by_key if key.code_index in indices]:
            self._retire(key)
        self._link.flush()

    def ended(self, server: ForkServerClient) -> None:
        """Handles the end of a fork server: workers that it still had to fork are started without it."""
        if self._by_key.get(server.worker_key) is server:
            del self._by_key[server.worker_key]
        elif server in self._ending:
            self._ending.remove(server)
        self._readable(server)  # Workers that it forked before its end must not be started again.
        self._close(server)
        owed, server.asked = server.asked, {}
        for handle in owed.values():
            self._spawn_unforked(handle)

    def forget_all(self) -> None:
        """Forgets every process: all are dead, or about to be."""
        for server in (*self._by_key.values(), *self._ending):
            self._close(server)
        self._by_key.clear()
        self._ending.clear()

    @staticmethod
    def _close(server: ForkServerClient) -> None:
        asyncio.get_running_loop().remove_reader(server.near)
        server.near.close()


def _message(server: ForkServerClient, data: bytes) -> tuple[Any, ...] | None:
    """Decodes a fork server's message. Returns None if it is invalid, as when a module has written to the socket."""
    try:
        message: tuple[Any, ...] = marshal.loads(data)
    except (ValueError, EOFError, TypeError):
        return None
    match message:
        case ("ready",):
            return message
        case ("forked", int(number), int(), int()) if number in server.asked:
            return message
    return None
