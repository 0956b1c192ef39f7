"""The agent process: carries out what the core decides, and gives it what happens as events.

`parts.py` makes the parts that do the work.
"""

from __future__ import annotations

import asyncio
import logging
import os
import secrets
import time
from collections import deque
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

import aiohttp
import msgspec

import depalma
from depalma.agent.core import events as ev
from depalma.agent.core.agent_core import AgentCore
from depalma.agent.core.execution import STOP_GRACE_S
from depalma.agent.directory.agent_directory import empty_directory
from depalma.agent.directory.disk_space import Ballast, write_error
from depalma.agent.host import owner_activity
from depalma.agent.host.certificate import keeping
from depalma.agent.host.credentials import HostCredentials
from depalma.agent.host.host_facts import allotted_cpus, facts, python_version, with_limits
from depalma.agent.host.identity import hardware_id, host_key, identity_of, incarnations_of
from depalma.agent.host.sleep_inhibitor import keep_awake
from depalma.agent.inheritance import AgentNotes, Inheritance, claim_directory
from depalma.agent.leader_finder import headers_of
from depalma.agent.monitor import landlock, process_tree
from depalma.agent.monitor import messages as msg
from depalma.agent.monitor.clock import boottime
from depalma.agent.monitor.death_notice import TELL_S
from depalma.agent.pace import TickPace, meter_period_s, until_wakeup_s
from depalma.agent.parts import AgentParts
from depalma.agent.sandboxes.layout import keys_in_reach
from depalma.agent.slow_links import RoamingConnector
from depalma.common.config import ClusterConfig, HostConfig, secrets_folder
from depalma.common.files import pause_file
from depalma.common.loop_errors import error_in
from depalma.common.security.trust import Trust
from depalma.model import AttemptRef
from depalma.model.machines.hosts import Isolation
from depalma.model.protocols.agents import (
    AskCurves,
    AskDirectory,
    AskLeases,
    AskMember,
    AskProcesses,
    AskRankFiles,
    AskStamps,
    Assign,
    CheckpointAnswer,
    EndPrivateWorkers,
    GangIdle,
    GiveWay,
    MastersChanged,
    Question,
    RendezvousStep,
    Started,
    ToAgent,
    ToEnvironments,
    ToStream,
    Welcome,
    WorkersEnded,
)

log = logging.getLogger(__name__)

EXIT_FAULT, EXIT_REFUSED, EXIT_CUT_OFF, EXIT_HANDED_OVER = 1, 3, 4, 6
_UPKEEP_S = 0.95  # a calm agent ticks once a second
_UPKEEP_SHARE = 0.25  # of the time at most, however busy the host is
_MONITOR_SILENT_PINGS = 10  # one a second
_HAND_OVER_S = 6.0
_STORE_AT_STOP_S = 7.0  # for tasks to end, and for the upload of their files
_LOCK_WAIT_S = 15.0
_MONITOR_START_S = 10.0
_TELL_IDLE_S = 1.0


