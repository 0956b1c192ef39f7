"""The connection of one program to this host, with the calls and values that live as long as it does."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence

from depalma.agent.programs.call_queue import CallQueue
from depalma.agent.programs.values import HostValues, Value
from depalma.model import AttemptRef
from depalma.model.protocols import direct_calls as wire
from depalma.model.protocols.results import BadFrame

log = logging.getLogger(__name__)

#: A client sends only a few calls ahead to each pilot. This bounds what any other program can make the agent hold.
_MOST_QUEUED_BYTES = 4 * wire.MAX_FRAME_BYTES


class ProgramConnection(asyncio.Protocol):
    """Takes a transport over from the HTTP server. `take` gets the messages that need more than this class has."""

    def __init__(
        self,
        transport: asyncio.Transport,
        host_values: HostValues,
        take: Callable[[ProgramConnection, wire.Take | wire.Dismiss | wire.Fetch | wire.Recall], None],
        feed: Callable[[ProgramConnection], None],
    ) -> None:
        self.values: dict[int, Value] = {}
        self.queue = CallQueue(self.values)
        self.pilots: dict[AttemptRef, None] = {}  #: those that it has taken
        self.workers: set[int] = set()  #: all that have run its calls
        self.fetches: set[asyncio.Task[None]] = set()
        self.is_closed = asyncio.Event()
        self._transport, self._server = transport, transport.get_protocol()
        self._host_values = host_values
        self._take = take
        self._feed = feed
        self._received = bytearray()
        self._unsent: list[wire.FromHost] = []
        transport.set_protocol(self)
        transport.write(f"HTTP/1.1 101 Switching Protocols\r\nUpgrade: {wire.UPGRADE}\r\n\r\n".encode())

    def data_received(self, data: bytes) -> None:
        """Carries out the program's messages, and then starts the calls that can start."""
        self._received += data
        try:
            for message in wire.take_messages(self._received, wire.to_host):
                if not self.is_closed.is_set():
                    self._carry_out(message)
        except BadFrame as error:
            log.warning("a program has sent what cannot be read: %s", error)
            self.close()
        self._feed(self)

    def _carry_out(self, message: wire.ToHost) -> None:
        match message:
            case wire.Run():
                if message.key in self.queue or self.queue.size_bytes > _MOST_QUEUED_BYTES:
                    raise BadFrame("a call has come twice, or too many have come")
                self.queue.add(message)
            case wire.Free():
                self._free(message.keys)
            case wire.Store():
                try:
                    self.store(message.key, self._host_values.keep_small(message.data))
                except OSError as error:
                    self.send(wire.NotStored(message.key, str(error)))
            case wire.Recall():
                if unstarted := [self.queue.remove(key).key for key in message.calls if key in self.queue]:
                    self.send(wire.Returned(unstarted))
                if message.stops:
                    self._take(self, message)
            case _:
                self._take(self, message)

    def store(self, key: int, value: Value) -> None:
        """Keeps a value until the program frees it, or is gone."""
        if self.is_closed.is_set():
            self._host_values.free(value)
            return
        self._free((key,))
        self.values[key] = value
        self.queue.arrived(key)

    def _free(self, keys: Sequence[int]) -> None:
        for key in keys:
            if key in self.values:
                self._host_values.free(self.values.pop(key))

    def send(self, message: wire.FromHost, *, at_once: bool = False) -> None:
        """Sends a message. Unless it is needed `at_once`, it goes with the others of this turn of the event loop."""
        self._unsent.append(message)
        if at_once:
            self._flush()
        elif len(self._unsent) == 1:
            asyncio.get_running_loop().call_soon(self._flush)

    def _flush(self) -> None:
        messages, self._unsent = self._unsent, []
        if messages and not self.is_closed.is_set():
            self._transport.write(wire.frame(messages))

    def close(self) -> None:
        """Ends the connection at once, and frees the program's values."""
        if not self.is_closed.is_set():
            self.is_closed.set()
            self._transport.abort()
            self._free(list(self.values))
            for fetch in self.fetches:
                fetch.cancel()

    def connection_lost(self, error: Exception | None) -> None:
        """Closes this end too, and lets the HTTP server forget the connection."""
        self.close()
        self._server.connection_lost(error)
