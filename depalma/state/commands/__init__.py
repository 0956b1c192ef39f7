"""The replicated commands and what applying one answers. [pure]

A command is a frozen value made by the proposer: time, ids and chance are in it. A kind (the tag) is never reused nor
changed in meaning; fields are only added, at the end, with a default. Batches (`AssignTasks`, …) are many guarded
writes: each is accepted or refused on its own. One about an attempt names it; a stale one changes nothing.
"""

from __future__ import annotations

import msgspec

from depalma import errors
from depalma.state.commands.base import LogCommand
from depalma.state.commands.code import AckCode, AddCode, AppendCode, FailCode, LagCode
from depalma.state.commands.data_sets import AddDataSet, RemoveDataSet
from depalma.state.commands.environments import FailQueuedTasks, NoteEnvironments
from depalma.state.commands.hosts import (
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
from depalma.state.commands.jobs import (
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
    RetryWithDependents,
    SetJobs,
    SubmitGraph,
    SubmitJob,
    SuspendJobs,
)
from depalma.state.commands.masters import ChangeMasters, RaiseFeatureLevel
from depalma.state.commands.outcomes import Applied, AssignOutcome, FinishOutcome, LogCommandRejected
from depalma.state.commands.schedules import AddSchedule, RemoveSchedule, TickSchedule
from depalma.state.commands.scheduling_policy import SetLimit, SetQuota, SetSchedulingPolicy, SetShare
from depalma.state.commands.storage import AwaitRoom, SetStorageHolds
from depalma.state.commands.tasks import (
    AdoptCheckpoints,
    AssignGang,
    AssignNested,
    AssignTasks,
    CommitCheckpoint,
    ExecTask,
    FinishTasks,
    RecomputeResult,
    ReleaseWorkers,
    RequeueTasks,
    RetireWorkers,
    StartTasks,
)
from depalma.state.commands.users import (
    AddToken,
    AddUser,
    NoteTokenUses,
    PauseHost,
    RemoveUser,
    RevokeTokens,
    SetHostUser,
    SetUser,
    UnpauseHost,
)
from depalma.state.commands.webhooks import (
    AddWebhook,
    DeliverWebhooks,
    QueueMail,
    RemoveWebhook,
    ReplayWebhook,
    SetWebhook,
    TryWebhook,
)
from depalma.state.printable_text import shown

__all__ = [
    "AckCode",
    "AddCode",
    "AddDataSet",
    "AddHost",
    "AddSchedule",
    "AddTasks",
    "AddToGroup",
    "AddToken",
    "AddUser",
    "AddWebhook",
    "AdoptCheckpoints",
    "AnyLogCommand",
    "AppendCode",
    "Applied",
    "AssignGang",
    "AssignNested",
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
    "LoseAttempts",
    "NoteCards",
    "NoteCopies",
    "NoteEnvironments",
    "NoteOwner",
    "NoteTokenUses",
    "PassTime",
    "PauseHost",
    "QueueMail",
    "RaiseFeatureLevel",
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
    "RetryWithDependents",
    "RevokeHost",
    "RevokeTokens",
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
    | CloseJob
    | HoldJobs
    | ReleaseJobs
    | SuspendJobs
    | ResumeJobs
    | RetryJobs
    | RetryWithDependents
    | QueueMail
    | SetJobs
    | CancelJobs
    | CancelTasks
    | ForgetJobs
    | RemoveJobs
    | PassTime
    | AssignTasks
    | AssignGang
    | AssignNested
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
    | RevokeHost
    | InviteHost
    | JoinHost
    | SetGroup
    | AddToGroup
    | RemoveGroup
    | ChangeMasters
    | RecomputeResult
    | RequeueTasks
    | CommitCheckpoint
    | AdoptCheckpoints
    | RaiseFeatureLevel
    | AddUser
    | SetUser
    | RemoveUser
    | AddToken
    | RevokeTokens
    | NoteTokenUses
    | SetHostUser
    | PauseHost
    | UnpauseHost
    | AddCode
    | AppendCode
    | AckCode
    | FailCode
    | LagCode
    | AddDataSet
    | RemoveDataSet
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

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[AnyLogCommand] = msgspec.msgpack.Decoder(AnyLogCommand)


def encode(command: AnyLogCommand) -> bytes:
    """Returns a log command's bytes. Errors: errors.Rejected, naming the field, for an integer beyond 64 bits."""
    try:
        return _encoder.encode(command)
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


def decode(data: bytes) -> AnyLogCommand:
    """Returns the command. Errors: msgspec.ValidationError for an unknown kind or a malformed value."""
    return _decoder.decode(data)
