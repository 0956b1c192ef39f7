"""The thread that carries out a client's `Plan`: it talks to the hosts, and completes the futures.

Only this thread touches the plan. Others `post` what they want done, so neither Ctrl-C nor the garbage collector can
come in the middle of a change. It never runs a callback and never waits for a transfer, since these may wait for it.
"""

from __future__ import annotations

import logging
import secrets
import selectors
import socket
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar
from weakref import WeakSet

from depalma.client.direct.host_search import HostSearch
from depalma.client.direct.links import Links, MessageSocket
from depalma.client.direct.plan import Plan
from depalma.client.direct.records import Call, Ending, Lane, Link, Value
from depalma.client.http.connections import ConnectionPool
from depalma.client.process.background import ThreadPool, in_background, start_thread
from depalma.client.results.task_outcome import error_of
from depalma.errors import DepalmaError, JobLost
from depalma.model.protocols import direct_calls as wire
from depalma.model.protocols.blobs import Introduction
from depalma.model.protocols.results import BadFrame
from depalma.shipping.results import Data

log = logging.getLogger("depalma")
T = TypeVar("T")

_BUSY_TICK_S, _IDLE_TICK_S = 0.1, 0.5
#: A host that could not be connected to is tried again after this time, and the user is told after so many tries.
_RETRY_S, _QUIET_TRIES = 1.0, 5
#: Each of these costs the program its values on that host, and the cause may be on this side.
_MOST_FAILED_READS = 3
_CLOSED = "the client was closed, and its calls with durable=False have ended with it"


