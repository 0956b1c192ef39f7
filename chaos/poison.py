"""Makes malformed commands by damaging real ones, and checks that state machines refuse them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

import msgspec

from chaos.damage import segments
from depalma.consensus.envelope import unpack
from depalma.consensus.journal import EntryRecord, read_group
from depalma.master.state import commands
from depalma.master.state.commands import LogCommandRejected
from depalma.master.state.invariants import check_invariants
from depalma.master.state.machine import ClusterStateMachine, UnknownLogCommand, digest_of

#: rare inputs for a decoder: empty, extreme values, deep nesting, a length without data
_SPLINTERS = (
    b"",
    b"\xc1",
    b"\xff" * 9,
    b"\xdf\xff\xff\xff\xff",
    b"\xc6\xff\xff\xff\xff",
    b"\x91" * 2000,
    b"\xcb\x7f\xf8" + bytes(6),
)


def damaged(data: bytes, random: Random) -> bytes:
    """Returns the data with random bytes changed, removed or inserted, or entirely random data."""
    if random.random() < 0.05:
        return random.randbytes(random.randrange(200))
    found = bytearray(data)
    for _ in range(random.randint(0, 3)):
        if found:
            found[random.randrange(len(found))] = random.randrange(256)
    if random.random() < 0.3:
        at = random.randrange(len(found) + 1)
        found[at:at] = random.choice(_SPLINTERS)
    if random.random() < 0.3:
        del found[random.randrange(len(found) + 1) :]
    return bytes(found)


def is_refused(data: bytes) -> bool:
    """Returns whether a master must refuse the data: it is no valid command, and not
    of an unknown kind either."""
    try:
        commands.decode(data)
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:
        try:
            outcome = ClusterStateMachine().apply(data, 1)
            return isinstance(outcome, LogCommandRejected) and outcome.code == "bad_command"
        except UnknownLogCommand:
            return False
    return False


def poison(command: bytes, random: Random) -> bytes:
    """Returns a damaged command that every replica must refuse."""
    while True:
        data = damaged(command, random)
        if is_refused(data):
            return data


def logged_commands(directory: Path) -> list[bytes]:
    """Returns the commands in a stopped replica's journal."""
    found: list[bytes] = []
    for segment in segments(directory):
        data, offset = segment.read_bytes(), 0
        while (group := read_group(data, offset)) is not None:
            offset = group[-1]
            found += [one for record in group[0] if isinstance(record, EntryRecord) for one in unpack(record.command)]
    return found


@dataclass(slots=True)
class Fuzzed:
    """The results of applying damaged commands."""

    applied: int = 0
    refused: int = 0
    unknown: int = 0
    #: broken guarantees in words
    broken: list[str] = field(default_factory=list)


def fuzz(
    real: Sequence[bytes], count: int, random: Random, make: Callable[[], ClusterStateMachine] = ClusterStateMachine
) -> Fuzzed:
    """Applies `count` damaged commands to two state machines.

    Both must give the same answers and end in the same state. They may only raise UnknownLogCommand, which stops
    a replica before anything is changed.
    """
    one, two = make(), make()
    found = Fuzzed()
    for index in range(1, count + 1):
        data = damaged(random.choice(real), random)
        answer, other = _give(one, data, index), _give(two, data, index)
        if repr(answer) != repr(other):
            found.broken.append(f"{data[:80]!r}: {answer!r} and {other!r}")
        if isinstance(answer, UnknownLogCommand):
            found.unknown += 1
        elif isinstance(answer, Exception):
            found.broken.append(f"{data[:80]!r}: {answer!r}")
        elif isinstance(answer, LogCommandRejected):
            found.refused += 1
        else:
            found.applied += 1
    if one.state_hash != two.state_hash or digest_of(one.state) != digest_of(two.state):
        found.broken.append("two machines that were given the same bytes differ")
    check_invariants(one.state)
    return found


def _give(machine: ClusterStateMachine, data: bytes, index: int) -> object:
    """Returns the answer or the exception."""
    try:
        return machine.apply(data, index)
    except Exception as error:
        return error
