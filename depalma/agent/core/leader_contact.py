"""The agent's contact with its leader: the term, the heartbeats, and the renewal of leases by their answers. [pure]"""

from __future__ import annotations

from depalma.agent.core import events as ev
from depalma.agent.core.events import Action
from depalma.agent.core.leases import AgentLeases
from depalma.model import AttemptRef
from depalma.model.protocols.agents import (
    HeartbeatAnswer,
    Welcome,
)


class LeaderContact:
    """Knows whose frames count, and since when the leader has been heard. What is to be done goes to `actions`."""

    def __init__(self, leases: AgentLeases, actions: list[Action]) -> None:
        self.leases = leases
        self._actions = actions
        self.term = 0  #: the newest one seen
        self.connected = False  #: a leader has accepted this agent
        self._hello_s = 0.0
        self._heartbeats: dict[int, float] = {}  #: when each unanswered one was sent

    def on_connected(self, event: ev.Connected, now: float) -> None:
        self._hello_s = event.sent_s
        self._heartbeats.clear()

    def disconnect(self) -> None:
        """Forgets the connection and its heartbeats."""
        self.connected = False
        self._heartbeats.clear()

    def clear(self) -> None:
        """Forgets the connection, the leases and the term, at the end of an incarnation."""
        self.disconnect()
        self.leases.clear()
        # Resetting the term is safe, since a new incarnation needs a commit, which no deposed leader gets. It is needed
        # because another cluster may have a lower term.
        self.term = 0

    def accept(self, frame: Welcome) -> bool:
        """Takes a leader's welcome, and renews the lease from when the `Hello` was sent.

        Returns False for a leader of an older term, which is left.
        """
        if frame.term < self.term:
            self._actions.append(ev.Reconnect(f"{frame.leader} leads term {frame.term}, but term {self.term} was seen"))
            return False
        self.term, self.connected = frame.term, True
        self.leases.host_s = frame.lease_s
        self.leases.rule = frame.survival
        self._renew(self._hello_s)
        # A welcome that comes too late to renew the lease must let nothing start.
        self.leases.due_s = self.leases.until_s
        return True

    def is_stale(self, term: int) -> bool:
        """Returns whether to ignore a frame, because it has an older term or no leader has welcomed this agent.

        Otherwise the term is noted as the newest one.
        """
        if term < self.term or not self.connected:
            return True
        self.term = term
        return False

    def on_heartbeat_sent(self, event: ev.HeartbeatSent, now: float) -> None:
        self._heartbeats[event.sequence] = event.sent_s
        while len(self._heartbeats) > 100:
            del self._heartbeats[next(iter(self._heartbeats))]

    def is_unanswered(self, heartbeat: int) -> bool:
        """Returns whether the leader may still answer this heartbeat."""
        return heartbeat in self._heartbeats

    def on_heartbeat_answer(self, frame: HeartbeatAnswer, now: float) -> None:
        # An answer renews the lease from when its heartbeat was sent, by this agent's own note of the time.
        sent_s = self._heartbeats.pop(frame.sequence, None)
        if sent_s is None or self.is_stale(frame.term):
            return
        self._renew(sent_s)

    def _renew(self, heard_s: float) -> None:
        if self.leases.renew(heard_s):
            self.tell_deadlines()

    def tell_deadlines(self) -> None:
        """Tells the monitor when the leases end."""
        self._actions.append(self.leases.deadlines())

    def give_up_lease(self, ref: AttemptRef) -> None:
        """Drops an attempt's own longer lease, if it has one, and tells the monitor the new deadlines."""
        if self.leases.granted.pop(ref, 0.0):
            self.tell_deadlines()
