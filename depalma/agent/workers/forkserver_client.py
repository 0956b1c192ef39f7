"""The agent's end of its fork servers (`forkserver.py`), one for each of the keys that were used last.

Forking a worker costs some milliseconds, and it has everything that earlier workers of its key had to import. As long
as there is no fork server, or if it does not answer, workers are started without one.
"""

from __future__ import annotations

import array
import asyncio
import contextlib
import logging
import marshal
import socket
from collections import deque
from collections.abc import Callable, Iterable
from typing import Any

from depalma.agent.core.worker_key import WorkerKey
from depalma.agent.monitor import messages as msg
from depalma.agent.sandboxes.monitor_router import MonitorRouter
from depalma.agent.workers import own_modules
from depalma.agent.workers.worker_handle import WorkerHandle

log = logging.getLogger(__name__)

_KEEP = 4
#: Keys whose imports are remembered.
_REMEMBERED = 64
#: A fork server is killed when a fork takes longer. While it imports it gets more time: a new worker would have to
#: import the same.
_FORK_WITHIN_S = 5.0
_IMPORT_WITHIN_S = 20.0
_MESSAGE_BYTES = 262_144
_NAMES = 2000
#: When an import takes more processor time, workers without these modules are replaced by newly forked ones.
_HEAVY_S = 0.1
#: After so many fork servers that died or had to be killed no other one is started: the tasks import something that
#: does not go together with forking, and each new try would cost that import.
_FAILURES = 3
#: How often it is checked whether tasks leave a core to import on.
_BUSY_S = 0.5


class _Imports:
    """What the workers of one user and environment had to import, in order."""

    def __init__(self) -> None:
        self.libraries: dict[str, None] = {}  #: modules that are not part of a code tree
        self.unforkable: set[str] = set()  #: packages that each process has to import for itself
        #: The top-level modules of projects. A fork server does not see them, so it leaves out what asks for one.
        self.of_projects: set[str] = set()
        self.failures = 0  #: of fork servers


class ForkServerClient:
    """One fork server, and the workers that it was asked for."""

    def __init__(self, first_worker: WorkerHandle) -> None:
        self.worker_key = first_worker.worker_key.of_fork_server
        self.plan = first_worker.plan  #: from which it is started
        self.key = 0  #: the monitor's name for it
        self.retired = False  #: it ends, and has not failed
        self.ready = False
        self.postponed: asyncio.TimerHandle | None = None  #: it is taught later
        self.taught: set[str] = set()  #: modules that it was told to import
        self.left_out: set[str] = set()  #: the packages that all of its imports have avoided
        self.importing: deque[list[str]] = deque()  #: of these, what it has not confirmed
        self.asked: dict[int, WorkerHandle] = {}
        self.near, self.far = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self.near.setblocking(False)


