"""Listens on this machine's loopback, and carries each connection to wherever a task runs at that moment.

One tunnel serves all connections to an attempt, and resumes by itself after a cut or a change of leader. When the
attempt is over, the task is looked up again, while the old tunnel brings what the server has sent last. All of it runs
in a thread of its own, so that the program may block.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from concurrent.futures import Future
from typing import Any

from depalma.client import api_call
from depalma.client.forwarding.target import ENDED, Target
from depalma.client.http.connections import ConnectionPool
from depalma.client.sessions.resuming import TRIES, ExecNotStarted, connected
from depalma.common import back_off
from depalma.common.streams import tcp
from depalma.common.streams.channels import LAST_ANSWERS_S, MAX_CHANNELS, Channel, ChannelError, Channels
from depalma.common.streams.stream import Stream
from depalma.errors import DepalmaError, Rejected
from depalma.model.api.views import ExecGranted
from depalma.model.protocols.streams import INTERACTIVE_PATIENCE_S

LOOPBACK = "127.0.0.1"
#: So long a new connection waits for a task that is moving, or for a server that is starting.
_HOLD_S = 30.0
_FIRST_PAUSE_S, _LONGEST_PAUSE_S = 0.05, 1.0
#: The codes of transient refusals, after which the tunnel is requested again.
_PASSING = frozenset({"not_running", "host_away", "too_many", "unknown_visit"})


class _Tunnel:
    """Leads to the ports of one attempt, and survives disconnections and changes of the leader."""

    def __init__(self, granted: ExecGranted, stream: Stream) -> None:
        self.granted = granted
        self._stream = stream
        self._channels = Channels(stream)
        self._channels.offer_winding_down()

    @property
    def is_retired(self) -> bool:
        """Whether the tunnel takes no new connections. Those that are open may still deliver their remaining data."""
        return self.is_over or self._channels.retired.is_set()

    async def wait_retired(self) -> None:
        """Returns once the tunnel takes no new connections."""
        await self._channels.retired.wait()

    @property
    def is_over(self) -> bool:
        """Whether the tunnel has ended for good, as it does when the attempt ends or the token is revoked."""
        return self._stream.over.is_set()

    async def wait_over(self) -> str:
        """Waits until the tunnel has ended, breaks its channels, and returns the reason."""
        await self._stream.over.wait()
        self._channels.ended()
        return self._stream.reason

    async def open(self, port: str) -> Channel:
        """Returns a connection to the port of this name. Errors: ChannelError."""
        return await self._channels.open(port)

    async def check(self, port: str) -> None:
        """Checks that a server listens on a port of the task, by opening and closing a channel.

        Errors: ChannelError.
        """
        (await self._channels.open(port, only_asks=True)).close()


@contextlib.asynccontextmanager
async def _open_tunnel(
    connections: ConnectionPool, grant: Callable[[], Awaitable[ExecGranted]]
) -> AsyncIterator[_Tunnel]:
    """Yields a connected tunnel.

    If it fails before the agent was heard, a new grant is requested, up to TRIES times. Errors: those of `grant`;
    ExecNotStarted.
    """
    for left in reversed(range(TRIES)):
        stream = Stream()
        tunnel = _Tunnel(await grant(), stream)
        ending = asyncio.create_task(tunnel.wait_over())
        try:
            async with connected(connections, tunnel.granted, stream, INTERACTIVE_PATIENCE_S):
                yield tunnel
            return
        except ExecNotStarted:
            if stream.has_begun or not left:
                raise
        finally:
            stream.abandon("")
            await ending


class LocalPort:
    """The listening socket for one port of a task. Errors: DepalmaError."""

    def __init__(self, remote: str, number: int = 0) -> None:
        try:
            self.listener = socket.create_server((LOOPBACK, number), backlog=MAX_CHANNELS)
        except OSError as error:
            raise DepalmaError(f"cannot listen on {LOOPBACK}:{number}: {os.strerror(error.errno or 0)}") from error
        self.listener.setblocking(False)
        self.remote = remote  #: its name or number in the task
        self.number: int = self.listener.getsockname()[1]
        self.url = f"http://{LOOPBACK}:{self.number}/"
        self.answers = asyncio.Event()  #: the server of the current attempt has accepted a connection


class Observer:
    """Receives the events of a `Forwarder`, in the forwarder's thread."""

    def no_tunnel(self, error: DepalmaError) -> None:
        """Is called after each failed try to reach the task, which is retried. By default it does nothing."""

    def silent(self, port: LocalPort, reason: str, waited_s: float) -> None:
        """Is called after each probe that the task's server has not answered yet. By default it does nothing."""

    def answered(self, port: LocalPort, task: ExecGranted) -> None:
        """Is called when the server of an attempt has answered for the first time. By default it does nothing."""

    def refused(self, reason: str) -> None:
        """Is called when a local connection could not be passed on to the task. By default it does nothing."""


