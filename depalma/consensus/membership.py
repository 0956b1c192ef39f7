"""The cluster's members, as the log defines them. Pure.

The newest membership entry in the log is in force, committed or not (Raft thesis, 4.1); if it is truncated, the one
before is in force again. Consecutive lists differ by one member at most, so that any majority of one and any majority
of the other share a member.
"""

from __future__ import annotations

import msgspec

from depalma.consensus import envelope
from depalma.consensus.errors import MembershipRefused
from depalma.consensus.log import Log
from depalma.consensus.settings import MAX_MEMBERS, Member, MemberList

Members = tuple[Member, ...]

_decoder = msgspec.msgpack.Decoder(MemberList)


def pack(member_list: MemberList, commands: list[bytes]) -> bytes:
    """Encode a log entry that puts this list in force; the log commands are applied with it."""
    return envelope.pack_membership(msgspec.msgpack.encode(member_list), commands)


class Membership:
    """The members at each point of one replica's log."""

    def __init__(self, log: Log, founders: Members) -> None:
        self._log = log
        #: the members in the settings, in force until log or snapshot has a list
        self._founders = MemberList(members=founders)
        self._base = self._founders

    def rebase(self, member_list: MemberList | None) -> None:
        """Use the list of a new snapshot for the entries before the log; None: the snapshot has none."""
        self._base = member_list or self._founders
        self._log.membership_changes += 1

    @property
    def version(self) -> int:
        """Changes whenever `current` may have changed."""
        return self._log.membership_changes

    @property
    def current(self) -> MemberList:
        """The member list in force: the newest in the log, whether it is committed or not."""
        return self.at(self._log.last_index)

    @property
    def index(self) -> int:
        """The newest membership entry that is still in the log; 0 if there is none."""
        return self._log.membership[-1] if self._log.membership else 0

    def at(self, index: int) -> MemberList:
        """The list in force at this entry, which must not be older than the newest snapshot."""
        for position in reversed(self._log.membership):
            if position <= index:
                content = envelope.membership(self._log.entry(position)[0])
                assert content is not None
                return _decoder.decode(content)
        return self._base

    def recorded_at(self, index: int) -> MemberList | None:
        """The member list to store in a snapshot at this entry; None if the members come only from the settings."""
        found = self.at(index)
        return found if found.number else None


def check_change(now: Members, wanted: Members, me: str) -> None:
    """Raise MembershipRefused unless one change may lead from `now` to `wanted`."""
    before, after = {member.id: member for member in now}, {member.id: member for member in wanted}
    if len(after) != len(wanted):
        raise MembershipRefused("twice", "a master is named twice")
    if me not in after:
        raise MembershipRefused("leader", f"{me} leads and cannot leave; hand leadership over first")
    if len(wanted) > MAX_MEMBERS:
        raise MembershipRefused("too_many", f"{len(wanted)} masters; allowed: {MAX_MEMBERS} at most")
    if len(before.keys() ^ after.keys()) > 1:
        raise MembershipRefused("one_at_a_time", "masters join and leave one at a time")
    addresses = [(member.host, member.raft_port) for member in wanted]
    if len(set(addresses)) != len(addresses):
        raise MembershipRefused("same_address", "two masters have the same address and Raft port")
