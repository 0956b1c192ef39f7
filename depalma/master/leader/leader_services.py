"""Runs everything that only the leader does: agents, dispatch, leases, the code log, retention of jobs, webhooks.

Nothing here is replicated: a new leader starts without it and loses nothing.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable

import msgspec

from depalma.common.config import HostConfig
from depalma.common.event_loop import sleep_aligned
from depalma.consensus import MembershipRefused, NotLeader, OutcomeUnknown
from depalma.errors import Rejected
from depalma.master.leader.agent_sessions import AgentSessions
from depalma.master.leader.checkpoints import note_resumed_versions
from depalma.master.leader.context import LeaderContext
from depalma.master.leader.dispatch_loop import DispatchLoop
from depalma.master.leader.file_tasks import FileTasks
from depalma.master.leader.host_capacity import HostCapacity
from depalma.master.leader.host_reconciler import HostReconciler
from depalma.master.leader.kept_files import KeptFiles
from depalma.master.leader.kept_workers import end_private_workers, unneeded_workers
from depalma.master.leader.leases import Leases
from depalma.master.leader.programs import Programs
from depalma.master.leader.retention import JobRetention
from depalma.master.leader.reuse.service import ReuseService
from depalma.master.leader.stalls import IdleJobs, LaggingHosts
from depalma.master.leader.storage_holds import keep_storage_holds
from depalma.master.leader.timers import keep_time
from depalma.master.leader.webhook_delivery import WebhookDeliveries
from depalma.master.state.cluster_state import Changes
from depalma.master.state.commands import (
    AddHost,
    AddTasks,
    AnyLogCommand,
    AssignTasks,
    CloseJob,
    FinishTasks,
    HostLost,
    HostSuspect,
    LagCode,
    LoseAttempts,
    SetOwner,
    SubmitJob,
)
from depalma.master.state.jobs import Job
from depalma.master.state.queue.gangs import rest_of_gangs
from depalma.model.machines.owner_policy import OwnerPolicy

log = logging.getLogger(__name__)

IDLE_S = 60.0  #: how often idle jobs are searched


class LeaderServices:
    """The services of one leader: they begin once it has applied everything of earlier terms, and end with its
    leadership."""

    def __init__(self, context: LeaderContext) -> None:
        self._context = context
        self._leases = Leases(context.config.settings.lease_times)
        self.sessions = AgentSessions(context, self._leases)
        self._host_reconciler = HostReconciler(context, self.sessions)
        self._lagging_hosts = LaggingHosts(context.config.settings.code_lag_s, context.config.settings.code_kick_s)
        self.host_capacity = HostCapacity(context, self.sessions)
        self.programs = Programs(context)
        self._dispatch_loop = DispatchLoop(context, self.sessions, self.host_capacity, self.programs)
        self.sessions.on_capacity = self._dispatch_loop.wake
        self._job_retention = JobRetention(context)
        self.reuse = ReuseService(context, self.sessions.queries)
        self._webhook_deliveries = WebhookDeliveries(context, self._ended)
        self._file_tasks = FileTasks(context, self._ended)
        self.kept_files = KeptFiles(context, self._ended)
        self._tasks: list[asyncio.Task[None]] = []
        self._killed: set[int] = set()  #: cancelled jobs whose kills were sent

    def begin(self) -> None:
        """Starts the leases from this moment, takes over what earlier leaders recorded, and runs all services."""
        self._leases.begin(self._context.clock())
        self._context.rates.begin()
        self._host_reconciler.begin()
        self.sessions.health.begin()
        self.programs.begin()
        checkpoint_search = self.sessions.review.missing_data.search
        checkpoint_search.begin()
        self._tasks = [
            asyncio.create_task(self._dispatch_loop.run(), name="dispatch"),
            asyncio.create_task(self._watch_hosts(), name="leases"),
            asyncio.create_task(self._watch_code(), name="code log"),
            asyncio.create_task(self.sessions.environments.run(), name="environments"),
            asyncio.create_task(keep_time(self._context), name="time"),
            asyncio.create_task(keep_storage_holds(self._context), name="storage holds"),
            asyncio.create_task(self._job_retention.run(), name="history"),
            asyncio.create_task(self.reuse.run(), name="reuse"),
            asyncio.create_task(self._close_idle(), name="idle jobs"),
            asyncio.create_task(self._add_listed_hosts(), name="hosts of the cluster file"),
            asyncio.create_task(self._record_masters(), name="masters"),
            asyncio.create_task(checkpoint_search.run(), name="checkpoints after a restore"),
            asyncio.create_task(note_resumed_versions(self._context), name="notes of resumed versions"),
        ]
        if self._context.config.settings.smtp:
            from depalma.master.leader.mail import keep_mail_going

            self._tasks.append(asyncio.create_task(keep_mail_going(self._context), name="mail"))
        for task in self._tasks:
            task.add_done_callback(self._ended)
        self._webhook_deliveries.begin()
        for job in self._context.state.jobs.values():
            self._file_tasks.changed(job)
            self.kept_files.changed(job.id)
        self._dispatch_loop.wake()

    def end(self) -> None:
        """Stops the services and disconnects the agents."""
        for task in self._tasks:
            task.cancel()
        self._tasks = []
        self._webhook_deliveries.end()
        self._file_tasks.end()
        self.kept_files.end()
        self.programs.end()
        self.sessions.close_all()

    def _ended(self, task: asyncio.Task[None]) -> None:
        """Reports a failed service to the event loop's exception handler, which stops the master."""
        if not task.cancelled() and task.exception() is not None:
            asyncio.get_running_loop().call_exception_handler(
                {"message": f"service '{task.get_name()}' failed", "exception": task.exception(), "task": task}
            )

    def first_assignments(self, command: AnyLogCommand, *, authenticated: bool = False) -> list[AssignTasks]:
        """Returns the assignments to propose in the same log entry as a submission or a result, which saves a commit.

        Call it only if that log command will be the next one to be applied.
        """
        if self._tasks and isinstance(command, FinishTasks):
            return self._dispatch_loop.next_assignments(command)
        if not (self._tasks and isinstance(command, SubmitJob | AddTasks)):
            return []
        return self._dispatch_loop.first_assignments(command, authenticated)

    def send_first_assignment(self, command: AssignTasks, outcome: object, error: BaseException | None) -> None:
        """The replica's callback for a log command from `first_assignments`: sends the tasks to their agent."""
        # An error means that leadership is lost. The agent's hello to the next leader then settles the assignment.
        if error is None:
            self._dispatch_loop.send_first_assignment(command, outcome)

    def changed(self, changes: Changes) -> None:
        """Reacts to newly applied log commands: sends agents kills, settings and code, and wakes the services."""
        state = self._context.state
        for job_id in changes.jobs:
            job = state.jobs.get(job_id)
            if job is None or job.is_final:
                self._context.rates.forget_job(job_id)
                self._killed.discard(job_id)
                if job is not None:
                    self._job_retention.note_ended()
            elif job.running:
                self._send_stop_orders(job, changes.stopping.get(job_id, ()))
            if job is not None and not job.cancelled:
                self._killed.discard(job_id)  # its end and its retry may have come in one batch
            if job is not None and self._tasks:
                self._file_tasks.changed(job)
            if self._tasks:
                self.kept_files.changed(job_id)
            if job is not None and job.running:
                self.sessions.orders.send_changes(job, self.sessions.by_host)
            if job is not None and job.ready and job.request.environment:
                self.sessions.environments.wake()
            self.sessions.suspensions.changed(job_id)  # after the kill, so that no cancelled task is resumed first
        self.reuse.changed(changes)
        self.programs.changed(changes)
        if changes.masters:
            self.sessions.tell_masters()
        self._host_reconciler.changed(changes.hosts)
        if changes.code:
            for session in self.sessions.connected():
                self.sessions.send_code(session)
        if changes.webhooks:
            self._webhook_deliveries.changed(changes.webhooks)
        self._dispatch_loop.wake()

    def _send_stop_orders(self, job: Job, ordered: Iterable[int]) -> None:
        """Tells the connected agents to end the `ordered` tasks of a job, and those that end with it or their gang."""
        indices = [*ordered]
        if not job.cancelled:
            indices += rest_of_gangs(job)
        elif job.id not in self._killed:
            # Only once: the job gets no more tasks, and agents that connect later are told then. Doing this at each
            # report took 20 ms for a job of 64,000 tasks.
            self._killed.add(job.id)
            indices += job.running
        self.sessions.orders.send_stop_orders(job, indices, self.sessions.by_host)

    # ------------------------------------------------------------ hosts

    async def _watch_hosts(self) -> None:
        """Does the periodic work on hosts until cancelled: expired leases, health, drains, and unneeded workers.

        Each log command about a silent host names its incarnation, and is checked when it is applied.
        """
        while True:
            await sleep_aligned()
            # All hosts are judged at one moment, before any log command commits: meanwhile a host may return as a new
            # incarnation with a lease of its own.
            await asyncio.gather(*map(self._propose, self._silent_hosts()))
            await asyncio.gather(*map(self._propose, self.sessions.health.look()))
            await asyncio.gather(*map(self._propose, self._host_reconciler.copied_drains()))
            await asyncio.gather(*map(self._propose, self.programs.close_abandoned()))
            self._host_reconciler.reconcile_all()
            for session in self.sessions.connected():
                end_private_workers(session, self._context.state)
            if any(host.workers for host in self._context.state.hosts.values()):
                await asyncio.gather(*map(self._propose, unneeded_workers(self._context.state, self._context.wall())))
                self._dispatch_loop.wake()  # No event tells the end of a holding time.
            elif self.programs.have_jobs:
                self._dispatch_loop.wake()  # Nor that pilots may be told to give way again.

    def _silent_hosts(self) -> list[HostLost | HostSuspect | LoseAttempts]:
        """Returns the log commands that mark silent hosts as suspect or lost, or give up their expired attempts.

        A host is lost only when the longest lease of its attempts has passed. `Leases` is told at once, so that it
        renews no lease whose end is proposed.
        """
        now, wall = self._context.clock(), self._context.wall()
        hosts, leases = self._context.state.hosts, self._leases
        counted = [name for name in leases.overdue(hosts, now) if hosts[name].state in ("up", "suspect")]
        over = set(leases.over({name: hosts[name].facts for name in counted}, now))
        suspects = set(leases.suspects(counted, now))
        found: list[HostLost | HostSuspect | LoseAttempts] = []
        for name in sorted(over | suspects):
            host = hosts[name]
            silence = f"silent for {leases.silent_s(name, now):.1f} s"
            too_long = f"{silence}, longer than lease and margin"
            if name in over and leases.left_s(name, host.facts, now, host.longest_lease_s) < 0:
                leases.give_up(name, host.incarnation)
                found.append(HostLost(name, host.incarnation, too_long, wall))
                continue
            if host.state == "up":
                found.append(HostSuspect(name, host.incarnation, silence, wall))
            expired = leases.give_up_attempts(host, now) if name in over else ()
            if expired:
                found.append(LoseAttempts(name, host.incarnation, expired, too_long, wall))
        return found

    async def _watch_code(self) -> None:
        """Marks hosts that are stuck in applying the code log (the list of code changes) as lagging, until cancelled.

        A host that stays stuck for longer is kicked out, which means that it gets no tasks.
        """
        while True:
            await sleep_aligned()
            state = self._context.state
            newest, connected = state.code_index, self.sessions.by_host
            hosts = {name: host for name, host in state.hosts.items() if host.code_index < newest and name in connected}
            for name, reason, kicked in list(self._lagging_hosts.late(hosts, newest, self._context.clock())):
                host = hosts[name]
                wall = self._context.wall()
                await self._propose(LagCode(name, host.incarnation, host.code_index, reason, kicked, wall))

    async def _add_listed_hosts(self) -> None:
        """Adds the hosts of the cluster file to the state once; from then on the state owns the list."""
        for host in self._context.config.hosts:
            state = self._context.state
            if host.name not in state.hosts and host.name not in state.removed:
                await self._propose(
                    AddHost(
                        f"cluster-file:{host.name}",
                        host.name,
                        host.groups,
                        host.labels,
                        host.priority,
                        host.slots,
                        host.gpus,
                        self._context.wall(),
                        resources=host.resources,
                    )
                )
            await self._set_listed_owner(host)

    async def _set_listed_owner(self, listed: HostConfig) -> None:
        """Gives a host the cluster file's policy for sharing it with its owner, unless somebody has set another one."""
        host = self._context.state.hosts.get(listed.name)
        if host is not None and not host.owner_given and listed.owner != OwnerPolicy():
            changes = msgspec.structs.asdict(listed.owner)
            request = f"cluster-file-owner:{listed.name}:{self._context.state.version}"
            await self._propose(SetOwner(request, listed.name, changes, self._context.wall(), from_file=True))

    async def _record_masters(self) -> None:
        """Puts the masters into the log; from then on the cluster file no longer decides who they are."""
        try:
            await self._context.record_masters()
        except (MembershipRefused, NotLeader, OutcomeUnknown) as error:
            log.info("recording the masters: %s", error)

    async def _propose(self, command: AnyLogCommand) -> None:
        """Proposes a log command, and only logs a refusal or a loss of leadership."""
        try:
            await self._context.execute(command)
        except (Rejected, NotLeader, OutcomeUnknown) as error:
            log.info("%s: %s", type(command).__name__, error)

    async def _close_idle(self) -> None:
        """Closes open jobs that have had nothing to do for long, such as those of a killed client, until cancelled."""
        context, settings = self._context, self._context.config.settings
        idle = IdleJobs(settings.open_job_idle_s)
        while True:
            await asyncio.sleep(IDLE_S)
            wall, jobs = context.wall(), context.state.jobs
            for job in idle.over(jobs.values(), context.clock()):
                log.info("job %d is open, and had nothing to do for %g s: closing it", job, settings.open_job_idle_s)
                await self._propose(CloseJob(f"idle:{job}:{context.state.version}", job, wall))
