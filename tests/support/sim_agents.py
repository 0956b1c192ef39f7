"""Simulated agents: the product's AgentCore, connected to the product's leader over slow and unreliable connections.

Clocks drift; agents, monitors and whole hosts are killed and frozen. On one host only one process fails at a time, as
the design assumes; if two fail at once, the whole machine counts as lost.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

import msgspec

from depalma import __version__
from depalma.agent.core import events as ev
from depalma.agent.core.agent_core import AgentCore
from depalma.agent.core.outliving_commands import on_distinct_slots
from depalma.agent.projects.needs import EnvironmentNeed, ProjectSnapshotNeed
from depalma.agent.scratch.needs import StagedFilesNeed
from depalma.model import AttemptRef, HostFacts, Load, Report
from depalma.model.machines.lease import CONFIRM_WITHIN_S
from depalma.model.output.tail import OutputTail, not_kept
from depalma.model.protocols import agents as protocol
from depalma.testing.cluster import Violation
from tests.support.sim_checkpoints import checkpoint_of
from tests.support.sim_masters import SLOTS, SimMaster, drifting
from tests.support.sim_processes import KILLED_WITHIN_S, SimProcesses
from tests.support.sim_wire import NetworkCuts, OneWayLink, ServerSocket

if TYPE_CHECKING:
    from tests.support.sim_hosts import SimHosts

_FACTS = HostFacts(SLOTS, 2, 8 << 30, 1, __version__, "3.11", "simulated")
#: intervals and timeouts, as in agent/session.py and agent/leader_connection.py
_LOOK_S, _TICK_S, _PATIENCE_S, _GIVE_UP_S = 0.05, 0.1, 0.3, 2.0
#: a monitor tries for this long to report that its agent is dead
_TELL_S = 6.0


class SimConnection:
    """A WebSocket between an agent and a master."""

    def __init__(self, agent: SimAgent, master: SimMaster, cuts: NetworkCuts) -> None:
        timeline, here, there = agent.hosts.timeline, agent.name, master.master_id
        self.master = master
        self._agent = agent
        self._sent_s: deque[float] = deque()
        self._down = OneWayLink(
            timeline, cuts.delay_s, partial(cuts.cut, there, here), lambda data: agent.came(self, data)
        )
        self._up = OneWayLink(timeline, cuts.delay_s, partial(cuts.cut, here, there), self._arrived)
        self._socket = ServerSocket(master.loop, self._down.put)
        master.accept(agent.host, self._socket)

    def send(self, frame: protocol.FromAgent) -> None:
        """Send a frame to the master."""
        self._sent_s.append(self._agent.hosts.now)
        self._up.put(protocol.encode(frame))

    def close(self) -> None:
        """Close the connection from the agent's side, as the system does when the agent dies."""
        self._sent_s.append(self._agent.hosts.now)
        self._up.put(None)

    def _arrived(self, data: bytes | None) -> None:
        sent_s = self._sent_s.popleft()
        if self.master.alive:
            if data is not None and isinstance(protocol.decode_from_agent(data), protocol.Hello | protocol.Heartbeat):
                self._agent.heard_s = max(self._agent.heard_s, sent_s)
            self._socket.came(data)


