"""What an agent of the previous release reads in a welcome, and sends in its hello."""

from __future__ import annotations

import msgspec

from depalma import __version__
from depalma.model import HostFacts
from depalma.model.protocols import agents as protocol
from depalma.upgrades.previous_agent import for_any_agent


def test_the_welcome_has_the_values_of_0_6_in_their_positions() -> None:
    welcome = protocol.Welcome(1, "m1", 10.0, 1.0, (), is_restored=True)

    fields = msgspec.msgpack.decode(protocol.encode(for_any_agent(welcome)))

    takes_problems, feature_level, is_restored = fields[7], fields[11], fields[13]
    assert (takes_problems, feature_level, is_restored) == (True, 6, True)


def test_the_hello_of_0_6_is_understood() -> None:
    facts = HostFacts(1, 1, 1, 0, __version__, "3.11", "")
    fields = ["hello", 1, "h1", "i2", facts, 0, [], [], True, True, True, ["i1"], True, True, None, True]

    hello = protocol.decode_from_agent(msgspec.msgpack.encode(fields))

    assert hello == msgspec.structs.replace(hello, over=("i1",), health=None, was_welcomed=True)
