"""Channels: many connections to the ports of a task in one stream. A channel that is not read holds up no other.

A sender may have a window's worth of unread bytes under way. A window starts small and grows with what is read, out of
a budget for the whole stream: one download is fast, and hundreds that stand still cost little.
"""

from __future__ import annotations

import asyncio
import itertools
import struct
from collections import deque
from collections.abc import Callable

from depalma.common.streams.stream import Stream
from depalma.model.protocols.exec_sessions import ProtocolViolation

MAX_CHANNELS = 512
CHUNK_BYTES = 256 * 1024
FIRST_WINDOW_BYTES, MAX_WINDOW_BYTES = 64 * 1024, 2 * 1024 * 1024
#: By so much all windows of one end may have grown together; one of them by at most a share of what is left.
_BUDGET_BYTES, _BUDGET_SHARES = 32 * 1024 * 1024, 8
#: Smaller pieces that wait are joined, or their objects would take far more memory than the window.
_SMALL_BYTES = 4096
_TEXT_BYTES = 2000
_OPEN, _ACCEPT, _DATA, _CREDIT, _EOF, _CLOSE = range(6)
#: These two name no open channel. WIND_DOWN from the client says that it can wind down, and from the agent that this
#: begins. ASK comes before the OPEN of a channel that `only_asks`.
_WIND_DOWN, _ASK = 6, 7
#: So long a reader has for the rest of its answers, once the attempt has ended.
LAST_ANSWERS_S = 600
_HEADER = struct.Struct("!BQ")  #: kind, and number of the channel


class ChannelError(ConnectionError):
    """The channel was refused or is broken; the text is for the user."""