class Program:
    """The calls, values and connections of one client that skip the log. It is the `Outside` of its plan."""

    def __init__(self, connections: ConnectionPool) -> None:
        self.name = secrets.token_hex(12)
        self.plan = Plan(self)
        self.callbacks = ThreadPool(1, "depalma-callbacks", linger_s=0.02)
        self.transfers = ThreadPool(16, "depalma-values")
        self.is_closed = False
        self.jobs: WeakSet[Any] = WeakSet()  #: of pilots; the leader gives them up if this program is silent
        self._connections = connections
        self._own_connections = connections.temporary().__enter__()  # Values may be read after the client is closed.
        self._own_connections.holders_hidden_until_s = connections.holders_hidden_until_s
        self._links = Links(self._own_connections, self.name)
        self._posted: deque[Callable[[], object]] = deque()
        self._is_woken = False
        self._sockets: dict[Link, MessageSocket] = {}
        self._known: dict[str, float] = {}  #: the hosts that need no introduction, and until when
        self._failed_tries: dict[str, int] = {}
        self._selector = selectors.DefaultSelector()
        self._waking, self._woken = socket.socketpair()
        self._waking.setblocking(False)
        self._selector.register(self._woken, selectors.EVENT_READ)
        self.search = HostSearch(self._own_connections, partial(self.ask, self._question), self._heard)
        self._thread = start_thread(self._run, "depalma-calls")
        if self._thread is None:
            raise RuntimeError("cannot schedule new futures after interpreter shutdown")

    # ------------------------------------------------------------ for other threads

    def post(self, work: Callable[[], object], *, is_urgent: bool = True) -> None:
        """Has the thread do something, in order. What is not urgent may wait for its next tick."""
        self._posted.append(work)
        if self.is_closed:
            self._drop_posted()
        elif is_urgent and not self._is_woken:
            self._is_woken = True
            with suppress(OSError):
                self._waking.send(b"!")

    def ask(self, work: Callable[[], T]) -> T:
        """Returns what the thread gets by doing something. Errors: DepalmaError if it has ended."""
        answer: Future[T] = Future()
        self.post(Posted(lambda: answer.set_result(work()), answer.set_exception))
        return answer.result()

    def download(self, call: Call, _: object, timeout_s: float | None) -> Data:
        """Returns the value of a call from a host, once it exists. Errors: JobLost, TimeoutError, MemoryError."""
        deadline_s, failed_reads = None if timeout_s is None else time.monotonic() + timeout_s, 0
        while call.data is None:
            answer: Future[Any] = Future()
            self.post(Posted(partial(self.plan.locate, call, answer), answer.set_result))
            found = answer.result(None if deadline_s is None else deadline_s - time.monotonic())
            if isinstance(found, memoryview):
                return found
            if isinstance(found, MemoryError):
                raise found
            if isinstance(found, tuple):
                found = error_of(found[0], found[1], found[1].result.inline if found[1].result else None)
            if isinstance(found, BaseException):
                raise JobLost(f"the value was lost with its host, and cannot be computed again: {found}") from found
            if isinstance(found, str) and (failed_reads := failed_reads + 1) == _MOST_FAILED_READS:
                raise JobLost(found)
        return call.data

    def stop(self) -> None:
        """Fails the unfinished calls. The connections end too, unless futures still have their values on hosts."""
        self.post(self._leave)
        if in_background():
            return
        with suppress(DepalmaError):  # The thread has ended.
            if self.ask(self._holds_values):
                self.callbacks.wait(_RETRY_S)
                return
        if self._thread is not None:
            self._thread.join()

    def after_fork(self) -> None:
        """Lets go of the parent's connections in a forked child, or they would outlive the parent."""
        self.is_closed = True
        self._close_sockets()

    # ------------------------------------------------------------ the thread

    def _run(self) -> None:
        try:
            self._loop()
        except BaseException as bug:  # No future may wait for ever.
            self.plan.refuse_all(bug)
            raise
        finally:
            self.is_closed = True
            self._drop_posted()
            self._close_sockets()
            self._links.close()
            self._own_connections.close()
            self.search.stop()
            self.transfers.wait(_RETRY_S)
            self.callbacks.wait(_RETRY_S)

    def _loop(self) -> None:
        plan, tick_s = self.plan, 0.0
        while plan.refusal is None or self._holds_values():
            if self._connections.is_closed:  # The client was collected.
                self._leave()
            events = self._selector.select(_BUSY_TICK_S if plan.lanes else _IDLE_TICK_S)
            plan.now = time.monotonic()
            for key, mask in events:
                if key.data is None:
                    self._woken.recv(4096)
                elif not key.data.is_lost:
                    self._exchange(key.data, mask)
            self._is_woken = False
            for _ in range(len(self._posted)):
                self._posted.popleft()()
            if plan.now >= tick_s:
                tick_s = plan.now + _BUSY_TICK_S
                plan.tick(self._sockets)
            plan.advance()
            while plan.changed:
                self._send(plan.changed.popitem()[0])

    def _leave(self) -> None:
        self.plan.refuse_all(DepalmaError(_CLOSED))

    def _holds_values(self) -> bool:
        """Returns whether a future has a value that only hosts have."""
        values = (value for link in self._sockets for value in link.values.values())
        return any(value.is_wanted and value.data is None for value in values)

    def _drop_posted(self) -> None:
        """Refuses what was posted too late."""
        with suppress(IndexError):
            while True:
                if refuse := getattr(self._posted.popleft(), "refuse", None):
                    refuse(DepalmaError(_CLOSED))

    def _close_sockets(self) -> None:
        for connection in self._sockets.values():
            connection.close()
        self._waking.close()
        self._woken.close()
        self._selector.close()

    def _exchange(self, link: Link, mask: int) -> None:
        if mask & selectors.EVENT_WRITE:
            self.plan.changed[link] = None
        try:
            messages = self._sockets[link].receive()
        except (OSError, BadFrame) as error:
            log.info("depalma: the connection to %s is lost: %s", link.host.name, error)
            self.plan.lose(link)
            return
        link.heard_s = self.plan.now if mask & selectors.EVENT_READ else link.heard_s
        for message in messages:
            self.plan.receive(link, message)

    def _send(self, link: Link) -> None:
        if link.is_lost:
            return
        connection, messages = self._sockets[link], [*link.unsent, *([wire.Free(link.freed)] if link.freed else [])]
        link.unsent, link.freed = [], []
        was_full = bool(connection.unsent)
        try:
            connection.send(messages)
        except OSError:
            self.plan.lose(link)
            return
        if bool(connection.unsent) != was_full:
            mask = selectors.EVENT_READ | (selectors.EVENT_WRITE if connection.unsent else 0)
            self._selector.modify(connection.sock, mask, link)

    # ------------------------------------------------------------ finding hosts

    def _question(self) -> tuple[wire.HostsWanted | None, bool]:
        plan = self.plan
        self._known = {host: until_s for host, until_s in self._known.items() if until_s > plan.now}
        wanted = wire.HostsWanted(self.name, list(self._known), plan.doubted(), plan.slots)
        has_open_job = any(not job.closed for job in self.jobs)
        return wanted if plan.lanes or self._known or has_open_job else None, bool(plan.lanes)

    def _heard(self, answer: wire.PilotHosts) -> None:
        self.post(partial(self._take_answer, answer))

    def _take_answer(self, answer: wire.PilotHosts) -> None:
        self.plan.slots = answer.slots
        for ref in answer.moved:
            self.plan.pilot_moved(ref)
        for host in answer.hosts:
            if host.name not in self._known:
                self._known[host.name] = float("inf")
                start_thread(partial(self._connect, host), "depalma-connect")

    def _connect(self, host: Introduction) -> None:
        """Opens a connection in a thread of its own, since any number of hosts may hang."""
        try:
            connection = self._links.open(host)
        except OSError as error:
            self.post(partial(self._not_connected, host.name, str(error)))
        else:
            link = Link(host, is_relayed=host.name in self._links.relayed)
            self.post(Posted(partial(self._connected, link, connection), lambda _: connection.close()))

    def _connected(self, link: Link, connection: MessageSocket) -> None:
        self._failed_tries.pop(link.host.name, None)
        self._sockets[link] = connection
        self._selector.register(connection.sock, selectors.EVENT_READ, link)
        self._exchange(link, selectors.EVENT_READ)

    def _not_connected(self, host: str, problem: str) -> None:
        self._known[host] = self.plan.now + _RETRY_S
        tries = self._failed_tries[host] = self._failed_tries.get(host, 0) + 1
        if tries == _QUIET_TRIES:
            log.warning("depalma: %s has workers for this program, but cannot be reached: %s", host, problem)

    # ------------------------------------------------------------ for the plan

    def settle(self, future: Any, lane: Lane, ending: Ending) -> None:
        """Has the executor's job complete a future."""
        lane.owner.settle(future, lane, ending)

    def tell(self, reader: Any, place: object, secret: str) -> None:
        """Answers a `download`. Another thread reads from a host, so that the caller's timeout holds for that too."""
        if isinstance(place, Link):
            self.transfers.submit(lambda: reader.set_result(self._read(place, secret)))
        else:
            reader.set_result(place)

    def _read(self, source: Link, secret: str) -> memoryview | MemoryError | str:
        """Returns a value of a host, or why there is none. If the host is the cause, it is given up."""
        try:
            return self._links.download(source.host, secret)
        except MemoryError as error:
            return error
        except OSError as error:
            self.post(partial(self.plan.lose, source))
            return f"a value cannot be read from {source.host.name}: {error}"

    def add_pilots(self, lane: Lane, count: int) -> None:
        """Has the executor's job submit pilots."""
        lane.owner.add_pilots(lane, count)

    def note_idle(self, lane: Lane) -> None:
        """Lets the executor's job end, if it is closed."""
        self.post(lane.owner.end_if_done)

    def close(self, link: Link) -> None:
        """Closes a connection. The leader introduces its host again if that has pilots."""
        connection = self._sockets.pop(link)
        self._selector.unregister(connection.sock)
        connection.close()
        del self._known[link.host.name]

    def keep(self, call: Call, source: Link, secret: str) -> None:
        """Downloads a value for the plan, in the background."""

        def download() -> None:
            data = self._read(source, secret)
            self.post(partial(self.plan.kept, call, bytes(data) if isinstance(data, memoryview) else None))

        self.transfers.submit(download)

    def carry(self, value: Value, source: Link | None, secret: str, target: Link) -> None:
        """Uploads a value in the background."""
        self.transfers.submit(partial(self._carry, value, source, secret, target))

    def _carry(self, value: Value, source: Link | None, secret: str, target: Link) -> None:
        data = value.data if source is None else self._read(source, secret)
        try:
            if isinstance(data, bytes | bytearray | memoryview):
                self._links.upload(target.host, value.key, data)
                return
        except OSError as error:
            log.info("depalma: a value cannot be sent to %s: %s", target.host.name, error)
            self.post(partial(self.plan.lose, target))
        problem = str(data) if isinstance(data, MemoryError) else ""
        self.post(partial(self.plan.receive, target, wire.NotStored(value.key, problem)))


class Posted:
    """Work for the thread, and what to do instead if that has ended."""

    __slots__ = ("refuse", "work")

    def __init__(self, work: Callable[[], object], refuse: Callable[[BaseException], object]) -> None:
        self.work = work
        self.refuse = refuse

    def __call__(self) -> None:
        self.work()
