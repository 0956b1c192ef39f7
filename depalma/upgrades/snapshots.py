"""Reads the snapshots of earlier releases: format 1 is one array, format 2 has pieces, and 3 is that of 0.7. [pure]"""

from __future__ import annotations

import msgspec
from msgspec import Struct

from depalma.master.state.event_log import EventRecord
from depalma.master.state.request_dedup import Answer
from depalma.master.state.snapshot import pieces
from depalma.master.state.snapshot.records import HostRecord, JobRecord
from depalma.model.attempts.stop_order import StopOrder
from depalma.model.software.code_tree import CodeEntry
from depalma.upgrades.agent_reports import upgraded_facts
from depalma.upgrades.host_sentences import problem_in
from depalma.upgrades.mail_sentences import says_dropped
from depalma.upgrades.specs import upgraded_spec
from depalma.upgrades.task_sentences import need_in, upgrade_history, upgraded_outcome
from depalma.upgrades.values import upgraded


class _WholeState(Struct, array_like=True, gc=False):
    """A snapshot of format 1."""

    format: int
    version: int
    state_hash: str
    term: int
    next_job: int
    code: list[CodeEntry]
    hosts: list[HostRecord]
    jobs: list[JobRecord]
    younger: dict[str, Answer]
    older: dict[str, Answer]
    since: float
    next_event: int
    events: list[EventRecord]


def split_format_1(data: bytes) -> tuple[pieces.StatePiece, list[pieces.AnyPiece]]:
    """Returns a snapshot of format 1 as the first piece and the further pieces of format 2.

    Errors: msgspec.MsgspecError.
    """
    old = msgspec.msgpack.decode(data, type=_WholeState)
    first = pieces.StatePiece(2, old.version, old.state_hash, old.term, old.next_job, old.since, old.next_event)
    rest: list[pieces.AnyPiece] = [
        pieces.CodePiece(old.code),
        pieces.HostsPiece(old.hosts),
        pieces.JobsPiece(old.jobs),
        pieces.YoungerPiece(list(old.younger.items())),
        pieces.OlderPiece(list(old.older.items())),
        pieces.EventsPiece(old.events),
    ]
    return first, [*rest, pieces.EndPiece(1 + len(rest))]


def upgraded_piece(piece: pieces.AnyPiece) -> pieces.AnyPiece:
    """Brings a piece of format 2 into format 3, in place, and returns it."""
    match piece:
        case pieces.JobsPiece():
            for job in piece.jobs:
                upgrade_job(job)
        case pieces.DonePiece():
            piece.done.table[:] = map(upgraded_outcome, piece.done.table)
        case pieces.StoriesPiece():
            for _, history in piece.histories:
                upgrade_history(history)
        case pieces.WebhooksPiece():
            for webhook in piece.webhooks:
                webhook.has_dropped = says_dropped(webhook.error)
        case pieces.HostsPiece():
            for host in piece.hosts:
                host.facts = host.facts and upgraded_facts(host.facts)
                host.problem = problem_in(host.reason)
        case pieces.SchedulesPiece():
            piece.schedules = list(map(upgraded, piece.schedules))
    return piece


def with_stop_orders(piece: pieces.AnyPiece) -> pieces.AnyPiece:
    """Brings a piece of format 3 into today's form, in place: the reasons to stop move from jobs to their attempts."""
    for job in piece.jobs if isinstance(piece, pieces.JobsPiece) else ():
        orders = [(index, StopOrder("cancelled", reason)) for index, reason in job.cancelling]
        job.cancelling = []
        if (old := job.resumption) is not None:
            orders += [(index, StopOrder("moved", reason)) for index, reason in old.requeuing.items()]
            orders += [(index, StopOrder("pruned", reason, warn=True)) for index, reason in old.pruning.items()]
            old.requeuing, old.pruning = {}, {}
        running = dict(job.running)
        for index, order in orders:
            if index in running:
                running[index].add_stop_order(order)
    return piece


def upgrade_job(job: JobRecord) -> None:
    """Brings the record of a job, from a snapshot or from the archive, into today's form, in place."""
    job.unmet_need = job.unmet_need or need_in(job.cancel_reason)
    for _, history in job.histories:
        upgrade_history(history)
    if job.done is not None:
        job.done.table[:] = map(upgraded_outcome, job.done.table)
    job.spec = upgraded_spec(job.spec)
