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
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterable
from typing import Any

import msgspec

from depalma.agent.core import events as ev
from depalma.agent.core import outcomes, outliving_commands, owner_rules, warnings
from depalma.agent.core.events import Action, AnyEvent, LocalAttempt, LocalJob
from depalma.agent.core.leases import AgentLeases
from depalma.agent.core.needs import BlobNeed, CodeNeed, Need, needs_of_attempt, needs_of_job
from depalma.agent.core.owner_rules import OWNER
from depalma.agent.core.slot_executors import SlotExecutor, SlotExecutors, learn_duration
from depalma.agent.core.warning_text import as_warning
from depalma.agent.core.worker_key import WorkerKey
from depalma.agent.monitor.messages import LEASE_OVER
from depalma.model import AttemptRef, HostFacts, Payload, Report, faults
from depalma.model.faults import Fault
from depalma.model.output_tail import not_kept
from depalma.model.protocol import (
    Assign,
    CodeLog,
    EndWorkers,
    Forget,
    HeartbeatAnswer,
    Hello,
    JobTemplate,
    Kill,
    LeasesGranted,
    Refused,
    ReportsCommitted,
    SendSignal,
    Suspended,
    Waiting,
    Welcome,
)

#: Job templates that are remembered without any attempt here: the leader sends each only once per connection.
_IDLE_JOBS = 10_000
#: Attempts that are remembered after their report was committed, so that a repeated order does not start them again.
_REMEMBERED = 20_000
#: Attempts that run longer than this are reported as started.
ANNOUNCE_AFTER_S = 0.2
#: Attempts that wait longer than this while every slot is busy go back to the leader.
GIVE_BACK_AFTER_S = 2.0
#: Tasks that were handed ahead to a worker are taken back when the one before them takes longer than this.
STALLED_AFTER_S = 0.1
#: A worker that is not ready by then is replaced.
START_WITHIN_S = 60.0
#: After so many workers of one key have died before they were ready, one of its tasks fails.
START_FAILURES = 3
#: Between SIGTERM and SIGKILL for what ends with its agent.
STOP_GRACE_S = 2.0
#: Besides `OWNER`, the reason for which an executor is suspended: the job of its task is.
JOB = "job"
JOB_SUSPENDED = "its job is suspended"
#: Why an attempt went back that had waited for too long.
NO_SLOT = "no slot became free"
_OUTPUT_LOST = not_kept("its agent ended before it had handed it over")


