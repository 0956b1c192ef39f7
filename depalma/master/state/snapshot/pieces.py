"""The pieces of a snapshot. They are arrays, whose fields are only ever added at the end, with a default. [pure]"""

from __future__ import annotations

from msgspec import Struct

from depalma.master.state.attempt_history import AttemptHistory
from depalma.master.state.audit import AuditEntry
from depalma.master.state.completions import CompletionsRecord
from depalma.master.state.event_log import EventRecord
from depalma.master.state.host_trust import Invitation
from depalma.master.state.job_record import Chunk
from depalma.master.state.outbox import Outgoing, Webhook
from depalma.master.state.request_dedup import Answer
from depalma.master.state.schedule import Schedule
from depalma.master.state.snapshot.records import (
    HostRecord,
    JobRecord,
    SchedulingPolicyRecord,
)
from depalma.master.state.users import SignIn, User
from depalma.model import MasterAddress
from depalma.model.data.checkpoints import Restore
from depalma.model.data.data_sets import DataSet
from depalma.model.machines.hosts import Revocations
from depalma.model.software.code_tree import CodeEntry


class _Piece(Struct, array_like=True, gc=False):
    pass


class StatePiece(Struct, array_like=True, gc=False):
    """The first piece."""

    format: int
    version: int
    state_hash: str
    term: int
    next_job: int
    answers_since: float
    next_event: int
    removed_hosts: list[str] = []
    order: SchedulingPolicyRecord | None = None
    answers_complete_from: int = 0
    answers_younger_from: int = 0
    hides_gpus: bool = False
    restore: Restore | None = None
    founded_at: float = 0.0


class CodePiece(_Piece, tag="code"):
    entries: list[CodeEntry]


class HostsPiece(_Piece, tag="hosts"):
    hosts: list[HostRecord]


class JobsPiece(_Piece, tag="jobs"):
    """What goes beyond ROWS of a job follows in pieces of its own."""

    jobs: list[JobRecord]


class DonePiece(_Piece, tag="done"):
    job: int
    done: CompletionsRecord


class StoriesPiece(_Piece, tag="stories"):
    job: int
    histories: list[tuple[int, AttemptHistory]]


class ChunksPiece(_Piece, tag="chunks"):
    job: int
    chunks: list[Chunk]


class YoungerPiece(_Piece, tag="younger"):
    answers: list[tuple[str, Answer]]


class OlderPiece(_Piece, tag="older"):
    answers: list[tuple[str, Answer]]


class EventsPiece(_Piece, tag="events"):
    events: list[EventRecord]
    audit: list[AuditEntry] = []


class UsersPiece(_Piece, tag="people"):
    users: list[User]


class SignInsPiece(_Piece, tag="sign_ins"):
    sign_ins: list[SignIn]


class MastersPiece(_Piece, tag="masters"):
    masters: list[MasterAddress]


class DataSetsPiece(_Piece, tag="data_sets"):
    data_sets: list[DataSet]


class SchedulesPiece(_Piece, tag="schedules"):
    schedules: list[Schedule]


class WebhooksPiece(_Piece, tag="webhooks"):
    webhooks: list[Webhook]


class OutboxPiece(_Piece, tag="outbox"):
    """Entries, each with the name of its webhook."""

    entries: list[tuple[str, Outgoing]]


class InvitationsPiece(_Piece, tag="invitations"):
    invitations: list[Invitation]


class RevocationsPiece(_Piece, tag="revocations"):
    """The revocations, if there are any."""

    revocations: list[Revocations]


class ReleasePiece(_Piece, tag="feature_level"):
    """The release whose rules the log has reached (`ClusterState.log_release`)."""

    releases: list[int]


class EndPiece(_Piece, tag="end"):
    """The last piece, with the number of those before it, by which a truncated snapshot is detected."""

    pieces: int


AnyPiece = (
    CodePiece
    | HostsPiece
    | JobsPiece
    | DonePiece
    | StoriesPiece
    | ChunksPiece
    | YoungerPiece
    | OlderPiece
    | EventsPiece
    | MastersPiece
    | SchedulesPiece
    | DataSetsPiece
    | WebhooksPiece
    | OutboxPiece
    | InvitationsPiece
    | UsersPiece
    | SignInsPiece
    | RevocationsPiece
    | ReleasePiece
    | EndPiece
)
