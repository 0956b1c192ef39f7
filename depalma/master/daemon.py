"""The master server: one replica of the cluster's state, the HTTP API, and the services of a leader.

`depalma-master --config FILE --id m1` runs in the foreground and logs to stderr. SIGTERM stops it in order.
Exit codes: 0 stopped; 1 it cannot continue (disk, damaged files, broken invariant: the last line of the log says what
to do); 2 wrong arguments or configuration; 3 it was removed from the cluster. A supervisor should restart it after 1,
with a pause, but not after 2 and 3.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import errno
import gc
import logging
import resource
import signal
import sys
import time
import weakref
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from pathlib import Path

from aiohttp import web

from depalma.common import config as config_module
from depalma.common.config import ClusterConfig, Secrets
from depalma.common.event_loop import in_slices
from depalma.common.files.buffers import reuse_freed_memory
from depalma.common.http_server import HttpServerConnections
from depalma.common.loop_errors import error_in
from depalma.common.security.certificates import CertificateFiles
from depalma.common.security.trust import Trust
from depalma.consensus import (
    Member,
    NotLeader,
    OperatorError,
    OutcomeUnknown,
    Removed,
    Replica,
    ReplicaSettings,
)
from depalma.errors import ConfigError, DepalmaError, Rejected
from depalma.master.api.app import API
from depalma.master.api.event_loop_lag import EventLoopLag
from depalma.master.api.listener import Listener, ServerKeys
from depalma.master.audit.log import AuditArchive
from depalma.master.backup.schedule import BackupSchedule
from depalma.master.backup.sending import send_backup
from depalma.master.blobs.service import BlobService, BlobStore
from depalma.master.blobs.upkeep import BlobUpkeep
from depalma.master.history.cluster_history import ClusterHistory
from depalma.master.jobarchive.archive import ArchiveLimits, JobArchive
from depalma.master.jobarchive.curve_collector import CurveSource
from depalma.master.leader.agent_sessions import AgentSessions
from depalma.master.leader.change_notifier import AT_REST, CODE, HOSTS, LEADER, ChangeNotifier, Key, state_at_rest
from depalma.master.leader.context import CommandRefused
from depalma.master.leader.kept_files import KeptFiles
from depalma.master.leader.known_masters import known_masters, urls
from depalma.master.leader.leader_services import LeaderServices
from depalma.master.leader.programs import Programs
from depalma.master.leader.rates import Rates
from depalma.master.leader.retention import JobRetention
from depalma.master.leader.reuse.comparison import Comparer
from depalma.master.scheduler.candidates import HostOffer
from depalma.master.state.attempt_history import AttemptHistory
from depalma.master.state.cluster_state import Changes, ClusterState
from depalma.master.state.commands import (
    AddTasks,
    AnyLogCommand,
    Applied,
    ChangeMasters,
    FinishTasks,
    ForgetJobs,
    NoteFailedBackup,
    SubmitGraph,
    SubmitJob,
    encode,
)
from depalma.master.state.commands import LogCommandRejected as RefusedCommand
from depalma.master.state.commands.base import Origin
from depalma.master.state.completions import SharedOutcome
from depalma.master.state.jobs import Job
from depalma.master.state.machine import ClusterStateMachine
from depalma.master.state.steps import Steps
from depalma.master.web.app import make_app
from depalma.model import MasterAddress
from depalma.model.api.views import BackupView

log = logging.getLogger("depalma.master")

#: How far back the history of hosts and leaders goes, unless the cluster file states `archive_days`.
_CHART_DAYS = 365.0
#: Nearly every computation ends within this time, and so keeps nobody waiting for the state.
_FIRST_SLICE_S = 0.02

#: Errors of `accept` when the system is short of resources, which passes: no reason to stop.
_SHORTAGES = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})
#: The limit of file descriptors that a master sets if it may: each connection needs one, and the default is often 1024.
_DESCRIPTORS = 65_536


def _raise_descriptor_limit() -> None:
    """Raises the soft limit of open files towards `_DESCRIPTORS`, since each connection takes a file descriptor."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = _DESCRIPTORS if hard == resource.RLIM_INFINITY else min(hard, _DESCRIPTORS)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))