class AgentCore:
    """The state of an agent. `handle` is the only way to change it."""

    def __init__(self, *, slots: int, python: str, incarnation: str) -> None:
        self._own_slots = slots  #: used unless the cluster sets another number
        self.python = python  #: `3.11`
        self.incarnation = incarnation  #: empty between a cut-off and the rejoin
        self.executors = SlotExecutors(slots)
        self.jobs: dict[int, LocalJob] = {}
        self.attempts: dict[AttemptRef, LocalAttempt] = {}
        self.need_kinds: tuple[type[Need], ...] = (CodeNeed, BlobNeed)  #: the driver names those of all features
        self.needs: dict[Need, list[LocalAttempt] | None] = {}  #: who waits for each; None = it is prepared
        self.uploading: dict[AttemptRef, Report] = {}
        self.provisional: dict[AttemptRef, Report] = {}  #: what is on disk for them, in case this agent dies first
        self.ready_reports: list[Report] = []  #: collected until the end of the event
        self.pending: dict[AttemptRef, Report] = {}  #: reported, and not known to be committed
        self.term = 0  #: the newest one seen
        self.connected = False  #: a leader has accepted this agent
        self._welcomed_incarnation: str | None = None
        self.leases = AgentLeases()
        self._hands_over = False
        self._released: list[AttemptRef] = []  #: outliving commands that have ended during this event
        self.code_index = 0
        self.stopping = False
        self.owner = ev.OwnerChanged()
        self.suspended_jobs: frozenset[int] = frozenset()
        self._lending: frozenset[AttemptRef] = frozenset()  #: they wait for their own tasks, and take no slot
        self._actions: list[Action] = []
        self._remembered: OrderedDict[AttemptRef, None] = OrderedDict()
        self._code_digests: dict[int, str] = {0: ""}
        self._hello_s = 0.0
        self._heartbeats: dict[int, float] = {}  #: when each unanswered one was sent
        self._start_failures: dict[WorkerKey | None, int] = {}
        self._dropped: list[LocalAttempt] = []  #: ended while they waited; still in the queue
        self._suspended_heads: dict[int, AttemptRef] = {}  #: by executor: the task that is suspended with its job
        self._handlers: dict[type, Callable[[Any, float], None]] = {
            ev.Connected: self._on_connected,
            ev.Disconnected: self._on_disconnected,
            ev.HeartbeatSent: self._on_heartbeat_sent,
            ev.AttemptsEnded: self._on_attempts_ended,
            ev.Uploaded: self._on_uploaded,
            ev.FilesStored: self._on_files_stored,
            ev.Recalled: self._on_recalled,
            ev.WorkerReady: self._on_worker_ready,
            ev.WorkerEnded: self._on_worker_ended,
            ev.Prepared: self._on_prepared,
            ev.Unprepared: self._on_unprepared,
            ev.Evicted: self._on_evicted,
            ev.CodeReached: self._on_code_reached,
            ev.CodeDiffers: self._on_code_differs,
            ev.CodeRepaired: self._on_code_repaired,
            ev.WorkersOutdated: self._on_workers_outdated,
            ev.OwnerChanged: self._on_owner_changed,
            ev.LeaseLost: self._on_lease_lost,
            ev.Rejoined: self._on_rejoined,
            ev.Polled: self._on_polled,
            ev.LimitReached: self._on_limit_reached,
            SendSignal: self._on_send_signal,
            ev.Stopping: self._on_stopping,
            ev.TookOver: self._on_took_over,
            LeasesGranted: self._on_leases_granted,
            ev.WarnUser: self._on_warn_user,
            ev.Tick: self._on_tick,
            Welcome: self._on_welcome,
            Refused: self._on_refused,
            HeartbeatAnswer: self._on_heartbeat_answer,
            Assign: self._on_assign,
            Kill: self._on_kill,
            Forget: self._on_forget,
            EndWorkers: lambda frame, _: self.executors.retire(frame.workers, self._actions),
            Suspended: self._on_suspended,
            Waiting: self._on_waiting,
            ReportsCommitted: self._on_committed,
            CodeLog: self._on_code_log,
        }

    def handle(self, event: AnyEvent, now: float) -> list[Action]:
        """Handles one event, and returns the actions to carry out in order.

        `now` is in seconds of CLOCK_BOOTTIME, and never decreases. The lease is checked first, so that no event is
        acted on under an expired one.
        """
        self._actions = actions = list[Action]()
        if self.leases.due_s and now >= self.leases.due_s:
            self._expire(now)
        if self.incarnation or type(event) in (ev.Rejoined, ev.OwnerChanged, ev.Evicted):
            self._handlers[type(event)](event, now)
        return actions

    def hello(self, host: str, facts: HostFacts) -> Hello:
        """Returns the first frame of a connection."""
        return Hello(
            retired_0=0,
            host=host,
            incarnation=self.incarnation,
            facts=facts,
            code_index=self.code_index,
            running=tuple(self.attempts),
            unreported=tuple(self.pending),
            was_welcomed=self.incarnation == self._welcomed_incarnation,
        )

    def is_new(self, ref: AttemptRef) -> bool:
        """Returns whether an attempt is unknown here, so that its assignment is no duplicate."""
        return not (ref in self.attempts or ref in self.pending or ref in self._remembered)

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
            for a in self.attempts.values()
        )

    def is_running(self, attempt: LocalAttempt) -> bool:
        """Returns whether an attempt has started and, as far as is known, not ended."""
        executor = self.executors.by_id.get(attempt.executor)
        return executor is not None and executor.ready and bool(executor.queue) and executor.queue[0] is attempt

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
    def _closed(self) -> str:
        """Why nothing may start here; empty when it may."""
        if self.stopping:
            return "the agent is stopping"
        return f"its owner uses the machine: {self.owner.reason}" if self.owner.reason else ""

    def _closed_to(self, job: LocalJob) -> str:
        """Returns why no attempt of a job may start here; empty if they may."""
        return self._closed or (JOB_SUSPENDED if job.id in self.suspended_jobs else "")

    # ------------------------------------------------------------ leader and lease

    def _on_connected(self, event: ev.Connected, now: float) -> None:
        self._hello_s = event.sent_s
        self._heartbeats.clear()

    def _on_disconnected(self, event: ev.Disconnected, now: float) -> None:
        """Forgets what held only for the lost connection: heartbeats, lent slots, announced starts and idle jobs."""
        self.connected = False
        self._heartbeats.clear()
        self._lending = frozenset()
        self.executors.lend_slots(self._lending)
        for attempt in self.attempts.values():
            attempt.announced = False  # the next leader may not have heard
            attempt.asked_lease_s = self.leases.granted.get(attempt.ref, 0.0)
        # The next connection brings the templates again.
        self.jobs = {number: job for number, job in self.jobs.items() if job.has_attempts}

    def _on_welcome(self, frame: Welcome, now: float) -> None:
        """Takes a leader's acceptance of this agent: renews the lease, resends uncommitted reports, and sets the slots.

        The lease runs from when the `Hello` was sent. A leader of an older term is left.
        """
        if frame.term < self.term:
            self._actions.append(ev.Reconnect(f"{frame.leader} leads term {frame.term}, but term {self.term} was seen"))
            return
        self.term = frame.term
        self.connected, self._welcomed_incarnation = True, self.incarnation
        self.leases.host_s = frame.lease_s
        self.leases.rule = frame.survival
        self._renew(self._hello_s)
        # A welcome that comes too late to renew the lease must let nothing start.
        self.leases.due_s = self.leases.until_s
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

    def _on_heartbeat_sent(self, event: ev.HeartbeatSent, now: float) -> None:
        self._heartbeats[event.sequence] = event.sent_s
        while len(self._heartbeats) > 100:
            del self._heartbeats[next(iter(self._heartbeats))]

    def is_unanswered(self, heartbeat: int) -> bool:
        """Returns whether the leader may still answer this heartbeat."""
        return heartbeat in self._heartbeats

    def _on_heartbeat_answer(self, frame: HeartbeatAnswer, now: float) -> None:
        # An answer renews the lease from when its heartbeat was sent, by this agent's own note of the time.
        sent_s = self._heartbeats.pop(frame.sequence, None)
        if sent_s is None or self._is_stale(frame.term):
            return
        self._renew(sent_s)

    def _renew(self, heard_s: float) -> None:
        if self.leases.renew(heard_s):
            self._tell_deadlines()

    def _tell_deadlines(self) -> None:
        self._actions.append(self.leases.deadlines())

    def _give_up_lease(self, ref: AttemptRef) -> None:
        """Drops an attempt's own longer lease, if it has one, and tells the monitor the new deadlines."""
        if self.leases.granted.pop(ref, 0.0):
            self._tell_deadlines()

    def _ask_for_leases(self, now: float) -> None:
        """Asks the leader for the longer leases that attempts have earned, or need for a hand-over."""
        if self.connected:
            wanted = self.leases.wanted(self.executors.by_id.values(), now, hands_over=self._hands_over)
            if self._hands_over:
                wanted += self.leases.wanted_for_results(self.attempts.values())
            if wanted:
                self._actions.append(ev.RequestLeases(tuple(wanted)))

    def _on_leases_granted(self, frame: LeasesGranted, now: float) -> None:
        """Notes the longer leases that the leader grants to single attempts, and tells the monitor the deadlines."""
        if not self.connected:
            return
        for ref, lease_s in frame.leases:
            if ref in self.attempts and self.attempts[ref].asked_lease_s:
                self.leases.granted[ref] = lease_s
        self._tell_deadlines()

    def _expire(self, now: float) -> None:
        """Ends the attempts whose lease is over; with the last of them, the incarnation."""
        lasting = self.leases.expire(now)
        if not lasting:
            longest_s = max([self.leases.host_s, *self.leases.granted.values()])
            self._cut_off(f"no leader was heard for {longest_s:g} s", must_rejoin=False)
            return
        if self.connected:
            # The leader may give up attempts that are still on their way here. Only a new hello settles which.
            self.connected = False
            self._actions.append(ev.Reconnect(f"the lease is over; {len(lasting)} tasks have a longer one"))
        for attempt in list(self.attempts.values()):
            if attempt.ref not in lasting and not attempt.is_being_ended:
                attempt.grace_s = 0.0
                self._end(attempt, "lost" if attempt.state == "sent" else "returned", outcomes.LEASE_EXPIRED)
        self._finish_event(now)

    def _on_lease_lost(self, event: ev.LeaseLost, now: float) -> None:
        self._cut_off(event.reason, must_rejoin=False)

    def _cut_off(self, reason: str, *, must_rejoin: bool) -> None:
        """Ends this incarnation of the agent: forgets all its attempts and reports, and has every process killed."""
        self._clear()
        self._actions.append(ev.KillAll(reason, must_rejoin))

    def _clear(self) -> None:
        """Forgets this incarnation: its attempts are killed, and its reports are void."""
        self.executors = SlotExecutors(self.executors.slots)
        for known in (self.jobs, self.attempts, self.uploading, self.provisional, self.pending, self._remembered):
            known.clear()
        for forgotten in (self._heartbeats, self._start_failures, self._suspended_heads):
            forgotten.clear()
        self._lending = frozenset()
        self.ready_reports.clear()
        self._dropped.clear()
        self.needs = {need: None for need, waiting in self.needs.items() if waiting is None}
        self.leases.clear()
        self.connected = False
        self.incarnation = ""
        # Resetting the term is safe, since a new incarnation needs a commit, which no deposed leader gets. It is needed
        # because another cluster may have a lower term.
        self.term = 0

    def _on_rejoined(self, event: ev.Rejoined, now: float) -> None:
        self.incarnation = event.incarnation

    def _is_stale(self, term: int) -> bool:
        """Returns whether to ignore a frame, because it has an older term or no leader has welcomed this agent.

        Otherwise the term is noted as the newest one.
        """
        if term < self.term or not self.connected:
            return True
        self.term = term
        return False

    # ------------------------------------------------------------ messages of the leader

    def _on_assign(self, frame: Assign, now: float) -> None:
        """Accepts new attempts from the leader, and ignores duplicates.

        Each waits until its code and files are on this host, unless it fails or is given back at once.
        """
        if self._is_stale(frame.term):
            return
        for template in frame.jobs:
            self._learn_job(template)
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
                self._report_unstarted(attempt, "failed", job.problem, "host_mismatch")
            elif closed := self._closed_to(job):
                self._report_unstarted(attempt, "returned", closed)
            else:
                self._await_needs(attempt)
        self._finish_event(now)

    def _learn_job(self, template: JobTemplate) -> None:
        """Stores or updates a job's template. If too many are stored, the oldest without attempts are evicted."""
        if template.job in self.jobs:
            self.jobs[template.job].follow(template)
            return
        spec = template.spec
        problem = ""
        if spec.kind == "function" and spec.python and spec.python != self.python:
            problem = f"HostMismatch: made by Python {spec.python}, this host runs Python {self.python}"
        self.jobs[template.job] = LocalJob(template, needs_of_job(template, self.need_kinds), problem)
        if len(self.jobs) > _IDLE_JOBS:
            for number in [number for number, job in self.jobs.items() if not job.has_attempts][: _IDLE_JOBS // 10]:
                del self.jobs[number]

    def _on_kill(self, frame: Kill, now: float) -> None:
        """Ends attempts on the leader's order; with `frame.warn`, only after a warning that lets them save."""
        if self._is_stale(frame.term):
            return
        for ref in frame.tasks:
            attempt = self.attempts.get(ref)
            if attempt is not None and frame.warn:
                self._evict(attempt, frame.outcome, frame.reason, warnings.lead_time_s(attempt), now)
            elif attempt is not None:
                attempt.is_cancelled |= frame.outcome == "cancelled"
                self._end(attempt, frame.outcome, frame.reason)
            elif ref not in self.pending and ref not in self._remembered:
                # The assignment has not arrived. If it still does, only a returned attempt may start.
                if frame.outcome != "returned":
                    self._remember(ref)
                self.ready_reports.append(Report(*ref, outcome=frame.outcome, error=frame.reason))
        self._finish_event(now)

    def _on_forget(self, frame: Forget, now: float) -> None:
        """Ends attempts that the leader has given up, without a report, and keeps them from being started again."""
        if self._is_stale(frame.term):
            return
        for ref in frame.tasks:
            self._remember(ref)
            self.pending.pop(ref, None)
            self._give_up_lease(ref)
            attempt = self.attempts.get(ref)
            if attempt is not None:
                self._end(attempt, "forget", "")
        self._finish_event(now)

    def _on_suspended(self, frame: Suspended, now: float) -> None:
        """Gives back the unstarted attempts of newly suspended jobs; `_finish_event` suspends running ones."""
        if self._is_stale(frame.term):
            return
        jobs = frozenset(frame.jobs)
        fresh, self.suspended_jobs = jobs - self.suspended_jobs, jobs
        if fresh:
            for attempt in list(self.attempts.values()):
                if attempt.job.id in fresh:
                    self._end(attempt, "returned", JOB_SUSPENDED)
        self._finish_event(now)

    def _on_waiting(self, frame: Waiting, now: float) -> None:
        """Notes which attempts wait for tasks that they have submitted, and so lend their slots."""
        if self._is_stale(frame.term):
            return
        self._lending = frozenset(frame.tasks)
        if not self._lending:
            self.executors.lend_slots(self._lending)
            self.executors.stop_spare_workers(self._actions)
        self._finish_event(now)

    # ------------------------------------------------------------ code, and what attempts need before they start

    def _await_needs(self, attempt: LocalAttempt) -> None:
        """Makes an attempt wait for its needs: the code, blobs and the like that must be on this host first."""
        for need in needs_of_attempt(attempt.argument, attempt.job.needs):
            self._await_need(need, attempt)
        if not attempt.missing_needs:
            self._ready(attempt)

    def _await_need(self, need: Need, attempt: LocalAttempt) -> None:
        """Makes an attempt wait for one prerequisite, such as a blob, unless it is already there.

        The first attempt that waits has the driver prepare it.
        """
        if need not in self.needs:
            self.needs[need] = []
            self._actions.append(ev.Prepare(need))
        waiting = self.needs[need]
        if waiting is not None:
            waiting.append(attempt)
            attempt.missing_needs += 1

    def _on_prepared(self, event: ev.Prepared, now: float) -> None:
        """Notes that a prerequisite such as a blob is ready, and queues the attempts that lacked only that."""
        if isinstance(event.need, CodeNeed):
            self._code_digests[event.need.index] = event.digest
        waiting = self.needs.pop(event.need, None) or []
        if event.need.stays_prepared:
            self.needs[event.need] = None
        for attempt in waiting:
            attempt.missing_needs -= 1
            if event.roster:
                attempt.argument = msgspec.structs.replace(attempt.argument, roster=event.roster)
        for attempt in waiting:
            if not attempt.missing_needs and attempt.state == "preparing":
                self._ready(attempt)
        self._finish_event(now)

    def _on_unprepared(self, event: ev.Unprepared, now: float) -> None:
        """Returns the attempts that wait for a failed need to the leader, or fails them if no host could prepare it."""
        for attempt in self.needs.pop(event.need, None) or []:
            if attempt.state == "preparing":
                attempt.state = "dropped"
                outcome, code = ("failed", event.error_code) if event.for_good else ("returned", "")
                self._report_unstarted(attempt, outcome, event.error, code, event.fault)
        self._finish_event(now)

    def _on_evicted(self, event: ev.Evicted, now: float) -> None:
        """Forgets that a prerequisite such as a blob is on this host, so that it is prepared again when needed."""
        if self.needs.get(event.need, ()) is None:
            del self.needs[event.need]

    def _ready(self, attempt: LocalAttempt) -> None:
        """Queues an attempt whose needs are prepared, unless the host's code differs or its gang has yet to meet."""
        job = attempt.job
        expected = job.template.tree_digest
        if expected and self._code_digests.get(job.code_index, expected) != expected:
            text = (
                f"the code at index {job.code_index} is that of another log ({self._code_digests[job.code_index][:12]})"
            )
            self._report_unstarted(
                attempt, "returned", f"{text}, expected {expected[:12]}", fault=Fault(faults.NOT_READY)
            )
            self._reset_code(text)
            return
        # The rendezvous comes last, so that no member's program waits while another member fetches files.
        if job.spec.hosts and attempt.argument.roster is None:
            self._await_need(attempt.rendezvous_need, attempt)
            return
        attempt.state = "waiting"
        self.executors.queue_of(attempt).append(attempt)

    def _reset_code(self, reason: str) -> None:
        """Begins at code index 0 again: the code directory was filled from another cluster's log."""
        if self.code_index:
            self.code_index = 0
            self._code_digests = {0: ""}
            self.needs = {
                need: who for need, who in self.needs.items() if who is not None or not isinstance(need, CodeNeed)
            }
            self._actions += [ev.ResetCode(), ev.Reconnect(reason)]

    def _on_code_log(self, frame: CodeLog, now: float) -> None:
        """Has the driver apply new entries of the code log, the cluster's ordered record of deployed code.

        `frame.again` asks to retry at once the entries that have failed. A frame of a stale leader is ignored.
        """
        if not self._is_stale(frame.term):
            self._actions.append(ev.ApplyCode(frame.entries, frame.again))

    def _on_code_reached(self, event: ev.CodeReached, now: float) -> None:
        self.code_index = event.index

    def _on_code_differs(self, event: ev.CodeDiffers, now: float) -> None:
        self._reset_code(event.reason)

    def _on_code_repaired(self, event: ev.CodeRepaired, now: float) -> None:
        """Replaces the fork servers and workers of code trees whose changed files were restored.

        They may have imported the changed files.
        """
        self._actions.append(ev.EndForkServers(event.indices))
        executors = self.executors.by_id.values()
        self._replace(worker for worker in executors if worker.key and worker.key.code_index in event.indices)

    def _on_workers_outdated(self, event: ev.WorkersOutdated, now: float) -> None:
        self._replace(worker for worker in self.executors.by_id.values() if worker.id in event.workers)

    def _replace(self, executors: Iterable[SlotExecutor]) -> None:
        """Ends workers as soon as they have nothing to do."""
        for worker in [executor for executor in executors if executor.is_worker]:
            worker.outdated = True
            if not worker.queue:
                self.executors.stop(worker, 0.0, self._actions)

    # ------------------------------------------------------------ executors

    def _recall(self, executor: SlotExecutor) -> None:
        """Asks an executor to give back its unstarted attempts, unless such a request is under way."""
        if not executor.recalling:
            executor.recalling = True
            self._actions.append(ev.Recall(executor.id))

    def _on_recalled(self, event: ev.Recalled, now: float) -> None:
        """Requeues the attempts that an executor has given back, and stops its running one if that was told to end."""
        executor = self.executors.by_id.get(event.executor)
        if executor is None:
            return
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
                self._let_outlive(executor)
                self._actions.append(ev.StopCommand(last.ref, last.grace_s))
        self._finish_event(now)

    def _take_back(self, executor: SlotExecutor, refs: tuple[AttemptRef, ...]) -> None:
        """Requeues an executor's unstarted attempts.

        Those that were told to end, or may not start, are reported instead.
        """
        unstarted = set(refs)
        back = [attempt for attempt in executor.queue if attempt.ref in unstarted]
        self.executors.take_back(executor, back)
        for attempt in back:
            attempt.asked_lease_s = 0.0
            self._give_up_lease(attempt.ref)
            if attempt.forced_outcome:
                self._report_unstarted(attempt, attempt.forced_outcome, attempt.reason)
            elif closed := self._closed_to(attempt.job):
                attempt.state = "waiting"
                self._end(attempt, "returned", closed)

    def _on_worker_ready(self, event: ev.WorkerReady, now: float) -> None:
        """Notes that a worker has started up, which resets the count of failed starts for workers of its key."""
        worker = self.executors.by_id.get(event.worker)
        if worker is not None and not worker.ready:
            worker.ready = True
            worker.head_since_s = now  # what waited for it starts now
            self._start_failures.pop(worker.key, None)

    def _on_worker_ended(self, event: ev.WorkerEnded, now: float) -> None:
        """Requeues a dead worker's unread attempts, reports the started ones, and counts a failure to start."""
        worker = self.executors.by_id.get(event.worker)
        if worker is None:
            return
        self._take_back(worker, event.unread)
        self.executors.remove_worker(worker.id, self._actions)
        tail, directory = event.tail, event.directory
        for attempt in worker.queue:
            outcomes.note_expiry(attempt, event.error_code)
            warnings.note_end(attempt)
            if attempt.forced_outcome == "forget":
                self._drop(attempt)
            else:
                report = outcomes.died_with_worker(attempt, event, now - worker.head_since_s)
                self._report_or_upload(attempt, msgspec.structs.replace(report, tail=tail, directory=directory))
            tail = directory = None  # only the first one can have written
        was_ended = (worker.stopping and not worker.start_timed_out) or event.error_code == LEASE_OVER
        if not worker.ready and not worker.queue and not was_ended:
            self._count_start_failure(worker, event.reason)
        self._finish_event(now)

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
                self._report_unstarted(attempt, "failed", error, fault=Fault(faults.NOT_STARTED))
                break

    # ------------------------------------------------------------ warnings and signals

    def _evict(self, attempt: LocalAttempt, outcome: str, reason: str, lead_s: float, now: float) -> None:
        """Ends an attempt `lead_s` after warning it, or at once if it gets no warning time or does not run.

        An earlier warning is only ever shortened. `LetSave` lets the attempt run meanwhile even if it is suspended.
        """
        if not lead_s or not self.is_running(attempt) or attempt.is_being_ended:
            self._end(attempt, outcome, reason)
        elif attempt.notice is None or now + lead_s < attempt.notice.end_s:
            self._warn(attempt, ev.Notice(outcome, reason, now + lead_s))
            self._actions.append(ev.LetSave(attempt.ref))

    def _warn(self, attempt: LocalAttempt, notice: ev.Notice) -> None:
        """Warns a running attempt that it will be ended, so that it can save its work.

        The `notice` has the outcome to report and the time of the end. The job's warning signal, if it names one, is
        sent at most once. A worker is marked for replacement, and a command's description for the next agent is
        updated.
        """
        executor, signal = self.executors.by_id[attempt.executor], warnings.signal_of(attempt)
        heard_before = attempt.notice is not None and attempt.notice.heard
        attempt.notice = msgspec.structs.replace(notice, heard=heard_before or bool(signal))
        executor.outdated |= executor.is_worker  # after `LetSave`, its next task could not be suspended
        self._let_outlive(executor)  # The next agent must not take the exit that follows for a success.
        if signal and not heard_before:  # A second signal could interrupt the saving.
            self._actions.append(ev.Signal(attempt.ref, signal))

    def _on_polled(self, event: ev.Polled, now: float) -> None:
        """Notes that a task calls `should_stop()`, and so has heard any pending warning."""
        attempt = self.attempts.get(event.attempt)
        if attempt is not None and self.is_running(attempt):
            attempt.polls = True
            if attempt.notice is not None:
                attempt.notice = msgspec.structs.replace(attempt.notice, heard=True)
            self._let_outlive(self.executors.by_id[attempt.executor])

    def _on_limit_reached(self, event: ev.LimitReached, now: float) -> None:
        """Ends a running attempt that a feature has found over a limit; with `event.warn`, after time to save."""
        attempt = self.attempts.get(event.attempt)
        if attempt is not None and self.is_running(attempt) and not attempt.is_being_ended:
            attempt.limit_code = event.error_code
            self._evict(attempt, event.outcome, event.reason, warnings.lead_time_s(attempt) if event.warn else 0.0, now)

    def _on_warn_user(self, event: ev.WarnUser, now: float) -> None:
        """Sets an attempt's warning text for a topic, or withdraws it if the text is empty.

        A running attempt gets a new text on its stderr, and its description for the next agent is updated.
        """
        attempt, text = self.attempts.get(event.attempt), as_warning(event.text)
        if attempt is None or attempt.warnings.get(event.topic, "") == text:
            return
        attempt.warnings[event.topic] = text
        if not text:
            del attempt.warnings[event.topic]
        elif self.is_running(attempt):
            self._actions.append(ev.PrintWarning(attempt.ref, text))
            self._let_outlive(self.executors.by_id[attempt.executor])

    def _on_send_signal(self, frame: SendSignal, now: float) -> None:
        self._actions += [ev.Signal(ref, frame.signal) for ref in frame.tasks]

    # ------------------------------------------------------------ ends of attempts

    def _end(self, attempt: LocalAttempt, outcome: str, reason: str) -> None:
        """Ends an attempt with an outcome, in whichever state it is. With `returned`, a started attempt goes on."""
        if attempt.state in ("preparing", "waiting"):
            if attempt.state == "waiting":
                self._dropped.append(attempt)
            attempt.state = "dropped"
            self._report_unstarted(attempt, outcome, reason)
        elif attempt.state == "uploading":
            if outcome == "forget":
                self.uploading.pop(attempt.ref, None)
                self.provisional.pop(attempt.ref, None)
                self._drop(attempt)
        elif attempt.state == "sent" and not (outcome == "returned" and attempt.forced_outcome):
            self._end_sent(attempt, outcome, reason)

    def _end_sent(self, attempt: LocalAttempt, outcome: str, reason: str) -> None:
        """Ends an attempt that an executor has. If it may not have started, a recall settles that first."""
        executor = self.executors.by_id[attempt.executor]
        if executor.is_worker or executor.queue[0] is not attempt:
            attempt.forced_outcome, attempt.reason = outcome, reason
            self._recall(executor)
        elif outcome != "returned":
            # The first command of an executor has always started.
            fresh = not attempt.forced_outcome
            if fresh or outcome == "forget":
                attempt.forced_outcome, attempt.reason = outcome, reason
            if fresh:
                self._let_outlive(executor)  # The next agent must not take this end for the command's own.
                self._actions.append(ev.StopCommand(attempt.ref, attempt.grace_s))

    def _drop(self, attempt: LocalAttempt) -> None:
        """Forgets an attempt that no executor has any more."""
        del self.attempts[attempt.ref]
        attempt.job.attempt_count -= 1
        if attempt.outliving is not None:
            self._released.append(attempt.ref)

    def _on_attempts_ended(self, event: ev.AttemptsEnded, now: float) -> None:
        for report in event.reports:
            attempt = self.attempts.get((report.job, report.task, report.attempt))
            if attempt is not None and attempt.state == "sent":
                self._ended(attempt, report, now)
        self._finish_event(now)

    def _ended(self, attempt: LocalAttempt, report: Report, now: float) -> None:
        """Handles the exit of an attempt: takes it off its executor, and reports it or first uploads its results.

        An outcome that the agent has forced, such as a timeout, may replace the one in `report`.
        """
        executor = self.executors.by_id[attempt.executor]
        self.executors.ended(attempt, now)
        warnings.take_back_late_timeout(attempt, now)
        if report.error_code:
            outcomes.note_expiry(attempt, report.error_code)
        if executor.is_worker and attempt.ref in self.leases.granted:
            self._tell_deadlines()  # before the worker gets its next task, which has not earned that lease
        if executor.outdated and not executor.queue:
            self.executors.stop(executor, 0.0, self._actions)
        if report.started_at is not None and report.finished_at is not None:
            learn_duration(attempt.job, report.finished_at - report.started_at)
        if attempt.forced_outcome == "forget":
            self._drop(attempt)
            return
        self._report_or_upload(attempt, outcomes.of_exit(attempt, report, worker_stops=executor.stopping))

    def _on_stopping(self, event: ev.Stopping, now: float) -> None:
        """Gives back unstarted attempts, and moves the others. A hand-over spares those that can outlive the agent."""
        self.stopping = True
        self._hands_over = event.hands_over
        for attempt in list(self.attempts.values()):
            if event.hands_over and not self.leases.outlives_agent(attempt) and not attempt.is_being_ended:
                attempt.grace_s = STOP_GRACE_S
                self._end(attempt, "moved", "the agent was restarted")
            elif event.hands_over or attempt.state in ("preparing", "waiting"):
                self._end(attempt, "returned", self._closed)
            elif not attempt.is_being_ended:
                attempt.grace_s = STOP_GRACE_S
                self._end(attempt, "moved", "the agent was stopped")
            elif attempt.state == "sent" and attempt.grace_s > STOP_GRACE_S:
                self._shorten_grace(attempt)
        self._ask_for_leases(now)
        self._finish_event(now)

    def _shorten_grace(self, attempt: LocalAttempt) -> None:
        """Leaves an attempt that is being ended no more time than the others get at the agent's stop."""
        attempt.grace_s = STOP_GRACE_S
        executor = self.executors.by_id[attempt.executor]
        if executor.stopping:
            self._actions.append(ev.StopWorker(executor.id, STOP_GRACE_S))
        elif not executor.is_worker and executor.queue[0] is attempt:
            self._actions.append(ev.StopCommand(attempt.ref, STOP_GRACE_S))

    @property
    def ended_at_stop(self) -> tuple[AttemptRef, ...]:
        """The attempts that only upload while the agent stops. Their leases need not outlast the host's."""
        return tuple(self.uploading) if self.stopping and not self._hands_over else ()

    # ------------------------------------------------------------ commands that outlive their agent

    @property
    def is_ready_to_hand_over(self) -> bool:
        """Whether only outliving commands are left, each with the lease that was asked for."""
        return all(
            attempt.outliving is not None and attempt.asked_lease_s <= self.leases.granted.get(ref, 0.0)
            for ref, attempt in self.attempts.items()
        )

    def _let_outlive(self, executor: SlotExecutor) -> None:
        """Updates the description of an executor's running command that the monitor keeps for the next agent."""
        if not executor.queue or not self.leases.outlives_agent(executor.queue[0]):
            return
        attempt = executor.queue[0]
        command = outliving_commands.describe(executor, self.jobs[attempt.job.id].template)
        if command != attempt.outliving:
            attempt.outliving = command
            self._actions.append(ev.LetOutlive(command))

    def _on_files_stored(self, event: ev.FilesStored, now: float) -> None:
        """Releases an outliving command once its files are uploaded, since no later agent has to repeat the upload."""
        attempt = self.attempts.get(event.attempt)
        if attempt is not None and attempt.outliving is not None:
            attempt.outliving = None
            self._actions.append(ev.Release(attempt.ref))

    def _on_took_over(self, event: ev.TookOver, now: float) -> None:
        """Restores the lease and the running commands of the previous agent."""
        self.term = event.welcome.term
        self.leases.host_s, self.leases.rule = event.welcome.lease_s, event.welcome.survival
        self.leases.due_s = self.leases.until_s = event.lease_until_s
        for command, until_s in event.commands:
            # A report on disk is dropped. The monitor repeats the exit if there was one, and any other report is about
            # an earlier assignment that was returned.
            self.pending.pop(command.ref, None)
            self._adopt(command, now)
            if until_s > self.leases.until_s:
                self.leases.granted[command.ref] = self.leases.host_s + until_s - self.leases.until_s
        # This agent finds out for itself whether the owner is there.
        self._actions += [ev.Resume(None, OWNER), ev.Lower(False)]

    def _adopt(self, command: ev.OutlivingCommand, now: float) -> None:
        """Restores a command that the previous agent left running as an attempt on its slot.

        A suspension of its job holds, one for the machine's owner does not, and a stop that had begun is repeated.
        """
        self._learn_job(command.template)
        executor = outliving_commands.restore(command, self.jobs[command.template.job], self.executors, now)
        attempt = self.attempts[command.ref] = executor.queue[0]
        executor.resume(OWNER, now)
        outliving_commands.postpone_time_limit(executor, now)
        if JOB in command.suspended:
            self.suspended_jobs |= {attempt.job.id}
            self._suspended_heads[executor.id] = attempt.ref
        if command.forced_outcome:
            self._actions.append(ev.StopCommand(attempt.ref, attempt.grace_s))

    # ------------------------------------------------------------ reports

    def _report_unstarted(
        self, attempt: LocalAttempt, outcome: str, reason: str, code: str = "", fault: Fault | None = None
    ) -> None:
        """Ends an attempt that never started."""
        self._drop(attempt)
        if outcome != "forget":
            report = outcomes.bare_report(attempt, outcome, reason)
            self.ready_reports.append(msgspec.structs.replace(report, error_code=code, fault=fault))

    def _report_or_upload(self, attempt: LocalAttempt, report: Report) -> None:
        """Reports an attempt that is over, once the masters have everything that the report names."""
        outputs = attempt.job.spec.outputs if report.outcome in ("succeeded", "pruned") else ()
        result = report.result if report.result is not None and report.result.digest else Payload()
        due = report.tail is not None and report.tail.is_due
        directory = report.directory if report.directory is not None and report.directory.is_due else None
        if not (result.digest or outputs or due or directory or attempt.exit_version):
            self._drop(attempt)
            self.ready_reports.append(outcomes.with_notes(attempt, report))
            return
        attempt.state = "uploading"
        self.uploading[attempt.ref] = report
        durable = attempt.job.spec.durable or report.outcome != "succeeded"  # an exception cannot be computed again
        # After a planned move, the next attempt writes the outputs anew. A machine that shuts down is no such move.
        is_superseded = report.outcome == "moved" and attempt.job.spec.restartable and not self.stopping
        named = () if is_superseded else attempt.job.spec.outputs
        commits = bool(attempt.exit_version)
        may_lack = bool(attempt.job.spec.gang) or report.outcome == "pruned"
        self._actions.append(
            ev.Upload(
                attempt.ref,
                result.digest,
                result.size_bytes,
                outputs,
                due,
                directory,
                commits,
                durable,
                named,
                may_lack,
            )
        )
        # A failed commit makes a success a failure, and a good one makes the checkpoint exit code a move.
        commit_decides = commits and report.outcome in ("succeeded", "failed")
        if not (result.digest or outputs or commit_decides):
            # Its outcome is certain: if this agent dies now, its monitor reports it, and only the output is lost.
            tail = _OUTPUT_LOST if due else report.tail
            provisional = msgspec.structs.replace(outcomes.with_notes(attempt, report), tail=tail)
            self.provisional[attempt.ref] = provisional
            self._actions.append(ev.KeepReports((provisional,), send=False))

    def _on_uploaded(self, event: ev.Uploaded, now: float) -> None:
        attempt = self.attempts.get(event.attempt)
        if attempt is not None and attempt.state == "uploading":
            report = outcomes.after_upload(attempt, self.uploading.pop(event.attempt), event)
            self.provisional.pop(event.attempt, None)
            self.ready_reports.append(outcomes.with_notes(attempt, report))
            self._drop(attempt)
            self._finish_event(now)

    def _on_committed(self, frame: ReportsCommitted, now: float) -> None:
        """Drops the reports that the masters have committed, with their attempts' leases.

        The attempts are remembered against duplicate assignments, except returned ones, which may be assigned again.
        """
        for ref in frame.tasks:
            self.leases.granted.pop(ref, None)
            report = self.pending.pop(ref, None)
            if report is not None and report.outcome != "returned":
                self._remember(ref)

    def _remember(self, ref: AttemptRef) -> None:
        """Remembers a finished attempt, so that a duplicate of its assignment does not start it again."""
        self._remembered[ref] = None
        while len(self._remembered) > _REMEMBERED:
            self._remembered.popitem(last=False)  # a plain dict would scan past all that were deleted before

    # ------------------------------------------------------------ the owner of the machine

    def _on_owner_changed(self, event: ev.OwnerChanged, now: float) -> None:
        """Applies the steps that are due when the machine's owner comes, stays or leaves.

        On his arrival, unstarted attempts go back to the leader, and kept workers end once they are idle. Running
        attempts are then lowered in priority, suspended or moved, as the event says.
        """
        before, self.owner = self.owner, event
        if event.reason and not before.reason:
            for attempt in list(self.attempts.values()):
                self._end(attempt, "returned", self._closed)
            self._replace(self.executors.kept.values())
        if event.suspend and not before.suspend:
            for call in owner_rules.calls_to_move(self.executors, now):
                self._end(call, "moved", self._closed)
        self._actions += owner_rules.lower_and_suspend(before, event, self.executors, now)
        self._end_for_owner(now)
        self._finish_event(now)

    def _end_for_owner(self, now: float) -> None:
        """Evicts the attempts that have to make way for the machine's owner, so that they run elsewhere."""
        for attempt, lead_s in owner_rules.evictions(self.owner, self.attempts.values()):
            self._evict(attempt, "moved", self._closed, lead_s, now)

    # ------------------------------------------------------------ time

    def _on_tick(self, event: ev.Tick, now: float) -> None:
        """Acts on elapsed time: announces starts, enforces time limits, and takes back attempts that wait too long."""
        self._end_for_owner(now)
        started: list[tuple[int, int, int, float]] = []
        stalled_s = STALLED_AFTER_S / 2 if self.executors.free_slots else STALLED_AFTER_S
        for executor in list(self.executors.by_id.values()):
            if not executor.queue or executor.stopping:
                continue
            head, age_s = executor.queue[0], now - executor.head_since_s
            if executor.ready and self.connected and age_s >= ANNOUNCE_AFTER_S and not head.announced:
                head.announced = True
                started.append((*head.ref, age_s))
            if age_s >= ANNOUNCE_AFTER_S:
                self._let_outlive(executor)
            if head.notice is not None and now >= head.notice.end_s and not head.forced_outcome:
                self._end(head, head.notice.outcome, head.notice.reason)
            if executor.suspended:
                continue
            if not executor.ready:
                if age_s > START_WITHIN_S:
                    executor.start_timed_out = True
                    self.executors.stop(executor, 0.0, self._actions)
                continue
            self._check_time_limit(head, age_s, now)
            if len(executor.queue) > 1 and age_s > stalled_s:
                # This task is longer than the others of its job: what was handed ahead must not wait for it.
                head.job.average_s, head.job.prefetch = max(head.job.average_s, age_s), 1
                self._recall(executor)
        self._ask_for_leases(now)  # first, so that a task that is shown as running has its lease
        if started:
            self._actions.append(ev.ReportStarted(tuple(started)))
        self._give_back(now)
        self.executors.stop_abandoned_workers(now, self._actions)
        self._finish_event(now)

    def _check_time_limit(self, attempt: LocalAttempt, age_s: float, now: float) -> None:
        """Ends an attempt that has reached its time limit, or warns one that is near it."""
        limit_s = attempt.job.spec.timeout_s
        if attempt.notice is None and not attempt.forced_outcome:
            # An exit may be reported late. If it came before this time, `take_back_late_timeout` withdraws the timeout.
            attempt.undisturbed_until_s = now
        if limit_s and age_s >= max(limit_s, ANNOUNCE_AFTER_S) and not attempt.forced_outcome:
            self._end(attempt, "timed_out", f"ran longer than its limit of {limit_s:g} s")
        elif limit_s and not attempt.should_stop and warnings.is_near_time_limit(attempt, age_s):
            self._warn(attempt, ev.Notice("timed_out", f"stopped at the warning of its limit of {limit_s:g} s"))

    def _give_back(self, now: float) -> None:
        """Returns to the leader the attempts that have waited too long for a slot."""
        for attempt in self.executors.overdue(now - GIVE_BACK_AFTER_S):
            attempt.state = "dropped"
            self._dropped.append(attempt)
            self._report_unstarted(attempt, "returned", NO_SLOT)

    # ------------------------------------------------------------ the end of each event

    def _finish_event(self, now: float) -> None:
        """Ends the handling of an event: cleans the queue, starts what can start, and stores and sends new reports."""
        if self._dropped:
            self.executors.drop_waiting(self._dropped)
            self._dropped.clear()
        if self.suspended_jobs or self._suspended_heads:
            self._suspend_heads(now)
        for executor in self.executors.lend_slots(self._lending) if self._lending else ():
            if len(executor.queue) > 1:
                self._recall(executor)  # The running task may wait for one that is queued behind it.
        if not self._closed:
            self.executors.dispatch(now, self._actions)
        if self.ready_reports:
            reports, self.ready_reports = tuple(self.ready_reports), []
            for report in reports:
                self.pending[report.job, report.task, report.attempt] = report
            self._actions.append(ev.KeepReports(reports, send=self.connected))
        while self._released:  # after their reports are on disk
            self._actions.append(ev.Release(self._released.pop()))

    def _suspend_heads(self, now: float) -> None:
        """Suspends exactly those executors that run a task of a suspended job; their clock stops too."""
        executors, before = self.executors.by_id, self._suspended_heads
        self._suspended_heads = {
            executor.id: executor.queue[0].ref
            for executor in executors.values()
            if executor.queue and executor.queue[0].job.id in self.suspended_jobs
        }
        for number, ref in self._suspended_heads.items():
            if before.get(number) != ref:  # each command is a process of its own
                executors[number].suspend(JOB, now)
                self._actions.append(ev.Suspend(number, JOB))
                self._let_outlive(executors[number])
                if len(executors[number].queue) > 1:
                    self._recall(executors[number])  # what was handed ahead, of whatever job, must not wait for it
        for number in before.keys() - self._suspended_heads.keys():
            if number in executors:
                executors[number].resume(JOB, now)
                self._actions.append(ev.Resume(number, JOB))
                self._let_outlive(executors[number])
