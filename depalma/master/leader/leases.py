"""Tracks each host's last heartbeat and tells which leases have expired. [pure; callers pass the time]

At most one live attempt of a task depends on this order: an agent kills its tasks `lease_s` after it *sent* the last
answered heartbeat, while the leader waits `lease_s * (1 + lease_margin)` after it *received* that heartbeat. A new
leader counts from the start of its leadership. The old leader's last answer was earlier, since heartbeats are answered
only after a read barrier (agent_sessions.py). The same holds for an attempt with a longer lease of its own.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from depalma.master.state.hosts import Host
from depalma.model import AttemptRef, HostFacts
from depalma.model.machines.lease import CONFIRM_WITHIN_S, DRIFT, WATCHDOG_KILLS_WITHIN_S, LeaseTimes

#: An agent that was refused asks again within this time.
_AGAIN_S = 3.0


class Leases:
    """The leases of one leader, which are not replicated. Times are of a monotonic clock that includes suspend
    (CLOCK_BOOTTIME)."""

    def __init__(self, times: LeaseTimes) -> None:
        disorder = times.problem()
        assert not disorder, disorder  # the cluster file was checked before
        self._times = times
        self.suspect_after_s = times.suspect_s
        self._heard: dict[str, float] = {}  #: host → when its last heartbeat or hello arrived
        #: host → until when its loss is delayed, because its next agent waits with reports
        self._expected: dict[str, float] = {}
        self._given_up: dict[str, str] = {}  #: host → incarnation
        #: host → its attempts that were proposed as lost
        self._given_up_attempts: dict[str, tuple[AttemptRef, ...]] = {}
        self._ended: dict[str, tuple[AttemptRef, ...]] = {}  #: host → its unreported attempts of which nothing lives
        self._begun = 0.0  #: when this leadership began

    def begin(self, now: float) -> None:
        """Starts a new leadership: every host counts as heard now."""
        self._heard.clear()
        self._begun = now

    def heard(self, host: str, now: float) -> None:
        """Records a heartbeat or a hello that was received at `now`."""
        self._heard[host] = now

    def note_ended(self, host: str, attempts: tuple[AttemptRef, ...]) -> None:
        """Notes an agent's word that nothing lives of these attempts, so that only the host's lease counts for them."""
        self._ended[host] = attempts

    def expect(self, host: str, now: float) -> None:
        """Delays a host's loss for a moment: its next agent is retrying with reports, which the loss would void."""
        self._expected[host] = now + _AGAIN_S

    def give_up(self, host: str, incarnation: str) -> None:
        """Notes that this incarnation is proposed as lost. That may commit at any moment, so it gets no lease again."""
        self._given_up[host] = incarnation

    def is_given_up(self, host: str, incarnation: str) -> bool:
        """Returns whether this incarnation has been proposed as lost, and so must get no lease again."""
        return self._given_up.get(host) == incarnation

    def give_up_attempts(self, host: Host, now: float) -> tuple[AttemptRef, ...]:
        """Marks as given up, and returns, the attempts of a silent host whose lease and margin have passed.

        The caller proposes them as lost. Until that is applied, `is_losing_attempts` keeps the host's agent out.
        """
        earlier, ended = set(self._given_up_attempts.get(host.name, ())), set(self._ended.get(host.name, ()))
        self._given_up_attempts[host.name] = tuple(
            ref
            for ref, attempt in host.attempts.items()
            if ref in earlier or self.left_s(host.name, host.facts, now, 0.0 if ref in ended else attempt.lease_s) < 0
        )
        return self._given_up_attempts[host.name]

    def is_losing_attempts(self, host: Host) -> bool:
        """Returns whether attempts of the host were proposed as lost and are still live in the state.

        That proposal may commit at any moment, so the host's agent must not be sent these attempts again.
        """
        if not any(ref in host.attempts for ref in self._given_up_attempts.get(host.name, ())):
            self._given_up_attempts.pop(host.name, None)  # one that was given back may be assigned there again
        return host.name in self._given_up_attempts

    def last_seen_s(self, host: str, now: float) -> float | None:
        """Returns the time since the host's last heartbeat; None if this leader has had none."""
        heard = self._heard.get(host)
        return None if heard is None else max(0.0, now - heard)

    def silent_s(self, host: str, now: float) -> float:
        """Returns the time since the host's last heartbeat, or since this leadership began."""
        return now - self._heard.get(host, self._begun)

    def lease_of(self, facts: HostFacts | None) -> float:
        """Returns the lease of an incarnation in seconds, as the log records it, whichever master leads."""
        return (facts.lease_s if facts is not None else 0.0) or self._times.stop_s

    def left_s(self, host: str, facts: HostFacts | None, now: float, own_lease_s: float = 0.0) -> float:
        """Returns how long the host may still run a task if it stays silent, by its lease or the task's own."""
        lease_s = max(self.lease_of(facts), own_lease_s)
        move_s = lease_s * self._times.move_s / self._times.stop_s
        if facts is not None and facts.has_long_leases:
            # The watchdog's patience is within the margin, unless the lease is shorter than by default.
            killed_s = lease_s + CONFIRM_WITHIN_S + WATCHDOG_KILLS_WITHIN_S
            move_s = max(move_s, killed_s * (1 + DRIFT) / (1 - DRIFT))
        return move_s - self.silent_s(host, now)

    def overdue(self, hosts: Iterable[str], now: float) -> list[str]:
        """Returns the hosts whose next heartbeat is late. This cheap filter spares the exact checks for all others."""
        heard, begun, due = self._heard, self._begun, now - self._times.renew_s
        return [host for host in hosts if heard.get(host, begun) < due]

    def over(self, hosts: Mapping[str, HostFacts | None], now: float) -> list[str]:
        """Returns the hosts whose lease and margin have passed, so that tasks without a longer one may move."""
        passed = [host for host, facts in hosts.items() if self.left_s(host, facts, now) < 0]
        return [host for host in passed if self._expected.get(host, now) <= now]

    def suspects(self, hosts: Iterable[str], now: float) -> list[str]:
        """Returns the hosts that have been silent for long enough to get no new tasks."""
        return [host for host in hosts if self.silent_s(host, now) > self.suspect_after_s]