def _boot_clock() -> float:
    """Returns monotonic seconds that include suspend, since leases end in real time."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


class ResidentMachine(ClusterStateMachine):
    """The state machine of a running master: its restored state is exempt from garbage collection."""

    def restore(self, pieces: Iterable[bytes]) -> None:
        """Replaces the state; the garbage collector never scans the new one."""
        super().restore(pieces)
        # It is large and has no cycles. Scanning 100,000 jobs blocked the event loop for half a second, and writes to
        # memory pages that a child process, which writes a snapshot, would otherwise share.
        gc.freeze()


class Disposal:
    """Frees the memory of forgotten jobs gradually.

    While a child process writes a snapshot, each freed memory page is copied first: 400 MB at once took 2 s.
    """

    ROWS = 1_000

    def __init__(self) -> None:
        self._jobs: list[Job] = []

    def take(self, jobs: list[Job]) -> None:
        """Takes the jobs out of the caller's list, and frees them during the next iterations of the event loop."""
        if jobs and not self._jobs:
            asyncio.get_running_loop().call_soon(self._free)
        self._jobs += jobs
        jobs.clear()

    def _free(self) -> None:
        """Frees up to ROWS results of forgotten jobs, and schedules itself again while jobs are left."""
        left = self.ROWS
        while self._jobs and left > 0:
            job = self._jobs[-1]
            freed = job.done.release(left)
            if freed < left:
                self._jobs.pop()
                if len(job.histories) + len(job.done.table) > self.ROWS:
                    # Not before the job is gone: a view that is computed in slices may still read these.
                    weakref.finalize(job, self._free_rest, asyncio.get_running_loop(), job.histories, job.done.table)
            left -= max(1, freed)
        if self._jobs:
            asyncio.get_running_loop().call_soon(self._free)

    def _free_rest(
        self, loop: asyncio.AbstractEventLoop, histories: dict[int, AttemptHistory], outcomes: list[SharedOutcome]
    ) -> None:
        """Frees the attempt histories and outcomes of a job that is gone, ROWS in each turn of the event loop."""
        del outcomes[-self.ROWS :]
        for _ in range(min(self.ROWS, len(histories))):
            histories.popitem()
        if (histories or outcomes) and not loop.is_closed():
            loop.call_soon_threadsafe(self._free_rest, loop, histories, outcomes)


