"""Raft replication of opaque log commands, with its own log on disk. It knows nothing of jobs. See DESIGN.md."""

from depalma.consensus.errors import (
    ApplyFailed,
    ConsensusError,
    DirectoryInUse,
    DiskFailed,
    InvariantBroken,
    JournalDamaged,
    LogCommandTooLarge,
    MembershipRefused,
    NotLeader,
    OperatorError,
    OutcomeUnknown,
    Removed,
    ReplicaStopped,
    SnapshotDamaged,
    SnapshotFailed,
    SnapshotTooNew,
    TransferFailed,
    WrongDirectory,
)
from depalma.consensus.replica import Replica
from depalma.consensus.settings import Member, ReplicaSettings, StateMachine

__all__ = [
    "ApplyFailed",
    "ConsensusError",
    "DirectoryInUse",
    "DiskFailed",
    "InvariantBroken",
    "JournalDamaged",
    "LogCommandTooLarge",
    "Member",
    "MembershipRefused",
    "NotLeader",
    "OperatorError",
    "OutcomeUnknown",
    "Removed",
    "Replica",
    "ReplicaSettings",
    "ReplicaStopped",
    "SnapshotDamaged",
    "SnapshotFailed",
    "SnapshotTooNew",
    "StateMachine",
    "TransferFailed",
    "WrongDirectory",
]
