"""The leases of one incarnation: the host's, and the longer ones of attempts (model/machines/lease.py). [pure]"""

from __future__ import annotations

from collections.abc import Iterable

from depalma.agent.core.events import LocalAttempt, RenewLease
from depalma.agent.core.slot_executors import SlotExecutor
from depalma.model import AttemptRef
from depalma.model.machines.lease import SurvivalRule, outlives_agent

#: The lease that commands get at least before they are handed over: time for a release to fail and be rolled back.
HAND_OVER_LEASE_S = 120.0


class AgentLeases:
    """The lengths and deadlines of the leases. Times are of the agent's clock."""

    def __init__(self) -> None:
        self.host_s = 0.0  #: the length of the host's lease
        self.until_s = 0.0  #: its end; 0 = there is no lease, and nothing runs
        self.due_s = 0.0  #: when the next lease expires; 0 = there is none
        self.rule: SurvivalRule | None = None  #: None = the leader lets nothing outlive the host's lease or the agent
        #: The lengths of the attempts' own leases. Each lasts until the attempt's report is committed.
        self.granted: dict[AttemptRef, float] = {}

    def renew(self, heard_s: float) -> bool:
        """Lets all leases run from when an answered frame was sent. Returns whether that is later than before."""
        if heard_s + self.host_s <= self.until_s:
            return False
        self.due_s = self.until_s = heard_s + self.host_s
        return True

    def deadlines(self) -> RenewLease:
        """Returns when the leases end, for the monitor."""
        heard_s = self.until_s - self.host_s
        longer = {ref: heard_s + lease_s for ref, lease_s in self.granted.items() if lease_s > self.host_s}
        return RenewLease(self.until_s, longer)

    def expire(self, now: float) -> set[AttemptRef]:
        """Moves `due_s` to the next deadline after the host's lease has expired.

        Returns the attempts whose lease lasts.
        """
        lasting = {ref: until_s for ref, until_s in self.deadlines().longer.items() if until_s > now}
        self.due_s = min(lasting.values(), default=0.0)
        return set(lasting)

    def clear(self) -> None:
        """Ends all leases."""
        self.granted.clear()
        self.due_s = self.until_s = 0.0

    def outlives_agent(self, attempt: LocalAttempt) -> bool:
        """Returns whether an attempt may wait for the next agent."""
        return self.rule is not None and outlives_agent(attempt.job.spec)

    def wanted(
        self, executors: Iterable[SlotExecutor], now: float, *, hands_over: bool
    ) -> list[tuple[AttemptRef, float]]:
        """Returns the longer leases that running attempts have earned, and notes them as asked for."""
        if self.rule is None:
            return []
        wanted = []
        for executor in executors:
            if len(executor.queue) != 1 or not executor.queue[0].announced:
                continue
            attempt = executor.queue[0]
            current_s = max(self.host_s, attempt.asked_lease_s)
            age_s = (executor.suspended_since_s if executor.suspended else now) - executor.head_since_s
            lease_s = self.rule.lease_s(attempt.job.spec.survive_s, age_s, current_s)
            if hands_over and self.outlives_agent(attempt):
                lease_s = max(lease_s, HAND_OVER_LEASE_S)
            if lease_s > current_s:
                attempt.asked_lease_s = lease_s
                wanted.append((attempt.ref, lease_s))
        return wanted

    def wanted_for_results(self, attempts: Iterable[LocalAttempt]) -> list[tuple[AttemptRef, float]]:
        """Returns the leases to request for ended commands whose upload waits for room, and notes them as requested.

        When the agent is restarted, the next agent finishes such an upload. A lease of `HAND_OVER_LEASE_S` keeps the
        attempt on this host until then.
        """
        wanted = []
        for attempt in attempts:
            if attempt.awaits_room and attempt.outliving is not None and attempt.asked_lease_s < HAND_OVER_LEASE_S:
                attempt.asked_lease_s = HAND_OVER_LEASE_S
                wanted.append((attempt.ref, HAND_OVER_LEASE_S))
        return wanted
