"""The replicated commands and what applying one answers. [pure]

A command is a frozen value made by the proposer: time, ids and chance are in it. Batches (`AssignTasks`, …) are many
guarded writes: each is accepted or refused on its own. One about an attempt names it; a stale one changes nothing.
Fields are added at the end, with a default. Any other change of a released kind needs a step in `upgrades/`.
"""

# ruff: noqa: F403, F405
from __future__ import annotations

from typing import TYPE_CHECKING, Union

import msgspec

from depalma import errors
from depalma.master.state.commands.base import *
from depalma.master.state.commands.code import *
from depalma.master.state.commands.data_sets import *
from depalma.master.state.commands.hosts import *
from depalma.master.state.commands.jobs import *
from depalma.master.state.commands.masters import *
from depalma.master.state.commands.schedules import *
from depalma.master.state.commands.scheduling_policy import *
from depalma.master.state.commands.tasks import *
from depalma.master.state.commands.users import *
from depalma.master.state.commands.webhooks import *
from depalma.master.state.printable_text import shown
from depalma.model.machines.releases import RELEASE, release_name

if TYPE_CHECKING:
    AnyLogCommand = LogCommand
else:
    # The decoder needs the union. It has exactly the commands of the modules above: any other subclass, such as a
    # former command in `upgrades/`, can only be defined after this package was imported.
    AnyLogCommand = Union[*LogCommand.__subclasses__()]


class LogEntry(msgspec.Struct, frozen=True, array_like=True, gc=False, tag=release_name(RELEASE)):
    """A command as the log holds it.

    The tag names the release that has proposed it. A later release therefore knows the entry's form and rules, and an
    earlier one stops at it.
    """

    command: AnyLogCommand
    origin: Origin | None = None


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(LogEntry)
#: The first bytes of every entry of this release: the header of an array of three items, and the tag.
ENTRY_START = b"\x93" + _encoder.encode(release_name(RELEASE))


def encode(command: AnyLogCommand, origin: Origin | None = None) -> bytes:
    """Returns a command's log entry. Errors: errors.Rejected, naming the field, for an integer beyond 64 bits."""
    try:
        return _encoder.encode(LogEntry(command, origin))
    except OverflowError:
        field = next(filter(lambda name: _is_too_large(getattr(command, name)), command.__struct_fields__))
        message = f"{field}: {shown(getattr(command, field))[:80]} given; allowed: whole numbers of at most 64 bits"
        raise errors.Rejected(message, code="bad_field") from None


def _is_too_large(value: object) -> bool:
    """Returns whether a value contains an integer beyond the 64 bits that msgpack can encode."""
    try:
        _encoder.encode(value)
    except OverflowError:
        return True
    return False


def decode(data: bytes) -> LogEntry:
    """Reads an entry of this release. Errors: msgspec.ValidationError for an unknown kind or a malformed value."""
    return _decoder.decode(data)