class Master:
    """One master process: connects the replica, the API, and the services of a leader.

    Implements `api.services.Services` and `leader.context.LeaderContext`.
    """

    def __init__(self, config: ClusterConfig, secrets: Secrets, master_id: str, *, joining: bool = False) -> None:
        own = config.master(master_id)
        self.master_id = master_id
        self.config = config
        self.secrets = secrets
        self.clock = _boot_clock
        self.wall = time.time
        self.spent = time.thread_time
        self.notifier = ChangeNotifier()
        self.rates = Rates(time.monotonic)
        self.event_loop_lag = EventLoopLag()
        self.machine: ClusterStateMachine = ResidentMachine()
        self.failed: asyncio.Future[BaseException] = asyncio.get_running_loop().create_future()
        directory = own.directory
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._files = CertificateFiles.of(secrets.folder, config.cluster, master_id, renew_for=own.host)
        self.trust = None if config.settings.api_tls == "off" else Trust(self._files.authority)
        self.replica = Replica(
            _replica_settings(config, master_id, joining=joining),
            self.machine,
            certificates=self._files,
            on_fatal=self.fail,
        )
        self.blobs = BlobService.for_master(
            config,
            secrets,
            master_id,
            BlobStore(directory / "blobs"),
            self.trust,
            lambda: self.machine.state,
            lambda: self.replica.leader_id,
        )
        grace_s = max(config.settings.blob_grace_s, 3 * config.settings.lease_s * (1 + config.settings.lease_margin))
        self._blob_upkeep = BlobUpkeep(self.blobs, lambda: self.machine.state, self._newest_version, grace_s)
        self.audit = AuditArchive(directory / "audit", self.blobs)
        self._leader_services = LeaderServices(self)
        self.blobs.room.old_jobs = JobRetention(self)  # It serves in every term in which this master leads.
        self.archive = JobArchive(
            master_id,
            directory,
            ArchiveLimits(config.settings.archive_days, config.settings.archive_bytes),
            lambda: self.machine.state,
            self.blobs,
            Disposal().take,
            blobs=self.blobs,
            hosts=CurveSource(lambda: self.leading, lambda *question: self.sessions.queries.curves(*question)),
        )
        chart_days = config.settings.stated().get("archive_days", _CHART_DAYS)
        self.history = ClusterHistory(
            master_id, directory, chart_days, lambda: self.machine.state, self.replica, self.blobs
        )
        self.backups = BackupSchedule(
            config,
            master_id,
            secrets.folder,
            lambda: self.state,
            self._current_snapshot,
            self.blobs.freeing.paused,
            self._announce_failed_backup,
        )
        self._backup_task: asyncio.Task[None] | None = None
        self._background_tasks: list[asyncio.Task[None]] = []
        self._runner: web.AppRunner | None = None
        self._listener: Listener | None = None
        self._own_config = own

    # ------------------------------------------------------------ for the API and the leader's services

    @property
    def state(self) -> ClusterState:
        """The replicated state; read it on the event loop's thread only."""
        return self.machine.state

    @property
    def term(self) -> int:
        return self.replica.term

    @property
    def leading(self) -> bool:
        """Whether this master leads, as far as it knows."""
        return self.replica.is_leader

    @property
    def sessions(self) -> AgentSessions:
        """The connected agents; only a leader has any."""
        return self._leader_services.sessions

    @property
    def comparer(self) -> Comparer:
        """Compares tasks with earlier ones."""
        return self._leader_services.reuse.comparer

    @property
    def kept_files(self) -> KeptFiles:
        """Stores the files of kept jobs."""
        return self._leader_services.kept_files

    @property
    def programs(self) -> Programs:
        """The programs whose calls skip the log."""
        return self._leader_services.programs

    def free_capacity(self) -> dict[str, HostOffer]:
        """Returns the free capacity of all hosts that are connected to this master."""
        return self._leader_services.host_capacity.now()

    async def execute(self, command: AnyLogCommand, origin: Origin | None = None) -> Applied:
        """Proposes a log command and returns its outcome once it is applied.

        If the log is quiet, the assignments that follow from the command go into the same entry, which saves a commit.
        Errors: Rejected, NotLeader, OutcomeUnknown.
        """
        leader_services = self._leader_services
        assignments = []
        if self.replica.is_quiet:
            assignments = leader_services.first_assignments(command, authenticated=origin is not None and origin.proven)
        is_single_result = isinstance(command, FinishTasks) and len(command.reports) == 1
        outcome = await self.replica.propose(
            encode(command, origin),
            followed_by=[(encode(each), partial(leader_services.send_first_assignment, each)) for each in assignments],
            # Both are signs of an idle cluster, where waiting for other log commands to share the sync gains nothing.
            at_once=bool(assignments) or is_single_result,
        )
        if assignments:
            await asyncio.sleep(0)  # lets the agents' connections write the tasks before the caller gets its answer
        await state_at_rest(self.machine, self.notifier)
        if isinstance(outcome, RefusedCommand):
            raise CommandRefused(outcome)
        if not isinstance(outcome, Applied):
            raise TypeError(f"{type(command).__name__} answered {outcome!r}")
        if isinstance(command, SubmitJob):
            self.rates.note_submitted(command.spec.count)
        elif isinstance(command, SubmitGraph):
            self.rates.note_submitted(sum(spec.count for spec in command.specs))
            assert isinstance(outcome.value, tuple | list)
            for job in filter(None, map(self.state.jobs.get, outcome.value)):
                if not job.is_final:
                    self.rates.series.add(job.id, job.spec)
        elif isinstance(command, AddTasks):
            self.rates.note_submitted(command.count)
        return outcome

    async def barrier(self) -> None:
        """Returns once the state has every write acknowledged before the call. Errors: NotLeader, OutcomeUnknown."""
        if not self.replica.is_leader:
            raise NotLeader(self.replica.leader_id)
        await self.replica.barrier()
        await state_at_rest(self.machine, self.notifier)

    async def confirm_leadership(self) -> None:
        """Returns once it is certain that this master led after the call began. Errors: NotLeader, OutcomeUnknown.

        Unlike `barrier` it does not wait for a long log command, which could outlast the agents' leases.
        """
        if not self.replica.is_leader:
            raise NotLeader(self.replica.leader_id)
        await self.replica.confirm_leadership()

    async def compute[T](self, work: Steps[T]) -> T:
        """Runs stepwise work during which the state does not change, and returns its result.

        Short work runs at once. Longer work goes on in slices, while the replica applies nothing and other readers
        wait, so that heartbeats are not delayed.
        """
        await state_at_rest(self.machine, self.notifier)
        pause_at = time.monotonic() + _FIRST_SLICE_S
        try:
            while time.monotonic() < pause_at:
                next(work)
        except StopIteration as end:
            result: T = end.value
            return result
        state = self.state
        state.is_in_use = True
        try:
            # `closing` makes cancelled work undo its changes before the next log command is applied.
            with self.replica.held(), contextlib.closing(work):
                return await in_slices(work)
        finally:
            state.is_in_use = False
            self.notifier.wake(AT_REST)

    def backup_view(self) -> BackupView:
        """Returns how old this master's newest backup is."""
        return self.backups.view()

    async def send_backup(self, send: Callable[[bytes], Awaitable[None]]) -> None:
        """Passes a new backup to `send`, as a saved file without blobs and secrets. Errors: SnapshotFailed, OSError."""
        await self.audit.write()
        snapshot = await self.replica.snapshot()
        await send_backup(self.config, self.master_id, snapshot, self.state, send)

    def refused_requests(self) -> dict[str, int]:
        """Returns how many connections the API's port refused, by reason."""
        return dict(self._listener.refused) if self._listener is not None else {}

    async def record_masters(self) -> None:
        """Puts the member list into the log, if it has none. Errors: MembershipRefused, NotLeader, OutcomeUnknown."""
        if self.state.masters and self.replica.members_recorded:
            return
        members = self.replica.members
        masters = tuple(MasterAddress(m.id, m.host, m.port, m.raft_port) for m in members)
        await self.replica.change_members(members, encode(ChangeMasters("", masters, self.wall())))

    async def _newest_version(self) -> int | None:
        """Returns a version of the state that includes everything acknowledged so far; None if that is unknown."""
        if self.replica.is_leader:
            with contextlib.suppress(NotLeader, OutcomeUnknown):
                await self.barrier()
                return self.state.version
            return None
        leader = self.replica.leader_id
        contact_s = self.replica.contacts().get(leader) if leader else None
        if leader is None or contact_s is None or contact_s > 1.0:
            return None
        version = await self.blobs.version_of(leader)
        await state_at_rest(self.machine, self.notifier)  # A half-applied log command already counts in the version.
        return version

    async def _flush_log(self) -> bool:
        """Waits until everything proposed so far is applied, by committing a log command that changes nothing.

        Returns False if that fails, as when this master has ceased to lead.
        """
        try:
            await self.execute(ForgetJobs((), self.wall()))  # This log command changes nothing.
        except NotLeader, OutcomeUnknown, Rejected:
            return False
        return True

    async def _announce_failed_backup(self, place: str, problem: str) -> None:
        """Makes the event `backup.failed`, if this master leads."""
        with contextlib.suppress(NotLeader, OutcomeUnknown):
            await self.execute(NoteFailedBackup(self.master_id, place, problem, self.wall()))

    async def _current_snapshot(self) -> Path:
        """Returns a snapshot of everything acknowledged so far: an old state must not pass for a new backup."""
        version = None
        for _ in range(50):
            version = await self._newest_version() if version is None else version
            if version is not None and self.state.version >= version:
                await self.audit.write()
                snapshot = await self.replica.snapshot()
                await self._blob_upkeep.finish_copies()
                return snapshot
            await asyncio.sleep(0.2)
        raise DepalmaError("this master reaches no leader, or is behind it")

    # ------------------------------------------------------------ start and stop

    async def start(self) -> None:
        """Opens the log, connects to the other masters, and serves the API."""
        self.replica.add_applied_listener(self._applied)
        self.replica.add_leadership_listener(self._leadership)
        await self.replica.start()
        if self.state.masters:
            self._masters_changed()
        # All restored jobs; the API is not running yet, so nobody waits for their changes.
        self.blobs.referenced.changed(self.state.changes.jobs)
        self.state.changes.jobs.clear()
        self.audit.take(self.state.changes.audited, restored=self.state.changes.restored)
        self.state.changes.audited.clear()
        self.state.changes.restored = False
        self.event_loop_lag.start()
        self._runner = web.AppRunner(make_app(self), access_log=None, handle_signals=False, shutdown_timeout=1.0)
        await self._runner.setup()
        assert self._runner.server is not None
        keys = None if self.trust is None else ServerKeys(self._files, self.trust)
        plain = self.config.settings.api_tls != "on"
        self._listener = Listener(HttpServerConnections(self._runner.server), keys, plain=plain)
        self._runner.app[API].listener = self._listener
        await self._listener.start(self._own_config.host, self._own_config.port)
        self._background_tasks = [
            asyncio.create_task(self.audit.run(), name="audit"),
            asyncio.create_task(self._blob_upkeep.run(), name="blobs"),
            asyncio.create_task(self.blobs.freeing.run(self._flush_log), name="freeing"),
            asyncio.create_task(self.archive.run(), name="archive"),
            asyncio.create_task(self.history.run(), name="history"),
        ]
        for task in self._background_tasks:
            task.add_done_callback(self._task_ended)
        self._backup_task = asyncio.create_task(self.backups.run(), name="backups")
        self._backup_task.add_done_callback(self._task_ended)
        url = self.config.url(self._own_config)
        log.info("master %s serves %s, raft on port %d", self.master_id, url, self._own_config.raft_port)

    def _task_ended(self, task: asyncio.Task[None]) -> None:
        """Stops the master if one of its background tasks has failed."""
        error = None if task.cancelled() else task.exception()
        if error is not None:
            self.fail(error)

    async def stop(self) -> None:
        """Stops everything in order; a leader hands over leadership."""
        for task in self._background_tasks:
            task.cancel()
        self._leader_services.end()
        self.blobs.hosts.close()
        self.event_loop_lag.stop()
        if self._listener is not None:
            await self._listener.close()
        if self._runner is not None:
            await self._runner.cleanup()
        if self._backup_task is not None:
            self._backup_task.cancel()
            await asyncio.wait([self._backup_task])
        await self.archive.close()
        await self.history.close()
        await self.blobs.close()
        await self.replica.stop()
        await self.audit.close()

    def fail(self, error: BaseException) -> None:
        """Ends the process after an error that cannot be handled, as its state may be wrong."""
        if not self.failed.done():
            self.failed.set_result(error)

    def _leadership(self, leads: bool, term: int) -> None:
        """Replaces the leader's services after each change of leadership, and starts them if this master leads."""
        self._leader_services.end()
        # New services each time: what an earlier leadership knew about agents is out of date.
        self._leader_services = LeaderServices(self)
        self.blobs.set_leadership(leads, self.sessions.orders.data_locations)
        if leads:
            log.info("master %s leads in term %d", self.master_id, term)
            self._leader_services.begin()
        self.notifier.publish([LEADER])

    def _applied(self, applied_index: int) -> None:
        """Passes newly applied changes to subscribers, the archives, the blob store and the leader's services."""
        changes = self.machine.drain_changes()
        self.notifier.publish(_keys(changes))
        self.blobs.referenced.changed(changes.jobs, changes.forgotten)
        self.audit.take(changes.audited, restored=changes.restored)
        self.archive.take(changes.forgotten)
        self.history.changed(changes.jobs)
        if changes.masters:
            self._masters_changed()
        if self.replica.is_leader:
            self._leader_services.changed(changes)
            self.blobs.hosts.hosts_changed(changes.hosts)

    def _masters_changed(self) -> None:
        """Gives the blob store the current masters, and warns if the cluster file names other ones."""
        where = urls(self.state, self.config)
        log.info("the masters are %s", ", ".join(f"{name} at {url}" for name, url in where.items()))
        where.pop(self.master_id, None)
        self.blobs.set_peers(where)
        if {m.id for m in known_masters(self.state, self.config)} != {m.id for m in self.config.masters}:
            named = ", ".join(m.id for m in self.config.masters)
            log.warning("the cluster file names other masters (%s); only its entry for this one is used", named)


