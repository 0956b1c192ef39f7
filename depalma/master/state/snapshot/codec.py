"""The state as bytes, and back: in pieces, so that neither side ever holds a second copy of all of it. [pure]

The first piece begins with a format number. Earlier formats are read through `upgrades/snapshots.py`. What can be
derived (ready index, host attempts, tallies) is not stored.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain

import msgspec
from msgspec import Struct

from depalma.errors import DepalmaError
from depalma.master.state.attempt_history import AttemptHistory
from depalma.master.state.audit import AuditEntry
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.completions import CompletionsRecord
from depalma.master.state.job_record import NOTHING_DONE
from depalma.master.state.jobs import Job
from depalma.master.state.queue.storage_holds import follow_holds
from depalma.master.state.snapshot.pieces import (
    AnyPiece,
    ChunksPiece,
    CodePiece,
    DataSetsPiece,
    DonePiece,
    EndPiece,
    EventsPiece,
    HostsPiece,
    InvitationsPiece,
    JobsPiece,
    MastersPiece,
    OlderPiece,
    OutboxPiece,
    ReleasePiece,
    RevocationsPiece,
    SchedulesPiece,
    SignInsPiece,
    StatePiece,
    StoriesPiece,
    UsersPiece,
    WebhooksPiece,
    YoungerPiece,
)
from depalma.master.state.snapshot.records import (
    host_of,
    host_record,
    job_of,
    job_record,
    order_record,
    recount,
    restore_order,
)
from depalma.master.state.task_states import FINAL_CODES
from depalma.model import Payload
from depalma.upgrades import snapshots as old_snapshots

#: Raised by each release that stores anything in another form.
FORMAT = 4
#: Rows, histories or chunks of one job that stand together; a piece is closed once it has so many bytes.
ROWS = 1_000
PIECE_BYTES = 256 * 1024


class BadSnapshot(DepalmaError):
    """The bytes are no snapshot that this version can read."""


class _Head(Struct, array_like=True):
    """What the first piece begins with, in every format."""

    format: int


_encode = msgspec.msgpack.Encoder().encode
_head = msgspec.msgpack.Decoder(_Head)
_first = msgspec.msgpack.Decoder(StatePiece)
_piece: msgspec.msgpack.Decoder[AnyPiece] = msgspec.msgpack.Decoder(AnyPiece)


def encode(state: ClusterState, state_hash: str, *, version: bool = True) -> Iterator[bytes]:
    """Yields the pieces of a snapshot. Equal states give equal bytes.

    With `version=False`, what even a refused command changes is left out: the state's versions, and the log's release.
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
        _batches("feature_level", [state.log_release] if version else []),
        _batches("code", state.code),
        _batches("hosts", map(host_record, state.hosts.values())),
        _jobs(state.jobs.values()),
        _batches("younger", state.dedup.younger.items()),
        _batches("older", state.dedup.older.items()),
        _batches("events", state.events.records),
        _audit(list(state.audit)),
        _batches("people", state.users.by_name.values()),
        _batches("sign_ins", state.sign_ins.values()),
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
    """Yields the audit log, which is stored in pieces of events."""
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
        if not 1 <= number <= FORMAT:
            raise BadSnapshot(f"its state has format {number}; this release reads formats 1 to {FORMAT}: upgrade it")
        further: Iterable[AnyPiece]
        if number == 1:
            first, further = old_snapshots.split_format_1(head)
        else:
            first, further = _first.decode(head), map(_piece.decode, rest)
        if number < 3:
            further = map(old_snapshots.upgraded_piece, further)
        if number < 4:
            further = map(old_snapshots.with_stop_orders, further)
        state, state_hash = _Reader(first).read(further)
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

    def read(self, pieces: Iterable[AnyPiece]) -> tuple[ClusterState, str]:
        """Loads all pieces after the first, and returns the state and its hash.

        Errors: ValueError if any are missing.
        """
        ended = False
        for piece in pieces:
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
            case ReleasePiece():
                (state.log_release,) = piece.releases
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
            case SignInsPiece():
                state.sign_ins.update((each.id, each) for each in piece.sign_ins)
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
    state.dependents.results.add_job(job, state.jobs)
    if job.unmet:
        state.dependents.add(job, {each.job: len(state.jobs[each.job].finished_order) for each in job.unmet})
    for index, attempt in job.running.items():
        state.hosts[attempt.host].put((job.id, index, attempt.number), attempt, job.request_of(attempt))
