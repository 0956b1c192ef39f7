"""Makes the parts of an agent, and gives each what it needs of the others. `driver.py` starts and drives them."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from functools import partial
from pathlib import Path
from typing import Any, Protocol

import aiohttp
import msgspec

from depalma.agent.blobs.blob_link import BlobLink
from depalma.agent.blobs.blob_transfer import BlobTransfer
from depalma.agent.checkpoints.committer import Committer
from depalma.agent.checkpoints.feature import CheckpointFeature
from depalma.agent.checkpoints.intervals import Intervals
from depalma.agent.checkpoints.needed_versions import NeededVersions
from depalma.agent.checkpoints.task_requests import TaskRequests
from depalma.agent.checkpoints.version_store import VersionStore
from depalma.agent.code.code_directory import CodeDirectory
from depalma.agent.code.environments import Environments
from depalma.agent.code.feature import CodeFeature
from depalma.agent.code.log_replay import CodeLogReplay
from depalma.agent.code.reconciler import CodeReconciler
from depalma.agent.core import events as ev
from depalma.agent.core.agent_core import AgentCore
from depalma.agent.core.disk_use import may_wait_for_room, needs_blob, needs_home
from depalma.agent.core.needs import BlobNeed
from depalma.agent.directory.agent_directory import ReportJournal
from depalma.agent.directory.disk_space import Ballast
from depalma.agent.directory.report_store import ReportStore
from depalma.agent.exec_sessions import ExecSessions
from depalma.agent.gangs.feature import GangFeature
from depalma.agent.gangs.rendezvous import Rendezvous
from depalma.agent.gpus.feature import GpuFeature
from depalma.agent.gpus.meter import GpuMeter
from depalma.agent.gpus.watch import GpuWatch
from depalma.agent.host.hanging_tasks import HangingTasks
from depalma.agent.host.health_checks import HealthChecks
from depalma.agent.host.incarnations import Incarnations
from depalma.agent.host.load_meter import LoadMeter
from depalma.agent.host.owner_watch import OwnerWatch
from depalma.agent.host_commands import HostCommands
from depalma.agent.hub.feature import HubFeature
from depalma.agent.idle_tasks import IdleTasks
from depalma.agent.images.directory import ImageDirectory
from depalma.agent.images.feature import ImageFeature, ImageWarnings
from depalma.agent.images.host_images import HostImages
from depalma.agent.images.runtime import ImageRuntime
from depalma.agent.inheritance import Inheritance
from depalma.agent.launch.basics import Basics
from depalma.agent.leader_finder import LeaderFinder, read_known_masters, write_known_masters
from depalma.agent.leader_queries import LeaderQueries
from depalma.agent.leftovers.retention import OutputRetention
from depalma.agent.leftovers.user_files import UserFiles
from depalma.agent.monitor import messages as msg
from depalma.agent.outdated_monitor import OutdatedMonitor
from depalma.agent.output.output_tails import OutputTails
from depalma.agent.output.stale_output import StaleOutput
from depalma.agent.ports.feature import PortsFeature
from depalma.agent.programs.programs import Programs
from depalma.agent.progress.tracker import ProgressTracker
from depalma.agent.projects.environments import ProjectEnvironments
from depalma.agent.projects.feature import ProjectFeature
from depalma.agent.projects.installer_runs import InstallerRuns
from depalma.agent.runner import Runner
from depalma.agent.sampler import Sampler
from depalma.agent.sandboxes.homes import Homes
from depalma.agent.sandboxes.layout import Sandboxes
from depalma.agent.sandboxes.monitor_router import MonitorRouter
from depalma.agent.scratch.attempt_inputs import AttemptInputs
from depalma.agent.scratch.attempt_notes import AttemptNotes
from depalma.agent.scratch.feature import FilesFeature
from depalma.agent.scratch.staging import StagingDirectory
from depalma.agent.scratch.task_data import TaskData
from depalma.agent.seals.feature import SealChecks, SealFeature
from depalma.agent.seals.stamps import Stamper
from depalma.agent.session import LeaderSession
from depalma.agent.shared_directories import SharedDirectories
from depalma.agent.streams import Streams
from depalma.agent.task_access import TaskAccessServer
from depalma.agent.terminals.feature import TerminalFeature
from depalma.common.config import ClusterConfig, HostConfig
from depalma.common.security.trust import Trust
from depalma.model import HostFacts
from depalma.model.protocols.agents import (
    ToAgent,
)


class Driver(Protocol):
    """What the parts may ask of the agent that drives them."""

    def deliver(self, event: ev.AnyEvent) -> None:
        """Gives an event to the core."""

    def spawn(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        """Starts a background task that ends with the agent."""

    def receive(self, url: str, frame: ToAgent) -> None:
        """Takes a frame of the leader."""

    def from_monitor(self, messages: list[msg.FromMonitor]) -> None:
        """Takes messages of the monitor."""

    def monitor_died(self) -> None:
        """Ends the incarnation, since the monitor is dead."""

    def replace_monitor(self) -> None:
        """Replaces an inherited monitor under which nothing runs."""


class AgentParts:
    """All parts of one agent. `file` is its cluster file, and `facts` what it has found out about its host so far."""

    def __init__(
        self,
        driver: Driver,
        core: AgentCore,
        *,
        config: ClusterConfig,
        file: Path,
        host: HostConfig,
        facts: HostFacts,
        token: str,
        trust: Trust | None,
        http: aiohttp.ClientSession,
        incarnations: Incarnations,
        inheritance: Inheritance | None,
        reserve: Ballast,
        offers_cards: bool,
    ) -> None:
        self._offers_cards = offers_cards
        self._driver = driver
        self._deliver = driver.deliver
        self._core = core
        self._config = config
        self._settings = config.settings
        self._file = file
        self._host = host
        self._root = host.directory.absolute()
        self.facts = facts
        self._token = token
        self._trust = trust
        self._http = http
        self._inheritance = inheritance
        self._make_task_execution(reserve)
        self._make_host_checks()
        self._make_leader_session(incarnations)
        self._make_data_transfer()
        self._make_request_handlers()
        self._make_features()

    def _make_task_execution(self, reserve: Ballast) -> None:
        """Makes the parts that run tasks and keep their reports and output. None of them needs the network."""
        settings = self._settings
        self.journal = ReportStore(ReportJournal(self._root / "reports"), reserve, self._tell_unwritten)
        sandboxes = Sandboxes(self._root, self._config, self._file, ImageDirectory(self._root))
        self.link = MonitorRouter(sandboxes, self._driver.from_monitor, self._driver.monitor_died)
        self.runner = Runner(
            self._root,
            self._host.name,
            self.link,
            self._from_runner,
            settings.output_limit_bytes,
            settings.max_blob_bytes,
            users_only=settings.run_as == "person",
            inheritance=self._inheritance,
        )
        self.sampler = Sampler(self._core, self.runner)
        self.stale_output = StaleOutput(self.runner.output, self._root / "trash", self._core.is_new)
        self.output_retention = OutputRetention(
            self.runner.output, settings.output_keep_days, settings.output_keep_bytes, settings.output_keep_tag_days
        )

    def _make_host_checks(self) -> None:
        """Makes the parts that measure the host's health and load."""
        gpus = GpuMeter(tasks_below=lambda: self.link.pid, offers_cards=self._offers_cards)
        self.facts = msgspec.structs.replace(self.facts, finds_cards=gpus.has_driver)
        self.health = HealthChecks(self._root, self._host.name, self._settings, gpus.problem, self._tell_health)
        self._hanging = HangingTasks(self.sampler, self._settings.health_interval_s)
        self.meter = LoadMeter(str(self._root), lambda: self.link.pid, gpus)

    def _make_leader_session(self, incarnations: Incarnations) -> None:
        """Makes the parts that find the leader and stay connected to it; they do not connect yet."""
        election_s = self._settings.election_s[0]
        self.finder = LeaderFinder(
            self._http,
            [self._config.url(master) for master in self._config.masters],
            self._host.name,
            trust=self._trust,
            learned=read_known_masters(self._root),
            on_learned=partial(write_known_masters, self._root),
            election_s=election_s,
        )
        self.session = LeaderSession(
            self.finder,
            self._core,
            self.facts,
            self._host.name,
            deliver=self._deliver,
            on_frame=self._driver.receive,
            load=lambda: self.meter.latest,
            incarnations=incarnations,
            election_s=election_s,
        )
        self.session.health = lambda: self.health.report(self._hanging.found)

    def _make_data_transfer(self) -> None:
        """Makes the parts that fetch code and inputs for tasks, and upload their results."""
        self.blobs = BlobTransfer(
            self._root,
            self._http,
            self.finder.ordered,
            self._settings.host_data_bytes,
            self._trust,
            in_use=partial(needs_blob, self._core),
            on_evicted=lambda digest: self._deliver(ev.Evicted(BlobNeed(digest))),
            has_sandboxes=(self._root / "people").exists,
            is_admitted=lambda: self._core.connected,
        )
        self.blobs.cache.spared = set(self.blobs.cache.chunked.sizes)  # The cluster may be a restored one.
        self.homes = Homes(self._root, self.blobs.cache, partial(needs_home, self._core))
        user_files = UserFiles(self.runner.output.root, self.homes)
        self.blob_link = BlobLink(self._host.name, self.blobs, self._http, self._trust, user_files)
        self.staging = StagingDirectory(self._root, in_use=self._inheritance is not None)
        self._inputs = AttemptInputs(self._root, self._core, self.blobs, self.staging, self._deliver)
        self.code_reconciler = self._make_code_reconciler()
        self._images = ImageRuntime(self._root, self._settings.shared_folders)
        self.environments = ProjectEnvironments(
            self._root,
            self._core,
            self._installer,
            self.runner.directories,
            self.blobs,
            HostImages(self._root, self._images, self.host_commands, self.blobs, self.runner.replace_workers_in),
            self.session.send,
            self._deliver,
        )
        tails = OutputTails(self.runner.output, self.blobs)
        self.task_data = TaskData(
            self.blobs,
            self.code_reconciler.sync,
            self.staging,
            tails,
            self._deliver,
            partial(may_wait_for_room, self._core),
            lambda: bool(self._core.executors.waiting),
        )

    def _make_code_reconciler(self) -> CodeReconciler:
        self.host_commands = HostCommands(self._root, self._host.name, self.link)
        directory = CodeDirectory(self._root)
        self._installer = InstallerRuns(self._root, self.host_commands, self.blobs, self._inputs.trees)
        kept = self._settings.environments_kept
        environments = Environments(directory, self.blobs, self.host_commands, self._installer, kept)
        sync = CodeLogReplay(directory, self.blobs, environments)
        limit_bytes = self._settings.output_limit_bytes
        return CodeReconciler(
            sync, self._core, self._deliver, self.session.send, self._host.name, self._token, limit_bytes
        )

    def _make_request_handlers(self) -> None:
        """Makes the parts that respond to the leader's queries, exec sessions, tasks and the host's owner."""
        core, runner, session, sampler = self._core, self.runner, self.session, self.sampler
        self.progress = ProgressTracker(core, runner, sampler, session.send)
        self.gpus = GpuWatch(self.meter.gpus, sampler, self.progress, self._deliver, session.send)
        self.leader_queries = LeaderQueries(
            self._host.name, runner, self.link, core, self.meter, self.staging, session.send
        )
        self.shared_directories = SharedDirectories(self.host_commands, runner.directories, session.send)
        self.stamper = Stamper(self.host_commands, runner.directories, session.send)
        self.exec_sessions = ExecSessions(runner, self.link, core)
        peers = self.blobs.peers
        self.programs = peers.programs = Programs(core, runner, self._deliver, self._driver.spawn, peers.session)
        runner.open_pilot = self.programs.open_pilot
        self.streams = Streams(
            core, self.exec_sessions, peers, self.programs.is_admitted, self._http, self._trust, self._driver.spawn
        )
        self.idle_tasks = IdleTasks(core, self.progress, self.meter, self._deliver)
        self.task_access = TaskAccessServer(sampler, core, self.finder.ordered, self._trust)
        self.versions = VersionStore(core, self.blobs, session.send, runner.emit)
        self.committer = Committer(core, runner, sampler, self.staging, self.versions, self.progress)
        checkpoints = self.versions, self.committer, Intervals(core, self.committer)
        self.needed_versions = NeededVersions(core, self.blobs.cache.notes, self.versions.stored_archives)
        self.blobs.cache.needed_checkpoints = self.needed_versions.digests
        self.rendezvous = Rendezvous(core, lambda: (self._host.host, session.address), session.send, self._deliver)
        self.task_requests = TaskRequests(core, self.committer, self.task_access, self._deliver)
        self.owner_watch = OwnerWatch(self._root, self._deliver, session.send)
        meters = self.progress, self.gpus, self._hanging, runner.scratch_meter
        notes = AttemptNotes(runner, self.staging), ImageWarnings(self._deliver)
        self.outdated_monitor = OutdatedMonitor(core, runner, self.host_commands, self._driver.replace_monitor)
        self.seals = SealChecks(core, self.stamper, self.blobs, self.outdated_monitor.is_outdated, self._deliver)
        sampler.listeners = self.outdated_monitor, self.idle_tasks, self.programs, *checkpoints, *notes, *meters

    def _make_features(self) -> None:
        """Lists the features that take part in the start of attempts.

        Each sees what those before it have added to a plan, and its wrappers go around theirs.
        """
        root, data, inputs = self._root, self.task_data, self._inputs
        features = self.runner.features = (
            Basics(root, self._host.name, self.runner.socket_name),
            PortsFeature(self._core.attempts),  # before a task's argument is filled in, in which `{port}` is only text
            FilesFeature(root, data.fetch_blob, inputs.stage_files),
            SealFeature(root, self._settings.software_folders, self.seals.prepare),
            ImageFeature(self._images),
            ProjectFeature(root, self.environments.prepare, inputs.unpack_project),
            CodeFeature(root, self.code_reconciler.sync.environment_of, data.build_code_tree),
            CheckpointFeature(),
            HubFeature(),
            GpuFeature(),
            GangFeature(self.rendezvous.prepare),
            TerminalFeature(),  # after the image, since its keeper needs the host's Python
        )
        self.preparers = {kind: prepare for feature in features for kind, prepare in feature.preparers.items()}
        self._core.need_kinds = tuple(self.preparers)

    def _from_runner(self, event: ev.AnyEvent) -> None:
        """Gives an event of the runner to the core. Listeners hear of ended attempts first, to add to their reports."""
        self.sampler.tell_ends(event)
        self._deliver(event)

    def _tell_unwritten(self, records: list[bytes]) -> None:
        """Gives the monitor the reports that the disk has refused, so that it can send them if this process dies."""
        self.link.send(msg.Identity({"unwritten": records}))

    def _tell_health(self) -> None:
        """Sends a heartbeat ahead of time, since heartbeats carry the host's health report to the leader."""
        if self._core.connected:
            self.session.send_heartbeat()