def _keys(changes: Changes) -> Iterable[Key]:
    """Returns the notifier's keys whose subscribers these changes concern."""
    keys: list[Key] = [("job", job) for job in changes.jobs]
    if changes.hosts:
        keys.append(HOSTS)
    if changes.code:
        keys.append(CODE)
    if changes.masters:
        keys.append(LEADER)
    return keys


def _replica_settings(config: ClusterConfig, master_id: str, *, joining: bool) -> ReplicaSettings:
    return ReplicaSettings(
        id=master_id,
        members=tuple(Member(id=m.id, host=m.host, raft_port=m.raft_port, port=m.port) for m in config.masters),
        joining=joining,
        directory=config.master(master_id).directory / "raft",
        cluster=config.cluster,
        election_s=config.settings.election_s,
        snapshot_every_entries=config.settings.snapshot_every_entries,
    )


async def serve(config: ClusterConfig, secrets: Secrets, master_id: str, *, joining: bool = False) -> int:
    """Runs a master until SIGTERM, SIGINT or an error that it cannot handle. Returns the exit code."""
    loop = asyncio.get_running_loop()
    stopping = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stopping.set)
    master = Master(config, secrets, master_id, joining=joining)
    loop.set_exception_handler(lambda _, context: _unhandled(master, context))
    try:
        await master.start()
    except ConfigError as error:
        log.critical("master %s cannot start: %s", master_id, error)
        return 2
    except Removed as error:
        log.critical("master %s cannot start: %s", master_id, error)
        return 3
    except Exception as error:  # the last line of the log must say which master failed, and why
        expected = isinstance(error, OSError | OperatorError)
        log.critical("master %s cannot start: %s", master_id, error, exc_info=not expected)
        return 1
    master.failed.add_done_callback(lambda _: stopping.set())
    await stopping.wait()
    if master.failed.done():
        fatal = master.failed.result()
        if isinstance(fatal, Removed):
            log.critical("master %s stops: %s", master_id, fatal)
            return 3
        traceback = None if isinstance(fatal, OperatorError) else fatal
        log.critical("master %s stops: %s: %s", master_id, type(fatal).__name__, fatal, exc_info=traceback)
        return 1
    log.info("master %s stops in order", master_id)
    await master.stop()
    return 0