class Agent:
    """One agent process; `run` is all of its life."""

    def __init__(
        self,
        config: ClusterConfig,
        host: HostConfig,
        token: str,
        trust: Trust | None,
        file: Path,
        *,
        offers_cards: bool,
    ) -> None:
        self._file = file
        self._offers_cards = offers_cards
        self._config = config
        self._trust = trust
        self._settings = config.settings
        self._host = host
        self._token = token
        slots = host.slots or allotted_cpus()
        self._root = host.directory.absolute()
        self._first_facts = facts(slots, host.gpus, host.host)  #: the parts add to them
        self._core = AgentCore(slots=slots, python=python_version(), incarnation=secrets.token_hex(8))
        self._pace = TickPace(self._core)
        self._events: deque[ev.AnyEvent] = deque()
        self._handling = True  #: while it is set, `deliver` only queues events; at first, until all parts exist
        self._tasks: set[asyncio.Task[Any]] = set()
        self._uploads: dict[AttemptRef, asyncio.Task[Any]] = {}
        self._exit = asyncio.Event()
        self._exit_code = 0
        self._told_to_stop = False
        self._welcome: Welcome | None = None  #: the last one
        self._all_dead = asyncio.Event()  #: nothing of the last incarnation lives
        self._monitor_ready = asyncio.Event()
        self._unanswered_pings = 0

    # ------------------------------------------------------------ life

    async def run(self) -> int:
        """Runs until told to stop. Returns the exit code."""
        process_tree.become_subreaper()
        asyncio.get_running_loop().set_exception_handler(self._failed)
        await self._claim_directory()
        credentials = self._identify()
        self._incarnations.begin(self._core.incarnation)
        pause_file.name_directory(self._root, self._host.name)
        self._keys = tuple(await asyncio.to_thread(keys_in_reach, self._config, self._file))
        self._http = self._make_http_session(credentials)
        async with self._http:
            self._parts = AgentParts(
                self,
                self._core,
                config=self._config,
                file=self._file,
                host=self._host,
                facts=self._first_facts,
                token=self._token,
                trust=self._trust,
                http=self._http,
                incarnations=self._incarnations,
                inheritance=self._inheritance,
                reserve=self._reserve,
                offers_cards=self._offers_cards,
            )
            self._actions = self._action_table()
            self._handling = False  # all parts exist, so events can be handled from here on
            await self._start_local_parts()
            await self._start_background_tasks(credentials)
            log.info(
                "host %s, incarnation %s, %d slots", self._host.name, self._core.incarnation, self._parts.facts.slots
            )
            await self._exit.wait()
            await self._end()
        return self._exit_code

    async def _claim_directory(self) -> None:
        """Locks the agent's directory, and takes over or kills what an earlier agent has left running."""
        self._reserve = Ballast(self._root)
        if write_error(self._root):
            self._reserve.release()  # the disk may be full, and the start needs some room
        self._lock, self._inheritance = await asyncio.to_thread(claim_directory, self._root, _LOCK_WAIT_S)
        if self._inheritance is not None:
            return
        killed = await asyncio.to_thread(process_tree.kill_strays, str(self._root))
        if killed:
            log.warning("killed %d processes that an earlier agent left behind", killed)

    def _make_http_session(self, credentials: HostCredentials) -> aiohttp.ClientSession:
        return aiohttp.ClientSession(
            headers=headers_of(self._token, self._host.name),
            connector=RoamingConnector(limit=0, keepalive_timeout=30),
            trace_configs=[credentials.trace],
        )

    async def _start_local_parts(self) -> None:
        """Starts the monitor, and finds out what the agent must know before it first connects to the leader."""
        self._adopt_old_reports()
        if self._inheritance is None:
            self._start_monitor()
        else:
            self._take_over(self._inheritance)
        self._parts.meter.start()
        await self._learn_limits()
        await self._parts.gpus.await_first_reading()
        await self._parts.health.start(self.spawn)
        await self._parts.owner_watch.look()  # a pause holds from the start

    async def _start_background_tasks(self, credentials: HostCredentials) -> None:
        """Starts the loops that run until the agent ends, among them the connection to the leader."""
        certificate_loops = await keeping(self._trust, self._http, self._parts.finder, self._host.name)
        loops = (
            self._parts.output_retention.watch(lambda: self._parts.staging.kept_bytes),
            *certificate_loops,
            credentials.watch(),
            self._parts.task_access.serve(self._parts.runner.socket_name),
            self._parts.task_requests.serve(self._parts.runner.socket_name),
            self._tick_forever(),
            self._clean_up_forever(),
            self._parts.session.send_heartbeats(),
            self._parts.session.run(),
            self._parts.blob_link.run(),
            self._parts.homes.watch(),
            self._parts.code_reconciler.watch(),
            self._parts.environments.watch(),
            self._parts.owner_watch.watch(),
            keep_awake(lambda: bool(self._core.attempts)),
            self._parts.health.watch(self._reserve, self._make_room),
            *(self._parts.sampler.watch(listener, self.spawn) for listener in self._parts.sampler.listeners),
        )
        for loop in loops:
            self.spawn(loop)

    def _identify(self) -> HostCredentials:
        """Sets up this host's identity and its record of incarnations, and returns its credentials."""
        name, hardware, key = self._host.name, hardware_id(), host_key(self._root, self._host.name)
        self._incarnations = incarnations_of(self._root, self._lock, hardware)
        identity = identity_of(self._root if self._host.dir else self._root.parent, self._file, hardware, key)
        self._first_facts = msgspec.structs.replace(self._first_facts, identity=identity)
        directory = secrets_folder(self._file, self._config)
        return HostCredentials(name, key, self._token, directory, self._trust, self._use_token, self._revoked)

    def _use_token(self, token: str) -> None:
        """Gives a new token to all parts that use it: HTTP requests, code acknowledgements and the monitor."""
        self._token = self._parts.code_reconciler.token = token
        self._http.headers.update(headers_of(token, self._host.name))
        self._tell_identity()

    def _revoked(self, reason: str) -> None:
        """Exits for good because the host's credentials were revoked, and has the monitor skip its death notice."""
        self._parts.link.send(msg.Identity({"patience_s": 0.0}))  # no master would listen to the monitor
        self._leave(ev.Leave(reason))

    def stop(self) -> None:
        """Stops in order (SIGTERM): unstarted attempts go back to the leader, and running ones are ended."""
        if not self._told_to_stop:
            self._told_to_stop = True
            log.info("told to stop")
            self.deliver(ev.Stopping())
            self.spawn(self._exit_when_reported())

    def hand_over(self) -> None:
        """Ends for a restart (SIGUSR1): commands go on and wait for the next agent, all else runs elsewhere."""
        if not self._core.stopping:
            log.info("told to hand its commands over")
            self.deliver(ev.Stopping(hands_over=True))
            self.spawn(self._exit_when_handed_over())

    async def _exit_when_handed_over(self) -> None:
        """Exits for a restart once only outliving commands are left and the leader knows, or after a timeout."""
        await self._monitor_ready.wait()
        core = self._core
        farewell = self._parts.session.send_heartbeat() if core.connected else 0
        patient_until_s = boottime() + _HAND_OVER_S
        while not self._told_to_stop and not self._exit.is_set():
            awaits_leader = core.connected and (core.is_unanswered(farewell) or core.pending)
            is_ready = core.is_ready_to_hand_over and not awaits_leader
            # An upload is waited for however long it takes: the next agent could not finish that of a function.
            # A wait for room is not, since it may last for days, in which this host would take no work.
            is_uploading = not all(core.attempts[ref].awaits_room for ref in core.uploading)
            if not is_uploading and (is_ready or boottime() > patient_until_s):
                self._parts.link.close()  # now, so that the next command that ends is left to the next agent
                self._exit_code = EXIT_HANDED_OVER
                self._exit.set()
            await asyncio.sleep(0.02)

    async def _exit_when_reported(self) -> None:
        """Waits briefly for the attempts to end and for the leader to confirm their reports, then hands blobs over.

        Ubuntu kills a user's services five seconds into a shutdown, so the leader learns first that tasks may move.
        """
        core = self._core
        farewell = self._parts.session.send_heartbeat() if core.connected else 0
        told = set(core.ended_at_stop)
        for _ in range(int(_STORE_AT_STOP_S / 0.02)):
            if core.connected and not told.issuperset(core.ended_at_stop):
                told, farewell = set(core.ended_at_stop), self._parts.session.send_heartbeat()
            if not core.connected or all(attempt.awaits_room for attempt in core.attempts.values()):
                break
            await asyncio.sleep(0.02)
        for _ in range(50):
            if not (core.connected and (core.is_unanswered(farewell) or core.pending or core.provisional)):
                break
            await asyncio.sleep(0.02)
        if self._monitor_ready.is_set():  # Otherwise the agent is still starting, and may have no link yet.
            await asyncio.gather(self._parts.runner.let_idle_workers_exit(), self._parts.blob_link.hand_over())
        self._exit.set()

    async def _end_monitor(self) -> None:
        """Has the monitor end everything and tell the masters, and waits a limited time for that."""
        orderly = self._exit_code == 0
        if orderly:
            self._parts.link.send(msg.Identity({"patience_s": self._patience_s()}))
        else:
            self._parts.link.kill_descendants()  # The lease may be over, and a stopped monitor would kill nothing.
        self._parts.link.send(msg.Stop("stopped" if orderly else "the agent left", STOP_GRACE_S if orderly else 0.0))
        self._parts.link.flush()
        if not await asyncio.to_thread(self._parts.link.wait, 15.0):
            log.warning("the monitor (process %d) still tries to reach a master", self._parts.link.pid)
            self._parts.link.kill_descendants()  # The monitor may also be stopped.
        self._parts.link.end()

    async def _end(self) -> None:
        """Shuts the agent down. After a hand-over, or a fault with outliving commands, the monitor is left running."""
        self._parts.meter.stop()
        self._parts.host_commands.forget_all()  # what is killed from now on has not failed
        has_outliving = any(attempt.outliving is not None for attempt in self._core.attempts.values())
        if self._exit_code == EXIT_HANDED_OVER or (self._exit_code == EXIT_FAULT and has_outliving):
            self._parts.link.close()  # monitor and watchdog go on as after a crash
        else:
            await self._end_monitor()
        for task in list(self._tasks):
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        self._parts.session.close()
        await self._parts.session.ended()
        self._parts.journal.close()
        os.close(self._lock)

    def _patience_s(self) -> float:
        """Returns how long the monitor should try to tell a master of the agent's end, so that work moves at once."""
        if not self._core.leases.until_s:
            return 0.0  # no master knows of this incarnation
        return TELL_S if self._core.connected or self._core.attempts or self._core.pending else _TELL_IDLE_S

    def _adopt_old_reports(self) -> None:
        """Sends reports of an earlier agent process again: masters may still be able to use them."""
        for report in self._parts.journal.load():
            self._core.pending[(report.job, report.task, report.attempt)] = report
        if self._core.pending:
            log.info("%d reports of an earlier life were not confirmed; they are sent again", len(self._core.pending))

    def _start_monitor(self) -> None:
        owner_activity.inherited_monitors.clear()
        self._parts.link.start(self._root, self._lock, self._settings.output_limit_bytes)
        self._parts.outdated_monitor.note_version(depalma.__version__)
        self._unanswered_pings = 0
        for message in self._parts.owner_watch.monitor_messages():
            self._parts.link.send(message)
        self._tell_identity()

    def _take_over(self, inheritance: Inheritance) -> None:
        """Continues with the monitor and the running commands of an earlier agent."""
        log.info("taking over %d commands from an earlier agent", len(inheritance.commands))
        self._parts.link.take_over(self._root, self._lock, self._settings.output_limit_bytes, inheritance)
        self._parts.outdated_monitor.note_version(inheritance.notes.monitor_version)
        owner_activity.inherited_monitors.add(inheritance.monitor_pid)
        self._parts.owner_watch.welcomed(inheritance.notes.welcome)
        # `deliver` would carry out the actions at once, but the runner has to learn of the attempts first.
        actions = self._core.handle(inheritance.event(), boottime())
        self._parts.runner.take_over(inheritance, self._core.attempts)
        for action in actions:
            self._actions[type(action)](action)
        self._tell_identity()

    def replace_monitor(self) -> None:
        """Replaces an inherited monitor under which nothing runs. The incarnation goes on, and so does its lease."""
        log.info("the monitor of the former release is replaced")
        self._parts.link.end_inherited()
        self._parts.runner.forget_all()
        self._parts.exec_sessions.forget_all()
        self._start_monitor()
        self._parts.runner.renew(self._core.leases.until_s, {})
        self._leave_notes()
        self._parts.sampler.ask_monitor()

    def _leave_notes(self) -> None:
        """Stores with the monitor what the next agent needs for a takeover: socket name, last welcome and version."""
        assert self._welcome is not None
        notes = AgentNotes(self._parts.runner.socket_name, self._welcome, self._parts.outdated_monitor.version)
        self._parts.link.send(msg.Identity({"notes": msgspec.msgpack.encode(notes)}))

    async def _learn_limits(self) -> None:
        """Waits until the monitor has said which control groups it can use, since the first `Hello` names them."""
        try:
            async with asyncio.timeout(_MONITOR_START_S):
                await self._monitor_ready.wait()
        except TimeoutError:
            log.warning("the monitor is slow to start")
            return
        self._parts.session.facts = self._parts.facts
        log.info("limits of tasks: %s", self._parts.facts.limits)

    def _tell_identity(self) -> None:
        """Gives the monitor the names, token and addresses with which it notifies the masters if this process dies."""
        who = {"host": self._host.name, "incarnation": self._core.incarnation, "token": self._token}
        if self._trust is not None:
            who["authority"] = self._trust.pem
        self._parts.link.send(
            msg.Identity({**who, "masters": self._parts.finder.ordered(), "reports": str(self._root / "reports")})
        )
        self._parts.link.flush()

    def spawn(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        """Starts a background task that is cancelled at the agent's end. An error in it ends the agent."""
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._task_done)
        return task

    def _task_done(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and task.exception() is not None:
            self._failed(None, {"message": "a task failed", "exception": task.exception()})

    def _failed(self, _: object, context: dict[str, Any]) -> None:
        """Handles an unexpected error: the state may be wrong, so the agent exits, and may be started again."""
        if error_in(context) is None:
            log.warning("event loop: %s", context["message"])
            return
        log.error("a part of the agent failed, it ends: %s", context["message"], exc_info=context.get("exception"))
        self._exit_code = EXIT_FAULT
        self._exit.set()

    # ------------------------------------------------------------ events and actions

    def deliver(self, event: ev.AnyEvent) -> None:
        """Gives an event to the core and carries out its actions; events that these cause are handled afterwards."""
        self._events.append(event)
        if self._handling:
            return
        self._handling = True
        try:
            while self._events:
                for action in self._core.handle(self._events.popleft(), boottime()):
                    self._actions[type(action)](action)
        finally:
            self._handling = False
        self._parts.exec_sessions.look()
        self._parts.streams.look()
        self._pace.look()
        self._parts.link.flush()

    def _action_table(self) -> dict[type, Callable[[Any], object]]:
        parts = self._parts
        runner, session, retention = parts.runner, parts.session, parts.output_retention
        return {
            ev.Launch: lambda a: runner.launch(a.executor, a.slot, retention.noted(a.attempts)),
            ev.StopCommand: lambda a: runner.stop_command(a.attempt, a.grace_s),
            ev.Signal: lambda a: runner.tell_monitor(a.attempt, lambda key: msg.SignalTask(key, a.name)),
            ev.PrintWarning: self._print_warning,
            ev.LetSave: lambda a: runner.tell_monitor(a.attempt, lambda key: msg.LetSave(key, None)),
            ev.StartWorker: lambda a: runner.start_worker(
                a.worker, a.key, a.job, parts.code_reconciler.sync.directory.digest(a.key.code_index)
            ),
            ev.SendTasks: lambda a: runner.send_tasks(a.worker, retention.noted(a.attempts)),
            ev.Recall: lambda a: runner.recall(a.executor),
            ev.StopWorker: lambda a: runner.stop_worker(a.worker, a.grace_s),
            ev.Suspend: lambda a: runner.suspend(a.executor, a.reason),
            ev.Resume: lambda a: runner.suspend(a.executor, a.reason, resume=True),
            ev.Lower: lambda a: parts.link.send(msg.Lower(a.lowered)),
            ev.EndForkServers: lambda a: runner.fork_servers.end(a.indices),
            ev.Prepare: lambda a: self.spawn(parts.preparers[type(a.need)](a.need)),
            ev.Upload: lambda a: self._uploads.update({a.attempt: self.spawn(self._upload(a))}),
            ev.KeepReports: self._keep_reports,
            ev.SendReports: lambda a: session.report(a.reports),
            ev.ReportStarted: self._report_started,
            ev.RenewLease: lambda a: runner.renew(a.until_s, a.longer),
            ev.RequestLeases: lambda a: session.send(AskLeases(a.leases)),
            ev.ConfirmWorkersEnded: lambda a: session.send(WorkersEnded(a.workers)),
            ev.LetOutlive: lambda a: runner.let_outlive(a.command),
            ev.Release: lambda a: runner.release(a.attempt),
            ev.ApplyCode: lambda a: self.spawn(parts.code_reconciler.apply(a.entries, again=a.again)),
            ev.ResetCode: lambda a: self._reset_code(),
            ev.Reconnect: self._reconnect,
            ev.KillAll: self._cut_off,
            ev.Leave: self._leave,
        }

    def _print_warning(self, action: ev.PrintWarning) -> None:
        log.warning("task %d.%d.%d: %s", *action.attempt, action.text)
        self._parts.runner.print_warning(action.attempt, action.text)
        self._parts.exec_sessions.show_on_terminals(action.attempt, f"[depalma: {action.text}]")

    def _keep_reports(self, action: ev.KeepReports) -> None:
        """Writes reports to the journal on disk, and sends them if asked to. The health checks hear of any failure."""
        self._parts.journal.keep(action.reports)
        for report in action.reports:
            if report.outcome != "succeeded":
                self._parts.health.note_failure()
                break
        if action.send:
            self._parts.session.report(action.reports)

    async def _make_room(self, is_short: Callable[[], bool]) -> None:
        """Frees disk space while `is_short` says so: first cached data, then old output."""
        self._parts.task_data.evict(is_short)
        await asyncio.to_thread(empty_directory, self._root / "trash")  # Evicted directories take space until then.
        await asyncio.to_thread(self._parts.output_retention.free_disk, is_short)

    def _report_started(self, action: ev.ReportStarted) -> None:
        now = time.time()
        frame = Started(tuple((job, task, attempt, now - age_s) for job, task, attempt, age_s in action.tasks))
        self._parts.session.send(frame)

    def _reconnect(self, action: ev.Reconnect) -> None:
        if not action.is_refusal:
            log.warning("closing the connection: %s", action.reason)
        self._parts.session.close()

    def _leave(self, action: ev.Leave) -> None:
        log.error("the cluster refuses this agent: %s", action.reason)
        self._exit_code = EXIT_REFUSED
        self._parts.session.allowed.clear()  # The session must not connect again.
        self._exit.set()

    async def _upload(self, action: ev.Upload) -> None:
        """Uploads the results of an ended attempt, after committing the checkpoint that it has left, if any."""
        try:
            if action.blames_neighbours and (report := self._core.uploading.get(action.attempt)) is not None:
                await self._parts.gpus.blame_neighbour(self._core.attempts[action.attempt], report)
            changed = await self._parts.seals.problem(action.attempt, has_run=True) if action.checks_reads else ""
            problem = await self._parts.committer.at_exit(action.attempt) if action.checkpoint else ""
            await self._parts.task_data.upload(action, problem, changed)
        finally:
            self._uploads.pop(action.attempt, None)

    async def _answer_rank_files(self, question: AskRankFiles) -> None:
        self._parts.session.send(await self._parts.committer.for_rank_0(question))

    def _reset_code(self) -> None:
        self._parts.code_reconciler.reset_now()
        self.spawn(self._parts.code_reconciler.sync.reset())

    # ------------------------------------------------------------ the end of an incarnation

    def _cut_off(self, action: ev.KillAll) -> None:
        """Ends the incarnation: has all processes killed and drops their state, and then rejoins or exits."""
        rejoin = action.must_rejoin or self._settings.on_cut_off == "rejoin"
        then = "rejoins as a new incarnation" if rejoin else "exits"
        log.error("cut off: %s: everything is killed, the agent %s", action.reason, then)
        self._parts.session.allowed.clear()
        self._parts.session.close()
        self._all_dead.clear()
        self._parts.runner.forget_all()
        self._parts.host_commands.forget_all()
        self._parts.exec_sessions.forget_all()
        self._parts.streams.forget_all()
        self._parts.programs.forget_all()
        for upload in self._uploads.values():
            upload.cancel()
        self._uploads.clear()
        self._parts.journal.committed(())
        if not rejoin:
            self._exit_code = EXIT_CUT_OFF
            self._exit.set()
            return
        self._parts.link.send(msg.KillAll(0))
        self._parts.link.kill_descendants()
        self.spawn(self._rejoin())

    async def _rejoin(self) -> None:
        """Waits until all processes of the old incarnation are dead, and connects again as a new one."""
        await self._all_dead.wait()
        await asyncio.to_thread(empty_directory, self._root / "blobs" / "out")
        self.deliver(ev.Rejoined(self._incarnations.begin(secrets.token_hex(8))))
        self._tell_identity()
        self._parts.session.allowed.set()
        log.info("nothing is left; going on as incarnation %s", self._core.incarnation)

    def monitor_died(self) -> None:
        """Kills the orphans of a dead monitor, starts a new one, and ends the incarnation."""
        if self._exit.is_set():
            return
        log.error("the monitor is dead: its processes are killed, a new one is started")
        self._parts.link.kill_orphans()
        self._start_monitor()
        self._parts.sampler.ask_monitor()
        self._parts.host_commands.forget_all()
        self.deliver(ev.LeaseLost("the monitor died"))
        self._all_dead.set()

    def from_monitor(self, messages: list[msg.FromMonitor]) -> None:
        """Routes the monitor's messages to the parts that handle them."""
        for message in messages:
            match message:
                case msg.Exits(ended):
                    self._parts.runner.exits(ended)
                    self._parts.host_commands.exits(ended)
                    self._parts.exec_sessions.exits(ended)
                case msg.Ready(found):
                    method = "accounts" if self._settings.run_as == "person" else found["people"]
                    weaker = "" if found["people"] in (method, "namespaces") else found["people"]
                    cannot_seal = landlock.version() < landlock.USABLE
                    isolation = Isolation(method, os.getuid() == 0, self._keys, weaker, cannot_seal=cannot_seal)
                    self._parts.facts = with_limits(self._parts.facts, found, isolation)
                    self._monitor_ready.set()
                case msg.Expired(late_s):
                    self.deliver(ev.LeaseLost(f"the monitor saw the lease end {late_s:.2f} s ago"))
                case msg.Crowded():
                    self.deliver(ev.Crowded())
                case msg.SandboxLost(why):
                    self.deliver(ev.LeaseLost(why))
                case msg.AllDead(_):
                    self._all_dead.set()
                case msg.Pong(number):
                    self._unanswered_pings = 0
                    self._parts.leader_queries.confirm(number)
                case msg.Recalled(executor, keys):
                    self._parts.runner.recalled(executor, keys)
                case msg.ProcessList():
                    self._parts.sampler.take_answer(message)

    # ------------------------------------------------------------ the leader

    def receive(self, url: str, frame: ToAgent) -> None:
        """Routes a frame of the leader to the part that handles it. The core gets all that no other part takes."""
        if isinstance(frame, AskCurves):
            self._parts.session.send_bulk(self._parts.progress.answer(frame))
        elif isinstance(frame, AskProcesses):
            self.spawn(self._parts.leader_queries.answer_processes(frame, self._parts.sampler))
        elif isinstance(frame, AskDirectory):
            self.spawn(self._parts.shared_directories.answer(frame))
        elif isinstance(frame, AskStamps):
            self.spawn(self._parts.stamper.answer(frame))
        elif isinstance(frame, EndPrivateWorkers):
            self.spawn(self._parts.leader_queries.end_private_workers(frame))
        elif isinstance(frame, AskRankFiles):
            self.spawn(self._answer_rank_files(frame))
        elif isinstance(frame, Question):
            self._parts.leader_queries.ask(frame)
        elif isinstance(frame, ToStream):
            self._parts.streams.take(url, frame)
        elif isinstance(frame, ToEnvironments):
            self.spawn(self._parts.environments.take(frame))
        elif isinstance(frame, RendezvousStep | AskMember):
            self._parts.rendezvous.take(frame)
        elif isinstance(frame, GiveWay):
            self._parts.programs.give_way(frame)
        elif isinstance(frame, GangIdle):
            self._parts.idle_tasks.take_answer(frame)
        elif isinstance(frame, CheckpointAnswer):
            self._parts.versions.take_answer(frame)
        elif isinstance(frame, Assign):
            self._parts.stale_output.discard_for(frame)
            self.deliver(frame)
        elif not isinstance(frame, MastersChanged):  # the session has handled these
            self.deliver(frame)
            if isinstance(frame, Welcome):
                self._parts.code_reconciler.welcomed()
                self._parts.owner_watch.welcomed(frame)
                for listener in self._parts.sampler.listeners:
                    listener.welcomed(frame)
                self._parts.environments.welcomed()
                self._parts.needed_versions.welcomed()
                self._parts.blobs.cache.spared = set(self._parts.blobs.cache.chunked.sizes if frame.is_restored else ())
                self._parts.blob_link.welcomed(url, self._core.incarnation)
                self._parts.meter.period_s = meter_period_s(frame.heartbeat_s)
                self._welcome = frame
                self._leave_notes()
                self._tell_identity()

    # ------------------------------------------------------------ time

    def _check_monitor(self) -> None:
        """Replaces a monitor that is stopped or hangs: it can neither start nor end anything."""
        # Pings are counted, not timed: this process may have been stopped itself.
        self._unanswered_pings += 1
        if self._unanswered_pings > _MONITOR_SILENT_PINGS:
            log.error("the monitor does not answer: it is killed")
            self._unanswered_pings = 0
            self._parts.link.kill()
        self._parts.link.send(msg.Ping(0))  # pings that confirm an answer have another number
        self._parts.link.flush()

    async def _tick_forever(self) -> None:
        """Gives the core its ticks. Once a second it also shortens output, pings the monitor and prunes the journal."""
        upkeep_s = 0.0
        while True:
            await self._pace.wait()
            now = boottime()
            self.deliver(ev.Tick())
            if now >= upkeep_s:
                self._parts.runner.cut_output()
                self._check_monitor()
                # Rewriting the file at each commit would cost more than sending a few reports twice after a crash.
                self._parts.journal.committed((*self._core.pending.values(), *self._core.provisional.values()))
                upkeep_s = now + max(_UPKEEP_S, (boottime() - now) / _UPKEEP_SHARE)

    async def _clean_up_forever(self) -> None:
        """Removes files that are not needed any more. On a slow disk that may take long, and nothing waits for it."""
        told_pem = ""
        while True:
            await asyncio.sleep(until_wakeup_s(self._parts.meter.period_s))
            self._parts.runner.directories.sweep(self._core.attempts.values(), self._parts.link.has_sandbox)
            await asyncio.to_thread(self._clean_up)
            if self._trust is not None and self._trust.pem != told_pem:
                # The monitor needs the new CAs to verify a master when it reports this agent's death.
                told_pem = self._trust.pem
                self._parts.link.send(msg.Identity({"authority": told_pem}))

    def _clean_up(self) -> None:
        """Empties the trash, refreshes the trusted CAs, and sweeps the staging directory. It runs in a thread."""
        empty_directory(self._root / "trash")
        if self._trust is not None:
            self._trust.refresh()
        self._parts.staging.sweep(self._core.attempts)
