"""The replicated commands and what applying one answers. [pure]

A command is a frozen value made by the proposer: time, ids and chance are in it. Batches (`AssignTasks`, …) are many
guarded writes: each is accepted or refused on its own. One about an attempt names it; a stale one changes nothing.
Fields are added at the end, with a default. Any other change of a released kind needs a step in `upgrades/`.
"""

from __future__ import annotations

import msgspec

from depalma import errors
from depalma.master.state.commands.base import (
    Applied,
    AssignOutcome,
    FinishOutcome,
    LogCommand,
    LogCommandRejected,
    Origin,
)
from depalma.master.state.commands.code import AckCode, AddCode, FailCode, FailQueuedTasks, LagCode, NoteEnvironments
from depalma.master.state.commands.data_sets import AddDataSet, RemoveDataSet, SetDataSet
from depalma.master.state.commands.hosts import (
    AddHost,
    AddToGroup,
    DrainHost,
    ExtendLeases,
    HostLost,
    HostRecovered,
    HostSuspect,
    HostUp,
    InviteHost,
    JoinHost,
    LoseAttempts,
    NoteCards,
    NoteCopies,
    NoteOwner,
    RemoveGroup,
    RemoveHost,
    RevokeHost,
    SetGroup,
    SetHost,
    SetOwner,
    UndrainHost,
)
from depalma.master.state.commands.jobs import (
    AddFileTasks,
    AddTasks,
    CancelJobs,
    CancelTasks,
    CloseJob,
    ForgetJobs,
    HoldJobs,
    PassTime,
    ReleaseJobs,
    RemoveJobs,
    ResumeJobs,
    RetryJobs,
    SetJobs,
    SubmitGraph,
    SubmitJob,
    SuspendJobs,
)
from depalma.master.state.commands.masters import ChangeMasters, NoteFailedBackup
from depalma.master.state.commands.schedules import AddSchedule, RemoveSchedule, TickSchedule
from depalma.master.state.commands.scheduling_policy import SetLimit, SetQuota, SetSchedulingPolicy, SetShare
from depalma.master.state.commands.tasks import (
    AdoptCheckpoints,
    AssignGang,
    AssignTasks,
    AwaitRoom,
    CommitCheckpoint,
    ExecTask,
    FinishTasks,
    PruneTasks,
    ReachRungs,
    RecomputeResult,
    ReleaseWorkers,
    RequeueTasks,
    RetireWorkers,
    ReuseTasks,
    SetStorageHolds,
    StartTasks,
    StoreLeftFiles,
)
from depalma.master.state.commands.users import (
    AddSignIn,
    AddToken,
    AddUser,
    EndSignIn,
    NoteTokenUses,
    PauseHost,
    RemoveUser,
    RevokeTokens,
    SetHostUser,
    SetUser,
    UnpauseHost,
)
from depalma.master.state.commands.webhooks import (
    AddWebhook,
    DeliverWebhooks,
    QueueMail,
    RemoveWebhook,
    ReplayWebhook,
    SetWebhook,
    TryWebhook,
)
from depalma.master.state.printable_text import shown
from depalma.model.machines.releases import RELEASE, release_name

