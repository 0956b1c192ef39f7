"""Reconciles agents with the desired state of their hosts (removed, drained, slots, owner policy), and logs its
changes.

It is idempotent and works from the current state, at each change of a host and several times a second. So it does not
matter whether the agent was connected, or which master led, when the change was made.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable

from depalma.master.leader.agent_session import AgentSession
from depalma.master.leader.agent_sessions import AgentSessions
from depalma.master.leader.context import LeaderContext
from depalma.master.leader.kept_workers import end_retired
from depalma.master.state.commands import NoteCopies
from depalma.master.state.hosts import Drain, Host
from depalma.model.attempts.stop_order import StopOrder
from depalma.model.protocols.agents import Refused

log = logging.getLogger(__name__)

_TROUBLE = ("suspect", "lost")


class HostReconciler:
    """Reconciles all connected agents while this master leads."""

    def __init__(self, context: LeaderContext, sessions: AgentSessions) -> None:
        self._context = context
        self._sessions = sessions
        self._logged: dict[str, tuple[str, str]] = {}  #: by host, the state and the reason that were last logged

    def begin(self) -> None:
        """Remembers the current states of the hosts, so that this leader logs only later changes."""
        self._logged = {name: _shown(host) for name, host in self._context.state.hosts.items()}

    def changed(self, names: Iterable[str]) -> None:
        """Logs and reconciles hosts that have changed."""
        for name in names:
            self._log_change(name)
            self.reconcile(name)

    def reconcile_all(self) -> None:
        """Reconciles all hosts that are drained or removed: deadlines pass, and agents connect."""
        for name, host in list(self._context.state.hosts.items()):
            if host.drain is not None or host.removing:
                self.reconcile(name)

    def copied_drains(self) -> list[NoteCopies]:
        """Returns the log commands that record which drained hosts have had all their data copied to other machines."""
        context = self._context
        return [
            NoteCopies(name, host.drain.at, context.wall())
            for name, host in context.state.hosts.items()
            if host.drain is not None and host.drain.awaits_copies
            if context.blobs.copies.knows_missing_data and not context.blobs.copies.drain_obstacle(name)
        ]

    def reconcile(self, name: str) -> None:
        """Sends a host's agent what the state demands: dismissal, new settings, the end of workers, a drain."""
        host = self._context.state.hosts.get(name)
        session = self._sessions.by_host.get(name)
        if session is None:
            return
        if host is None or host.removing:
            self._sessions.dismiss(session, Refused(f"host {name} was removed from the cluster", stop=True))
            return
        told = session.slots_told, session.policy_told, session.pause_told
        if told != (host.configured_slots, host.owner_policy, host.pause):
            self._sessions.welcome(session)
        if host.workers:
            end_retired(session, host)
        if host.drain is not None and host.attempts:
            self._drain(session, host, host.drain)

    def _drain(self, session: AgentSession, host: Host, drain: Drain) -> None:
        """Takes back tasks that have not started, and ends running ones after the deadline."""
        orders, reason = self._sessions.orders, f"host {host.name} is being drained: {host.shown_reason}"
        waiting = [ref for ref, attempt in host.attempts.items() if attempt.started_at is None]
        orders.kill(session, waiting, StopOrder("returned", reason))
        if drain.deadline_at is not None and self._context.wall() >= drain.deadline_at:
            orders.kill(session, host.attempts, StopOrder("moved", reason, warn=True))

    def _log_change(self, name: str) -> None:
        """Writes a line to the master's log if a host's state or reason differs from the last one logged."""
        host = self._context.state.hosts.get(name)
        if host is None:
            if self._logged.pop(name, None):
                log.info("host %s is removed", name)
            return
        shown = _shown(host)
        if self._logged.get(name) != shown:
            self._logged[name] = shown
            level = logging.WARNING if shown[0] in _TROUBLE else logging.INFO
            log.log(level, "host %s is %s%s", name, shown[0], f": {shown[1]}" if shown[1] else "")


def _shown(host: Host) -> tuple[str, str]:
    return host.shown_state, host.shown_reason
