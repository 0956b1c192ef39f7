"""The agents' connections to the leader: reconciles each agent with the state, and turns frames into log commands.

A heartbeat is answered only after a read barrier that began after its arrival. A master that was deposed, disconnected
or frozen cannot pass the barrier, so it cannot renew a lease.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine, Iterable
from itertools import groupby
from operator import attrgetter, itemgetter

import msgspec
from aiohttp import WSMsgType, web

from depalma.common.joining import is_signed
from depalma.consensus import LogCommandTooLarge, NotLeader, OutcomeUnknown
from depalma.errors import Rejected
from depalma.master.blobs.cached_copies import should_spare_cache
from depalma.master.leader.admission import Admission, receive_hello, stranger
from depalma.master.leader.agent_queries import AgentQueries
from depalma.master.leader.agent_session import AgentSession, NotAdmitted
from depalma.master.leader.checkpoints import commit_checkpoint
from depalma.master.leader.context import LeaderContext
from depalma.master.leader.environments import EnvironmentService
from depalma.master.leader.exec_sessions import ExecSessions
from depalma.master.leader.failure_review import FailureReview
from depalma.master.leader.gang_members import GangMembers, idle_answers
from depalma.master.leader.host_health import HostHealth
from depalma.master.leader.kept_workers import end_retired
from depalma.master.leader.known_masters import urls
from depalma.master.leader.leases import Leases
from depalma.master.leader.report_batches import in_parts
from depalma.master.leader.samples import new_rungs, newly_awaiting_room, replace_samples
from depalma.master.leader.suspensions import Suspensions
from depalma.master.leader.task_messages import TaskMessages, frames_of
from depalma.master.scheduler.preemption import Eviction
from depalma.master.state.commands import (
    AckCode,
    AnyLogCommand,
    AwaitRoom,
    ExtendLeases,
    FailCode,
    FinishOutcome,
    FinishTasks,
    HostLost,
    HostRecovered,
    HostSuspect,
    LoseAttempts,
    NoteCards,
    NoteOwner,
    ReachRungs,
    ReleaseWorkers,
    StartTasks,
)
from depalma.master.state.handlers.code import MAX_TEXT
from depalma.master.state.jobs import Attempt, Job
from depalma.model import AttemptRef, Load, Report
from depalma.model.api.views import Outage
from depalma.model.machines.lease import RENEWALS
from depalma.model.protocols import agents as protocol
from depalma.model.protocols.agents import (
    AskLeases,
    CheckpointStored,
    CodeAcknowledged,
    CodeLog,
    CodeProblem,
    Forget,
    FromAgent,
    Heartbeat,
    HeartbeatAnswer,
    Hello,
    LeasesGranted,
    MastersChanged,
    OwnerReport,
    Refused,
    Reports,
    Samples,
    Started,
    Welcome,
)

log = logging.getLogger(__name__)

#: After an agent has returned waiting tasks, it gets none ahead for this long.
NO_AHEAD_S = 5.0
_OUTCOME = attrgetter("outcome")


def _all_succeeded(reports: Iterable[Report]) -> bool:
    return {"succeeded"}.issuperset(map(_OUTCOME, reports))


class AgentSessions:
    """The agents that are connected to this master; only a leader has any."""

    def __init__(self, context: LeaderContext, leases: Leases) -> None:
        self._context = context
        self._leases = leases
        self.orders = TaskMessages(context)  #: sends assignments and kills to the agents
        self.by_host: dict[str, AgentSession] = {}
        self.capacity_version = 0  #: grows when connections change the available capacity
        self.queries = AgentQueries(context, self.by_host)
        self.suspensions = Suspensions(context, self.orders, self.by_host)
        self.exec_sessions = ExecSessions(self.by_host)
        self.review = FailureReview(context, self.orders, self.by_host)
        self._gang_members = GangMembers(context, self.orders, self.by_host)
        self.health = HostHealth(context, self.review, self.by_host, self._capacity_changed)
        self.environments = EnvironmentService(
            context, self.by_host, self.orders.data_locations, self._spawn, self._propose
        )
        self._admission = Admission(context, leases, self.by_host)
        self._heartbeats: list[tuple[AgentSession, Heartbeat]] = []
        self._heartbeat_task: asyncio.Task[None] | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self._is_over = False  #: the leadership that these sessions belong to
        self.on_capacity: Callable[[], None] = lambda: None  #: called when a host can take new tasks

    def _capacity_changed(self) -> None:
        """Invalidates the cached capacity of the hosts, and wakes the dispatch loop."""
        self.capacity_version += 1
        self.on_capacity()

    # ------------------------------------------------------------ for the API

    def load_of(self, host: str) -> Load:
        """Returns the last reported load of a host; zeros if it is not connected."""
        session = self.by_host.get(host)
        return session.load if session is not None else Load()

    def why_ending(self, host: str, ref: AttemptRef) -> Eviction:
        """Returns why this leader told the host to end a live attempt, if it did."""
        session = self.by_host.get(host)
        if session is None:
            return Eviction()
        order = session.killed.get((ref, "moved"))
        return Eviction(order.reason if order else "", session.preempted_for.get(ref, 0))

    def clones(self) -> dict[str, str]:
        """Returns the hosts whose name a second agent asks for, with its address."""
        return self._admission.clones()

    def turned_away(self) -> list[str]:
        """Returns the unknown hosts whose agents have asked lately."""
        return self._admission.turned_away()

    def waiting_agent(self, host: str) -> str:
        """Returns advice for the operator if a new agent of this host is being refused, and otherwise ""."""
        return self._admission.waiting(host)

    def last_seen_s(self, host: str) -> float | None:
        """Returns the time since the host's last heartbeat; None if this leader has had none."""
        return self._leases.last_seen_s(host, self._context.clock())

    def outage_of(self, job: Job, index: int, attempt: Attempt) -> Outage | None:
        """Returns since when a live attempt's host is silent and when the attempt will move; None if it is heard."""
        context = self._context
        host = context.state.hosts[attempt.host]
        if not (host.state == "suspect" and context.leading):
            return None
        now = context.clock()
        silent_s = self._leases.silent_s(host.name, now)
        if not host.is_silent and silent_s < self._leases.suspect_after_s:
            return None  # it is only unhealthy
        left_s = self._leases.left_s(host.name, host.facts, now, attempt.lease_s)
        silent_since, moves_at = round(context.wall() - silent_s), round(context.wall() + left_s)
        runs_again = job.spec.restartable and not job.is_cancelled(index)
        return Outage(f"{job.id}.{index}", host.name, silent_since, moves_at, runs_again, self.waiting_agent(host.name))

    def is_heard(self, host: str) -> bool:
        """Returns whether a host's agent is connected and still sends heartbeats."""
        leases = self._leases
        return host in self.by_host and leases.silent_s(host, self._context.clock()) < leases.suspect_after_s

    def give_up(self, host: str, incarnation: str) -> None:
        """Refuses further leases to an agent whose host an operator has declared lost, and disconnects it."""
        self._leases.give_up(host, incarnation)
        if host in self.by_host:
            self.dismiss(self.by_host[host], Refused(f"host {host} was declared lost", restart_incarnation=True))

    async def gone(
        self,
        host: str,
        incarnation: str,
        reason: str,
        reports: tuple[Report, ...] = (),
        surviving: frozenset[AttemptRef] = frozenset(),
    ) -> None:
        """Records that an agent died and its monitor killed its tasks, so that they move without waiting for a lease.

        `reports`: attempts that ended before, and that the agent had not reported. `surviving`: commands that wait for
        the next agent instead.
        """
        context = self._context
        # A report of a surviving attempt is stale: the attempt was given back once, and assigned there again.
        reports = tuple(each for each in reports if (each.job, each.task, each.attempt) not in surviving)
        try:
            for part in in_parts(reports):
                await context.execute(FinishTasks(host, incarnation, part, context.wall()))
            if not surviving:
                await context.execute(HostLost(host, incarnation, reason, context.wall()))
            elif host in context.state.hosts:
                known = context.state.hosts[host]
                if known.state == "up":
                    await context.execute(HostSuspect(host, incarnation, reason, context.wall()))
                dead = tuple(ref for ref in known.attempts if ref not in surviving)
                if dead:
                    await context.execute(LoseAttempts(host, incarnation, dead, "its agent died", context.wall()))
        except Rejected as refusal:
            log.info("host %s, incarnation %s is gone already: %s", host, incarnation, refusal)

    # ------------------------------------------------------------ connections

    async def serve(self, websocket: web.WebSocketResponse, host: str, *, joined: bool = False) -> None:
        """Serves one agent's connection until it ends. `joined`: it came with credentials of its own."""
        try:
            hello = await receive_hello(websocket, host, joined=joined)
            session = await self._admit(hello, websocket)
        except NotAdmitted as error:
            log.info("agent of host %s refused: %s", host, error)
            await websocket.send_bytes(protocol.encode(error.refusal))
            await websocket.close()
            return
        writer = self._spawn(session.write_outbox())
        try:
            await self._read(session, websocket)
        finally:
            writer.cancel()
            session.abandon()
            self.exec_sessions.lost(session)
            replace_samples(self._context.state, session, ())
            if self.by_host.get(host) is session:
                del self.by_host[host]
                self.capacity_version += 1
            log.info("agent of host %s disconnected", host)

    async def _admit(self, hello: Hello, websocket: web.WebSocketResponse) -> AgentSession:
        """Admits an agent, and returns its session, which replaces an earlier one of its host. Errors: NotAdmitted."""
        self._check_leading()
        await self._admission.admit(hello)
        self._check_leading()
        if hello.host not in self._context.state.hosts:
            raise NotAdmitted(stranger(hello.host))
        session = AgentSession(hello.host, hello.incarnation, hello.facts, websocket)
        self.welcome(session)
        # No await from here on: an earlier commit is in the state that _reconcile reads, a later one finds the session.
        earlier = self.by_host.get(hello.host)
        if earlier is not None:
            earlier.close()
        self.by_host[hello.host] = session
        self.capacity_version += 1
        self._leases.heard(hello.host, self._context.clock())
        self._reconcile(session, hello)
        self.health.told(session, hello.health)
        log.info("agent of host %s connected (incarnation %s)", hello.host, hello.incarnation)
        self.on_capacity()
        return session

    def _check_leading(self) -> None:
        """Refuses an agent once the leadership that these sessions belong to has ended.

        That holds even if this master leads again: the new leadership has its own leases, and would not count
        heartbeats that arrive here. Errors: NotAdmitted.
        """
        if self._is_over or not self._context.leading:
            raise NotAdmitted(Refused("this master does not lead any more"))

    def welcome(self, session: AgentSession) -> None:
        """Sends the agent its settings; call it again when these have changed."""
        settings = self._context.config.settings
        host = self._context.state.hosts[session.host]
        session.slots_told, session.policy_told = host.configured_slots, host.owner_policy
        session.pause_told = host.pause
        known = host.presence
        lease_s = self._leases.lease_of(host.facts)
        welcome = Welcome(
            self._context.term,
            self._context.master_id,
            lease_s,
            min(settings.lease_times.renew_s, lease_s / RENEWALS),
            tuple(urls(self._context.state, self._context.config).values()),
            session.slots_told,
            survival=settings.survival,
            owner_policy=session.policy_told,
            pause=host.pause,
            is_restored=should_spare_cache(self._context.state.restore, self._context.wall()),
            owner_known=OwnerReport(known.reason, known.step, known.suspended) if known else OwnerReport(),
        )
        session.send(welcome)

    def dismiss(self, session: AgentSession, refusal: Refused) -> None:
        """Tells the agent why it must go, and removes its session at once."""
        log.info("agent of host %s is sent away: %s", session.host, refusal.reason)
        if self.by_host.get(session.host) is session:
            del self.by_host[session.host]
            self.capacity_version += 1
        session.dismiss(refusal)  # its tasks are lost only when it reports their end, or when its lease is over

    def _reconcile(self, session: AgentSession, hello: Hello) -> None:
        """Makes a newly connected agent match the state, whatever frames it has missed.

        It is told to forget attempts that the state does not count, and is sent missing assignments, pending kills,
        suspensions and the rest of the code log.
        """
        state = self._context.state
        counted = set(state.hosts[session.host].attempts)
        running, ended = set(hello.running), set(hello.unreported)
        stray = running - counted
        if stray:
            session.send(Forget(self.orders.next_order(), self._context.term, tuple(sorted(stray))))
        self.suspensions.begin(session)
        end_retired(session, state.hosts[session.host])
        self.assign(session, sorted(counted - running - ended))
        for job, refs in groupby(sorted(counted), key=itemgetter(0)):
            self.orders.send_stop_orders(state.jobs[job], [ref[1] for ref in refs], {session.host: session})
            self.orders.send_changes(state.jobs[job], {session.host: session})
        # Entries that the agent has applied without a recorded acknowledgement are sent again, to be acknowledged
        # again.
        session.code_sent = min(hello.code_index, state.hosts[session.host].code_index)
        self.send_code(session)

    def assign(self, session: AgentSession, refs: Iterable[AttemptRef]) -> None:
        """Sends committed assignments in the background, once their arguments are available."""
        self._spawn(self.orders.assign(session, refs))

    def tell_masters(self) -> None:
        """Sends all agents the current masters, so that they find the next leader."""
        named = tuple(urls(self._context.state, self._context.config).values())
        for session in self.by_host.values():
            session.send(MastersChanged(named))

    def send_code(self, session: AgentSession, *, again: bool = False) -> None:
        """Sends an agent the entries of the code log that were not sent over this connection yet.

        The code log is the numbered list of code changes that every host applies. `again` tells the agent to retry at
        once an entry that has failed there, even if that entry runs a command.
        """
        for entries in frames_of(self._context.state.code[session.code_sent :]):
            session.code_sent = entries[-1].index
            session.send(CodeLog(self.orders.next_order(), self._context.term, entries, again))

    def retry_code(self, hosts: set[str]) -> list[str]:
        """Makes hosts that are behind in the code log (the list of code changes) retry their failed entry.

        An empty `hosts` means all. The entries that a host has not acknowledged are sent again. Returns the hosts that
        were told to retry.
        """
        asked = self.behind_in_code(hosts)
        for name in asked:
            session = self.by_host[name]
            session.code_sent = self._context.state.hosts[name].code_index
            self.send_code(session, again=True)
        return asked

    def behind_in_code(self, hosts: set[str]) -> list[str]:
        """Returns those of these hosts, or of all if it is empty, that are connected and lack some of the code log."""
        state = self._context.state
        connected = (state.hosts.get(name) for name in self.by_host if not hosts or name in hosts)
        return sorted(host.name for host in connected if host is not None and host.code_index < state.code_index)

    # ------------------------------------------------------------ frames

    async def _read(self, session: AgentSession, websocket: web.WebSocketResponse) -> None:
        """Handles an agent's frames until its connection ends, or a frame cannot be decoded."""
        async for message in websocket:
            if message.type is not WSMsgType.BINARY:
                break
            try:
                frame = protocol.decode_from_agent(message.data)
            except msgspec.MsgspecError as error:
                log.warning("host %s sent a frame that cannot be read (%s); closing", session.host, error)
                break
            self._handle(session, frame)

    def _handle(self, session: AgentSession, frame: FromAgent) -> None:
        """Dispatches one frame of an agent.

        Whatever needs a commit runs in an asyncio task, so that reading goes on.
        """
        # Asyncio tasks start in the order of their creation, so a report cannot overtake the `Started` before it.
        match frame:
            case Reports():
                self._spawn(self._record(session, self._without_consequences(session, frame)))
            case Heartbeat():
                self._heartbeat(session, frame)
            case Started():
                command = StartTasks(session.host, session.incarnation, frame.tasks, self._context.wall())
                self._spawn(self._propose(session, command))
            case AskLeases():
                self._spawn(self._extend_leases(session, frame))
            case protocol.WorkersEnded(workers) if session.retired_workers.issuperset(workers):
                self._spawn(self._propose(session, ReleaseWorkers(session.host, workers, self._context.wall())))
            case CheckpointStored():
                self._spawn(commit_checkpoint(self._context, self.queries, session, frame))
            case protocol.RendezvousOffer():
                self._spawn(self._gang_members.take_offer(session, frame))
            case CodeAcknowledged():
                self._code_acknowledged(session, frame)
            case CodeProblem():
                self._spawn(self._code_failed(session, frame))
            case OwnerReport(reason, step, suspended):
                told = NoteOwner(session.host, session.incarnation, reason, step, suspended, self._context.wall())
                self._spawn(self._propose(session, told))
            case protocol.CardList():
                self._spawn(self._note_cards(session, frame))
            case Samples():
                self._take_samples(session, frame)
            case _ if isinstance(frame, protocol.Answer):
                session.answered(frame)
            case protocol.EnvironmentList() | protocol.ImageList() | protocol.InstallationFailed():
                self.environments.take(session, frame)
            case Hello():
                log.warning("host %s sent a second hello; closing", session.host)
                session.close()

    def _take_samples(self, session: AgentSession, frame: Samples) -> None:
        """Stores an agent's measurements of its running attempts, and acts on them.

        Idle members of a gang are told for how long the whole gang has been idle. Attempts that have ended, but wait
        for room in the blob store, are recorded as such in the state, and so are new rungs of trials.
        """
        state = self._context.state
        if reached := new_rungs(session, frame.tasks):
            self._spawn(self._propose(session, ReachRungs(session.host, reached, self._context.wall())))
        replace_samples(state, session, frame.tasks)
        for answer in idle_answers(state, frame.tasks):
            session.send(answer)
        if ended := newly_awaiting_room(state, session):
            command = AwaitRoom(
                session.host, session.incarnation, tuple(ended), self._context.wall(), tuple(ended.values())
            )
            self._spawn(self._propose(session, command))

    def _without_consequences(self, session: AgentSession, frame: Reports) -> Reports:
        """Returns the reports without the failures that another member of their gang may have caused.

        Each of those is recorded in the background, once the other members have been asked.
        """
        if _all_succeeded(frame.reports):
            return frame
        others = []
        for report in frame.reports:
            if self._gang_members.may_be_consequence(report):
                self._spawn(self._record_after_cause(session, report))
            else:
                others.append(report)
        return Reports(tuple(others))

    async def _record_after_cause(self, session: AgentSession, report: Report) -> None:
        """Records a gang member's failure only after any loss of another member that may have caused it."""
        await self._gang_members.await_cause(session, report)
        if self.by_host.get(session.host) is session:  # Otherwise the agent repeats the report on its next connection.
            await self._record(session, Reports((report,)))

    async def _record(self, session: AgentSession, frame: Reports) -> None:
        """Reviews the failures among an agent's reports, commits the reports, and confirms them to the agent."""
        context, reports = self._context, frame.reports
        if has_failures := not _all_succeeded(reports):
            reports = await self.review.reviewed(session, reports)
        host = context.state.hosts.get(session.host)
        live = host.attempts if host is not None else {}  # rates of a finished job would never be dropped
        fresh = [each for each in reports if (each.job, each.task, each.attempt) in live]
        # A pilot that has ended soon says nothing of the next, so none is queued ahead or has others queued behind it.
        context.rates.note_reports(fresh, lambda job: not context.state.jobs[job].spec.pilots_of)
        if reports and not has_failures:
            self.review.note_successes(session.host, fresh)
        elif any(report.outcome == "returned" for report in frame.reports):
            session.no_ahead_until = context.clock() + NO_AHEAD_S
            self.capacity_version += 1
        for part in in_parts(reports):
            command = FinishTasks(session.host, session.incarnation, part, context.wall())
            outcome = await self._propose(session, command)
            if isinstance(outcome, FinishOutcome):
                over = (*outcome.recorded, *outcome.stale)
                session.forget_kills(over)
                # Nothing waits for the confirmation of a success; a task that was returned may come again at once.
                session.confirm(over, at_once=bool(outcome.stale) or not _all_succeeded(part))

    async def _note_cards(self, session: AgentSession, frame: protocol.CardList) -> None:
        """Records the GPUs that an agent has found."""
        host = self._context.state.hosts.get(session.host)
        if host is not None and host.cards != frame.cards:
            await self._propose(
                session, NoteCards(session.host, session.incarnation, frame.cards, self._context.wall())
            )
        session.awaits_cards = False
        self.capacity_version += 1
        self.on_capacity()

    async def _extend_leases(self, session: AgentSession, frame: AskLeases) -> None:
        """Grants attempts longer leases, but only after a commit, so that later leaders honour them too."""
        command = ExtendLeases(session.host, session.incarnation, frame.leases, self._context.wall())
        await self._propose(session, command)
        host = self._context.state.hosts.get(session.host)
        if host is not None and host.incarnation == session.incarnation:
            live = [ref for ref, _ in frame.leases if ref in host.attempts]
            session.send(LeasesGranted(tuple((ref, host.attempts[ref].lease_s) for ref in live)))

    def _heartbeat(self, session: AgentSession, frame: Heartbeat) -> None:
        """Notes a heartbeat's arrival, load and health, and queues it to be answered after the next read barrier."""
        self._leases.heard(session.host, self._context.clock())
        self._leases.note_ended(session.host, frame.ended)
        session.load = frame.load
        session.free_slots = frame.free_slots
        self.health.told(session, frame.health)
        for ref, reason in frame.warned_members:
            self._gang_members.warn_others(session, ref, reason)
        if frame.leaving and not session.leaving:
            session.leaving = True
            self.capacity_version += 1
        self._heartbeats.append((session, frame))
        if self._heartbeat_task is None:
            self._heartbeat_task = self._spawn(self._answer_heartbeats())

    async def _answer_heartbeats(self) -> None:
        """Answers all waiting heartbeats after one common read barrier.

        An answer renews the agent's lease, so only a master that is certain to lead may give it.
        """
        try:
            while self._heartbeats:
                beats, self._heartbeats = self._heartbeats, []
                try:
                    await self._context.confirm_leadership()
                except (NotLeader, OutcomeUnknown) as error:
                    log.info("%d heartbeats are not answered: %s", len(beats), error)
                    continue
                term = self._context.term
                for session, frame in beats:
                    session.send(HeartbeatAnswer(frame.sequence, frame.sent_s, term))
                    self._recover(session)
        finally:
            self._heartbeat_task = None

    async def renew(self, host: str, incarnation: str) -> int | None:
        """Handles a heartbeat that came outside the agent's WebSocket, and renews the lease after a read barrier.

        Returns the term, or None if that incarnation is not connected. Errors: NotLeader, OutcomeUnknown.
        """
        session = self.by_host.get(host)
        if session is None or session.incarnation != incarnation:
            return None
        self._leases.heard(host, self._context.clock())
        await self._context.confirm_leadership()
        if self.by_host.get(host) is not session:
            return None
        self._recover(session)
        return self._context.term

    def _recover(self, session: AgentSession) -> None:
        """Proposes that a host is up again, if the state has it as silent although its heartbeat has just come."""
        host = self._context.state.hosts.get(session.host)
        if host is not None and host.is_silent:
            # It was frozen for less than its lease and kept its connection, so there is no new hello.
            back = HostRecovered(session.host, session.incarnation, self._context.wall())
            self._spawn(self._propose(session, back))

    def _code_acknowledged(self, session: AgentSession, frame: CodeAcknowledged) -> None:
        """Records in the state that a host has applied an entry of the code log (the list of code changes).

        An acknowledgement with a wrong signature is only logged.
        """
        secrets, revoked = self._context.secrets, self._context.state.revocations
        if not is_signed(secrets, revoked, session.host, frame.index, frame.tree_digest, frame.signature):
            log.warning("host %s acknowledged code %d with a wrong signature", session.host, frame.index)
            return
        command = AckCode(
            session.host,
            session.incarnation,
            frame.index,
            frame.tree_digest,
            frame.signature,
            self._context.wall(),
            frame.exit_code,
            frame.output[-MAX_TEXT:],
        )
        self._spawn(self._propose(session, command))

    async def _code_failed(self, session: AgentSession, frame: CodeProblem) -> None:
        """Records in the state that a host could not apply an entry of the code log (the list of code changes)."""
        reason, output = frame.reason[-MAX_TEXT:], frame.output[-MAX_TEXT:]
        wall = self._context.wall()
        command = FailCode(session.host, session.incarnation, frame.index, reason, wall, frame.exit_code, output)
        await self._propose(session, command)

    async def _propose(self, session: AgentSession, command: AnyLogCommand) -> object:
        """Proposes a log command for something that an agent has said. Returns the command's value; None if it failed.

        If the outcome is unknown, the connection is closed, so that the agent reconnects and says it again.
        """
        try:
            return (await self._context.execute(command)).value
        except (NotLeader, OutcomeUnknown, LogCommandTooLarge) as error:
            log.info("what host %s said is not recorded: %s", session.host, error)
            session.close()
        except Rejected as refusal:
            log.warning("what host %s said was refused: %s", session.host, refusal)
            if refusal.code == "wrong_tree" and not session.code_sent_whole:
                # The host's code directory belongs to another code log. Sending ours from the first entry makes the
                # agent rebuild it.
                session.code_sent_whole, session.code_sent = True, 0
                self.send_code(session)
        return None

    # ------------------------------------------------------------ end of leadership

    def close_all(self) -> None:
        """Closes all connections, so that the agents look for the new leader."""
        self._is_over = True
        self.exec_sessions.close_all()
        for session in self.by_host.values():
            session.close()
        self.by_host.clear()
        self.capacity_version += 1

    def connected(self) -> Iterable[AgentSession]:
        return self.by_host.values()

    def _spawn(self, work: Coroutine[object, object, object]) -> asyncio.Task[None]:
        """Runs work in the background, and keeps a reference to its asyncio task until it ends."""
        task: asyncio.Task[None] = asyncio.create_task(work)  # type: ignore[arg-type]
        self._tasks.add(task)
        task.add_done_callback(self._ended)
        return task

    def _ended(self, task: asyncio.Task[None]) -> None:
        """Forgets a finished background task, and reports its exception to the event loop's handler."""
        self._tasks.discard(task)
        if not task.cancelled() and task.exception() is not None:
            # Not an expected refusal but a defect: the process ends, and another master takes over.
            asyncio.get_running_loop().call_exception_handler(
                {"message": "a leader's service failed", "exception": task.exception(), "task": task}
            )