class Channel:
    """Bytes in both directions, like a TCP connection. One task may read while another one writes."""

    def __init__(self, channels: Channels, number: int, target: str) -> None:
        self.target = target  #: the name of the port
        self.only_asks = False  #: whether a server listens; no bytes will follow
        self.written_bytes = 0
        self._channels = channels
        self._number = number
        self._unread: deque[bytes] = deque()
        self._take_at_once: Callable[[memoryview], int] | None = None  #: of the reader, while it waits
        self._window_bytes = self._may_receive_bytes = self._may_send_bytes = FIRST_WINDOW_BYTES
        self._uncredited_bytes = 0  #: read here, but not yet granted to the sender again
        self._is_accepted = self._at_eof = self._has_written_eof = False
        self._error: str | None = None  #: once either end has closed it; empty if all went well
        self._readable, self._writable, self._has_ended = asyncio.Event(), asyncio.Event(), asyncio.Event()

    @property
    def may_write(self) -> bool:
        """Whether this end may have more to send."""
        return self._error is None and not self._has_written_eof

    @property
    def is_held_up(self) -> bool:
        """Whether the other end has to read before more can be sent."""
        return not self._may_send_bytes

    async def wait_ended(self) -> None:
        """Returns when the channel is closed or broken. Bytes that have arrived can still be read."""
        await self._has_ended.wait()

    def accept(self) -> None:
        """Tells the end that opened the channel that it is connected."""
        self._send(_ACCEPT)

    async def accepted(self) -> None:
        """Returns when the other end has accepted the channel. Errors: ChannelError."""
        await self._writable.wait()
        if not self._is_accepted:
            raise ChannelError(self._error or "the connection was refused")

    async def read(self, take_at_once: Callable[[memoryview], int] | None = None) -> bytes:
        """Returns the next bytes; empty at the end.

        Bytes that arrive during the wait are first offered to `take_at_once`, which returns how many it has taken. That
        saves a turn of the event loop for each message.

        Errors: ChannelError, but only after all bytes that have arrived were read.
        """
        while not self._unread:
            if self._at_eof or self._error == "":
                return b""
            if self._error:
                raise ChannelError(self._error)
            self._readable.clear()
            self._take_at_once = take_at_once
            try:
                await self._readable.wait()
            finally:
                self._take_at_once = None
        data = self._unread.popleft()
        self._give_credit(len(data))
        return data

    def _give_credit(self, read_bytes: int) -> None:
        """Lets the other end send as many further bytes as were read here, once that is half a window (flow control).

        The channel's receive window doubles too, as far as the memory budget of the whole stream allows.
        """
        self._uncredited_bytes += read_bytes
        if self._uncredited_bytes < self._window_bytes // 2:
            return
        allowed = min(MAX_WINDOW_BYTES, 2 * self._window_bytes, self._channels.spare_bytes // _BUDGET_SHARES)
        growth = max(0, allowed - self._window_bytes)
        self._channels.spare_bytes -= growth
        self._window_bytes += growth
        credit, self._uncredited_bytes = self._uncredited_bytes + growth, 0
        self._may_receive_bytes += credit
        self._send(_CREDIT, credit.to_bytes(4))

    async def write(self, data: bytes | memoryview) -> None:
        """Sends data, and waits whenever the other end's window is full. Errors: ChannelError."""
        rest = memoryview(data)
        while rest:
            if self._error is not None:
                raise ChannelError(self._error or "the connection is closed")
            if size := min(len(rest), self._may_send_bytes, CHUNK_BYTES):
                self.write_at_once(rest[:size])
                rest = rest[size:]
            else:
                self._writable.clear()
                await self._writable.wait()

    def write_at_once(self, data: bytes | memoryview) -> bool:
        """Sends data if all of it can go now in one message, and returns whether it could."""
        if self._error is not None or not 0 < len(data) <= min(self._may_send_bytes, CHUNK_BYTES):
            return False
        self._may_send_bytes -= len(data)
        self.written_bytes += len(data)
        self._send(_DATA, data)
        return True

    def write_eof(self) -> None:
        """Half-closes the channel: this end writes nothing more, but goes on reading."""
        self._has_written_eof = True
        self._send(_EOF)

    def close(self, error: str = "") -> None:
        """Frees the channel, which both ends have to do.

        The other end still gets what was written, and then the error, if there is one.
        """
        if self._channels.by_number.pop(self._number, None) is not None:
            self._send(_CLOSE, error.encode(errors="replace")[:_TEXT_BYTES])
            self._channels.spare_bytes += self._window_bytes - FIRST_WINDOW_BYTES
            self._unread.clear()
            self.ended(error)

    def _send(self, kind: int, body: bytes | memoryview = b"") -> None:
        """Sends a message of this channel to the other end, unless the channel is closed or broken."""
        if self._error is None:
            self._channels.send(kind, self._number, body)

    def ended(self, error: str) -> None:
        """Marks the channel as closed, or with `error` as broken, and wakes its reader and its writer."""
        if self._error is None:
            self._error = error
        self._has_ended.set()
        self._readable.set()
        self._writable.set()

    def take(self, kind: int, body: memoryview) -> None:
        """Handles a message of the other end. Errors: ProtocolViolation."""
        if kind == _DATA and 0 < len(body) <= self._may_receive_bytes:
            self._may_receive_bytes -= len(body)
            self._channels.on_data()
            if self._take_at_once is not None and not self._unread:
                taken_bytes = self._take_at_once(body)
                self._give_credit(taken_bytes)
                if not (body := body[taken_bytes:]):
                    return
            if self._unread and len(self._unread[-1]) < _SMALL_BYTES:
                self._unread[-1] += body
            else:
                self._unread.append(bytes(body))
            self._readable.set()
        elif kind == _CREDIT and self._may_send_bytes + int.from_bytes(body) <= MAX_WINDOW_BYTES:
            self._may_send_bytes += int.from_bytes(body)
            self._writable.set()
        elif kind == _ACCEPT:
            self._is_accepted = True
            self._writable.set()
        elif kind == _EOF:
            self._at_eof = True
            self._readable.set()
        elif kind == _CLOSE:
            self.ended(_text(body))
        else:
            raise ProtocolViolation(f"a message of kind {kind} that is unknown, or beyond the window of its channel")


class Channels:
    """The channels of one end of a stream.

    The client opens them, and the agent's end passes each new one to `on_open`.
    """

    def __init__(self, stream: Stream, on_open: Callable[[Channel], None] | None = None) -> None:
        self.by_number: dict[int, Channel] = {}
        self.spare_bytes = _BUDGET_BYTES  #: by how much the channels' receive windows may still grow together
        self.on_data: Callable[[], None] = lambda: None
        self.retired = asyncio.Event()  #: no channel can be opened any more
        self.can_wind_down = False  #: the client has said so
        self._asking: int | None = None  #: the channel that was announced as a mere probe of its port
        self._stream = stream
        self._on_open = on_open
        self._numbers = itertools.count(1)
        self._error = ""
        stream.on_message = self._take

    def offer_winding_down(self) -> None:
        """Tells the agent that it may wind this stream down: refuse new channels, but let the open ones finish.

        This client then opens another stream for new connections.
        """
        self.send(_WIND_DOWN, 0, b"")

    def wind_down(self, reason: str) -> None:
        """Refuses new channels at both ends. Those that are open go on."""
        self._retire(reason)
        self.send(_WIND_DOWN, 0, reason.encode(errors="replace")[:_TEXT_BYTES])

    def _retire(self, reason: str) -> None:
        """Refuses new channels at this end from now on, with `reason` as the error. Open channels are not affected."""
        self._error = reason or "the tunnel is closed"
        self.retired.set()

    async def open(self, target: str, *, only_asks: bool = False) -> Channel:
        """Returns a channel that the other end has accepted. Errors: ChannelError."""
        if refusal := self._refusal():
            raise ChannelError(refusal)
        number = next(self._numbers)
        channel = self.by_number[number] = Channel(self, number, target)
        if only_asks:
            self.send(_ASK, number, b"")
        self.send(_OPEN, number, target.encode(errors="replace")[:_TEXT_BYTES])
        try:
            await channel.accepted()
        except BaseException:
            channel.close()
            raise
        return channel

    def ended(self) -> None:
        """Breaks all channels, as the stream is over."""
        self._retire(self._stream.reason)
        for channel in self.by_number.values():
            channel.ended(self._error)

    def send(self, kind: int, number: int, body: bytes | memoryview) -> None:
        """Sends a message of a channel."""
        self._stream.send(_HEADER.pack(kind, number) + body)

    def _refusal(self) -> str:
        """Returns why no further channel can be opened; empty if one can."""
        is_full = len(self.by_number) >= MAX_CHANNELS
        return self._error or (f"{MAX_CHANNELS} connections are open already, the most at once" if is_full else "")

    def _take(self, message: memoryview) -> None:
        """Passes a message of the stream to its channel, or handles it if it belongs to no open channel.

        Such a message opens a channel, announces that the next one is only a probe of the port (_ASK), or is about
        winding down, after which no new channels are opened.
        """
        if len(message) < _HEADER.size:
            raise ProtocolViolation(f"a message of {len(message)} bytes, which is shorter than its header")
        (kind, number), body = _HEADER.unpack_from(message), message[_HEADER.size :]
        if number in self.by_number:
            self.by_number[number].take(kind, body)
        elif kind == _WIND_DOWN and self._on_open is None:
            self._retire(_text(body))
        elif kind == _WIND_DOWN:
            self.can_wind_down = True
        elif kind == _ASK:
            self._asking = number
        elif kind == _OPEN and self._on_open is not None:  # other messages were under way when their channel closed
            if refusal := self._refusal():
                self.send(_CLOSE, number, refusal.encode())
            else:
                channel = self.by_number[number] = Channel(self, number, _text(body))
                channel.only_asks = number == self._asking
                self._on_open(channel)


def _text(body: memoryview) -> str:
    """Decodes a text from the other end, cut to _TEXT_BYTES and with invalid bytes replaced."""
    return str(body[:_TEXT_BYTES], errors="replace")
