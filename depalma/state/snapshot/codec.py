"""The state as bytes, and back: in pieces, so that neither side ever holds a second copy of all of it. [pure]

The first piece begins with a format number. Pieces are arrays whose fields are only ever added at the end with a
default: a newer version reads what an older one wrote. What can be derived (ready index, host attempts, tallies) is
not stored.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain

import msgspec
from msgspec import Struct

from depalma.errors import DepalmaError
from depalma.model import MasterAddress, Payload
from depalma.model.code_tree import CodeEntry
from depalma.model.data_sets import DataSet
from depalma.model.features import (
    LEVEL_0_1,
)
from depalma.model.restores import Restore
from depalma.state.attempt_history import AttemptHistory
from depalma.state.audit import AuditEntry
from depalma.state.cluster_state import ClusterState
from depalma.state.completions import CompletionsRecord
from depalma.state.event_log import EventRecord
from depalma.state.invitations import Invitation
from depalma.state.jobs import NOTHING_DONE, Chunk, Job
from depalma.state.outbox import Outgoing, Webhook
from depalma.state.queue.storage_holds import follow_holds
from depalma.state.request_dedup import Answer
from depalma.state.revocations import Revocations
from depalma.state.schedule import Schedule
from depalma.state.snapshot import codec_v1
from depalma.state.snapshot.records import (
    HostRecord,
    JobRecord,
    SchedulingPolicyRecord,
    host_of,
    host_record,
    job_of,
    job_record,
    order_record,
    recount,
    restore_order,
)
from depalma.state.task_states import FINAL_CODES
from depalma.state.users import User

#: Raised when an older version could not read what this one writes.
FORMAT = 2
#: Rows, histories or chunks of one job that stand together; a piece is closed once it has so many bytes.
ROWS = 1_000
PIECE_BYTES = 256 * 1024


class BadSnapshot(DepalmaError):
    """The bytes are no snapshot that this version can read."""


class _Head(Struct, array_like=True):
    """What the first piece begins with, in every format."""

    format: int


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
    audit: list[AuditEntry] = []  #: here, where older versions skip it: a piece of its own would stop them


class UsersPiece(_Piece, tag="people"):
    users: list[User]


class MastersPiece(_Piece, tag="masters"):
    masters: list[MasterAddress]


class DataSetsPiece(_Piece, tag="data_sets"):
    data_sets: list[DataSet]


class SchedulesPiece(_Piece, tag="schedules"):
    """The schedules. Written only if there are some, since older releases cannot read this piece."""

    schedules: list[Schedule]


class WebhooksPiece(_Piece, tag="webhooks"):
    webhooks: list[Webhook]


class OutboxPiece(_Piece, tag="outbox"):
    """Entries, each with the name of its webhook."""

    entries: list[tuple[str, Outgoing]]


class InvitationsPiece(_Piece, tag="invitations"):
    invitations: list[Invitation]


class RevocationsPiece(_Piece, tag="revocations"):
    """The revocations, if there are any. Older releases stop at this piece instead of admitting revoked hosts."""

    revocations: list[Revocations]


class FeatureLevelPiece(_Piece, tag="feature_level"):
    """The feature level, once it was raised. Releases before 0.4 stop at it instead of skipping fields that matter."""

    levels: list[int]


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
    | RevocationsPiece
    | FeatureLevelPiece
    | EndPiece
)

_encode = msgspec.msgpack.Encoder().encode
_head = msgspec.msgpack.Decoder(_Head)
_first = msgspec.msgpack.Decoder(StatePiece)
_piece: msgspec.msgpack.Decoder[AnyPiece] = msgspec.msgpack.Decoder(AnyPiece)


def encode(state: ClusterState, state_hash: str, *, version: bool = True) -> Iterator[bytes]:
    """Yields the pieces of a snapshot. Equal states give equal bytes.

    With `version=False`, all state versions in the first piece are 0, so that states can be compared apart from them.
    """
    yield _encode(
        StatePiece(
            FORMAT,
            state.version if version else 0,
            state_hash,
            state.term,
            state.next_job,
            state.dedup.since,
            state.events.next_index,
            sorted(state.removed),
            order_record(state),
            state.dedup.complete_from if version else 0,
            state.dedup.younger_from if version else 0,
            state.hides_gpus,
            state.restore,
            state.founded_at,
        )
    )
    pieces = 1
    for data in chain(
        _batches("feature_level", [state.feature_level] if state.feature_level > LEVEL_0_1 else []),
        _batches("code", state.code),
        _batches("hosts", map(host_record, state.hosts.values())),
        _jobs(state.jobs.values()),
        _batches("younger", state.dedup.younger.items()),
        _batches("older", state.dedup.older.items()),
        _batches("events", state.events.records),
        _audit(list(state.audit)),
        _batches("people", state.users.by_name.values()),
        _batches("masters", state.masters.values()),
        _batches("schedules", state.schedules.values()),
        _batches("data_sets", state.data_sets.values()),
        _batches("webhooks", state.webhooks.by_name.values()),
        _batches("outbox", state.webhooks.all_entries()),
        _batches("invitations", state.invitations.values()),
        _batches("revocations", [state.revocations] if state.revocations.hosts else []),
    ):
        yield data
        pieces += 1
    yield _encode(EndPiece(pieces))


def _audit(entries: list[AuditEntry]) -> Iterator[bytes]:
    """Yields the audit log in pieces of events, where older releases skip it. A new kind of piece would stop them."""
    for start in range(0, len(entries), ROWS):
        yield _encode(EventsPiece([], entries[start : start + ROWS]))


def _jobs(jobs: Iterable[Job]) -> Iterator[bytes]:
    """Yields the encoded jobs. Small jobs share a piece; what a large one has beyond `ROWS` follows in
    further pieces."""
    batch: list[bytes] = []
    size = 0
    for job in jobs:
        done = None if job.done is NOTHING_DONE else job.done.records(ROWS)
        histories = list(job.histories.items())
        data = _encode(job_record(job, next(done) if done else None, histories[:ROWS], job.chunks[:ROWS]))
        batch.append(data)
        size += len(data)
        further = _further(job, done, histories)
        second = next(further, None)
        if size >= PIECE_BYTES or second is not None:
            yield _array("jobs", batch)
            batch, size = [], 0
        if second is not None:
            yield second
            yield from further
    if batch:
        yield _array("jobs", batch)


def _further(
    job: Job, done: Iterator[CompletionsRecord] | None, histories: list[tuple[int, AttemptHistory]]
) -> Iterator[bytes]:
    """Yields the pieces with those completions, histories and chunks of a job that its `JobRecord` has no room for."""
    for record in done or ():
        yield _encode(DonePiece(job.id, record))
    for start in range(ROWS, len(histories), ROWS):
        yield _encode(StoriesPiece(job.id, histories[start : start + ROWS]))
    for start in range(ROWS, len(job.chunks), ROWS):
        yield _encode(ChunksPiece(job.id, job.chunks[start : start + ROWS]))


def _batches(tag: str, items: Iterable[object]) -> Iterator[bytes]:
    """Encodes the items into pieces with this tag, each of about `PIECE_BYTES`. No items give no piece."""
    batch: list[bytes] = []
    size = 0
    for item in items:
        data = _encode(item)
        batch.append(data)
        size += len(data)
        if size >= PIECE_BYTES:
            yield _array(tag, batch)
            batch, size = [], 0
    if batch:
        yield _array(tag, batch)


def _array(tag: str, items: list[bytes]) -> bytes:
    """Returns `[tag, [items…]]`, put together from items that are encoded already."""
    return b"".join((b"\x92", _encode(tag), b"\xdd", len(items).to_bytes(4, "big"), *items))


def decode(pieces: Iterable[bytes]) -> tuple[ClusterState, str]:
    """Returns the state and the state hash of a snapshot. Errors: BadSnapshot, and what `pieces` raises."""
    rest = iter(pieces)
    try:
        head = next(rest, b"")
        number = _head.decode(head).format
        if number == 1:
            state, state_hash = codec_v1.decode(head)
        elif number == FORMAT:
            state, state_hash = _Reader(_first.decode(head)).read(rest)
        else:
            raise BadSnapshot(f"its state has format {number}; this release reads formats 1 to {FORMAT}: upgrade it")
        for job in state.jobs.values():
            _settle(state, job)
        return state, state_hash
    except (msgspec.MsgspecError, UnicodeDecodeError, KeyError, ValueError, OverflowError) as error:
        raise BadSnapshot(f"the snapshot is damaged: {type(error).__name__}: {error}") from error


class _Reader:
    """Builds a state from its pieces."""

    def __init__(self, first: StatePiece) -> None:
        self._state = state = ClusterState.empty()
        state.version, state.term, state.next_job = first.version, first.term, first.next_job
        state.dedup.since = first.answers_since
        state.dedup.complete_from = first.answers_complete_from
        state.dedup.younger_from = first.answers_younger_from
        state.events.next_index = first.next_event
        state.removed = set(first.removed_hosts)
        state.hides_gpus = first.hides_gpus
        state.restore, state.founded_at = first.restore, first.founded_at
        if first.order is not None:
            restore_order(state, first.order)
        self._state_hash = first.state_hash
        self._pieces = 1
        self._seen: dict[Payload, Payload] = {}

    def read(self, pieces: Iterable[bytes]) -> tuple[ClusterState, str]:
        """Loads all pieces after the first, and returns the state and its hash.

        Errors: ValueError if any are missing.
        """
        ended = False
        for data in pieces:
            piece = _piece.decode(data)
            if ended or (isinstance(piece, EndPiece) and piece.pieces != self._pieces):
                raise ValueError("the number of pieces is wrong")
            ended = isinstance(piece, EndPiece)
            self._take(piece)
            self._pieces += 1
        if not ended:
            raise ValueError("the end is missing")
        return self._state, self._state_hash

    def _take(self, piece: AnyPiece) -> None:
        """Adds the contents of one decoded piece to the state that is being built."""
        state = self._state
        match piece:
            case FeatureLevelPiece():
                (state.feature_level,) = piece.levels
            case CodePiece():
                state.code += piece.entries
            case HostsPiece():
                state.hosts.update((each.name, host_of(each)) for each in piece.hosts)
            case JobsPiece():
                self._seen = {}
                state.jobs.update((each.id, job_of(each, self._seen)) for each in piece.jobs)
            case DonePiece():
                state.jobs[piece.job].done.extend(piece.done, self._seen)
            case StoriesPiece():
                state.jobs[piece.job].histories.update(piece.histories)
            case ChunksPiece():
                state.jobs[piece.job].chunks += piece.chunks
            case YoungerPiece():
                state.dedup.younger.update(piece.answers)
            case OlderPiece():
                state.dedup.older.update(piece.answers)
            case EventsPiece():
                state.events.records.extend(piece.events)
                state.audit.extend(piece.audit)
            case UsersPiece():
                for user in piece.users:
                    state.users.put(user)
            case MastersPiece():
                state.masters.update((each.id, each) for each in piece.masters)
            case SchedulesPiece():
                state.schedules.update((each.name, each) for each in piece.schedules)
            case DataSetsPiece():
                state.data_sets.update((each.name, each) for each in piece.data_sets)
            case WebhooksPiece():
                state.events.fresh = []
                for webhook in piece.webhooks:
                    state.webhooks.add(webhook)
            case OutboxPiece():
                for name, entry in piece.entries:
                    state.webhooks.outboxes[name].put(entry, state.webhooks.by_name[name].keep)
            case RevocationsPiece():
                (state.revocations,) = piece.revocations
            case InvitationsPiece():
                state.invitations.update((each.secret_hash, each) for each in piece.invitations)


def _settle(state: ClusterState, job: Job) -> None:
    """Rebuilds what a snapshot does not store of a fully loaded job: counts, indexes, timers and its hosts'
    attempts."""
    if len(job.done) != sum(job.tally):
        job.done.recount(lambda index: job.states[index - job.first] in FINAL_CODES)
    if job.is_final:
        job.done.seal()
    recount(state, job)
    follow_holds(job, state.storage_holds)
    state.ready.refresh(job, 0.0)
    state.nested.refresh(job)
    state.timers.add_job(job)
    state.dependents.results.add_job(state, job)
    if job.unmet:
        state.dependents.add(job, {each.job: len(state.jobs[each.job].finished_order) for each in job.unmet})
    for index, attempt in job.running.items():
        state.hosts[attempt.host].put((job.id, index, attempt.number), attempt, job.request_of(attempt))