class ForkServerClients:
    """The fork servers of an agent. `start` starts the process of one; `spawn` starts a worker without any.

    `on_heavy(key, modules)` is called when newly forked workers have modules that take long to import. While
    `are_cores_busy`, nothing is imported ahead before a worker is asked for: it would take the time from tasks.
    """

    def __init__(
        self,
        link: MonitorRouter,
        start: Callable[[ForkServerClient], None],
        spawn: Callable[[WorkerHandle], None],
        on_heavy: Callable[[WorkerKey, list[str]], None],
        are_cores_busy: Callable[[], bool] = lambda: False,
    ) -> None:
        self._are_cores_busy = are_cores_busy
        self._link = link
        self._start = start
        self._spawn = spawn
        self._on_heavy = on_heavy
        self._by_key: dict[WorkerKey, ForkServerClient] = {}  #: most recently used last
        self._ending: list[ForkServerClient] = []
        self._imports: dict[WorkerKey, _Imports] = {}

    def _imports_of(self, key: WorkerKey) -> _Imports:
        """Returns the record of what workers of a key had to import. Records are kept in an LRU cache."""
        if key.kept is not None:
            return _Imports()  # A kept worker is never forked.
        if key.code_index:
            key = key._replace(code_index=0)  # later code will need the same libraries
        imports = self._imports[key] = self._imports.pop(key) if key in self._imports else _Imports()
        if len(self._imports) > _REMEMBERED:
            del self._imports[next(iter(self._imports))]
        return imports

    def fork(self, handle: WorkerHandle) -> None:
        """Starts a worker, by a fork if that is possible now."""
        key = handle.worker_key.of_fork_server
        directories = handle.plan.module_directories if handle.plan is not None else []
        if own_modules.has_plugins(directories):
            self._spawn_unforked(handle)
            return
        self._leave_out(key, own_modules.top_level_names(directories))
        server = self._by_key.pop(key, None)
        if server is not None:
            self._by_key[key] = server
        elif self._imports_of(key).failures < _FAILURES:
            self._open(handle)
        if server is None or not server.ready or not self._ask(server, handle):
            self._spawn_unforked(handle)

    def _leave_out(self, key: WorkerKey, of_project: set[str]) -> None:
        """Notes the modules of a project, and ends a fork server that has imported libraries without knowing them."""
        self._imports_of(key).of_projects |= of_project
        server = self._by_key.get(key)
        if server is not None and server.taught and not of_project <= server.left_out:
            self._retire(key)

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
        if server.postponed is not None:
            self._teach(server)
        rights = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", [handle.far.fileno()]))]
        try:
            server.near.sendmsg([marshal.dumps(("fork", handle.number, handle.key))], rights)
        except OSError:
            return False
        server.asked[handle.number] = handle
        handle.imported |= server.taught
        within_s = _IMPORT_WITHIN_S if server.importing else _FORK_WITHIN_S
        asyncio.get_running_loop().call_later(within_s, self._give_up, server, handle.number)
        return True

    def _give_up(self, server: ForkServerClient, number: int) -> None:
        """Kills a fork server that has not forked the worker in time. `ended` then starts the worker directly."""
        if number in server.asked and self._by_key.get(server.worker_key) is server:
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
        """Kills a fork server without counting that as a failure."""
        server = self._by_key.pop(key)
        server.retired = True
        self._ending.append(server)
        self._link.send(msg.Kill(server.key, 0.0))

    def learn(self, key: WorkerKey, libraries: Iterable[str]) -> None:
        """Notes the modules that a worker had to import, so that its fork server imports them for later workers."""
        known = self._imports_of(key).libraries
        for name in libraries:
            if len(known) < _NAMES:
                known[name] = None
        server = self._by_key.get(key)
        if server is not None and server.ready and server.postponed is None:
            self._teach_unless_busy(server)

    def _teach_unless_busy(self, server: ForkServerClient) -> None:
        """Has a fork server import the learnt modules, or retries later if that would take CPU time from tasks."""
        server.postponed = None
        if self._are_cores_busy():
            server.postponed = asyncio.get_running_loop().call_later(_BUSY_S, self._teach_unless_busy, server)
        else:
            self._teach(server)

    def unforkable(self, key: WorkerKey) -> set[str]:
        """Returns the packages that are not imported ahead for such workers; the caller may add to them."""
        return self._imports_of(key.of_fork_server).unforkable

    def _teach(self, server: ForkServerClient) -> None:
        """Sends a fork server the modules that workers have needed and that it has not been told to import yet."""
        imports = self._imports_of(server.worker_key)
        names = [name for name in imports.libraries if name not in server.taught]
        left_out = imports.unforkable | imports.of_projects
        if not server.taught:
            server.left_out = left_out
        names = [name for name in names if name.partition(".")[0] not in left_out]
        if not names:
            return
        with contextlib.suppress(OSError):  # it has too many such messages, or is gone
            server.near.send(marshal.dumps(("import", names, server.worker_key.environment, left_out)))
            server.taught.update(names)
            server.importing.append(names)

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
                self._teach(server)
            elif message[0] == "unforkable":
                server.retired = True  # it ends, and the next one leaves that package out
                self.unforkable(server.worker_key).add(message[1])
            elif message[0] == "imported":
                names = server.importing.popleft()
                if message[1] > _HEAVY_S:
                    self._on_heavy(server.worker_key, names)
            else:
                _, number, pid, start = message
                handle = server.asked.pop(number)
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
        imports = self._imports_of(server.worker_key)
        if not server.retired:
            imports.failures += 1
            if imports.failures == _FAILURES:
                log.warning("workers are not forked any more: what their tasks import does not allow it")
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
        if server.postponed is not None:
            server.postponed.cancel()
        asyncio.get_running_loop().remove_reader(server.near)
        server.near.close()


def _message(server: ForkServerClient, data: bytes) -> tuple[Any, ...] | None:
    """Decodes a fork server's message. Returns None if it is invalid, as when a module has written to the socket."""
    try:
        message: tuple[Any, ...] = marshal.loads(data)
    except (ValueError, EOFError, TypeError):
        return None
    match message:
        case ("ready",) | ("unforkable", str()):
            return message
        case ("imported", float()) if server.importing:
            return message
        case ("forked", int(number), int(), int()) if number in server.asked:
            return message
    return None
