"""One end of a resumable stream: messages that arrive once and in order over a series of connections. [pure]

A shell or a tunnel into a task has to outlast a lost connection and a change of the leader, and when a connection
breaks, neither end knows what the other has received. So only the two ends keep state, and each keeps a message until
the other has acknowledged it. A new leader needs nothing of the old one. QUIC would need UDP and a route to the host,
and ssh does not resume (ADR 0050).

Each frame has a kind and two offsets, which count the bytes of messages: how far its sender has sent, and how far it
has received. Each connection begins with HELLO from both ends, and each end then goes on from the offset that the other
one has reached. There is no flow control here. What a stream carries has windows of its own, which bound what is kept.
"""

from __future__ import annotations

import struct
from collections import deque

from depalma.model.protocols.exec_sessions import ProtocolViolation

#: Kinds of frames. END follows the last message, carries a reason, and is answered by END.
HELLO, MESSAGE, ACK, END = range(4)
MAX_FRAME_BYTES = 300 * 1024
#: Streams at once on one host. The tasks of each user can always have the second number, so that no user can lock the
#: others out.
STREAMS_PER_HOST, STREAMS_ASSURED_PER_USER = 64, 8
#: How long a stream waits for its next connection: that of a command, that at which a user works, and at most.
COMMAND_PATIENCE_S = 60
INTERACTIVE_PATIENCE_S = 600
MAX_PATIENCE_S = 3600
#: More than all windows allow: only an end that withholds its acknowledgements gets there.
MAX_KEPT_BYTES = 96 * 1024 * 1024
_OBJECT_BYTES = 48  #: what it costs to keep a message, besides its bytes
_ACK_AFTER_BYTES = 2 * 1024 * 1024
_REASON_BYTES = 2000
_HEADER = struct.Struct("!BQQ")


class StreamEnd:
    """Says which frame to send next, and what a received frame means."""

    def __init__(self) -> None:
        self.is_greeted = False  #: the other end's HELLO has come over this connection
        self.was_greeted = False  #: over any connection
        self.reason: str | None = None  #: why the stream ends, once either end has said so
        self.peer_has_ended = False
        self._unsent: deque[bytes] = deque()
        self._unacknowledged: deque[bytes] = deque()
        #: Offsets in the outgoing messages: confirmed by the other end, put into frames, and given to `write`.
        self._acknowledged = self._sent = self._written = 0
        #: Offsets in the incoming messages: arrived, acknowledged to the other end, and named in its last HELLO.
        self._received = self._told = self._announced = 0
        #: Whether a frame of each kind is still to be sent over this connection.
        self._owes_hello = self._owes_end = self._owes_ack = False

    @property
    def kept_bytes(self) -> int:
        """The memory of the messages that the other end may still need."""
        return self._written - self._acknowledged + _OBJECT_BYTES * (len(self._unsent) + len(self._unacknowledged))

    @property
    def is_catching_up(self) -> bool:
        """Whether messages from before this connection are still to come."""
        return self._received < self._announced

    @property
    def is_ack_due(self) -> bool:
        """Whether a frame has to be sent although no message waits."""
        return self._owes_ack or self._received - self._told >= _ACK_AFTER_BYTES

    def write(self, message: bytes) -> None:
        """Queues a message, which must not be empty. After the end it is dropped."""
        assert 0 < len(message) <= MAX_FRAME_BYTES - _HEADER.size
        if self.reason is None:
            self._unsent.append(message)
            self._written += len(message)

    def end(self, reason: str) -> None:
        """Marks the stream as ended, so that END with `reason` follows the queued messages. The first reason stays."""
        if self.reason is None:
            self.reason = reason

    def connected(self) -> None:
        """Resets the handshake for a new connection, on which HELLO has to be exchanged again.

        No frame of an earlier connection may be given to `receive` from now on.
        """
        self.is_greeted, self._announced = False, 0
        self._owes_hello = self._owes_end = True

    def heartbeat(self) -> None:
        """Makes `next_frame` return a frame even if no message waits, to show that the connection is alive."""
        self._owes_ack = True

    def next_frame(self) -> bytes | None:
        """Returns the next frame to send over this connection; None if there is none yet.

        HELLO comes first. Messages wait for the other end's HELLO, which says from where to resend. END follows the
        last message, and a bare ACK is sent only if no other frame carries the acknowledgement.
        """
        if self._owes_hello:
            self._owes_hello = False
            return self._frame(HELLO, self._written)
        if not self.is_greeted:
            return None
        if self._unsent and not self.peer_has_ended:
            message = self._unsent.popleft()
            self._unacknowledged.append(message)
            self._sent += len(message)
            return self._frame(MESSAGE, self._sent, message)
        if self.reason is not None and self._owes_end:
            self._owes_end = False
            return self._frame(END, self._sent, self.reason.encode(errors="replace")[:_REASON_BYTES])
        if self.is_ack_due:
            return self._frame(ACK, self._sent)
        return None

    def _frame(self, kind: int, sent: int, body: bytes = b"") -> bytes:
        """Builds a frame. Every frame acknowledges all that was received, so no ACK is due afterwards."""
        self._told, self._owes_ack = self._received, False
        return _HEADER.pack(kind, sent, self._received) + body

    def receive(self, frame: bytes) -> memoryview | None:
        """Takes a frame, and returns its message if it has one. Errors: ProtocolViolation, for any invalid bytes."""
        if len(frame) < _HEADER.size:
            raise ProtocolViolation(f"a frame of {len(frame)} bytes, which is shorter than its header")
        kind, sent, received = _HEADER.unpack_from(frame)
        body = memoryview(frame)[_HEADER.size :]
        # HELLO must be the first frame of a connection, and only the first.
        if kind > END or (kind == HELLO) == self.is_greeted:
            raise ProtocolViolation(f"a frame of kind {kind} is not expected now")
        self._acknowledge(received)
        if kind == HELLO:
            self._rewind(sent)
        elif kind == END:
            self.end(str(body[:_REASON_BYTES], errors="replace"))
            self.peer_has_ended = True
        elif kind == MESSAGE:
            if not body or sent != self._received + len(body):
                raise ProtocolViolation(f"a message of {len(body)} bytes up to offset {sent} follows {self._received}")
            self._received = sent
            return body
        return None

    def _acknowledge(self, offset: int) -> None:
        """Drops the sent messages up to `offset`, which the other end has received.

        Errors: ProtocolViolation if the offset is not the end of a sent message, or if too much stays unacknowledged.
        """
        while self._acknowledged < offset and self._unacknowledged:
            self._acknowledged += len(self._unacknowledged.popleft())
        if self._acknowledged != offset:
            raise ProtocolViolation(f"the stream cannot go on from offset {offset}")
        if self.kept_bytes > MAX_KEPT_BYTES:
            raise ProtocolViolation(f"more than {MAX_KEPT_BYTES} bytes were not acknowledged")

    def _rewind(self, announced: int) -> None:
        """Handles the other end's HELLO: queues all unacknowledged messages to be sent again, before the new ones.

        `announced` is how many bytes the other end has written so far.
        """
        self.is_greeted = self.was_greeted = True
        self._announced = announced
        self._unsent.extendleft(reversed(self._unacknowledged))
        self._unacknowledged.clear()
        self._sent = self._acknowledged
