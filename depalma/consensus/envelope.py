"""The format of a log entry: a versioned batch of log commands, never a pickle.

An entry is one byte for the kind (PySyncObj's numbers), one byte for our version, then msgpack: a list of commands, or
for a membership entry a pair of the member list and the commands.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from depalma.consensus.errors import InvariantBroken

#: PySyncObj's kind bytes for an entry with commands and for an empty one
COMMANDS = 0
NO_OP = 1
#: an entry with a new member list; its commands are applied with it
MEMBERSHIP = 2
VERSION = 1

_PREFIX = bytes([COMMANDS, VERSION])
_MEMBERSHIP_PREFIX = bytes([MEMBERSHIP, VERSION])
_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(list[bytes])
_membership_decoder = msgspec.msgpack.Decoder(tuple[bytes, list[bytes]])


def pack(commands: Sequence[bytes]) -> bytes:
    """Encode log commands as one entry."""
    return _PREFIX + _encoder.encode(list(commands))


def pack_membership(members: bytes, commands: Sequence[bytes]) -> bytes:
    """Encode a member list and log commands as one entry."""
    return _MEMBERSHIP_PREFIX + _encoder.encode((members, list(commands)))


def membership(entry: bytes) -> bytes | None:
    """The encoded member list of an entry, None if it has none. Raises InvariantBroken."""
    return _read_membership(entry)[0] if entry[:1] == bytes([MEMBERSHIP]) else None


def unpack(entry: bytes) -> list[bytes]:
    """The log commands of an entry; a no-op has none.

    Raises InvariantBroken for an unknown format: a replica that cannot read an entry must stop, not skip it.
    """
    if entry[:1] == bytes([NO_OP]):
        return []
    if entry[:1] == bytes([MEMBERSHIP]):
        return _read_membership(entry)[1]
    if entry[:2] != _PREFIX:
        raise _unknown(entry)
    try:
        return _decoder.decode(entry[2:])
    except msgspec.MsgspecError as error:
        raise InvariantBroken(f"log entry cannot be decoded: {error}") from error


def _read_membership(entry: bytes) -> tuple[bytes, list[bytes]]:
    if entry[:2] != _MEMBERSHIP_PREFIX:
        raise _unknown(entry)
    try:
        return _membership_decoder.decode(entry[2:])
    except msgspec.MsgspecError as error:
        raise InvariantBroken(f"membership entry cannot be decoded: {error}") from error


def _unknown(entry: bytes) -> InvariantBroken:
    return InvariantBroken(f"log entry of unknown kind or version {entry[:2]!r}: this release is too old for it")
