"""Decides which peers a replica connects to and accepts.

These are the members by its log, by its settings, and by the newest member list that other members announce. Without
announcements, a replica that was away would refuse a member that joined meanwhile, even if that one leads now. An
announced list only opens connections; who votes is decided by the log alone. Removed members are refused.
"""

from __future__ import annotations

from collections.abc import Collection

from depalma.consensus.membership import Members, Membership
from depalma.consensus.messages import MembersAnnounced
from depalma.consensus.settings import MemberList


class PeerDiscovery:
    """The peers of one replica. No I/O."""

    def __init__(self, me: str, known: Members, membership: Membership) -> None:
        self._me = me
        self._known = known  #: the members by the settings
        self._membership = membership
        self._announced = MemberList()  #: the newest list that a peer has announced
        self._seen: object = None  #: the versions from which `changed` last computed the peers
        #: the newest committed list, and whether it still has to be announced to all peers
        self._committed = MemberList()
        self.has_news = False

    def receive(self, message: MembersAnnounced) -> None:
        """Adopt a member list that a peer announces, if it is newer than every committed list known here.

        An uncommitted list in this replica's own log does not count as newer, since it may yet be truncated.
        """
        if message.member_list.number > max(self._announced.number, self._committed.number):
            self._announced = message.member_list

    def is_current(self, version: object) -> bool:
        """Whether the peers are the same as at the last call of `changed`, whatever the commit index is.

        This spares most ticks that call. `version` changes whenever the learners do.
        """
        return self._seen == (self._membership.version, True, version, self._announced.number)

    def changed(self, commit_index: int, learners: Members, version: object) -> Members | None:
        """Recompute the peers to connect to; returns None if nothing that they depend on has changed.

        A newly committed member list also sets `has_news`, so that it is announced. `version` changes whenever
        `learners` does.
        """
        settled = self._membership.index <= commit_index
        seen = (self._membership.version, settled, version, self._announced.number)
        if seen == self._seen:
            return None
        self._seen = seen
        current, committed = self._membership.current, self._membership.at(commit_index)
        self.has_news = self.has_news or committed.number > self._committed.number
        self._committed = committed
        newest = max(self._announced, committed, key=lambda member_list: member_list.number)
        others = [member for member in (*self._known, *newest.members) if member.id not in newest.former]
        peers = {member.id: member for member in (*others, *committed.members, *learners, *current.members)}
        peers.pop(self._me, None)
        return tuple(peers.values())

    def announcements(self, term: int, to: Collection[str], new: Collection[str]) -> list[tuple[str, MembersAnnounced]]:
        """The messages to send now: to all peers after a new list is committed, else to newly connected ones."""
        receivers = sorted(to) if self.has_news else sorted(set(new) & set(to))
        self.has_news = False
        return [(peer, MembersAnnounced(term, self._committed)) for peer in receivers if self._committed.number]