class Forwarder:
    """Forwards local ports to a task from its creation until `close`, the end of the job, or a permanent refusal."""

    def __init__(
        self, connections: ConnectionPool, target: Target, ports: Sequence[LocalPort], observer: Observer
    ) -> None:
        self.ended: Future[None] = Future()  #: it has the error, if that was not `close`
        self._connections = connections
        self._target = target
        self._ports = ports
        self._observer = observer
        self._tunnel: _Tunnel | None = None
        self._closing: Future[None] = Future()  #: `close` cancels it, which ends the event loop
        self._room = asyncio.Semaphore(MAX_CHANNELS)  # Further connections wait in the backlog.
        self._carriers: dict[asyncio.Task[Any], _Tunnel | None] = {}  #: with its tunnel, once it has a channel
        self._retiring: set[asyncio.Task[None]] = set()  #: each closes the tunnel of an attempt that has ended
        self._thread = threading.Thread(target=self._run, name="depalma-forward", daemon=True)
        self._thread.start()

    @property
    def has_connections(self) -> bool:
        """Whether any forwarded connection is open."""
        return bool(self._carriers)

    def close(self) -> None:
        """Stops listening, and cuts the open connections."""
        self._closing.cancel()
        self._thread.join()

    def _run(self) -> None:
        """Runs the forwarder's event loop in its thread, then closes the listening sockets and completes `ended`."""
        try:
            with contextlib.ExitStack() as listeners:
                for port in self._ports:
                    listeners.enter_context(port.listener)
                asyncio.run(self._serve())
        except asyncio.CancelledError:
            self.ended.set_result(None)
        except Exception as error:
            self.ended.set_exception(error)

    async def _serve(self) -> None:
        """Forwards until an error occurs or `close` cancels it. `asyncio.run` then cancels the remaining tasks."""
        await asyncio.gather(asyncio.wrap_future(self._closing), self._forward())

    async def _forward(self) -> None:
        """Accepts connections and follows the task.

        When the job ends, it stops listening but lets open connections receive the rest of their data.
        """
        accepting = asyncio.gather(*map(self._accept, self._ports))
        try:
            await asyncio.gather(self._follow_task(), accepting)
        except Rejected as error:
            if error.code == ENDED:
                accepting.cancel()
                await asyncio.wait([accepting])
                for port in self._ports:
                    port.listener.close()
                await asyncio.gather(*self._retiring)
            raise

    # ------------------------------------------------------------ the task

    async def _follow_task(self) -> None:
        """Keeps a tunnel open to the task's current attempt, and opens a new one, with back-off, whenever that attempt
        ends.
        """
        # A name outlives its job: the next job with that name takes over.
        passing = _PASSING | {ENDED, "unknown_job"} if isinstance(self._target.job, str) else _PASSING
        pauses = _pauses()
        while True:
            try:
                async with contextlib.AsyncExitStack() as opened:
                    tunnel = await opened.enter_async_context(_open_tunnel(self._connections, self._grant))
                    await self._use(tunnel)
                    retiring = asyncio.create_task(self._retire(tunnel, opened.pop_all()))
                    self._retiring.add(retiring)
                    retiring.add_done_callback(self._retiring.discard)
            except DepalmaError as error:
                if isinstance(error, Rejected) and error.code not in passing:
                    raise
                self._observer.no_tunnel(error)
            await asyncio.sleep(next(pauses))

    async def _grant(self) -> ExecGranted:
        """Looks the task up, and asks the leader for a tunnel to it, without blocking the event loop."""
        return await _in_daemon_thread(lambda: api_call.run(self._target.ask_tunnel(), self._connections.call))

    async def _use(self, tunnel: _Tunnel) -> None:
        """Routes new connections through this tunnel until it takes no more."""
        self._tunnel = tunnel
        try:
            await asyncio.gather(tunnel.wait_retired(), *(self._await_server(tunnel, port) for port in self._ports))
        finally:
            for port in self._ports:
                port.answers.clear()

    async def _retire(self, tunnel: _Tunnel, opened: contextlib.AsyncExitStack) -> None:
        """Closes a tunnel that takes no new connections.

        Its open connections get LAST_ANSWERS_S to deliver their data, and are then cut.
        """
        async with opened:
            await tunnel.wait_over()
        if carriers := [carrier for carrier, its in self._carriers.items() if its is tunnel]:
            await asyncio.wait(carriers, timeout=LAST_ANSWERS_S)
        for carrier in carriers:
            carrier.cancel()

    async def _await_server(self, tunnel: _Tunnel, port: LocalPort) -> None:
        """Polls a port of the task until its server accepts a connection, and then releases the connections that wait
        for it.
        """
        waited_s = 0.0
        for pause_s in _pauses():
            try:
                await tunnel.check(port.remote)
                break
            except ChannelError as error:
                if tunnel.is_retired:
                    return
                self._observer.silent(port, str(error), waited_s)
            await asyncio.sleep(pause_s)
            waited_s += pause_s
        port.answers.set()
        self._observer.answered(port, tunnel.granted)

    # ------------------------------------------------------------ connections

    async def _accept(self, port: LocalPort) -> None:
        """Accepts connections on a local port for ever, and pauses while MAX_CHANNELS are open."""
        while True:
            async with self._room:
                pass
            try:
                connection, _ = await asyncio.get_running_loop().sock_accept(port.listener)
            except OSError as error:  # such as too many open files
                self._observer.refused(f"a connection cannot be accepted: {error.strerror}")
                await asyncio.sleep(_LONGEST_PAUSE_S)
                continue
            carrier = asyncio.create_task(self._carry(connection, port))
            self._carriers[carrier] = None
            carrier.add_done_callback(self._carriers.pop)
            await asyncio.sleep(0)  # The carrier takes its room, and owns the socket, before the next one is accepted.

    async def _carry(self, connection: socket.socket, port: LocalPort) -> None:
        """Joins one accepted connection to a channel into the task.

        If no channel can be opened, the connection is reset.
        """
        with connection:
            async with self._room:
                try:
                    tunnel, channel = await self._open(port)
                except ChannelError as error:
                    self._observer.refused(str(error))
                    tcp.reset_on_close(connection)
                except TimeoutError:  # The observer has been told why.
                    tcp.reset_on_close(connection)
                else:
                    if carrier := asyncio.current_task():
                        self._carriers[carrier] = tunnel
                    await tcp.join(connection, channel)

    async def _open(self, port: LocalPort) -> tuple[_Tunnel, Channel]:
        """Waits until the task's server answers, and returns the tunnel and a new channel to that server.

        If the attempt ends meanwhile, it waits for the next one. Errors: ChannelError, TimeoutError.
        """
        while True:
            async with asyncio.timeout(_HOLD_S):
                await port.answers.wait()
            tunnel = self._tunnel
            assert tunnel is not None
            try:
                return tunnel, await tunnel.open(port.remote)
            except ChannelError:
                if not tunnel.is_retired:
                    raise
            await asyncio.sleep(_FIRST_PAUSE_S)


def _pauses() -> Iterator[float]:
    return back_off.pauses(_FIRST_PAUSE_S, _LONGEST_PAUSE_S, growth=1.2)


async def _in_daemon_thread(ask: Callable[[], ExecGranted]) -> ExecGranted:
    """Runs a blocking request in a daemon thread.

    With `asyncio.to_thread`, Ctrl-C would have to wait for a request that no master answers.
    """
    answer: Future[ExecGranted] = Future()
    answer.set_running_or_notify_cancel()

    def work() -> None:
        try:
            answer.set_result(ask())
        except Exception as error:
            answer.set_exception(error)

    threading.Thread(target=work, name="depalma-forward-lookup", daemon=True).start()
    return await asyncio.wrap_future(answer)
