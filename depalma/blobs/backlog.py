"""Chooses which of the blobs that only hosts have are to reach the masters, and in which order (ADR 0065)."""

from __future__ import annotations

from collections.abc import Callable, Container, Generator, Iterator, Mapping
from dataclasses import dataclass, field
from enum import IntEnum
from math import inf

from depalma.blobs.references import ReferencedBlobs
from depalma.model.manifests import CHUNKED_FROM_BYTES
from depalma.state.cluster_state import ClusterState


class Turn(IntEnum):
    """A blob's priority in the masters' backlog, the lowest first.

    Later ones are more likely to be freed while they wait.
    """

    OF_ENDED_JOB = 0
    OTHER = 1
    NEWEST_CHECKPOINT = 2
    OLDER_CHECKPOINT = 3


@dataclass
class Claims:
    """What refers to the blobs of the backlog."""

    turns: dict[str, Turn] = field(default_factory=dict)
    uploaders: dict[str, str] = field(default_factory=dict)  #: the user of each blob that no task has made

    def note_turn(self, digest: str, turn: Turn) -> None:
        """Records the priority of one reference to a blob. The most urgent of its references counts."""
        self.turns[digest] = min(turn, self.turns.get(digest, turn))

    def choose(
        self, sizes: Mapping[str, int], counted: Container[str], room_bytes: int, share_left: Callable[[str], float]
    ) -> Iterator[str]:
        """Yields the blobs that the masters are to fetch from hosts, the most urgent first, as far as room lasts.

        Small blobs and those in `counted` need no further room. `share_left` says how many more bytes of a user's
        uploads the masters take.
        """
        shares = {user: share_left(user) for user in set(self.uploaders.values())}
        for digest in sorted(sizes, key=lambda digest: self.turns.get(digest, Turn.OTHER)):
            size_bytes, user = sizes[digest], self.uploaders.get(digest, "")
            if size_bytes >= CHUNKED_FROM_BYTES and digest not in counted:
                if size_bytes > min(room_bytes, shares.get(user, inf)):
                    continue
                room_bytes -= size_bytes
                shares[user] = shares.get(user, inf) - size_bytes
            yield digest


def claims_on(state: ClusterState, referenced: ReferencedBlobs, digests: set[str]) -> Generator[None, None, Claims]:
    """Finds the priority and the uploader of each of these blobs, from the jobs and data sets that refer to them."""
    claims = Claims()
    for job in list(state.jobs.values()):
        yield
        of_job = digests.intersection(referenced.of_job(job.id))
        if not of_job:
            continue
        uploaded = of_job & referenced.sent_with(job)
        claims.uploaders.update(dict.fromkeys(uploaded, job.spec.user))
        turns = dict.fromkeys(uploaded, Turn.OTHER)
        for kept in job.resumption.checkpoints.values() if job.resumption else ():
            for version in kept.versions:
                if version is not kept.current:
                    turns.update(dict.fromkeys(version.digests, Turn.OLDER_CHECKPOINT))
            if kept.current is not None and not job.is_final:
                turns.update(dict.fromkeys(kept.current.digests, Turn.NEWEST_CHECKPOINT))
        for digest in of_job:
            claims.note_turn(digest, turns.get(digest, Turn.OF_ENDED_JOB if job.is_final else Turn.OTHER))
            yield
    for data_set in state.data_sets.values():
        claims.uploaders[data_set.tree.digest] = data_set.user
    return claims
