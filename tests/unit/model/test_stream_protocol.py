"""The resumable stream under cuts at any moment, and under frames that break its rules."""

from __future__ import annotations

import contextlib
import random
from collections import deque

import pytest

from depalma.model.protocols.exec_sessions import ProtocolViolation
from depalma.model.protocols.streams import MAX_KEPT_BYTES, StreamEnd


class Side:
    """An end, and its view of the network: it may go on with a connection that the other end has left."""

    def __init__(self) -> None:
        self.end = StreamEnd()
        self.written: list[bytes] = []
        self.received: list[bytes] = []
        self.offered: deque[tuple[deque[bytes], deque[bytes]]] = deque()
        self.incoming: deque[bytes] = deque()
        self.outgoing: deque[bytes] = deque()

    def connect(self) -> None:
        if self.offered:
            self.incoming, self.outgoing = self.offered.popleft()
            self.end.connected()

    def write(self) -> None:
        self.written.append(b"%d," % len(self.written) * (1 + len(self.written) % 3))
        self.end.write(self.written[-1])

    def send(self) -> bool:
        if frame := self.end.next_frame():
            self.outgoing.append(frame)
        return bool(frame)

    def receive(self) -> bool:
        if not self.incoming:
            return False
        if message := self.end.receive(self.incoming.popleft()):
            self.received.append(bytes(message))
        return True


def offer_connection(one: Side, other: Side) -> None:
    there, back = deque[bytes](), deque[bytes]()
    one.offered.append((back, there))
    other.offered.append((there, back))


def settle(one: Side, other: Side) -> None:
    offer_connection(one, other)
    while one.offered or other.offered:
        one.connect()
        other.connect()
    while one.send() | other.send() | one.receive() | other.receive():
        pass


def test_each_message_arrives_once_and_in_order_whenever_connections_are_cut() -> None:
    for seed in range(100):
        chance, one, other = random.Random(seed), Side(), Side()
        for _ in range(600):
            if chance.random() < 0.02:
                offer_connection(one, other)
            side = chance.choice((one, other))
            steps = side.connect, side.write, side.end.heartbeat, side.send, side.receive
            chance.choices(steps, (2, 2, 1, 6, 6))[0]()
        settle(one, other)
        assert (one.received, other.received) == (other.written, one.written), seed
        settle(one, other)
        assert one.end.kept_bytes == other.end.kept_bytes == 0, seed


def test_the_end_follows_the_last_message_also_after_a_cut() -> None:
    one, other = Side(), Side()
    settle(one, other)
    one.write()
    one.end.end("done")
    while one.send():
        pass
    settle(one, other)
    assert (other.received, other.end.reason) == (one.written, "done")
    assert one.end.peer_has_ended


@pytest.mark.parametrize("fault", [deque.popleft, lambda frames: frames.appendleft(frames[0])])
def test_a_frame_that_is_missing_or_comes_twice_is_noticed(fault) -> None:
    one, other = Side(), Side()
    settle(one, other)
    for _ in range(2):
        one.write()
        one.send()
    fault(one.outgoing)
    with pytest.raises(ProtocolViolation, match="follows"):
        list(iter(other.receive, False))


def test_an_end_that_never_acknowledges_is_refused() -> None:
    one, other, message = Side(), Side(), bytes(256 * 1024)
    settle(one, other)
    for _ in range(MAX_KEPT_BYTES // len(message)):
        one.end.write(message)
    other.write()
    other.send()
    with pytest.raises(ProtocolViolation, match="not acknowledged"):
        one.receive()


def test_damaged_frames_raise_nothing_else_and_never_skip_bytes() -> None:
    chance = random.Random(1)
    for _ in range(1000):
        one, other = Side(), Side()
        settle(one, other)
        one.write()
        frame = bytearray(one.end.next_frame())
        frame[chance.randrange(len(frame))] = chance.choice((0, 2, 3, 4, 255))
        with contextlib.suppress(ProtocolViolation):
            message = other.end.receive(bytes(frame[: chance.randrange(2 * len(frame))]))
            assert message is None or len(message) == len(one.written[0])
