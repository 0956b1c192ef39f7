"""What an agent decides: events and the leader's frames in, actions out. [pure]

The leader's frames, process exits, lease expiry and the owner's return race with each other, and a wrong order must
never run a task twice. So all decisions are made in one state machine that reads no clock and does no I/O; `driver.py`
carries out its actions. Deciding in the coroutines that do the I/O would make most orders impossible to test, whereas
here random ones are tried in milliseconds.

These rules hold in whatever order events come:
- An attempt is started at most once here. It has one outcome, which is reported again and again until it is committed.
- A message of an older term than the newest one seen changes nothing.
- Once the host's lease has expired, only attempts with a longer lease of their own go on; the others are lost.
- Once the last lease has expired everything is killed, and nothing of that incarnation is reported.

`AgentCore` routes each event, and decides what concerns the whole agent. Each of its parts calls only those before it:
`leader_contact.py`, `attempt_book.py`, `preparation.py`, `execution.py`, `notices.py`. All append to one list of
actions.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from depalma.agent.core import events as ev
from depalma.agent.core import outcomes, owner_rules
from depalma.agent.core.attempt_book import AttemptBook
from depalma.agent.core.events import Action, AnyEvent, LocalAttempt, LocalJob
from depalma.agent.core.execution import JOB, JOB_SUSPENDED, STOP_GRACE_S, Execution
from depalma.agent.core.leader_contact import LeaderContact
from depalma.agent.core.leases import AgentLeases
from depalma.agent.core.needs import BlobNeed, CodeNeed, Need
from depalma.agent.core.notices import ANNOUNCE_AFTER_S, Notices
from depalma.agent.core.owner_rules import OWNER
from depalma.agent.core.preparation import Preparation
from depalma.agent.core.slot_executors import SlotExecutors
from depalma.model import AttemptRef, HostFacts, Report
from depalma.model.attempts.stop_order import StopOrder
from depalma.model.jobs import script_of
from depalma.model.protocols.agents import (
    Assign,
    CodeLog,
    EndWorkers,
    Forget,
    HeartbeatAnswer,
    Hello,
    Kill,
    LeasesGranted,
    Refused,
    ReportsCommitted,
    SendSignal,
    Suspended,
    Waiting,
    Welcome,
)

#: Tasks that were handed ahead to a worker are taken back when the one before them takes longer than this.
STALLED_AFTER_S = 0.1
#: A worker that is not ready by then is replaced.
START_WITHIN_S = 60.0


class AgentCore:
    """The state of an agent. `handle` is the only way to change it."""

    def __init__(self, *, slots: int, python: str, incarnation: str) -> None:
        self._own_slots = slots  #: used unless the cluster sets another number
        self.python = python  #: `3.11`
        self.incarnation = incarnation  #: empty between a cut-off and the rejoin
        self._welcomed_incarnation: str | None = None
        self.need_kinds: tuple[type[Need], ...] = (CodeNeed, BlobNeed)  #: the driver names those of all features
        self.leases = AgentLeases()
        self.stopping = False
        self._hands_over = False
        self.owner = ev.OwnerChanged()
        self._was_crowded = self._is_lowered = False
        self.suspended_jobs: frozenset[int] = frozenset()
        self._lending: frozenset[AttemptRef] = frozenset()  #: they wait for their own tasks, and take no slot
        self._actions: list[Action] = []
        self._leader = LeaderContact(self.leases, self._actions)
        self._book = book = AttemptBook(python, self._actions)
        self.jobs, self.attempts, self.pending = book.jobs, book.attempts, book.pending
        self.uploading, self.provisional = book.uploading, book.provisional
        self._preparation = Preparation(book, self._queue, self._actions)
        self._make_executors(slots)
        self._handlers: dict[type, Callable[[Any, float], None]] = {
            ev.Connected: self._leader.on_connected,
            ev.Disconnected: self._on_disconnected,
            ev.HeartbeatSent: self._leader.on_heartbeat_sent,
            ev.AttemptsEnded: self._on_attempts_ended,
            ev.Uploaded: self._on_uploaded,
            ev.FilesStored: self._book.on_files_stored,
            ev.Recalled: self._on_recalled,
            ev.WorkerReady: lambda event, now: self._execution.on_worker_ready(event, now),
            ev.WorkerEnded: self._on_worker_ended,
            ev.Prepared: self._on_prepared,
            ev.Unprepared: self._on_unprepared,
            ev.Evicted: lambda event, _: self._preparation.on_evicted(event),
            ev.CodeReached: self._on_code_reached,
            ev.CodeDiffers: lambda event, _: self._preparation.reset_code(event.reason),
            ev.CodeRepaired: self._on_code_repaired,
            ev.WorkersOutdated: self._on_workers_outdated,
            ev.OwnerChanged: self._on_owner_changed,
            ev.Crowded: self._on_crowded,
            ev.LeaseLost: self._on_lease_lost,
            ev.Rejoined: self._on_rejoined,
            ev.CallBegan: self._on_call_began,
            ev.Polled: lambda event, now: self._notices.on_polled(event, now),
            ev.LimitReached: lambda event, now: self._notices.on_limit_reached(event, now),
            SendSignal: self._on_send_signal,
            ev.Stopping: self._on_stopping,
            ev.TookOver: self._on_took_over,
            LeasesGranted: self._on_leases_granted,
            ev.WarnUser: lambda event, now: self._notices.on_warn_user(event, now),
            ev.Tick: self._on_tick,
            Welcome: self._on_welcome,
            Refused: self._on_refused,
            HeartbeatAnswer: self._leader.on_heartbeat_answer,
            Assign: self._on_assign,
            Kill: self._on_kill,
            Forget: self._on_forget,
            EndWorkers: lambda frame, _: self.executors.retire(frame.workers, self._actions),
            Suspended: self._on_suspended,
            Waiting: self._on_waiting,
            ReportsCommitted: self._on_committed,
            CodeLog: self._on_code_log,
        }

    def _make_executors(self, slots: int) -> None:
        """Makes the parts that last for one incarnation."""
        self.executors = SlotExecutors(slots)
        self._execution = Execution(self.executors, self._book, self._leader, self, self._actions)
        self._notices = Notices(self.attempts, self._execution, self._actions)

    def handle(self, event: AnyEvent, now: float) -> list[Action]:
        """Handles one event, and returns the actions to carry out in order.

        `now` is in seconds of CLOCK_BOOTTIME, and never decreases. The lease is checked first, so that no event is
        acted on under an expired one.
        """
        self._actions.clear()
        if self.leases.due_s and now >= self.leases.due_s:
            self._expire(now)
        if self.incarnation or type(event) in (ev.Rejoined, ev.OwnerChanged, ev.Crowded, ev.Evicted):
            self._handlers[type(event)](event, now)
        return self._actions.copy()

    # ------------------------------------------------------------ what the driver reads

    @property
    def connected(self) -> bool:
        """Whether a leader has accepted this agent."""
        return self._leader.connected

    @property
    def term(self) -> int:
        """The newest term that was seen."""
        return self._leader.term

    @property
    def needs(self) -> Mapping[Need, list[LocalAttempt] | None]:
        """The attempts that wait for each need; None if it is prepared."""
        return self._preparation.needs

    @property
    def code_index(self) -> int:
        """The last entry of the code log that is applied here."""
        return self._preparation.code_index

    @code_index.setter
    def code_index(self, index: int) -> None:
        self._preparation.code_index = index

    def hello(self, host: str, facts: HostFacts) -> Hello:
        """Returns the first frame of a connection."""
        return Hello(
            retired_0=0,
            host=host,
            incarnation=self.incarnation,
            facts=facts,
            code_index=self._preparation.code_index,
            running=tuple(self.attempts),
            unreported=tuple(self.pending),
            was_welcomed=self.incarnation == self._welcomed_incarnation,
        )

    def is_new(self, ref: AttemptRef) -> bool:
        """Returns whether an attempt is unknown here, so that its assignment is no duplicate."""
        return self._book.is_new(ref)

    def is_running(self, attempt: LocalAttempt) -> bool:
        """Returns whether an attempt has started and, as far as is known, not ended."""
        return self._execution.is_running(attempt)

    def takes_calls(self, pilot: LocalAttempt) -> bool:
        """Returns whether a pilot may begin a call: wherever a task could be handed to its worker."""
        worker = self.executors.by_id.get(pilot.executor)
        if worker is None or worker.outdated or worker.stopping or worker.suspended:
            return False
        has_earned_lease = pilot.asked_lease_s and pilot.job.spec.survive_s < 0  # The next call has not.
        return not (self.closed_to(pilot.job) or pilot.should_stop or has_earned_lease)

    def is_unanswered(self, heartbeat: int) -> bool:
        """Returns whether the leader may still answer this heartbeat."""
        return self._leader.is_unanswered(heartbeat)

    @property
    def free_slots(self) -> int:
        """Slots on which nothing runs and for which nothing waits."""
        return max(0, int(self.executors.slots - self.executors.load) - len(self.executors.waiting))

    def uses_blob(self, digest: str) -> bool:
        """Returns whether an attempt that is here may still read the blob."""
        need = BlobNeed(digest)
        return any(
            need in a.job.needs
            or digest == a.argument.argument_blob
            or digest in a.argument.attached
            or digest in a.argument.user_code
            or (a.job.spec.inputs is not None and digest == a.job.spec.inputs.digest)
            or ((script := script_of(a.job.spec)) is not None and digest == script.text.digest)
            for a in self.attempts.values()
        )

    def suspended_tasks(self) -> dict[str, str]:
        """Returns the tasks that are suspended, such as `42.7`, and why each is."""
        words = {JOB: JOB_SUSPENDED, OWNER: self._closed}
        found = {}
        for executor in self.executors.by_id.values():
            if executor.suspended and executor.queue and not executor.queue[0].forced_outcome:
                job, task, _ = executor.queue[0].ref
                found[f"{job}.{task}"] = "; ".join(words[reason] for reason in sorted(executor.suspended))
        return found

    @property
    def ended_at_stop(self) -> tuple[AttemptRef, ...]:
        """The attempts that only upload while the agent stops. Their leases need not outlast the host's."""
        return tuple(self.uploading) if self.stopping and not self._hands_over else ()

    @property
    def is_ready_to_hand_over(self) -> bool:
        """Whether only outliving commands are left, each with the lease that was asked for."""
        return all(
            attempt.outliving is not None and attempt.asked_lease_s <= self.leases.granted.get(ref, 0.0)
            for ref, attempt in self.attempts.items()
        )

    @property
    def _closed(self) -> str:
        """Why nothing may start here; empty when it may."""
        if self.stopping:
            return "the agent is stopping"
        return f"its owner uses the machine: {self.owner.reason}" if self.owner.reason else ""

    def closed_to(self, job: LocalJob) -> str:
        """Returns why no attempt of a job may start here; empty if they may."""
        return self._closed or (JOB_SUSPENDED if job.id in self.suspended_jobs else "")

    # ------------------------------------------------------------ leader and lease

    def _on_disconnected(self, event: ev.Disconnected, now: float) -> None:
        """Forgets what held only for the lost connection: heartbeats, lent slots, announced starts and idle jobs."""
        self._leader.disconnect()
        self._lending = frozenset()
        self.executors.lend_slots(self._lending)
        for attempt in self.attempts.values():
            attempt.announced = False  # the next leader may not have heard
            attempt.asked_lease_s = self.leases.granted.get(attempt.ref, 0.0)
        self._book.forget_idle_jobs()  # The next connection brings the templates again.

    def _on_welcome(self, frame: Welcome, now: float) -> None:
        """Takes a leader's welcome: renews the lease, resends uncommitted reports, and sets the slots."""
        if not self._leader.accept(frame):
            return
        self._welcomed_incarnation = self.incarnation
        if self.pending:
            self._actions.append(ev.SendReports(tuple(self.pending.values())))
        slots = frame.slots or self._own_slots
        if slots != self.executors.slots:
            self.executors.resize(slots)
            self._finish_event(now)

    def _on_refused(self, frame: Refused, now: float) -> None:
        if frame.restart_incarnation:
            self._cut_off(f"the leader asks for a new start: {frame.reason}", must_rejoin=True)
        elif frame.stop:
            self._clear()
            self._actions.append(ev.Leave(frame.reason))
        else:
            self._actions.append(ev.Reconnect(frame.reason, is_refusal=True))

    def _ask_for_leases(self, now: float) -> None:
        """Asks the leader for the longer leases that attempts have earned, or need for a hand-over."""
        if self._leader.connected:
            wanted = self.leases.wanted(self.executors.by_id.values(), now, hands_over=self._hands_over)
            if self._hands_over:
                wanted += self.leases.wanted_for_results(self.attempts.values())
            if wanted:
                self._actions.append(ev.RequestLeases(tuple(wanted)))

    def _on_leases_granted(self, frame: LeasesGranted, now: float) -> None:
        """Notes the longer leases that the leader grants to single attempts, and tells the monitor the deadlines."""
        if not self._leader.connected:
            return
        for ref, lease_s in frame.leases:
            if ref in self.attempts and self.attempts[ref].asked_lease_s:
                self.leases.granted[ref] = lease_s
        self._leader.tell_deadlines()

    def _expire(self, now: float) -> None:
        """Ends the attempts whose lease is over; with the last of them, the incarnation."""
        lasting = self.leases.expire(now)
        if not lasting:
            longest_s = max([self.leases.host_s, *self.leases.granted.values()])
            self._cut_off(f"no leader was heard for {longest_s:g} s", must_rejoin=False)
            return
        if self._leader.connected:
            # The leader may give up attempts that are still on their way here. Only a new hello settles which.
            self._leader.connected = False
            self._actions.append(ev.Reconnect(f"the lease is over; {len(lasting)} tasks have a longer one"))
        for attempt in list(self.attempts.values()):
            if attempt.ref not in lasting and not attempt.is_being_ended:
                attempt.grace_s = 0.0
                self._execution.end(attempt, "lost" if attempt.state == "sent" else "returned", outcomes.LEASE_EXPIRED)
        self._finish_event(now)

    def _on_lease_lost(self, event: ev.LeaseLost, now: float) -> None:
        self._cut_off(event.reason, must_rejoin=False)

    def _cut_off(self, reason: str, *, must_rejoin: bool) -> None:
        """Ends this incarnation of the agent: forgets all its attempts and reports, and has every process killed."""
        self._clear()
        self._actions.append(ev.KillAll(reason, must_rejoin))

    def _clear(self) -> None:
        """Forgets this incarnation: its attempts are killed, and its reports are void."""
        self._make_executors(self.executors.slots)
        self._book.clear()
        self._preparation.forget_waiting()
        self._leader.clear()
        self._lending = frozenset()
        self.incarnation = ""

    def _on_rejoined(self, event: ev.Rejoined, now: float) -> None:
        self.incarnation = event.incarnation

    # ------------------------------------------------------------ messages of the leader

    def _on_assign(self, frame: Assign, now: float) -> None:
        """Accepts new attempts from the leader, and ignores duplicates.

        Each waits until its code and files are on this host, unless it fails or is given back at once.
        """
        if self._leader.is_stale(frame.term):
            return
        for template in frame.jobs:
            self._book.learn_job(template, self.need_kinds)
        for argument in frame.tasks:
            ref = (argument.job, argument.task, argument.attempt)
            if not self.is_new(ref):
                continue
            job = self.jobs.get(argument.job)
            if job is None:
                self._actions.append(ev.Reconnect(f"task {ref[0]}.{ref[1]} came without its job"))
                break
            attempt = self.attempts[ref] = LocalAttempt(ref, job.as_alternative(argument.alternative), argument, now)
            attempt.job.attempt_count += 1
            if job.problem:
                self._book.report_unstarted(attempt, "failed", job.problem, "host_mismatch")
            elif closed := self.closed_to(job):
                self._book.report_unstarted(attempt, "returned", closed)
            else:
                self._preparation.await_needs(attempt)
        self._finish_event(now)

    def _on_kill(self, frame: Kill, now: float) -> None:
        """Ends attempts on the leader's order; with `frame.warn`, only after a warning that lets them save."""
        if self._leader.is_stale(frame.term):
            return
        for ref in frame.tasks:
            attempt = self.attempts.get(ref)
            if attempt is not None:
                attempt.is_cancelled |= frame.outcome == "cancelled" and not frame.warn
                self._notices.stop(attempt, StopOrder(frame.outcome, frame.reason, frame.warn), now)
            elif self.is_new(ref):
                # The assignment has not arrived. If it still does, only a returned attempt may start.
                if frame.outcome != "returned":
                    self._book.remember(ref)
                self._book.ready_reports.append(Report(*ref, outcome=frame.outcome, error=frame.reason))
        self._finish_event(now)

    def _on_forget(self, frame: Forget, now: float) -> None:
        """Ends attempts that the leader has given up, without a report, and keeps them from being started again."""
        if self._leader.is_stale(frame.term):
            return
        for ref in frame.tasks:
            self._book.remember(ref)
            self.pending.pop(ref, None)
            self._leader.give_up_lease(ref)
            attempt = self.attempts.get(ref)
            if attempt is not None:
                self._execution.end(attempt, "forget", "")
        self._finish_event(now)

    def _on_suspended(self, frame: Suspended, now: float) -> None:
        """Gives back the unstarted attempts of newly suspended jobs; `_finish_event` suspends running ones."""
        if self._leader.is_stale(frame.term):
            return
        jobs = frozenset(frame.jobs)
        fresh, self.suspended_jobs = jobs - self.suspended_jobs, jobs
        if fresh:
            for attempt in list(self.attempts.values()):
                if attempt.job.id in fresh:
                    self._execution.end(attempt, "returned", JOB_SUSPENDED)
        self._finish_event(now)

    def _on_waiting(self, frame: Waiting, now: float) -> None:
        """Notes which attempts wait for tasks that they have submitted, and so lend their slots."""
        if self._leader.is_stale(frame.term):
            return
        self._lending = frozenset(frame.tasks)
        if not self._lending:
            self.executors.lend_slots(self._lending)
            self.executors.stop_spare_workers(self._actions)
        self._finish_event(now)

    def _on_send_signal(self, frame: SendSignal, now: float) -> None:
        self._actions += [ev.Signal(ref, frame.signal) for ref in frame.tasks]

    def _on_committed(self, frame: ReportsCommitted, now: float) -> None:
        """Drops the reports that the masters have committed, with their attempts' leases."""
        for ref in frame.tasks:
            self.leases.granted.pop(ref, None)
            self._book.committed(ref)

    # ------------------------------------------------------------ code, and what attempts need before they start

    def _on_prepared(self, event: ev.Prepared, now: float) -> None:
        self._preparation.on_prepared(event)
        self._finish_event(now)

    def _on_unprepared(self, event: ev.Unprepared, now: float) -> None:
        self._preparation.on_unprepared(event)
        self._finish_event(now)

    def _queue(self, attempt: LocalAttempt) -> None:
        self.executors.queue_of(attempt).append(attempt)

    def _on_code_log(self, frame: CodeLog, now: float) -> None:
        """Has the driver apply new entries of the code log, the cluster's ordered record of deployed code.

        `frame.again` asks to retry at once the entries that have failed. A frame of a stale leader is ignored.
        """
        if not self._leader.is_stale(frame.term):
            self._actions.append(ev.ApplyCode(frame.entries, frame.again))

    def _on_code_reached(self, event: ev.CodeReached, now: float) -> None:
        self._preparation.code_index = event.index

    def _on_code_repaired(self, event: ev.CodeRepaired, now: float) -> None:
        """Replaces the fork servers and workers of code trees whose changed files were restored.

        They may have imported the changed files.
        """
        self._actions.append(ev.EndForkServers(event.indices))
        executors = self.executors.by_id.values()
        self._execution.replace(worker for worker in executors if worker.key and worker.key.code_index in event.indices)

    def _on_workers_outdated(self, event: ev.WorkersOutdated, now: float) -> None:
        self._execution.replace(worker for worker in self.executors.by_id.values() if worker.id in event.workers)

    # ------------------------------------------------------------ executors, and ends of attempts

    def _on_recalled(self, event: ev.Recalled, now: float) -> None:
        if (executor := self.executors.by_id.get(event.executor)) is not None:
            self._execution.on_recalled(executor, event)
            self._finish_event(now)

    def _on_worker_ended(self, event: ev.WorkerEnded, now: float) -> None:
        if (worker := self.executors.by_id.get(event.worker)) is not None:
            self._execution.on_worker_ended(worker, event, now)
            self._finish_event(now)

    def _on_attempts_ended(self, event: ev.AttemptsEnded, now: float) -> None:
        self._execution.on_attempts_ended(event, now)
        self._finish_event(now)

    def _on_call_began(self, event: ev.CallBegan, now: float) -> None:
        """Lets a pilot's age begin anew, since time limits and longer leases are those of each call."""
        pilot = self.attempts.get(event.attempt)
        if pilot is not None and (worker := self.executors.by_id.get(pilot.executor)):
            worker.head_since_s = now
            worker.count_call(pilot.job.spec)

    def _on_uploaded(self, event: ev.Uploaded, now: float) -> None:
        attempt = self.attempts.get(event.attempt)
        if attempt is not None and attempt.state == "uploading":
            self._book.uploaded(attempt, event)
            self._finish_event(now)

    # ------------------------------------------------------------ the agent's stop, and the next agent's start

    def _on_stopping(self, event: ev.Stopping, now: float) -> None:
        """Gives back unstarted attempts, and moves the others. A hand-over spares those that can outlive the agent."""
        self.stopping = True
        self._hands_over = event.hands_over
        for attempt in list(self.attempts.values()):
            if attempt.is_between_calls and self.is_running(attempt) and not self.owner.suspend:
                continue  # This pilot takes no further call, and so ends by itself. Its worker can then exit in order.
            if event.hands_over and not self.leases.outlives_agent(attempt) and not attempt.is_being_ended:
                attempt.grace_s = STOP_GRACE_S
                self._execution.end(attempt, "moved", "the agent was restarted")
            elif event.hands_over or attempt.state in ("preparing", "waiting"):
                self._execution.end(attempt, "returned", self._closed)
            elif not attempt.is_being_ended:
                attempt.grace_s = STOP_GRACE_S
                self._execution.end(attempt, "moved", "the agent was stopped")
            elif attempt.state == "sent" and attempt.grace_s > STOP_GRACE_S:
                self._execution.shorten_grace(attempt)
        self._ask_for_leases(now)
        self._finish_event(now)

    def _on_took_over(self, event: ev.TookOver, now: float) -> None:
        """Restores the lease and the running commands of the previous agent."""
        self._leader.term = event.welcome.term
        self.leases.host_s, self.leases.rule = event.welcome.lease_s, event.welcome.survival
        self.leases.due_s = self.leases.until_s = event.lease_until_s
        for command, until_s in event.commands:
            # A report on disk is dropped. The monitor repeats the exit if there was one, and any other report is about
            # an earlier assignment that was returned.
            self.pending.pop(command.ref, None)
            self._book.learn_job(command.template, self.need_kinds)
            self._execution.adopt(command, now)
            if JOB in command.suspended:
                self.suspended_jobs |= {command.template.job}
            if until_s > self.leases.until_s:
                self.leases.granted[command.ref] = self.leases.host_s + until_s - self.leases.until_s
        # This agent finds out for itself whether the owner is there.
        self._actions += [ev.Resume(None, OWNER), ev.Lower(False)]

    # ------------------------------------------------------------ the owner of the machine

    def _on_owner_changed(self, event: ev.OwnerChanged, now: float) -> None:
        """Applies the steps that are due when the machine's owner comes, stays or leaves.

        On his arrival, unstarted attempts go back to the leader, and kept workers end once they are idle. Running
        attempts are then lowered in priority, suspended or moved, as the event says.
        """
        before, self.owner = self.owner, event
        if event.reason and not before.reason:
            for attempt in list(self.attempts.values()):
                self._execution.end(attempt, "returned", self._closed)
            self._execution.replace(self.executors.kept.values())
        if event.suspend and not before.suspend:
            for call in owner_rules.calls_to_move(self.executors, now):
                self._execution.end(call, "moved", self._closed)
        self._set_priority()
        self._actions += owner_rules.suspend_or_resume(before, event, self.executors, now)
        self._end_for_owner(now)
        self._finish_event(now)

    def _end_for_owner(self, now: float) -> None:
        """Evicts the attempts that have to make way for the machine's owner, so that they run elsewhere."""
        for attempt, lead_s in owner_rules.evictions(self.owner, self.attempts.values()):
            self._notices.evict(attempt, "moved", self._closed, lead_s, now)

    # ------------------------------------------------------------ the priority of tasks

    def _on_crowded(self, event: ev.Crowded, now: float) -> None:
        """Lowers the tasks of all users, and later ones too, until nothing runs here any more.

        Without root a priority cannot be raised again, and a later task would otherwise starve the earlier ones.
        """
        self._was_crowded = True
        self._set_priority()

    def _set_priority(self) -> None:
        if self._is_lowered != (self.owner.lower or self._was_crowded):
            self._is_lowered = not self._is_lowered
            self._actions.append(ev.Lower(self._is_lowered))

    # ------------------------------------------------------------ time

    def _on_tick(self, event: ev.Tick, now: float) -> None:
        """Acts on elapsed time: announces starts, enforces time limits, and takes back attempts that wait too long."""
        self._end_for_owner(now)
        if not self.executors.by_id and not self.attempts:
            self._was_crowded = False
            self._set_priority()
        # In a crowd, a worker gets only its share of the processors for its start.
        start_within_s = START_WITHIN_S * (max(1, len(self.executors.by_id)) if self._was_crowded else 1)
        started: list[tuple[int, int, int, float]] = []
        stalled_s = STALLED_AFTER_S / 2 if self.executors.free_slots else STALLED_AFTER_S
        for executor in list(self.executors.by_id.values()):
            if not executor.queue or executor.stopping:
                continue
            head, age_s = executor.queue[0], now - executor.head_since_s
            is_old = max(age_s, now - head.assigned_s if head.calls else 0.0) >= ANNOUNCE_AFTER_S
            if executor.ready and self._leader.connected and is_old and not head.announced:
                head.announced = True
                started.append((*head.ref, age_s))
            if age_s >= ANNOUNCE_AFTER_S:
                self._execution.let_outlive(executor)
            if head.notice is not None and now >= head.notice.end_s and not head.forced_outcome:
                self._execution.end(head, head.notice.outcome, head.notice.reason)
            if executor.suspended:
                continue
            if not executor.ready:
                if age_s > start_within_s:
                    executor.start_timed_out = True
                    self.executors.stop(executor, 0.0, self._actions)
                continue
            self._notices.check_time_limit(head, age_s, now)
            if len(executor.queue) > 1 and age_s > stalled_s:
                # This task is longer than the others of its job: what was handed ahead must not wait for it.
                head.job.average_s, head.job.prefetch = max(head.job.average_s, age_s), 1
                self._execution.recall(executor)
        self._ask_for_leases(now)  # first, so that a task that is shown as running has its lease
        if started:
            self._actions.append(ev.ReportStarted(tuple(started)))
        self._execution.give_back(now)
        self.executors.stop_abandoned_workers(now, self._actions)
        self._finish_event(now)

    # ------------------------------------------------------------ the end of each event

    def _finish_event(self, now: float) -> None:
        """Ends the handling of an event: cleans the queue, starts what can start, and stores and sends new reports."""
        self._execution.clean_queue()
        self._execution.suspend_heads(self.suspended_jobs, now)
        for executor in self.executors.lend_slots(self._lending) if self._lending else ():
            if len(executor.queue) > 1:
                self._execution.recall(executor)  # The running task may wait for one that is queued behind it.
        if not self._closed:
            self.executors.dispatch(now, self._actions)
        self._book.keep_reports(send=self._leader.connected)