class SimAgent:
    """One machine: its agent process and session, and what survives the agent (processes, journal, clock).

    `name`: the machine's name; `host`: the name under which its agent connects, if that is another one.
    """

    def __init__(self, hosts: SimHosts, name: str, rates: tuple[float, ...], *, exits: bool, host: str = "") -> None:
        self.name = name
        self.host = host or name
        self.hosts = hosts
        self.core: AgentCore | None = None
        self.frozen = False
        self.retired = False
        self.heard_s = 0.0  #: when it sent the last frame that reached a master and may have begun a lease
        self.granted_s: dict[AttemptRef, float] = {}  #: the leases that leaders have sent it
        self._inherited: dict[AttemptRef, list[str]] = {}  #: the earlier incarnations that have had a command
        self._welcome: protocol.Welcome | None = None
        self._newest_lease: ev.RenewLease | None = None
        self.clock = drifting(hosts.masters.cluster.clock, hosts.random, rates)
        self.processes = SimProcesses(hosts.timeline, hosts.random, self.clock, hosts.executions, self.tell)
        self._exits = exits  #: the agent exits after losing its lease, instead of continuing as a new incarnation
        self._generation = 0
        self._incarnations = 0
        self._over: list[str] = []
        self._epoch = 0  #: grows with each incarnation, so that events for earlier ones are dropped
        self._journal: dict[AttemptRef, Report] = {}
        self._held: list[Callable[[], None]] = []  #: events that arrived while it was frozen
        self._events: deque[ev.AnyEvent] = deque()
        self._rejoin_order: Callable[[], None] | None = None  #: while it waits for a frozen monitor
        self._handling = False
        self._connection: SimConnection | None = None
        self._whole = False
        self._beat = 0
        self._beat_s = self._next_beat_s = self._next_tick_s = 0.0
        self._unanswered_s: float | None = None

    # ------------------------------------------------------------ process

    @property
    def idle(self) -> bool:
        """Whether the agent is connected, without live attempts or pending reports."""
        return self.core is not None and self.core.connected and not self.core.attempts and not self.core.pending

    def holds_lease(self, incarnation: str = "") -> bool:
        """Whether this incarnation (by default the current one) believes that it has a lease."""
        core = self.core
        if core is None or incarnation not in ("", core.incarnation):
            return False
        return self.clock.monotonic() < core.leases.until_s

    def incarnations_of(self, ref: AttemptRef) -> list[str]:
        """Returns the incarnations under which a live attempt has run."""
        return [*self._inherited.get(ref, ()), f"{self.name}-{self._incarnations}"]

    def start(self) -> None:
        """Start the agent process with the pending reports of the last one."""
        if self.core is not None or self.retired:
            return
        self._generation += 1
        self._epoch += 1
        self.core = self.hosts.make_core(slots=SLOTS, python="3.11", incarnation=self._incarnation())
        self.core.need_kinds += (EnvironmentNeed, ProjectSnapshotNeed, StagedFilesNeed)
        self.core.pending.update(self._journal)
        self._whole, self._unanswered_s = True, None
        if self.processes.outliving:
            self._take_over()
        self._look(self._generation)

    def _take_over(self) -> None:
        processes = self.processes
        assert self._welcome is not None
        self.hosts.faults["commands taken over"] += 1
        kept = on_distinct_slots(list(processes.outliving.values()))
        commands = tuple((command, processes.deadline_of(command.ref)) for command in kept)
        self._deliver(ev.TookOver(self._welcome, processes.lease_until, commands))
        self.tell(ev.AttemptsEnded(tuple(processes.outliving_reports.values())))

    def kill(self, why: str, *, tells: bool = True) -> None:
        """End the agent, by SIGKILL or by itself: the monitor kills what it does not keep, and tells the masters."""
        if self.core is None:
            return
        incarnation = self.core.incarnation
        self._end()
        self.processes.monitor(partial(self._report_death, incarnation, why, tells))

    def lose_power(self) -> None:
        """Cut the host's power: nothing is reported, and the unsynced journal may be lost."""
        if self.core is None:
            return
        self._end(silently=True)
        self.processes.kill_everything()
        if self.hosts.random.random() < 0.5:
            self._journal.clear()
            self._over.clear()
        self._start_later()

    def lose_monitor(self) -> None:
        """Kill the monitor: the agent kills all tasks and continues as a new incarnation."""
        if self.core is None:
            return

        def found_out() -> None:
            self.processes.kill_everything()
            self.tell(ev.LeaseLost("the monitor died"))
            if self._rejoin_order is not None:  # The dead monitor never got to it.
                self.processes.monitor(self._rejoin_order)

        self.hosts.timeline.after(self.hosts.random.uniform(0.0, KILLED_WITHIN_S), found_out)

    def retire(self) -> None:
        """Switch the machine off for good."""
        self.lose_power()
        self.processes.kill_everything()
        self.retired = True

    def stop(self) -> None:
        """Stop the agent by SIGTERM: it returns tasks that have not started, then exits."""
        generation = self._generation
        self._deliver(ev.Stopping())

        def leave() -> None:
            if self._generation != generation:
                return
            if self.processes.frozen:  # the agent waits for its monitor to end
                self.hosts.timeline.after(_LOOK_S, leave)
            else:
                self.kill("stopped")

        self.hosts.timeline.after(0.2, leave)

    def thaw(self) -> None:
        """Let a frozen agent continue."""
        self.frozen = False
        held, self._held = self._held, []
        for event in held:
            self._run_or_hold(event)

    def _incarnation(self) -> str:
        for ref in self.processes.outliving:
            self._inherited[ref] = self.incarnations_of(ref)
        if self.processes.live.keys() - self.processes.outliving.keys():
            raise Violation(f"I3: {self.name} begins anew while it runs {list(self.processes.live)}")
        if self._incarnations:
            self._over.append(f"{self.name}-{self._incarnations}")
        self._incarnations += 1
        return f"{self.name}-{self._incarnations}"

    def _end(self, *, silently: bool = False) -> None:
        self.core = None
        self.frozen = False
        self._generation += 1
        self._epoch += 1
        self._held.clear()
        self._events.clear()
        connection, self._connection = self._connection, None
        if connection is not None and not silently:
            connection.close()

    def _report_death(self, incarnation: str, why: str, tells: bool) -> None:
        if why == "agent died" and self.processes.outliving:
            self.processes.detach()
        else:
            self.processes.kill_everything()
        reports = tuple(self._journal.values())
        if incarnation and tells:
            self._tell_gone(incarnation, why, reports, frozenset(self.processes.outliving), self.hosts.now + _TELL_S)
        self._start_later()

    def _start_later(self) -> None:
        self.hosts.timeline.after(self.hosts.random.choice([0.05, 0.5, 2.0]), self.start)

    def _tell_gone(
        self, incarnation: str, why: str, reports: tuple[Report, ...], surviving: frozenset[AttemptRef], until_s: float
    ) -> None:
        """Report the dead agent to a reachable leader, and try again until one has recorded it."""
        again = partial(self._tell_gone, incarnation, why, reports, surviving, until_s)
        leaders = self.hosts.reachable_masters(self.name)
        if not leaders:
            if self.hosts.now < until_s:
                self.hosts.timeline.after(0.2, again)
            return
        master = self.hosts.random.choice(leaders)
        answered = list[bool]()

        def wait() -> None:
            if not any(answered) and self.hosts.now < until_s:
                again()

        def say() -> None:
            master.ask(
                lambda: master.leader_services.sessions.gone(self.host, incarnation, why, reports, surviving),
                answered.append,
            )

        self.hosts.timeline.after(self.hosts.cuts.delay_s(), say)
        self.hosts.timeline.after(1.0, wait)

    # ------------------------------------------------------------ the core and its actions

    def tell(self, event: ev.AnyEvent) -> None:
        """Deliver an event of this host to the agent a moment later, unless it is a new incarnation by then."""
        epoch = self._epoch
        self.hosts.timeline.after(
            0.0001, lambda: self._run_or_hold(lambda: self._deliver(event) if self._epoch == epoch else None)
        )

    def _run_or_hold(self, event: Callable[[], None]) -> None:
        if self.frozen:
            self._held.append(event)
        else:
            event()

    def _deliver(self, event: ev.AnyEvent) -> None:
        self._events.append(event)
        if self._handling:
            return
        self._handling = True
        while self._events and self.core is not None:
            for action in self.core.handle(self._events.popleft(), self.clock.monotonic()):
                self._do(action)
        self._handling = False

    def _do(self, action: ev.Action) -> None:
        monitor, processes = self.processes.monitor, self.processes
        match action:
            case ev.Launch():
                monitor(partial(processes.launch, action))
            case ev.StopCommand(attempt=ref):
                monitor(partial(processes.stop_command, ref))
            case ev.Recall(executor) if processes.is_worker(executor):
                processes.recall_tasks(executor)
            case ev.Recall(executor):
                monitor(partial(processes.recall_commands, executor))
            case ev.StartWorker(worker):
                processes.start_worker(worker)
            case ev.SendTasks():
                processes.send_tasks(action)
            case ev.StopWorker(worker):
                processes.stop_worker(worker)
            case ev.Suspend(int() as executor) | ev.Resume(int() as executor):
                line = self.core.executors.by_id[executor].queue if self.core is not None else ()
                what = executor if processes.is_worker(executor) else line[0].ref if line else 0
                monitor(partial(processes.suspend, what, isinstance(action, ev.Suspend)))
            case ev.Prepare(need):
                self.tell(ev.Prepared(need))
            case ev.Signal(ref):
                monitor(partial(processes.warned.add, ref))
            case ev.LetSave(ref):
                monitor(partial(processes.suspend, ref, False))
            case ev.Resume() | ev.Lower():
                pass  # the hosts have no owners
            case ev.RenewLease():
                self._renew(action)
            case ev.RequestLeases(leases):
                self._send(protocol.AskLeases(leases))
            case ev.ConfirmWorkersEnded(workers):
                self.hosts.faults["kept workers ended"] += 1
                self._send(protocol.WorkersEnded(workers))
            case ev.LetOutlive(command):
                monitor(partial(processes.let_outlive, command))
            case ev.Release(ref):
                monitor(partial(processes.release, ref))
            case ev.KeepReports(reports, send):
                self._journal.update({(one.job, one.task, one.attempt): one for one in reports})
                if send:
                    self._send(protocol.Reports(reports))
            case ev.Upload(attempt=ref):
                self._hand_over(ref)
            case ev.SendReports(reports):
                self._send(protocol.Reports(reports))
            case ev.ReportStarted(tasks):
                wall = self.hosts.masters.cluster.clock.time()
                self._send(protocol.Started(tuple((*task[:3], wall - task[3]) for task in tasks)))
            case ev.Reconnect():
                self._disconnect()
            case ev.KillAll(must_rejoin=must_rejoin):
                self._cut_off(must_rejoin=must_rejoin)
            case ev.Leave():
                self.kill("the agent left")
            case _:
                raise AssertionError(f"not simulated: {action}")

    def _renew(self, lease: ev.RenewLease) -> None:
        """Tells monitor and watchdog the deadlines."""
        assert self.core is not None
        executors = self.core.executors.by_id.values()
        workers = {each.queue[0].ref: each.id for each in executors if each.is_worker and each.queue}
        longer = {workers.get(ref, ref): until_s for ref, until_s in lease.longer.items()}
        self.processes.monitor(partial(self.processes.renew, lease.until_s, longer))
        self._newest_lease = lease

        def watchdog() -> None:
            is_renewed = self._newest_lease is not None and self._newest_lease.until_s > lease.until_s
            if self.processes.frozen and not is_renewed and self.core is not None and self.core.incarnation:
                self.lose_monitor()

        for deadline_s in sorted({lease.until_s, *longer.values()}) if longer else ():
            self.hosts.timeline.after(max(0.0, self.clock.true_s(deadline_s + CONFIRM_WITHIN_S)), watchdog)

    def _hand_over(self, ref: AttemptRef) -> None:
        """Upload the end of an attempt's output, which takes a while or fails."""
        epoch, tail = self._epoch, not_kept("no majority took it") if ref[1] % 8 == 3 else OutputTail(b"end")

        def done() -> None:
            if self._epoch == epoch:
                self._deliver(ev.Uploaded(ref, tail=tail))

        self.hosts.timeline.after(0.05 * (ref[1] % 5), lambda: self._run_or_hold(done))

    def _cut_off(self, *, must_rejoin: bool) -> None:
        self._epoch += 1
        self._whole = False
        self._disconnect()
        self._journal.clear()
        generation, epoch = self._generation, self._epoch

        def killed() -> None:
            if (self._generation, self._epoch) != (generation, epoch):
                return
            self.processes.kill_everything()
            if self._exits and not must_rejoin:
                self.kill("the agent left")
            else:
                self._rejoin_order = confirm
                self.processes.monitor(confirm)

        def confirm() -> None:
            self._rejoin_order = None
            self.hosts.timeline.after(0.01, lambda: self._run_or_hold(rejoin))

        def rejoin() -> None:
            if (self._generation, self._epoch) == (generation, epoch):
                self._deliver(ev.Rejoined(self._incarnation()))
                self._whole = True

        self.hosts.timeline.after(self.hosts.random.uniform(0.0, KILLED_WITHIN_S), killed)

    # ------------------------------------------------------------ the session

    def _look(self, generation: int) -> None:
        if generation != self._generation or self.core is None:
            return
        self.hosts.timeline.after(_LOOK_S, partial(self._look, generation))
        if self.frozen:
            return
        now = self.hosts.now
        if now >= self._next_tick_s - 1e-6:  # _look runs twice in a tick
            self._next_tick_s = now + _TICK_S
            self._deliver(ev.Tick())
            self._journal = {**self.core.pending, **self.core.provisional} if self.core is not None else self._journal
        if self._whole and self.core is not None:
            self._look_after_connection(now)

    def _look_after_connection(self, now: float) -> None:
        assert self.core is not None
        connection = self._connection
        if connection is not None and not connection.master.alive and self.hosts.random.random() < 0.5:
            self._disconnect()
        elif connection is not None and self._unanswered_s is not None:
            silent_s = now - self._unanswered_s
            others = [one for one in self.hosts.reachable_masters(self.name) if one is not connection.master]
            if silent_s > _GIVE_UP_S or (silent_s > _PATIENCE_S and others and self.core.connected):
                self._disconnect()
        if self._connection is None:
            self._connect()
        elif self.core.connected and now >= self._next_beat_s:
            self._next_beat_s = now + self._beat_s
            self._beat += 1
            sent_s = self.clock.monotonic()
            self._deliver(ev.HeartbeatSent(self._beat, sent_s))
            self._send(protocol.Heartbeat(self._beat, sent_s, Load(), self.core.free_slots if self.core else 0))
            self._commit_checkpoints()

    def _commit_checkpoints(self) -> None:
        for ref, attempt in self.processes.live.items():
            if attempt.job.spec.checkpoint and self._beat % 2:
                checkpoint = checkpoint_of(ref, int(self.clock.monotonic() * 1e9))
                self._send(protocol.CheckpointStored(ref, attempt.argument.fence, checkpoint))

    def _connect(self) -> None:
        leaders = self.hosts.reachable_masters(self.name)
        if not leaders or self.core is None:
            return
        self._connection = connection = SimConnection(self, self.hosts.random.choice(leaders), self.hosts.cuts)
        sent_s = self.clock.monotonic()
        self._unanswered_s = self.hosts.now
        connection.send(msgspec.structs.replace(self.core.hello(self.host, _FACTS), over=tuple(self._over)))
        self._deliver(ev.Connected(sent_s))

    def _disconnect(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()
            self._unanswered_s = None
            self._deliver(ev.Disconnected())

    def _send(self, frame: protocol.FromAgent) -> None:
        if self._connection is not None and self.core is not None and self.core.connected:
            if not isinstance(frame, protocol.Started) and self._unanswered_s is None:
                self._unanswered_s = self.hosts.now
            self._connection.send(frame)

    def came(self, connection: SimConnection, data: bytes | None) -> None:
        """Handle data that has arrived on a connection."""
        self._run_or_hold(lambda: self._receive(connection, data))

    def _receive(self, connection: SimConnection, data: bytes | None) -> None:
        if connection is not self._connection:
            return
        if data is None:
            self._disconnect()
            return
        frame = protocol.decode_to_agent(data)
        self._unanswered_s = None
        if isinstance(frame, protocol.Welcome):
            self._beat_s = frame.heartbeat_s
            self._welcome = frame
        if isinstance(frame, protocol.LeasesGranted):
            self.granted_s.update(frame.leases)
        if not isinstance(
            frame,
            protocol.CheckpointAnswer
            | protocol.MastersChanged
            | protocol.ToEnvironments
            | protocol.AskMember
            | protocol.GangIdle
            | protocol.GiveWay
            | protocol.RendezvousStep
            | protocol.Question
            | protocol.ToStream,
        ):
            self._deliver(frame)