def _unhandled(master: Master, context: dict[str, object]) -> None:
    """Stops the master after an unexpected error in a callback or a task; the other masters take over."""
    error = error_in(context)
    message = str(context.get("message"))
    if isinstance(error, OSError) and error.errno in _SHORTAGES:
        # asyncio accepts connections again a second later; open ones keep working.
        log.warning("%s: %s; new connections wait", message, error)
    elif isinstance(error, ConnectionError | TimeoutError):
        log.info("%s: %s", message, error)
    elif error is not None:
        master.fail(error)
    else:
        log.warning("event loop: %s", message)


def spare_old_objects() -> None:
    """Tunes the garbage collector so that it hardly ever scans long-lived objects.

    They are many and have no cycles, and scanning them repeatedly would block the event loop.
    """
    hardly_ever = 200_000
    gc.freeze()
    # Short collections of 1 or 2 ms: on a loaded machine, one of 40 ms blocked the event loop for 300 ms. The total
    # is the same: an object is scanned twice while it is young, and then once per thousand million new ones.
    gc.set_threshold(1_000, 5, hardly_ever)
    if gc.get_threshold()[2] != hardly_ever:
        # The incremental collector of 3.14.0 has no third value, and the second says how slowly it scans what is old.
        # With 5, two million new objects cost 229 s of collections there; so they cost 0.2 s.
        gc.set_threshold(1_000, hardly_ever)


