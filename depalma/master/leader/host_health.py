"""Takes unhealthy hosts out of service and brings them back: by their agents' checks, their clocks, and their tasks."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from math import inf

from depalma.master.leader.agent_session import AgentSession
from depalma.master.leader.context import LeaderContext
from depalma.master.leader.failure_attribution import WINDOW_S
from depalma.master.leader.failure_review import FailureReview
from depalma.master.state.commands import HostRecovered, HostSuspect
from depalma.master.state.hosts import Host
from depalma.model.machines.hosts import HealthReport, HostProblem

#: A host's clock that differs from the leader's by more than the first value is reported. Beyond the second, at which
#: Kerberos fails too, the host gets no work.
CLOCK_SHOWN_S, CLOCK_WRONG_S = 30.0, 300.0
#: A quarantine is twice as long as the one before.
FIRST_QUARANTINE_S, LONGEST_QUARANTINE_S = 10, 1800
#: A host that is tried again gets no tasks ahead for so long.
TRIAL_S = 5.0
_NAMED_JOBS = 5


def _has_gpu_problem(report: HealthReport) -> bool:
    return any(problem.check == "gpu" for problem in report.problems)


class HostHealth:
    """The health of the hosts connected to one leader. `on_change` is called when a host's capacity changes by it."""

    def __init__(
        self,
        context: LeaderContext,
        review: FailureReview,
        sessions: Mapping[str, AgentSession],
        on_change: Callable[[], None],
    ) -> None:
        self._context = context
        self._review = review
        self._sessions = sessions
        self._on_change = on_change
        self._quarantines: dict[str, tuple[float, HostProblem]] = {}  #: until when, and why
        self._last_quarantine: dict[str, tuple[float, int]] = {}  #: its end and its length
        self._settled_s = -inf  #: by then all agents have found this leader

    def begin(self) -> None:
        """Takes over the quarantines of earlier leaders."""
        context = self._context
        self._settled_s = context.clock() + context.config.settings.lease_times.suspect_s
        for name, host in context.state.hosts.items():
            if host.problem is not None and (length_s := host.problem.quarantine_s):
                until_s = context.clock() + length_s - max(0.0, context.wall() - host.since)
                self._quarantines[name] = until_s, host.problem
                self._last_quarantine[name] = until_s, length_s

    def told(self, session: AgentSession, report: HealthReport | None) -> None:
        """Stores the health report of an agent's hello or heartbeat, and decides whether its host gets work.

        Attempts that hang on a file system are moved.
        """
        if report is not None:
            had_gpu_problem = _has_gpu_problem(session.health)
            session.health, session.clock_ahead_s = report, report.at - self._context.wall()
            self._review.move_hanging(session, report.hanging)
            if had_gpu_problem != _has_gpu_problem(report):
                self._on_change()  # also if the host stays in service, its GPUs do not
        self._judge(session)

    def look(self) -> list[HostSuspect | HostRecovered]:
        """Ends expired pauses and quarantines, and quarantines hosts whose fault is proven.

        Returns the log commands that bring the hosts' health in the state up to date.
        """
        context, review = self._context, self._review
        now, hosts = context.clock(), context.state.hosts
        review.missing_data.end_waits()
        review.forget_ended()
        tried = review.pauses.expire(now)
        for name, (until_s, _) in list(self._quarantines.items()):
            # A quarantine also ends early if no host is up any more.
            if now >= until_s or not any(host.state == "up" for host in hosts.values()):
                del self._quarantines[name]
                review.attribution.release(name, now)
                tried.add(name)
        for name in [name for name, record in review.attribution.hosts.items() if record.proven]:
            self._try_to_confirm_fault(name, now)
        for name in sorted(tried & self._sessions.keys()):
            self._sessions[name].no_ahead_until = now + TRIAL_S
            self._judge(self._sessions[name])
        if tried:
            self._on_change()
        return [
            command
            for name, session in self._sessions.items()
            if name in hosts and (session.unhealthy or hosts[name].reason)
            for command in self._commands(session, hosts[name])
        ]

    def problems_of(self, name: str) -> tuple[HostProblem, ...]:
        """Returns all that is wrong with a connected host, also what does not take it out of service."""
        session = self._sessions.get(name)
        if session is None:
            return ()
        found = list(self._problems(session))
        if session.health.hanging:
            job, task, _ = session.health.hanging[0]
            found.append(HostProblem("mount", f"task {job}.{task} waits for a file system that hangs"))
        paused = [(job, each.hosts[name][1]) for job, each in self._review.pauses.by_job.items() if name in each.hosts]
        found += [
            HostProblem("job", f"job {job} is kept away: it failed with {why}") for job, why in paused[:_NAMED_JOBS]
        ]
        return tuple(found)

    def _problems(self, session: AgentSession) -> Iterator[HostProblem]:
        """Yields a host's failed checks, its quarantine, and a wrong clock.

        GPU checks count only on a host with GPUs.
        """
        host = self._context.state.hosts.get(session.host)
        yield from (each for each in session.health.problems if each.check != "gpu" or (host and host.gpu_count))
        if session.host in self._quarantines:
            yield self._quarantines[session.host][1]
        if abs(off_s := session.clock_ahead_s) > CLOCK_SHOWN_S:
            side = "ahead of" if off_s > 0 else "behind"
            yield HostProblem("clock", f"its clock is {abs(off_s):.0f} s {side} the leader's; use NTP on both")

    def _judge(self, session: AgentSession) -> None:
        """Sets why a host gets no work, if it has a grave problem, and then takes back its unstarted tasks."""
        before = session.unhealthy
        session.unhealthy = next((each for each in self._problems(session) if self._is_grave(session, each)), None)
        if (before is None) != (session.unhealthy is None):
            self._on_change()
            if session.unhealthy:
                self._review.take_back(session)

    def _is_grave(self, session: AgentSession, problem: HostProblem) -> bool:
        """Returns whether a problem takes the host out of service."""
        if problem.check == "groups":  # Only a device is out of reach.
            return False
        if problem.check == "clock":
            if not abs(session.clock_ahead_s) > CLOCK_WRONG_S:
                return False
            # Until all agents have found this leader there is no majority to compare with, so the verdict in the state
            # stands.
            if self._context.clock() < self._settled_s:
                host = self._context.state.hosts.get(session.host)
                return host is not None and host.failed_check == "clock"
            # If most hosts differ from the leader, it is the leader's clock that is wrong.
            wrong = sum(abs(each.clock_ahead_s) > CLOCK_WRONG_S for each in self._sessions.values())
            return 2 * wrong <= len(self._sessions)
        # A driver update can break the GPUs of all hosts in one night. Their processors still work, so at most half of
        # them are taken out.
        return problem.check != "gpu" or self._can_spare(session.host)

    def _can_spare(self, name: str) -> bool:
        """Returns whether, without this host, at least as many hosts would be in service as are unhealthy."""
        left = out = 0
        for other, host in self._context.state.hosts.items():
            session = self._sessions.get(other)
            if other == name or (session.unhealthy if session else host.failed_check):
                out += 1
            else:
                left += host.state == "up" and host.drain is None
        return left >= out

    def _try_to_confirm_fault(self, name: str, now: float) -> None:
        """Quarantines a host whose fault is proven, if the cluster can spare it. A relapse doubles the length."""
        if name in self._quarantines or name not in self._sessions:
            return
        why = self._review.attribution.conviction(name, len(self._sessions))
        if why and self._can_spare(name):
            ended_s, last_s = self._last_quarantine.get(name, (-inf, 0))
            is_relapse = self._review.attribution.hosts[name].is_on_trial or now < ended_s + WINDOW_S
            length_s = min(LONGEST_QUARANTINE_S, 2 * last_s) if is_relapse else FIRST_QUARANTINE_S
            problem = HostProblem("tasks", f"{why}; tried again after {length_s} s", length_s)
            self._quarantines[name] = now + length_s, problem
            self._last_quarantine[name] = now + length_s, length_s
            self._judge(self._sessions[name])

    def _commands(self, session: AgentSession, host: Host) -> Iterator[HostSuspect | HostRecovered]:
        """Yields the log commands that make the state show a host's current problem, or that it has none."""
        # A host that is being drained is not marked: whoever repairs it waits for the state `drained`.
        problem = session.unhealthy if host.drain is None else None
        recorded = host.failed_check
        if recorded == (problem.check if problem else "") or host.incarnation != session.incarnation:
            return
        if recorded:
            yield HostRecovered(host.name, host.incarnation, self._context.wall())
        if problem and (recorded or host.state == "up"):
            yield HostSuspect(host.name, host.incarnation, problem.reason, self._context.wall(), problem)
