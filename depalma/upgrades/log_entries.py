"""Reads the log entries of earlier releases. [pure]

Since 0.7, an entry names its release. Before, it is the bare command. If it has an origin, that and its length are
two further items of the command's array, whose header is then the long one that no encoder uses for so few items.
"""

from __future__ import annotations

from typing import Any

import msgspec
from msgspec.structs import astuple, replace

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import (
    AddCode,
    AnyLogCommand,
    Applied,
    AssignGang,
    AssignTasks,
    DeliverWebhooks,
    HostSuspect,
    LogCommand,
    LogCommandRejected,
    LogEntry,
    RetryJobs,
)
from depalma.master.state.commands.base import Origin
from depalma.master.state.handlers.table import handler
from depalma.upgrades.host_sentences import problem_in
from depalma.upgrades.mail_sentences import says_dropped
from depalma.upgrades.results_on_hosts import RecomputeResult
from depalma.upgrades.values import upgraded


class RaiseFeatureLevel(LogCommand, frozen=True, tag="cluster.raise_level"):
    """All of `masters` ran this release, so its rules began. Today each entry names its release itself."""

    level: int
    masters: tuple[str, ...]
    at: float
    hides_gpus: bool | None = None  #: the leader's value, which all masters take; None while no agent has decided it


class _AppendCode(AddCode, frozen=True, tag="code.append"):
    """An `AddCode` with more than a plain module or directory."""


class _RetryWithDependents(RetryJobs, frozen=True, tag="job.retry_with_dependents"):
    """Today's `RetryJobs`. An old entry with the tag of that one revived no dependents."""


class _AssignNested(LogCommand, frozen=True, tag="task.assign_nested"):
    """An assignment with `nested`."""

    assignment: AssignTasks | AssignGang
    at: float


class _EntryOfRelease7(LogEntry, frozen=True, tag="0.7"):
    """An entry of 0.7, whose commands have today's form."""

    command: AnyLogCommand | RecomputeResult


#: Kinds that have become one with another.
_MERGED_KINDS = (_AppendCode, _RetryWithDependents, _AssignNested)
FORMER_KINDS: tuple[type[LogCommand], ...] = (RaiseFeatureLevel, RecomputeResult, *_MERGED_KINDS)
_ARRAY_32 = b"\xdd"
_command: msgspec.msgpack.Decoder[Any] = msgspec.msgpack.Decoder(
    AnyLogCommand | RaiseFeatureLevel | RecomputeResult | _AppendCode | _RetryWithDependents | _AssignNested
)
_origin = msgspec.msgpack.Decoder(Origin)
_entry_of_release_7 = msgspec.msgpack.Decoder(_EntryOfRelease7)
_START_OF_RELEASE_7 = b"\x93\xa30.7"


def decode(data: bytes) -> tuple[LogEntry, int | None]:
    """Returns an old entry in today's form, and the release that it names, if any.

    Errors: those of msgspec for bytes that are no such entry.
    """
    if data.startswith(_START_OF_RELEASE_7):
        return _entry_of_release_7.decode(data), 7
    return _decode_bare(data), None


def _decode_bare(data: bytes) -> LogEntry:
    bare, origin = _split_origin(data)
    command = _command.decode(bare)
    if origin is not None and isinstance(command, _MERGED_KINDS):
        origin = replace(origin, action=str(command.__struct_config__.tag))  # The audit log has it under that name.
    match command:
        case _AppendCode():
            command = AddCode(*astuple(command))
        case _RetryWithDependents():
            command = RetryJobs(*astuple(command))
        case RetryJobs():
            command = replace(command, revives_dependents=False)
        case _AssignNested():
            command = replace(command.assignment, at=command.at, nested=True)
        case DeliverWebhooks():
            dropping = tuple(name for name, _, _, error in command.targets if says_dropped(error))
            command = replace(command, dropping=dropping)
        case HostSuspect():
            command = replace(command, problem=problem_in(command.reason))
    return LogEntry(upgraded(command), origin)


@handler
def raise_feature_level(state: ClusterState, command: RaiseFeatureLevel) -> Applied | LogCommandRejected:
    """Lets the rules of a release begin, unless the cluster has got another master meanwhile. Answers the release."""
    not_asked = sorted(state.masters.keys() - set(command.masters))
    if not_asked:
        return LogCommandRejected(
            "old_masters", f"the release of the new master {not_asked[0]} is not known; ask again"
        )
    if command.level > state.log_release:
        state.log_release = command.level
        if command.level >= 5 and command.hides_gpus is not None:
            state.hides_gpus = command.hides_gpus
    return Applied(state.log_release, state.version)


def _split_origin(data: bytes) -> tuple[bytes, Origin | None]:
    """Returns the command of an entry and its origin; the bytes as they are, and None, if they have no valid one."""
    if data[:1] != _ARRAY_32:
        return data, None
    items, end = int.from_bytes(data[1:5]) - 2, -3 - int.from_bytes(data[-2:])
    try:
        return _ARRAY_32 + items.to_bytes(4) + data[5:end], _origin.decode(data[end:-3])
    except (msgspec.MsgspecError, UnicodeDecodeError, OverflowError):
        return data, None