def main(argv: list[str] | None = None) -> int:
    """Runs `depalma-master`, and returns its exit code."""
    parser = argparse.ArgumentParser(prog="depalma-master", description="Runs one master of a Depalma cluster.")
    parser.add_argument("--config", required=True, type=Path, help="the cluster file")
    parser.add_argument("--id", required=True, help="which of its masters to run")
    parser.add_argument(
        "--join", action="store_true", help="wait to be added to a cluster that runs (depalmactl master add)"
    )
    parser.add_argument("--log-level", default="INFO", choices=["DEBUG", "INFO", "WARNING", "ERROR"])
    arguments = parser.parse_args(argv)
    logging.basicConfig(
        level=arguments.log_level, stream=sys.stderr, format="%(asctime)s %(levelname)s %(name)s: %(message)s"
    )
    try:
        config = config_module.load(arguments.config)
        config.master(arguments.id)
        directory = config_module.secrets_folder(arguments.config, config)
        secrets = config_module.load_secrets(directory, arguments.id, made_by=arguments.config)
    except ConfigError as error:
        print(f"depalma-master: {error}", file=sys.stderr)  # noqa: T201
        return 2
    _raise_descriptor_limit()
    spare_old_objects()
    reuse_freed_memory()
    with contextlib.suppress(KeyboardInterrupt):
        return asyncio.run(serve(config, secrets, arguments.id, joining=arguments.join))
    return 130
