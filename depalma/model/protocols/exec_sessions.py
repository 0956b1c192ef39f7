"""Messages between the two ends of an exec session: a user, and a process in a running task. [pure]

The session runs a command, or a shell, inside a running task (`depalmactl exec`). Masters forward the messages and
never read them. In each direction at most one window is in flight: the receiver reports what it has consumed, and
only then more may be sent. So a side that does not read holds up the other one, and no buffer grows without bound.
"""

from __future__ import annotations

from typing import Any

import msgspec
from msgspec import Struct

from depalma.errors import DepalmaError

#: Bytes that may be in flight in one direction of an exec session.
WINDOW_BYTES = 2 * 1024 * 1024
#: The output of a terminal has a smaller window, since after Ctrl-C it still shows all that was under way.
TERMINAL_WINDOW_BYTES = 256 * 1024
#: Most data in one message.
MAX_DATA_BYTES = 256 * 1024
#: Longest message of either end: its data, and room for the envelope.
MAX_MESSAGE_BYTES = MAX_DATA_BYTES + 1024
#: How much of the user's input a client reads at once.
CHUNK_BYTES = 32 * 1024
#: Longest command: bytes of all words together.
MAX_COMMAND_BYTES = 64 * 1024
#: Rows and columns of a terminal.
MAX_SIDE = 10_000
STDIN, STDOUT, STDERR = 0, 1, 2
#: Signals that are passed on. A terminal sends its own, as bytes.
SIGNALS = {"HUP": 1, "INT": 2, "QUIT": 3, "USR1": 10, "USR2": 12, "TERM": 15}


class ProtocolViolation(DepalmaError):
    """The other end breaks the protocol; the exec session ends."""


class ExecFrame(Struct, frozen=True, array_like=True, gc=False):
    """Base of all messages."""


class Data(ExecFrame, frozen=True, tag="data"):
    """Bytes of a stream: STDIN to the process, the others from it."""

    stream: int
    data: bytes


class Credit(ExecFrame, frozen=True, tag="credit"):
    """The receiver has consumed so many bytes of data, and the sender may send as many again."""

    size_bytes: int


class End(ExecFrame, frozen=True, tag="end"):
    """STDIN has ended."""


class Signal(ExecFrame, frozen=True, tag="signal"):
    """Send this signal to the process and its group."""

    name: str


class Size(ExecFrame, frozen=True, tag="size"):
    """The new size of the user's terminal."""

    rows: int
    columns: int


class Exited(ExecFrame, frozen=True, tag="over"):
    """The process and its children are gone. `exit_code` is its own (128 + n for signal n); without one, `error` says
    why the session ended."""

    exit_code: int | None = None
    error: str = ""


FromUser = Data | Credit | End | Signal | Size
FromTask = Data | Credit | Exited

_encoder = msgspec.msgpack.Encoder()
_from_user: msgspec.msgpack.Decoder[FromUser] = msgspec.msgpack.Decoder(FromUser)
_from_task: msgspec.msgpack.Decoder[FromTask] = msgspec.msgpack.Decoder(FromTask)


def encode(message: FromUser | FromTask) -> bytes:
    return _encoder.encode(message)


def from_user(data: bytes | memoryview) -> FromUser:
    """Returns a decoded message of the user. Errors: ProtocolViolation, for any invalid bytes."""
    message: FromUser = _decoded(_from_user, data)
    match message:
        case Data(stream=stream) if stream != STDIN:
            raise ProtocolViolation(f"data for stream {stream}; allowed: {STDIN}")
        case Signal(name=name) if name not in SIGNALS:
            raise ProtocolViolation(f"signal {name[:20]!r}; allowed: {', '.join(SIGNALS)}")
        case Size(rows=rows, columns=columns) if not (0 < rows <= MAX_SIDE and 0 < columns <= MAX_SIDE):
            raise ProtocolViolation(f"a window of {rows} rows and {columns} columns; allowed: 1 to {MAX_SIDE}")
    return message


def from_task(data: bytes | memoryview) -> FromTask:
    """Returns a decoded message from the task. Errors: ProtocolViolation, for any invalid bytes."""
    message: FromTask = _decoded(_from_task, data)
    if isinstance(message, Data) and message.stream not in (STDOUT, STDERR):
        raise ProtocolViolation(f"data of stream {message.stream}; allowed: {STDOUT}, {STDERR}")
    return message


def _decoded(decoder: msgspec.msgpack.Decoder[Any], data: bytes | memoryview) -> Any:
    """Decodes a message after checking its size. Errors: ProtocolViolation."""
    if len(data) > MAX_MESSAGE_BYTES:
        raise ProtocolViolation(f"a message of {len(data)} bytes; allowed: up to {MAX_MESSAGE_BYTES}")
    try:
        return decoder.decode(data)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise ProtocolViolation(f"a message that is none: {error}") from None


class InFlight:
    """The bytes in flight in one direction; each end counts them for itself."""

    def __init__(self, window_bytes: int = WINDOW_BYTES) -> None:
        self.size_bytes = 0
        self._window = window_bytes

    @property
    def room_bytes(self) -> int:
        """How many more bytes may be sent before the flow-control window is full."""
        return self._window - self.size_bytes

    def add(self, size_bytes: int) -> None:
        """Counts bytes that are sent, or received. Errors: ProtocolViolation, if they exceed the window."""
        if size_bytes > self.room_bytes:
            raise ProtocolViolation(f"{self.size_bytes + size_bytes} bytes on the way; allowed: {self._window}")
        self.size_bytes += size_bytes

    def consumed(self, size_bytes: int) -> None:
        """Frees room in the window for bytes that the receiver has consumed.

        Errors: ProtocolViolation, if they were never in flight.
        """
        if not 0 <= size_bytes <= self.size_bytes:
            raise ProtocolViolation(f"{size_bytes} bytes are called consumed, and {self.size_bytes} are on the way")
        self.size_bytes -= size_bytes
