"""The timeouts that follow from the lease: an agent renews it, then stops its tasks, then the master moves them. [pure]

An agent sends a heartbeat every `renew_s`. It stops its tasks `stop_s` after it *sent* the last heartbeat that was
answered. A master counts from when it *received* that heartbeat, which is no earlier, and moves the tasks `move_s`
after it. Each measures with its own clock, and these may differ in rate: the order must hold when one is slow and the
other is fast.

An attempt may have a longer lease of its own. Its agent asks for it, and goes by it once it is committed to the log. It
runs from the same heartbeat as the host's, and has the same margin.
"""

from __future__ import annotations

from msgspec import Struct

from depalma.model.jobs import JobSpec

#: How far the rate of a clock may be off. A clock that NTP steers is off by at most 0.05 %.
DRIFT = 0.05
#: Heartbeats in one lease, unless `heartbeat_s` is given.
RENEWALS = 10
#: While some tasks outlive the host's lease, the watchdog gives the monitor this long to kill the others.
CONFIRM_WITHIN_S = 1.0
#: How much longer it may take the watchdog to notice that and to kill.
WATCHDOG_KILLS_WITHIN_S = 0.3
#: A growing lease is asked for this far ahead, so that it takes some dozens of log entries, however long the task runs.
_AHEAD = 1.1


class SurvivalRule(Struct, frozen=True, array_like=True, gc=False):
    """How long attempts may go on without a leader, by default: a share of the time that they have run."""

    share: float
    max_s: float

    def lease_s(self, survive_s: float, age_s: float, current_s: float) -> float:
        """Returns the lease for an attempt that has run for `age_s`, and has a lease of `current_s`. It never shrinks.

        `survive_s` is the job's option. If that is negative, the lease grows with the attempt's age. It grows in steps,
        because each change takes a log entry.
        """
        if survive_s >= 0:
            return max(current_s, survive_s)
        if self.share * age_s <= current_s:
            return current_s
        return max(current_s, min(self.max_s, _AHEAD * self.share * age_s))


def outlives_agent(spec: JobSpec) -> bool:
    """Returns whether a job's running tasks keep running when their agent ends, for the next agent to adopt."""
    return spec.kind == "command" and spec.survive_s != 0


class LeaseTimes(Struct, frozen=True):
    """The timeouts in seconds, each measured by the clock of the one who waits."""

    renew_s: float
    suspect_s: float
    stop_s: float
    move_s: float

    def problem(self, drift: float = DRIFT) -> str:
        """Returns why these timeouts are unsafe if the rates of clocks are off by `drift`; empty if they are safe.

        An agent must have three tries to renew its lease, and must stop its tasks before a leader moves them.
        """
        slow, fast = 1 - drift, 1 + drift
        if self.renew_s * 3 > self.stop_s:  # both by the agent's clock
            return f"an agent that asks every {self.renew_s:g} s has fewer than three tries in {self.stop_s:g} s"
        if self.stop_s / slow >= self.move_s / fast:
            return (
                f"work would move after {self.move_s:g} s, while an agent whose clock is slow by {drift:.0%} "
                f"may run it for {self.stop_s:g} s of its own"
            )
        return ""


def lease_times(lease_s: float, margin: float, heartbeat_s: float = 0.0) -> LeaseTimes:
    """Returns the timeouts that follow from a host's lease. A `heartbeat_s` of 0 means a tenth of the lease.

    The agent stops its tasks when the lease ends. The leader waits longer by the fraction `margin` before it moves
    them.
    """
    renew_s = heartbeat_s or lease_s / RENEWALS
    return LeaseTimes(renew_s, max(3 * renew_s, lease_s / 3), lease_s, lease_s * (1 + margin))