__all__ = [
    "ENTRY_START",
    "AckCode",
    "AddCode",
    "AddDataSet",
    "AddFileTasks",
    "AddHost",
    "AddSchedule",
    "AddSignIn",
    "AddTasks",
    "AddToGroup",
    "AddToken",
    "AddUser",
    "AddWebhook",
    "AdoptCheckpoints",
    "AnyLogCommand",
    "Applied",
    "AssignGang",
    "AssignOutcome",
    "AssignTasks",
    "AwaitRoom",
    "CancelJobs",
    "CancelTasks",
    "ChangeMasters",
    "CloseJob",
    "CommitCheckpoint",
    "DeliverWebhooks",
    "DrainHost",
    "EndSignIn",
    "ExecTask",
    "ExtendLeases",
    "FailCode",
    "FailQueuedTasks",
    "FinishOutcome",
    "FinishTasks",
    "ForgetJobs",
    "HoldJobs",
    "HostLost",
    "HostRecovered",
    "HostSuspect",
    "HostUp",
    "InviteHost",
    "JoinHost",
    "LagCode",
    "LogCommand",
    "LogCommandRejected",
    "LogEntry",
    "LoseAttempts",
    "NoteCards",
    "NoteCopies",
    "NoteEnvironments",
    "NoteFailedBackup",
    "NoteOwner",
    "NoteTokenUses",
    "PassTime",
    "PauseHost",
    "PruneTasks",
    "QueueMail",
    "ReachRungs",
    "RecomputeResult",
    "ReleaseJobs",
    "ReleaseWorkers",
    "RemoveDataSet",
    "RemoveGroup",
    "RemoveHost",
    "RemoveJobs",
    "RemoveSchedule",
    "RemoveUser",
    "RemoveWebhook",
    "ReplayWebhook",
    "RequeueTasks",
    "ResumeJobs",
    "RetireWorkers",
    "RetryJobs",
    "ReuseTasks",
    "RevokeHost",
    "RevokeTokens",
    "SetDataSet",
    "SetGroup",
    "SetHost",
    "SetHostUser",
    "SetJobs",
    "SetLimit",
    "SetOwner",
    "SetQuota",
    "SetSchedulingPolicy",
    "SetShare",
    "SetStorageHolds",
    "SetUser",
    "SetWebhook",
    "StartTasks",
    "StoreLeftFiles",
    "SubmitGraph",
    "SubmitJob",
    "SuspendJobs",
    "TickSchedule",
    "TryWebhook",
    "UndrainHost",
    "UnpauseHost",
    "decode",
    "encode",
]

AnyLogCommand = (
    SubmitJob
    | SubmitGraph
    | AddTasks
    | AddFileTasks
    | CloseJob
    | HoldJobs
    | ReleaseJobs
    | SuspendJobs
    | ResumeJobs
    | RetryJobs
    | QueueMail
    | SetJobs
    | CancelJobs
    | CancelTasks
    | ForgetJobs
    | RemoveJobs
    | PassTime
    | AssignTasks
    | AssignGang
    | StartTasks
    | FinishTasks
    | ExecTask
    | AddHost
    | HostUp
    | HostSuspect
    | HostRecovered
    | HostLost
    | ExtendLeases
    | AwaitRoom
    | SetStorageHolds
    | RetireWorkers
    | ReleaseWorkers
    | LoseAttempts
    | SetHost
    | RemoveHost
    | DrainHost
    | NoteCopies
    | UndrainHost
    | SetOwner
    | NoteOwner
    | NoteCards
    | NoteEnvironments
    | FailQueuedTasks
    | ReuseTasks
    | StoreLeftFiles
    | RevokeHost
    | InviteHost
    | JoinHost
    | SetGroup
    | AddToGroup
    | RemoveGroup
    | ChangeMasters
    | NoteFailedBackup
    | RecomputeResult
    | RequeueTasks
    | ReachRungs
    | PruneTasks
    | CommitCheckpoint
    | AdoptCheckpoints
    | AddUser
    | SetUser
    | RemoveUser
    | AddToken
    | RevokeTokens
    | NoteTokenUses
    | AddSignIn
    | EndSignIn
    | SetHostUser
    | PauseHost
    | UnpauseHost
    | AddCode
    | AckCode
    | FailCode
    | LagCode
    | AddDataSet
    | RemoveDataSet
    | SetDataSet
    | AddSchedule
    | RemoveSchedule
    | TickSchedule
    | SetLimit
    | SetQuota
    | SetShare
    | SetSchedulingPolicy
    | AddWebhook
    | SetWebhook
    | RemoveWebhook
    | ReplayWebhook
    | TryWebhook
    | DeliverWebhooks
)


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
