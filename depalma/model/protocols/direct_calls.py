"""What a program says to the hosts of its pilots, and to the leader, for calls that skip the log. [pure]

A program has one TLS connection to each such host, on the port of its blobs. It begins as `GET /calls` with a ticket,
and then carries frames in both directions: a length (u32, little endian), and a list of messages in msgpack. All that
the program has on the host lives as long as that connection.

The program decides everything. A host runs a call once the values that it needs are there, and keeps each value until
it is told to free it. Values and calls have the program's keys; the result of a call has that call's key. Large values
go beside the connection: `GET /values/SECRET` reads one, and `PUT /values/KEY` with the ticket stores one.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Any

import msgspec
from msgspec import Struct

from depalma.model import AttemptRef
from depalma.model.protocols.blobs import Introduction
from depalma.model.protocols.results import BadFrame, TaskResult

CALLS_PATH, VALUES_PATH = "/calls", "/values/"
UPGRADE = "depalma-calls"
#: A value up to this size goes in a message, and so comes to the program with the end of its call.
INLINE_BYTES = 64 * 1024
MAX_FRAME_BYTES = 256 * 1024 * 1024
_LENGTH = struct.Struct("<I")

#: The pilots that can run the same calls: their job's `pilots_of`, and the digests of the user's code.
LaneName = tuple[str, tuple[str, ...]]


class _Message(Struct, frozen=True, array_like=True, gc=False, tag=True):
    pass


# ------------------------------------------------------------ from the program to a host


class Take(_Message, frozen=True):
    """Let this pilot run calls. Until then it runs none, so the program knows where a call may be running."""

    pilot: AttemptRef
    sends_output: bool  #: What a call prints goes to the program, and not into the pilot's log.


class Dismiss(_Message, frozen=True):
    """End this pilot once it runs no call."""

    pilot: AttemptRef


class Run(_Message, frozen=True):
    """Run a call. It is answered once: by `Ended`, `Returned`, or `PilotGone`."""

    key: int
    lane: LaneName
    data: bytes
    sources: Sequence[int] = ()  #: the values of the futures in it
    attachments: dict[int, str] = {}  #: its large data, with the digests by which `data` names them


class Recall(_Message, frozen=True):
    """Return these calls unless they have started; with `stops`, end those that have."""

    calls: Sequence[int]
    stops: bool = False


class Store(_Message, frozen=True):
    """Keep a small value. There is no answer."""

    key: int
    data: bytes


class Fetch(_Message, frozen=True):
    """Get a value from another host. It is answered by `Stored` or `NotStored`."""

    key: int
    url: str
    certificate: str
    secret: str


class Free(_Message, frozen=True):
    """Drop these values."""

    keys: Sequence[int]


# ------------------------------------------------------------ from a host to the program


class PilotReady(_Message, frozen=True):
    """A pilot waits for `Take` or `Dismiss`."""

    pilot: AttemptRef
    lane: LaneName


class PilotGone(_Message, frozen=True):
    """A pilot takes no more calls. Its worker may still run `call`, until the log says that the pilot has ended."""

    pilot: AttemptRef
    call: int | None = None


class Ended(_Message, frozen=True):
    """A call has returned or raised. Of a large value, the `digest` in the result is the secret to read it by."""

    key: int
    job: int
    result: TaskResult  #: Its task and attempt are those of the pilot.
    took_s: float
    is_output_in_log: bool = False  #: It has printed too much for a message. Its pilot ends, and has that output.


class Returned(_Message, frozen=True):
    """These calls have not started here, and will not."""

    calls: Sequence[int]


class Arriving(_Message, frozen=True):
    """A value has begun to arrive. Others can already read it here by this secret, as far as it has come."""

    key: int
    secret: str


class Stored(_Message, frozen=True):
    """A value has arrived, and others can read it here by this secret."""

    key: int
    secret: str


class NotStored(_Message, frozen=True):
    """A value has not arrived, because its holder could not be read or else for a `problem` of this host."""

    key: int
    problem: str = ""


ToHost = Take | Dismiss | Run | Recall | Store | Fetch | Free
FromHost = PilotReady | PilotGone | Ended | Returned | Arriving | Stored | NotStored

_encoder = msgspec.msgpack.Encoder()
to_host: msgspec.msgpack.Decoder[list[ToHost]] = msgspec.msgpack.Decoder(list[ToHost])
from_host: msgspec.msgpack.Decoder[list[FromHost]] = msgspec.msgpack.Decoder(list[FromHost])


def frame(messages: Sequence[ToHost | FromHost]) -> bytearray:
    """Encodes messages as one frame."""
    buffer = bytearray(_LENGTH.size)
    _encoder.encode_into(messages, buffer, _LENGTH.size)
    _LENGTH.pack_into(buffer, 0, len(buffer) - _LENGTH.size)
    return buffer


def take_messages(buffer: bytearray, decoder: msgspec.msgpack.Decoder[list[Any]]) -> list[Any]:
    """Removes the complete frames from the start of a buffer, and returns their messages. Errors: BadFrame."""
    messages = []
    while len(buffer) >= _LENGTH.size:
        end = _LENGTH.size + _LENGTH.unpack_from(buffer)[0]
        if end > MAX_FRAME_BYTES:
            raise BadFrame(f"a frame of {end} bytes; at most {MAX_FRAME_BYTES} are allowed")
        if len(buffer) < end:
            break
        try:
            messages += decoder.decode(buffer[_LENGTH.size : end])
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
            raise BadFrame(str(error)) from error
        del buffer[:end]
    return messages


# ------------------------------------------------------------ between the program and the leader


class HostsWanted(Struct, frozen=True, forbid_unknown_fields=True):
    """A program shows that it lives, and asks where its pilots are: the body of `POST /v1/pilots`."""

    program: str
    known: list[str] = []  #: the hosts that it needs no introduction to; it may go on using these
    doubted: list[AttemptRef] = []  #: pilots of which it has to know whether they have ended
    slots: int = 0  #: as it has last heard


class PilotHosts(Struct, frozen=True):
    """The answer. While the program has a job that is open, the leader waits up to a second for news."""

    hosts: list[Introduction] = []  #: those with pilots, except the known ones; `name` is that of the host
    moved: list[AttemptRef] = []  #: the doubted pilots that have ended without a result, as by the loss of their host
    slots: int = 0  #: of all hosts that are up
