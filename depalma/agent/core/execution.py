"""Follows attempts on their executors: takes them back, suspends and ends them, and takes their exits. [pure]"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Protocol

import msgspec

from depalma.agent.core import events as ev
from depalma.agent.core import outcomes, outliving_commands, warnings
from depalma.agent.core.attempt_book import AttemptBook
from depalma.agent.core.events import Action, LocalAttempt, LocalJob
from depalma.agent.core.leader_contact import LeaderContact
from depalma.agent.core.owner_rules import OWNER
from depalma.agent.core.slot_executors import SlotExecutor, SlotExecutors, learn_duration
from depalma.agent.core.worker_key import WorkerKey
from depalma.agent.monitor.messages import LEASE_OVER
from depalma.model import AttemptRef, Report
from depalma.model.attempts import faults
from depalma.model.attempts.faults import Fault

#: Attempts that wait longer than this while every slot is busy go back to the leader.
GIVE_BACK_AFTER_S = 2.0
#: After so many workers of one key have died before they were ready, one of its tasks fails.
START_FAILURES = 3
#: Between SIGTERM and SIGKILL for what ends with its agent.
STOP_GRACE_S = 2.0
#: Besides `OWNER`, the reason for which an executor is suspended: the job of its task is.
JOB = "job"
JOB_SUSPENDED = "its job is suspended"
#: Why an attempt went back that had waited for too long.
NO_SLOT = "no slot became free"


class Gate(Protocol):
    """Says whether attempts may start on this host."""

    @property
    def stopping(self) -> bool:
        """Whether the agent stops or hands over."""

    def closed_to(self, job: LocalJob) -> str:
        """Returns why no attempt of a job may start here; empty if they may."""


class Execution:
    """The attempts of one incarnation, from the queue to their exits. `executors` decides which of them starts."""

    def __init__(
        self, executors: SlotExecutors, book: AttemptBook, leader: LeaderContact, gate: Gate, actions: list[Action]
    ) -> None:
        self.executors = executors
        self._book = book
        self._leader = leader
        self._gate = gate
        self._actions = actions
        self._start_failures: dict[WorkerKey | None, int] = {}
        self._dropped: list[LocalAttempt] = []  #: ended while they waited; still in the queue
        self._suspended_heads: dict[int, AttemptRef] = {}  #: by executor: the task that is suspended with its job

    def is_running(self, attempt: LocalAttempt) -> bool:
        """Returns whether an attempt has started and, as far as is known, not ended."""
        executor = self.executors.by_id.get(attempt.executor)
        return executor is not None and executor.ready and bool(executor.queue) and executor.queue[0] is attempt

    # ------------------------------------------------------------ the queue and the executors

    def clean_queue(self) -> None:
        """Takes the attempts that have ended during this event out of the queue."""
        if self._dropped:
            self.executors.drop_waiting(self._dropped)
            self._dropped.clear()

    def give_back(self, now: float) -> None:
        """Returns to the leader the attempts that have waited too long for a slot."""
        for attempt in self.executors.overdue(now - GIVE_BACK_AFTER_S):
            attempt.state = "dropped"
            self._dropped.append(attempt)
            self._book.report_unstarted(attempt, "returned", NO_SLOT)

    def recall(self, executor: SlotExecutor) -> None:
        """Asks an executor to give back its unstarted attempts, unless such a request is under way."""
        if not executor.recalling:
            executor.recalling = True
            self._actions.append(ev.Recall(executor.id))

    def on_recalled(self, executor: SlotExecutor, event: ev.Recalled) -> None:
        """Requeues the attempts that an executor has given back, and stops its running one if that was told to end."""
        executor.recalling = False
        if event.full:
            for attempt in executor.queue:  # Until a task ends, no more are handed ahead than have fitted.
                room = len(executor.queue) - len(event.attempts)
                attempt.job.prefetch = max(1, min(attempt.job.prefetch, room))
        self._take_back(executor, event.attempts)
        for attempt in executor.queue:
            if attempt.forced_outcome == "returned":
                attempt.forced_outcome = ""  # too late: it has started
        # The whole queue has started, in order. So all but the last have ended, and word of that is on the way.
        if executor.queue and executor.queue[-1].forced_outcome:
            last = executor.queue[-1]
            if executor.is_worker:
                self.executors.stop(executor, last.grace_s, self._actions)
            else:
                self.let_outlive(executor)
                self._actions.append(ev.StopCommand(last.ref, last.grace_s))

    def _take_back(self, executor: SlotExecutor, refs: tuple[AttemptRef, ...]) -> None:
        """Requeues an executor's unstarted attempts.

        Those that were told to end, or may not start, are reported instead.
        """
        unstarted = set(refs)
        back = [attempt for attempt in executor.queue if attempt.ref in unstarted]
        self.executors.take_back(executor, back)
        for attempt in back:
            attempt.asked_lease_s = 0.0
            self._leader.give_up_lease(attempt.ref)
            if attempt.forced_outcome:
                self._book.report_unstarted(attempt, attempt.forced_outcome, attempt.reason)
            elif closed := self._gate.closed_to(attempt.job):
                attempt.state = "waiting"
                self.end(attempt, "returned", closed)

    def replace(self, executors: Iterable[SlotExecutor]) -> None:
        """Ends workers as soon as they have nothing to do."""
        for worker in [executor for executor in executors if executor.is_worker]:
            worker.outdated = True
            if not worker.queue:
                self.executors.stop(worker, 0.0, self._actions)

    def on_worker_ready(self, event: ev.WorkerReady, now: float) -> None:
        """Notes that a worker has started up, which resets the count of failed starts for workers of its key."""
        worker = self.executors.by_id.get(event.worker)
        if worker is not None and not worker.ready:
            worker.ready = True
            worker.head_since_s = now  # what waited for it starts now
            self._start_failures.pop(worker.key, None)

    def on_worker_ended(self, worker: SlotExecutor, event: ev.WorkerEnded, now: float) -> None:
        """Requeues a dead worker's unread attempts, reports the started ones, and counts a failure to start."""
        self._take_back(worker, event.unread)
        self.executors.remove_worker(worker.id, self._actions)
        tail, directory = event.tail, event.directory
        for attempt in worker.queue:
            outcomes.note_expiry(attempt, event.error_code)
            warnings.note_end(attempt)
            if attempt.forced_outcome == "forget":
                self._book.drop(attempt)
            else:
                report = outcomes.died_with_worker(attempt, event, now - worker.head_since_s)
                report = msgspec.structs.replace(report, tail=tail, directory=directory)
                self._book.report_or_upload(attempt, report, agent_stops=self._gate.stopping)
            tail = directory = None  # only the first one can have written
        was_ended = (worker.stopping and not worker.start_timed_out) or event.error_code == LEASE_OVER
        if not worker.ready and not worker.queue and not was_ended:
            self._count_start_failure(worker, event.reason)

    def _count_start_failure(self, worker: SlotExecutor, reason: str) -> None:
        """Fails one task if workers of its code cannot even start: otherwise they would be started for ever."""
        failures = self._start_failures.get(worker.key, 0) + 1
        self._start_failures[worker.key] = failures
        if failures < START_FAILURES:
            return
        for attempt in self.executors.all_waiting():
            if attempt.worker_key == worker.key:
                self._dropped.append(attempt)
                error = f"no worker process could be started: {reason}"
                self._book.report_unstarted(attempt, "failed", error, fault=Fault(faults.NOT_STARTED))
                break

    def suspend_heads(self, suspended_jobs: frozenset[int], now: float) -> None:
        """Suspends exactly those executors that run a task of a suspended job; their clock stops too."""
        executors, before = self.executors.by_id, self._suspended_heads
        if not suspended_jobs and not before:
            return
        self._suspended_heads = {
            executor.id: executor.queue[0].ref
            for executor in executors.values()
            if executor.queue and executor.queue[0].job.id in suspended_jobs
        }
        for number, ref in self._suspended_heads.items():
            if before.get(number) != ref:  # each command is a process of its own
                executors[number].suspend(JOB, now)
                self._actions.append(ev.Suspend(number, JOB))
                self.let_outlive(executors[number])
                if len(executors[number].queue) > 1:
                    self.recall(executors[number])  # what was handed ahead, of whatever job, must not wait for it
        for number in before.keys() - self._suspended_heads.keys():
            if number in executors:
                executors[number].resume(JOB, now)
                self._actions.append(ev.Resume(number, JOB))
                self.let_outlive(executors[number])

    # ------------------------------------------------------------ ends of attempts

    def end(self, attempt: LocalAttempt, outcome: str, reason: str) -> None:
        """Ends an attempt with an outcome, in whichever state it is. With `returned`, a started attempt goes on."""
        if attempt.state in ("preparing", "waiting"):
            if attempt.state == "waiting":
                self._dropped.append(attempt)
            attempt.state = "dropped"
            self._book.report_unstarted(attempt, outcome, reason)
        elif attempt.state == "uploading":
            if outcome == "forget":
                self._book.give_up_upload(attempt)
        elif attempt.state == "sent" and not (outcome == "returned" and attempt.forced_outcome):
            self._end_sent(attempt, outcome, reason)

    def _end_sent(self, attempt: LocalAttempt, outcome: str, reason: str) -> None:
        """Ends an attempt that an executor has. If it may not have started, a recall settles that first."""
        executor = self.executors.by_id[attempt.executor]
        if executor.is_worker or executor.queue[0] is not attempt:
            attempt.forced_outcome, attempt.reason = outcome, reason
            self.recall(executor)
        elif outcome != "returned":
            # The first command of an executor has always started.
            fresh = not attempt.forced_outcome
            if fresh or outcome == "forget":
                attempt.forced_outcome, attempt.reason = outcome, reason
            if fresh:
                self.let_outlive(executor)  # The next agent must not take this end for the command's own.
                self._actions.append(ev.StopCommand(attempt.ref, attempt.grace_s))

    def shorten_grace(self, attempt: LocalAttempt) -> None:
        """Leaves an attempt that is being ended no more time than the others get at the agent's stop."""
        attempt.grace_s = STOP_GRACE_S
        executor = self.executors.by_id[attempt.executor]
        if executor.stopping:
            self._actions.append(ev.StopWorker(executor.id, STOP_GRACE_S))
        elif not executor.is_worker and executor.queue[0] is attempt:
            self._actions.append(ev.StopCommand(attempt.ref, STOP_GRACE_S))

    def on_attempts_ended(self, event: ev.AttemptsEnded, now: float) -> None:
        """Takes the exits of attempts, and ignores those that no executor has."""
        for report in event.reports:
            attempt = self._book.attempts.get((report.job, report.task, report.attempt))
            if attempt is not None and attempt.state == "sent":
                self._ended(attempt, report, now)

    def _ended(self, attempt: LocalAttempt, report: Report, now: float) -> None:
        """Handles the exit of an attempt: takes it off its executor, and reports it or first uploads its results.

        An outcome that the agent has forced, such as a timeout, may replace the one in `report`.
        """
        executor = self.executors.by_id[attempt.executor]
        self.executors.ended(attempt, now)
        warnings.take_back_late_timeout(attempt, now)
        if report.error_code:
            outcomes.note_expiry(attempt, report.error_code)
        if executor.is_worker and attempt.ref in self._leader.leases.granted:
            self._leader.tell_deadlines()  # before the worker gets its next task, which has not earned that lease
        if executor.outdated and not executor.queue:
            self.executors.stop(executor, 0.0, self._actions)
        if report.started_at is not None and report.finished_at is not None:
            learn_duration(attempt.job, report.finished_at - report.started_at)
        if attempt.forced_outcome == "forget":
            self._book.drop(attempt)
            return
        report = outcomes.of_exit(attempt, report, worker_stops=executor.stopping)
        self._book.report_or_upload(attempt, report, agent_stops=self._gate.stopping)

    # ------------------------------------------------------------ commands that outlive their agent

    def let_outlive(self, executor: SlotExecutor) -> None:
        """Updates the description of an executor's running command that the monitor keeps for the next agent."""
        if not executor.queue or not self._leader.leases.outlives_agent(executor.queue[0]):
            return
        attempt = executor.queue[0]
        command = outliving_commands.describe(executor, self._book.jobs[attempt.job.id].template)
        if command != attempt.outliving:
            attempt.outliving = command
            self._actions.append(ev.LetOutlive(command))

    def adopt(self, command: ev.OutlivingCommand, now: float) -> None:
        """Restores a command that the previous agent left running as an attempt on its slot.

        A suspension of its job holds, one for the machine's owner does not, and a stop that had begun is repeated.
        """
        executor = outliving_commands.restore(command, self._book.jobs[command.template.job], self.executors, now)
        attempt = self._book.attempts[command.ref] = executor.queue[0]
        executor.resume(OWNER, now)
        outliving_commands.postpone_time_limit(executor, now)
        if JOB in command.suspended:
            self._suspended_heads[executor.id] = attempt.ref
        if command.forced_outcome:
            self._actions.append(ev.StopCommand(attempt.ref, attempt.grace_s))
