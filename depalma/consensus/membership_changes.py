"""Membership changes and leadership transfer, as the leader runs them. No I/O.

Members join and leave one at a time. A new member first gets the log as a learner, which does not vote (Raft thesis,
4.2.1), so that it can acknowledge entries as soon as it is a member. A removed member still gets the entry that removes
it. During a leadership transfer proposals wait: callers retry them at the next leader, or this one resumes them.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Protocol

from depalma.consensus.engine import Engine
from depalma.consensus.errors import MembershipRefused, NotLeader, OutcomeUnknown, TransferFailed
from depalma.consensus.membership import Members, Membership, check_change
from depalma.consensus.replication import Follower
from depalma.consensus.settings import Callback, Member, MemberList

#: a learner that lacks at most this many entries has caught up
MAX_LAG_ENTRIES = 64
#: a removed member gets the log for this long after its removal is committed
REMOVED_NOTICE_S = 2.0
#: a follower that did not start its election is asked again after this time
ASK_AGAIN_S = 0.05


@dataclass(slots=True)
class _Change:
    members: Members
    command: bytes
    callback: Callback
    joining: tuple[Member, ...]


@dataclass(slots=True)
class _Transfer:
    target: str
    until: float
    callback: Callback
    asked_at: float = float("-inf")


class MembershipCallbacks(Protocol):
    """What membership changes need from the replica that runs them."""

    def append_membership(self, member_list: MemberList, command: bytes, callback: Callback) -> int:
        """Append the entry that puts this list in force; returns its index."""
        ...

    def answer(self, callback: Callback, value: object, error: BaseException | None) -> None:
        """Call back after the tick, once everything that the answer depends on is on disk."""
        ...


class MembershipChanges:
    """One leader's membership change and leadership transfer. Both end when its leadership does."""

    def __init__(
        self, me: str, engine: Engine, membership: Membership, callbacks: MembershipCallbacks, transfer_s: float
    ) -> None:
        self._me = me
        self._engine = engine
        self._membership = membership
        self._callbacks = callbacks
        self._transfer_s = transfer_s
        self._change: _Change | None = None
        self._transfer: _Transfer | None = None
        #: removed members, with the entry that removes them and until when they get the log (None: not committed yet)
        self._leaving: dict[Member, tuple[int, float | None]] = {}
        #: grows whenever `learners` changes
        self.version = 0

    @property
    def learners(self) -> Members:
        """Who gets the log without being a member: those about to join, and those just removed."""
        joining = self._change.joining if self._change else ()
        return (*joining, *self._leaving)

    @property
    def defers_proposals(self) -> bool:
        """Whether proposals wait for the end of a leadership transfer."""
        return self._transfer is not None

    def change(self, members: Members, command: bytes, callback: Callback, now: float) -> None:
        """Make these the members once the new one, and a majority of all, have caught up.

        `command` is applied with the change.

        Raises NotLeader, and MembershipRefused if the change is not allowed or another one is in progress.
        """
        if not self._engine.leading:
            raise NotLeader(self._engine.leader_id)
        if self._change is not None or not self._engine.settled:
            raise MembershipRefused("busy", "another change of the masters is under way; try again when it is done")
        current = self._membership.current
        check_change(current.members, members, self._me)
        joining = tuple(member for member in members if member.id not in current.ids)
        self._change = _Change(members, command, callback, joining)
        self._learners_changed(now)

    def give_up(self, error: BaseException) -> bool:
        """Abandon a change that is not in the log yet; its callback gets the error. Returns False if there is none."""
        change, self._change = self._change, None
        if change is None:
            return False
        self._callbacks.answer(change.callback, None, error)
        self.version += 1
        return True

    def hand_over(self, target: str | None, callback: Callback, now: float) -> None:
        """Transfer leadership to the target, or (None) to the most complete follower.

        The callback gets the new leader's id. Raises NotLeader, and TransferFailed if the target cannot lead.
        """
        if not self._engine.leading:
            raise NotLeader(self._engine.leader_id)
        if self._transfer is not None:
            raise TransferFailed("leadership is being handed over already")
        others = [member for member in self._membership.current.ids if member != self._me]
        chosen = target if target is not None else self._most_complete(others)
        if chosen is None or chosen not in others:
            raise TransferFailed(f"{target or 'another master'} cannot lead: it is no connected member of the cluster")
        self._transfer = _Transfer(chosen, now + self._transfer_s, callback)

    def tick(self, now: float) -> None:
        """Advance the transfer and the change."""
        if self._transfer is not None:
            self._drive_transfer(self._transfer, now)
        if self._change is not None and self._engine.settled and not self._transfer:
            self._drive_change(self._change, now)
        if self._leaving:
            self._drop_removed(now)

    def leadership_lost(self) -> None:
        """End the change and the transfer; losing leadership is how a transfer succeeds."""
        self.give_up(NotLeader(self._engine.leader_id))
        transfer, self._transfer = self._transfer, None
        if transfer is not None:
            self._callbacks.answer(transfer.callback, transfer.target, None)
        if self._leaving:
            self._leaving = {}
            self.version += 1

    def close(self, reason: str) -> None:
        """Answer the waiting callers that the outcome is unknown."""
        self.give_up(OutcomeUnknown(reason))
        transfer, self._transfer = self._transfer, None
        if transfer is not None:
            self._callbacks.answer(transfer.callback, None, OutcomeUnknown(reason))

    def _drive_change(self, change: _Change, now: float) -> None:
        """Append the membership entry, once the new member and a majority of the new list have caught up."""
        if not all(self._caught_up(member.id) for member in change.joining):
            return
        # Without a majority that may vote, the new list could be neither committed nor replaced if this leader died:
        # those who hold it would wait for members that cannot vote, and refuse candidates that have a shorter log.
        voters = [member for member in change.members if member.id == self._me or self._caught_up(member.id)]
        if len(voters) <= len(change.members) // 2:
            return
        before = self._membership.current
        member_list = before.become(change.members)
        index = self._callbacks.append_membership(member_list, change.command, change.callback)
        self._change = None
        self._leaving |= {member: (index, None) for member in before.members if member.id not in member_list.ids}
        self._learners_changed(now)

    def _drive_transfer(self, transfer: _Transfer, now: float) -> None:
        """Ask the target to start an election once it has the whole log. Fail the transfer if it takes too long."""
        is_alone = not self._engine.connected_peers  # as when a whole cluster is stopped
        if is_alone or now > transfer.until:
            self._transfer = None
            why = "no other master is connected" if is_alone else f"{transfer.target} did not take over in time"
            self._callbacks.answer(transfer.callback, None, TransferFailed(f"{why}; {self._me} goes on leading"))
        elif now - transfer.asked_at >= ASK_AGAIN_S and self._can_take_over(transfer.target):
            transfer.asked_at = now
            self._engine.send_timeout_now(transfer.target)

    def _drop_removed(self, now: float) -> None:
        """Stop sending the log to removed members, REMOVED_NOTICE_S after their removal was committed."""
        for member, (index, until) in list(self._leaving.items()):
            if until is None and index <= self._engine.commit_index:
                self._leaving[member] = (index, now + REMOVED_NOTICE_S)
            elif until is not None and now > until:
                del self._leaving[member]
                self._learners_changed(now)

    def _learners_changed(self, now: float) -> None:
        """Tell the leader's state who gets the log without voting, and raise `version` so that peers are updated."""
        self.version += 1
        if self._engine.leader_state is not None:
            self._engine.leader_state.set_learners([guest.id for guest in self.learners], now)

    # -- followers -----------------------------------------------------------------------------------------------

    def _follower(self, peer: str) -> Follower | None:
        """The leader's view of a peer; None unless it is connected and has `joined`, and so may be elected."""
        leader = self._engine.leader_state
        follower = leader.follower(peer) if leader is not None and peer in self._engine.connected_peers else None
        return follower if follower is not None and follower.joined else None

    def _caught_up(self, peer: str) -> bool:
        """Whether the peer is connected, has joined, and lacks at most MAX_LAG_ENTRIES of the log."""
        follower = self._follower(peer)
        return follower is not None and follower.match + MAX_LAG_ENTRIES >= self._engine.last_index

    def _can_take_over(self, peer: str) -> bool:
        """Whether the peer has the whole log, and all of it is committed, so that no proposal is left open."""
        follower = self._follower(peer)
        return follower is not None and follower.match == self._engine.last_index == self._engine.commit_index

    def _most_complete(self, peers: Iterable[str]) -> str | None:
        """The eligible follower with the longest matching log."""
        eligible = [(follower.match, peer) for peer in peers if (follower := self._follower(peer)) is not None]
        return max(eligible)[1] if eligible else None
