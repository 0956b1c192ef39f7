"""Election timeouts, pre-votes and the comparison of candidates' logs. Pure.

Nothing here can break safety: it only decides when an election starts and which vote requests are ignored.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from random import Random

#: after the connection to the leader has closed, a follower waits a random time in this range
LEADER_GONE_S = (0.02, 0.12)
JOINED_MISMATCH = (
    "%s and %s do not elect each other: the directory of %s is new and may have replaced one that held acknowledged "
    "entries. Start the other masters: one that held them has to lead first"
)


@dataclass(slots=True)
class ElectionTiming:
    """Random election timeouts in seconds, so that two followers seldom become candidates together."""

    election_s: tuple[float, float]
    heartbeat_s: float
    fallback_s: float
    random: Random

    def election(self) -> float:
        """The election timeout of a follower."""
        return self.random.uniform(*self.election_s)

    def retry(self) -> float:
        """The pause after an election without a winner; shorter, since no leader is known."""
        shortest = self.election_s[0]
        return self.random.uniform(shortest / 3, shortest)

    def leader_gone(self) -> float:
        """The election timeout after the connection to the leader has closed."""
        return min(self.random.uniform(*LEADER_GONE_S), self.election_s[0])

    def yield_to_other(self) -> float:
        """How long a replica that has granted a pre-vote delays its own election, so that the candidate can win."""
        return self.random.uniform(self.election_s[0] / 6, self.election_s[0] / 3)


@dataclass(slots=True)
class PreVoteRound:
    """A candidate's pre-votes for an election in the term after `term`."""

    number: int = 0
    term: int = 0
    granted: set[str] = field(default_factory=set)
    open: bool = False

    def start(self, term: int) -> int:
        """Begin a new round; answers to earlier ones no longer count. Returns its number."""
        self.number += 1
        self.term = term
        self.granted.clear()
        self.open = True
        return self.number

    def close(self) -> None:
        """End the round; answers no longer count."""
        self.open = False

    def answer(self, peer: str, number: int, granted: bool, term: int) -> int:
        """Count an answer; returns the number of pre-votes, this replica's included (0 if the round is over).

        The round is over when this replica's `term` has changed: it may have voted for another candidate in the new
        term, and an election started by the old round would depose that one.
        """
        if not self.open or number != self.number or term != self.term:
            return 0
        if granted:
            self.granted.add(peer)
        return len(self.granted) + 1


@dataclass(frozen=True, slots=True)
class CandidateLog:
    """What an election compares: the end of a replica's log, and whether the replica has `joined`."""

    last_term: int
    last_index: int
    joined: bool

    def accepts(self, candidate: CandidateLog) -> bool:
        """Whether a replica with this log may vote for the candidate.

        A replica that has not `joined` has a new directory, perhaps because its disk was replaced, and may have lost
        entries that it acknowledged. Such replicas and those that have joined do not vote for each other. In a new
        cluster nobody has joined, so all may vote.
        """
        return self.joined == candidate.joined and (candidate.last_term, candidate.last_index) >= (
            self.last_term,
            self.last_index,
        )
