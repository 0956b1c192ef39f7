"""Reviews failed attempts before they are recorded, since a failure that a client has seen cannot be taken back.

An attempt that seems to be its host's fault (failure_attribution.py) is rewritten so that it costs no retry, unless
its program has begun outside a scratch directory. Either way, its job is kept from that host for a while. Other tasks
that fail at once get a back-off before they run again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Mapping, Sequence

from msgspec.structs import replace

from depalma.master.leader.agent_session import AgentSession
from depalma.master.leader.context import LeaderContext
from depalma.master.leader.endless_returns import MOST_SETBACKS, EndlessReturns
from depalma.master.leader.failure_attribution import (
    HANGING,
    NO_ROOM,
    OUTLIVES_S,
    QUICK_S,
    UNPREPARED,
    Cause,
    FailureAttribution,
    Verdict,
    cause_of,
    duration_s,
    hosts_at_fault,
    past_attempts,
)
from depalma.master.leader.missing_data import MissingData, NoRoomRecord
from depalma.master.leader.task_failures import FailureReader
from depalma.master.leader.task_messages import TaskMessages
from depalma.master.scheduler.pauses import Pauses
from depalma.master.state.attempt_history import NO_SETBACKS, is_setback
from depalma.master.state.hosts import Host
from depalma.master.state.jobs import Job
from depalma.master.state.queue.eligibility import misfit
from depalma.master.state.queue.gangs import positions_with
from depalma.model import AttemptRef, Report
from depalma.model.api.quotes import NO_QUOTES, Quotes
from depalma.model.attempts import faults
from depalma.model.attempts.faults import Fault
from depalma.model.attempts.stop_order import StopOrder
from depalma.model.data.submit_directory import may_repeat_unasked
from depalma.model.machines.hosts import HostProblem

#: Hosts that may be held at fault for one task: it may be the task that fills their disks.
MOST_HOSTS = 3
#: The first pause, its growth, and the longest one: of a task, and of a job on a host.
TASK_PAUSE = (0.1, 1.5, 30.0)
HOST_PAUSE = (5.0, 3.0, 600.0)
_LOOK_S = 0.02
_NEIGHBOUR = Fault(faults.GPU_NEIGHBOUR)
#: These are no host's faults. The task is tried again after a pause.
_WAITS = (Fault(faults.NOT_READY), Fault(faults.SOURCE_AWAY), _NEIGHBOUR)
_QUOTED_CHARACTERS = 500


def _pause_s(pause: tuple[float, float, float], earlier: int) -> float:
    """Returns the back-off after `earlier` pauses, given (first pause, growth, longest pause)."""
    first_s, growth, longest_s = pause
    return min(longest_s, first_s * growth ** min(earlier, 50))


class FailureReview:
    """What one leader makes of the reports of attempts that did not succeed."""

    def __init__(self, context: LeaderContext, orders: TaskMessages, sessions: Mapping[str, AgentSession]) -> None:
        self._context = context
        self._orders = orders
        self._sessions = sessions
        self.attribution = FailureAttribution()
        self.pauses = Pauses()
        self._no_room = NoRoomRecord()
        self._endless_returns = EndlessReturns()
        self.missing_data = MissingData(context, self.pauses)
        self.not_counted_total = 0
        self._chosen_last: dict[str, AgentSession] = {}  #: until the next success anywhere

    def note_successes(self, host: str, reports: Sequence[Report]) -> None:
        """Notes that attempts have succeeded on a host, as evidence for telling bad hosts from bad jobs.

        Any success also ends the demotion of hosts that were chosen last after failures. Reports are counted one by one
        only for jobs that have had failures.
        """
        attribution = self.attribution
        attribution.hosts[host].succeeded_s = self._context.clock()
        while self._chosen_last:
            self._chosen_last.popitem()[1].chosen_last = False
        for report in reports if attribution.jobs else ():
            if report.job in attribution.jobs:
                attribution.note_success(self._context.state.jobs[report.job], report.task, host)
                self._no_room.note_success(report.job, host)

    async def reviewed(self, session: AgentSession, reports: tuple[Report, ...]) -> tuple[Report, ...]:
        """Returns an agent's reports as they are to be recorded, and pauses the tasks or jobs that keep failing.

        A failure that seems to be the host's fault is rewritten to cost no retry, and a task that has come back to the
        queue too often fails for good. This may wait a moment to see how the jobs fare on other hosts.
        """
        problem = session.unhealthy  # An agent tells of a problem before it reports the failures that come of it.
        available: dict[str, bool] = {}
        reports = tuple([await self._with_fault(session, report, available) for report in reports])
        judged = await self._judged(session, reports, problem)
        return tuple(self._unless_endless(session, *pair) for pair in zip(reports, judged, strict=True))

    async def _with_fault(self, session: AgentSession, report: Report, available: dict[str, bool]) -> Report:
        """Returns a report with its `fault` filled in or corrected.

        The leader knows the fault of an attempt that it took back, and checks whether a blob is really missing.
        `available` caches those checks for one frame.
        """
        ref = report.job, report.task, report.attempt
        job = self._job(session, ref)
        if job is None or report.outcome == "succeeded":
            return report
        if report.outcome in ("returned", "moved") and ref in session.faults:
            report = replace(report, fault=session.faults[ref])
            return (
                replace(report, outcome="failed", error_code="bad_inputs") if session.faults[ref].is_final else report
            )
        if report.fault == _NEIGHBOUR and may_repeat_unasked(job.spec):
            self.not_counted_total += 1
            return _as_not_counted(report, "moved", f"not counted: {report.error.rpartition('\n')[2]}")
        if report.outcome != "returned":
            return report
        return await self.missing_data.reviewed(job, report, available)

    def _unless_endless(self, session: AgentSession, report: Report, judged: Report) -> Report:
        """Returns `judged`, or a final failure if the task has come back to the queue too often without using a retry.

        `report` is the report before its host was blamed. A task that is past the limit but may yet succeed on another
        host is paused instead.
        """
        context = self._context
        job = self._job(session, (report.job, report.task, report.attempt))
        if job is None or not is_setback(judged.outcome, judged.fault):
            return judged
        history = job.histories.get(report.task - job.first)
        setbacks = (history.setbacks if history else NO_SETBACKS).with_another(session.host, context.wall())
        failure = self._endless_returns.failure(job, report, setbacks, context.state.hosts.values(), context.wall())
        if failure is not None:
            self.pauses.let_back(job.id, session.host)  # The rest of an array need not wait for its failure.
        elif setbacks.count >= MOST_SETBACKS:
            self._wait_for_other_hosts(job, report.task, session.host)
        return failure or judged

    def _wait_for_other_hosts(self, job: Job, index: int, host: str) -> None:
        """Applies the longest back-off to a task that keeps coming back, while a host it has not tried is busy or down.

        If no other task of the job is queued, the job is only kept from `host`, so that the task can start elsewhere.
        """
        until_s, positions = self._context.clock() + HOST_PAUSE[-1], positions_with(job, index)
        if job.queued < len(positions):  # No other task of the job needs this host.
            self.pauses.keep_away(job.id, host, until_s, self.pauses.hosts_of(job.id).get(host, "repeated faults"))
        else:
            for position in positions:
                self.pauses.pause_task(job.id, position, until_s)

    async def _judged(
        self, session: AgentSession, reports: tuple[Report, ...], problem: HostProblem | None
    ) -> tuple[Report, ...]:
        """Returns the reports, rewritten where the host is to blame or where no host has room for the task's data.

        `problem` is the health check that the host is failing, if any. Tasks whose failure counts get a back-off.
        """
        causes = await self._causes(reports)
        began_s, failures, recorded = self._context.clock(), [], list(reports)
        for place, (report, cause) in enumerate(zip(reports, causes, strict=True)):
            job = self._job(session, (report.job, report.task, report.attempt))
            if job is not None and report.outcome == "succeeded":
                self.note_successes(session.host, (report,))
            elif job is not None and cause is NO_ROOM and (failure := self._if_no_host_has_room(session, job, report)):
                recorded[place] = failure
                if job.spec.retries:
                    self._pause_task(job, report)
            elif job is not None and (cause or report.outcome == "failed" or report.fault in _WAITS):
                failures.append((place, job, cause))
                if cause and not problem and _is_evidence(job, report, cause):
                    self.attribution.note_failure(job, session.host, cause, began_s)
        # All failures of the frame are counted before any is judged, and alike failures share one verdict.
        verdicts: dict[tuple[int, Cause, bool], Verdict] = {}
        for place, job, cause in failures:
            report, why = reports[place], ""
            at_fault = hosts_at_fault(job, report.task)
            if cause and problem:
                is_related = cause.is_typical or problem.check == "disk" or duration_s(report) < QUICK_S
                why = f"its host is {problem.reason}" if is_related and session.host not in at_fault else ""
            elif cause and _is_evidence(job, report, cause):
                key = job.id, cause, any(host != session.host for host in at_fault)
                if key not in verdicts:
                    verdicts[key] = await self._await_verdict(session, job, report, cause, began_s)
                why = self._follow(verdicts[key], session, job, report, cause)
            if cause and why and _may_run_again(job, cause, {*at_fault, session.host}):
                recorded[place] = self._not_counted(report, cause, why)
            else:
                self._pause_task(job, report)
        return tuple(recorded)

    def _if_no_host_has_room(self, session: AgentSession, job: Job, report: Report) -> Report | None:
        """Returns a report of a full disk as a failure if every suitable host has refused that data; else None."""
        if session.unhealthy:  # its disk is full for every job, and will be mended
            return None
        return self._no_room.failure(job, report, session.host, self._context.state.hosts, self._context.clock())

    def move_hanging(self, session: AgentSession, refs: Sequence[AttemptRef]) -> None:
        """Moves attempts that hang on a file system, if they may fare better elsewhere."""
        for ref in refs:
            job = self._job(session, ref)
            if job is None or job.gangs or not job.spec.restartable or (ref, "moved") in session.killed:
                continue
            at_fault = hosts_at_fault(job, ref[1])
            if (len(at_fault) < MOST_HOSTS or set(at_fault) == {session.host}) and any(self._others(job, session.host)):
                self.attribution.note_failure(job, session.host, HANGING, self._context.clock())
                self._keep_away(session, job, HANGING)
                self.not_counted_total += 1
                fault = Fault(faults.HANGING, blames_host=True)
                self._orders.take_back(session, ref, fault, f"not counted, {HANGING.words}", outcome="moved")

    def pause_reason(self, job: int, quotes: Quotes = NO_QUOTES) -> str:
        """Returns in one line how a job is held back after failures; empty if it is not."""
        parts = [
            f"kept from {host} for now: it failed there with {why}" for host, why in self.pauses.hosts_of(job).items()
        ]
        if missing_data := self.missing_data.reason(job, quotes):
            parts.insert(0, missing_data)
        elif job in self.pauses.by_job and self.pauses.by_job[job].positions:
            parts.insert(0, "tasks that failed at once pause before they run again")
        return "; ".join(parts[:MOST_HOSTS])

    def forget_ended(self) -> None:
        """Forgets jobs that have ended, and hosts that are gone."""
        state = self._context.state
        for known in (self.attribution.jobs, self.pauses.by_job, self._no_room.by_job, self._endless_returns.by_job):
            for job in [job for job in known if job not in state.jobs or state.jobs[job].is_final]:
                del known[job]
        for host in self.attribution.hosts.keys() - state.hosts.keys():
            del self.attribution.hosts[host]

    def _job(self, session: AgentSession, ref: AttemptRef) -> Job | None:
        """Returns the job of an attempt that lives on the host and is still wanted."""
        state = self._context.state
        host = state.hosts.get(session.host)
        job = state.jobs[ref[0]] if host is not None and ref in host.attempts else None
        return None if job is None or job.is_cancelled(ref[1]) or job.stop_reason(ref[1], "pruned") else job

    async def _causes(self, reports: Sequence[Report]) -> list[Cause | None]:
        """Returns the cause of each report. Stderr is read only once for each job and exit code."""
        reader = FailureReader(self._context.blobs)
        stderr: dict[tuple[int, int | None], str] = {}
        for report in reports:
            if report.exit_code and report.outcome == "failed" and (report.job, report.exit_code) not in stderr:
                stderr[report.job, report.exit_code] = await reader.stderr(report.tail) or ""
        return [cause_of(report, stderr.get((report.job, report.exit_code), "")) for report in reports]

    def _others(self, job: Job, name: str) -> Iterator[Host]:
        """Yields the other hosts on which the job could run."""
        hosts, barred = self._context.state.hosts, self.pauses.hosts_of(job.id)
        for other, session in self._sessions.items():
            host = hosts.get(other)
            if host is None or other == name or other in barred or session.unhealthy or session.health.hanging:
                continue
            if any(not misfit(request, host, host.slots) for request in job.request.variants):
                yield host

    async def _await_verdict(
        self, session: AgentSession, job: Job, report: Report, cause: Cause, began_s: float
    ) -> Verdict:
        """Returns whose fault a failure is, after waiting a limited time for the job's attempts on other hosts to tell.

        The attempt keeps its slot meanwhile, so a bad host cannot fail further tasks in it.
        """
        context = self._context
        took_s = max(0.0, duration_s(report))
        while True:
            verdict = self.attribution.verdict(
                job,
                session.host,
                cause,
                self._others(job, session.host),
                context.clock(),
                outlived_at=context.wall() - 2 * took_s - OUTLIVES_S,
                is_second_host=any(host != session.host for host in hosts_at_fault(job, report.task)),
                has_queue=bool(context.state.ready),
            )
            is_late = context.clock() > began_s + min(took_s, QUICK_S) + 2 * OUTLIVES_S
            if verdict != "open" or job.cancelled:
                return verdict
            if is_late:
                return "host"  # nothing has failed elsewhere in all that time
            await asyncio.sleep(_LOOK_S)

    def _follow(self, verdict: Verdict, session: AgentSession, job: Job, report: Report, cause: Cause) -> str:
        """Acts on a verdict: keeps the job from a blamed host, or else clears the hosts that were blamed for this task.

        Returns why the attempt should not count; empty if it should.
        """
        name, now = session.host, self._context.clock()
        if verdict == "host":
            self._keep_away(session, job, cause)
            if cause.has_begun and not may_repeat_unasked(job.spec):
                self.attribution.note_unprovable(job, name, cause)
            return f"its host may be at fault ({cause.words})"
        for host in self.attribution.clear_suspicion(job, report.task, name, now):
            self.pauses.let_back(job.id, host)
        if self.attribution.streak_since(name, cause, now) is not None:
            session.chosen_last = True
            self._chosen_last[name] = session
        # A bad host is the emptiest one, and would get all retries.
        is_repeated = any(past.host == name and past.state == "failed" for past in past_attempts(job, report.task))
        is_retried = job.spec.retries and (cause.is_typical or is_repeated)
        if cause in (UNPREPARED, NO_ROOM):  # The job's other tasks need the same inputs, so the whole job pauses.
            earlier = self.attribution.record_of(job).on[name].streak - 1
            self.pauses.keep_away(job.id, name, now + _pause_s(TASK_PAUSE, earlier), cause.words)
            self._try_other_hosts(job, name, cause, now + _pause_s(TASK_PAUSE, report.attempt) + 1.0)
        elif is_retried and not job.queued and any(host.used < host.slots for host in self._others(job, name)):
            self.pauses.keep_away(job.id, name, now + _pause_s(TASK_PAUSE, report.attempt) + 1.0, cause.words)
        return ""

    def _try_other_hosts(self, job: Job, name: str, cause: Cause, until_s: float) -> None:
        """Keeps a job from the hosts that could not prepare it, if it has not failed on all: disks differ in size."""
        failed_on = {host for host, tally in self.attribution.record_of(job).on.items() if tally.streak}
        if any(host.name not in failed_on for host in self._others(job, name)):
            for host in failed_on:
                self.pauses.keep_away(job.id, host, until_s, cause.words)

    def _keep_away(self, session: AgentSession, job: Job, cause: Cause) -> None:
        """Blames a host for a job's failures, and bars the job from it for a time that grows with each bar.

        The job's attempts that have not started there are taken back.
        """
        tally = self.attribution.record_of(job).on[session.host]
        if tally.is_at_fault and session.host in self.pauses.hosts_of(job.id):
            return
        until_s = self._context.clock() + _pause_s(HOST_PAUSE, tally.pauses)
        if cause is HANGING:  # A hanging attempt is slow to die, and each try takes long.
            until_s += job.spec.grace_s + QUICK_S
        tally.is_at_fault, tally.pauses = True, tally.pauses + 1
        self.pauses.keep_away(job.id, session.host, until_s, cause.words)
        self.take_back(session, job.id)

    def take_back(self, session: AgentSession, job: int | None = None) -> None:
        """Has an agent give back the attempts that it has not started, of one job or of all."""
        host = self._context.state.hosts.get(session.host)
        attempts = host.attempts.items() if host is not None else ()
        refs = [ref for ref, attempt in attempts if attempt.started_at is None and job in (None, ref[0])]
        self._orders.kill(session, refs, StopOrder("returned", "tasks fail on its host"))

    def _not_counted(self, report: Report, cause: Cause, why: str) -> Report:
        """Rewrites a failure so that it costs no retry, with the blame on the host."""
        self.not_counted_total += 1
        said = report.error.rstrip().rpartition("\n")[2][:_QUOTED_CHARACTERS]
        blamed = replace(report, fault=replace(report.fault or Fault(), blames_host=True))
        return _as_not_counted(blamed, "moved" if cause.has_begun else "returned", f"not counted, {why}: {said}")

    def _pause_task(self, job: Job, report: Report) -> None:
        """Delays the next attempt of a task that has failed quickly, for longer after each failure.

        The attempt's run time counts towards the pause. A failure needs none if its job has its own back-off, or no
        retries.
        """
        is_counted = report.outcome not in ("returned", "moved")
        if is_counted and (job.spec.backoff_s or not job.spec.retries):
            return
        history = job.histories.get(report.task - job.first)
        if not is_counted:
            earlier = report.attempt - 1
        elif history:
            earlier = history.failures
        else:
            earlier = 0
        left_s = _pause_s(TASK_PAUSE, earlier) - max(0.0, duration_s(report))
        for position in positions_with(job, report.task) if left_s > 0 else ():
            self.pauses.pause_task(job.id, position, self._context.clock() + left_s)


def _as_not_counted(report: Report, outcome: str, error: str) -> Report:
    """Rewrites a failure as `moved` or `returned`, which cost no retry.

    The end time is removed, so that the quick failure does not lower the job's mean run time.
    """
    return replace(report, outcome=outcome, error=error, exception=None, result=None, finished_at=None)


def _is_evidence(job: Job, report: Report, cause: Cause) -> bool:
    """Returns whether a failure is evidence against its host: the attempt hung, or failed quickly.

    Failures in gangs are not, since one member's failure makes the others fail. Nor are those of pilots that
    have begun: each has failed by one call, and the calls that have succeeded before it are not seen here.
    """
    if job.spec.pilots_of and cause.has_begun:
        return False
    return not job.request.gang and (cause is HANGING or duration_s(report) < QUICK_S)


def _may_run_again(job: Job, cause: Cause, at_fault: set[str]) -> bool:
    """Returns whether a task may be repeated without using a retry: that is safe, and few hosts were blamed so far."""
    # The other members of a gang may have begun.
    is_harmless = may_repeat_unasked(job.spec) or not (cause.has_begun or job.request.gang)
    return is_harmless and len(at_fault) <= MOST_HOSTS
