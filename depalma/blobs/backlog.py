"""Chooses which of the blobs that only hosts have are to reach the masters, and in which order (ADR 0065)."""

from __future__ import annotations

from collections.abc import Generator, Mapping
from dataclasses import dataclass, field
from enum import IntEnum
from functools import cache
from typing import TYPE_CHECKING

from depalma.model.manifests import CHUNKED_FROM_BYTES

if TYPE_CHECKING:
    from depalma.blobs.service import BlobService


class _Turn(IntEnum):
    """The lowest goes first. The later ones are the more likely to be freed while they wait."""

    OF_ENDED_JOB = 0
    OTHER = 1
    NEWEST_CHECKPOINT = 2
    OLDER_CHECKPOINT = 3


@dataclass
class _Claims:
    """What refers to the blobs of the backlog."""

    turns: dict[str, _Turn] = field(default_factory=dict)
    uploaders: dict[str, str] = field(default_factory=dict)  #: the user of each blob that no task has made

    def note_turn(self, digest: str, turn: _Turn) -> None:
        self.turns[digest] = min(turn, self.turns.get(digest, turn))


def backlog_of(blobs: BlobService, sizes: Mapping[str, int], room_bytes: int) -> Generator[None, None, list[str]]:
    """Returns those of the blobs for which the masters have room, the most pressing first and else in their order."""
    claims = yield from _claims_on(blobs, set(sizes))
    share_bytes = cache(blobs.admission.share_of_masters_left)
    taken_bytes: dict[str, int] = {}  # by user
    backlog = []
    for digest in sorted(sizes, key=lambda digest: claims.turns.get(digest, _Turn.OTHER)):
        yield
        size_bytes, user = sizes[digest], claims.uploaders.get(digest, "")
        if size_bytes >= CHUNKED_FROM_BYTES and not blobs.store.chunked.has_any_of(digest):
            users_bytes = taken_bytes.get(user, 0) + size_bytes
            if size_bytes > room_bytes or users_bytes > share_bytes(user):
                continue
            room_bytes -= size_bytes
            taken_bytes[user] = users_bytes
        backlog.append(digest)
    return backlog


def _claims_on(blobs: BlobService, digests: set[str]) -> Generator[None, None, _Claims]:
    claims, state = _Claims(), blobs.state()
    for job in list(state.jobs.values()) if digests else ():
        yield
        of_job = digests.intersection(blobs.referenced.of_job(job.id))
        if not of_job:
            continue
        uploaded = of_job & blobs.referenced.sent_with(job)
        claims.uploaders.update(dict.fromkeys(uploaded, job.spec.user))
        turns = dict.fromkeys(uploaded, _Turn.OTHER)
        for kept in job.resumption.checkpoints.values() if job.resumption else ():
            if kept.other is not None:
                turns[kept.other.digest] = _Turn.OLDER_CHECKPOINT
            if kept.current is not None and not job.is_final:
                turns[kept.current.digest] = _Turn.NEWEST_CHECKPOINT
        for digest in of_job:
            claims.note_turn(digest, turns.get(digest, _Turn.OF_ENDED_JOB if job.is_final else _Turn.OTHER))
    for data_set in state.data_sets.values():
        claims.uploaders[data_set.tree.digest] = data_set.user
    return claims
