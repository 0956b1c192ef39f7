"""What `Client.forward` and `AsyncClient.forward` return."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import contextmanager

from depalma.client.api_call import ApiCall
from depalma.client.core import ClientCore
from depalma.client.forwarding.forwarder import LOOPBACK, Forwarder, LocalPort, Observer
from depalma.client.forwarding.target import Target
from depalma.client.methods.jobs import HasId, ids_of
from depalma.client.submission.job_fields import bad_option
from depalma.errors import DepalmaError
from depalma.model.api.views import ExecGranted
from depalma.model.attempts.ports import HIGHEST_PORT

log = logging.getLogger(__name__)


class PortForward:
    """A port of this machine that leads to a server in a task, until it or its client is closed.

    It works with `with` and with `async with`.
    """

    url: str
    """Such as `http://127.0.0.1:41234/`."""
    address: tuple[str, int]
    """Host and port, for servers that do not speak HTTP."""

    def __init__(self, port: LocalPort, forwarder: Forwarder) -> None:
        self.url, self.address = port.url, (LOOPBACK, port.number)
        self._forwarder = forwarder

    @property
    def error(self) -> BaseException | None:
        """Why it has stopped by itself, such as the end of the job or a revoked token; otherwise None."""
        return self._forwarder.ended.exception() if self._forwarder.ended.done() else None

    def close(self) -> None:
        """Stops listening, and cuts the open connections. The job goes on."""
        self._forwarder.close()

    def __enter__(self) -> PortForward:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    async def __aenter__(self) -> PortForward:
        return self

    async def __aexit__(self, *_: object) -> None:
        await asyncio.to_thread(self.close)

    def __repr__(self) -> str:
        return f"<PortForward {'closed' if self._forwarder.ended.done() else self.url}>"


class PendingForward(Observer):
    """A forward whose server has not answered yet."""

    def __init__(self, core: ClientCore, target: Target, port: LocalPort) -> None:
        self._reason = "the task has not been reached yet"
        self._answered: Future[None] = Future()
        self._answered.set_running_or_notify_cancel()
        forwarder = Forwarder(core.connections, target, [port], self)
        self._forward = PortForward(port, forwarder)
        core.forwarders.add(forwarder)
        forwarder.ended.add_done_callback(lambda _: core.forwarders.discard(forwarder))
        forwarder.ended.add_done_callback(self._ended)

    def wait(self, timeout_s: float | None) -> PortForward:
        """Returns the forward once the server answers. Errors: TimeoutError, DepalmaError."""
        with self._closing_on_error():
            self._answered.result(timeout_s)
        return self._forward

    async def wait_async(self, timeout_s: float | None) -> PortForward:
        """Returns the forward once the server answers, without blocking the event loop."""
        with self._closing_on_error():
            await asyncio.wait_for(asyncio.wrap_future(self._answered), timeout_s)
        return self._forward

    @contextmanager
    def _closing_on_error(self) -> Iterator[None]:
        """Stops listening if the wait fails, and gives a TimeoutError the last reason why the server was not
        reached."""
        try:
            yield
        except BaseException as error:
            self._forward.close()
            if isinstance(error, TimeoutError):
                raise TimeoutError(self._reason) from None
            raise

    def no_tunnel(self, error: DepalmaError) -> None:
        """Keeps why the task cannot be reached, as the message of a later TimeoutError."""
        self._reason = str(error)

    def silent(self, port: LocalPort, reason: str, waited_s: float) -> None:
        """Keeps why the task's server has not answered, as the message of a later TimeoutError."""
        self._reason = reason

    def answered(self, port: LocalPort, task: ExecGranted) -> None:
        """Ends `wait` when the task's server answers for the first time."""
        if not self._answered.done():
            self._answered.set_result(None)

    def refused(self, reason: str) -> None:
        """Logs why a connection was not forwarded, unless that repeats the last reason."""
        if reason != self._reason:
            self._reason = reason
            log.warning("%s", reason)

    def _ended(self, ended: Future[None]) -> None:
        """Makes `wait` raise if the forwarder has stopped before the task's server ever answered."""
        if not self._answered.done():
            self._answered.set_exception(ended.exception() or DepalmaError("the client is closed"))


def start(
    core: ClientCore, job: int | str | HasId, port: str | int | None, task: int | None, local_port: int
) -> ApiCall[PendingForward]:
    """Checks the arguments of `forward`, and starts to listen. Errors: ValueError, DepalmaError."""
    if not isinstance(local_port, int) or not 0 <= local_port <= HIGHEST_PORT:
        raise bad_option("local_port", local_port, f"1 to {HIGHEST_PORT}, or 0 for any free one")
    target = Target(job if isinstance(job, str) else ids_of([job])[0], task)
    names = yield from target.ports("" if port is None else str(port))
    return PendingForward(core, target, LocalPort(names[0], local_port))
