"""`Deployment`: `cluster up`, `down` and `status`, on all machines of the cluster file at once.

A machine that fails is reported with the reason, and the others continue.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import TypeVar

import msgspec
from msgspec import Struct

from depalma import config as cluster_file
from depalma.client.client import Client
from depalma.config import ClusterConfig, HostConfig
from depalma.deploy import plan, release_upload
from depalma.deploy.messages import (
    Action,
    DaemonReport,
    DaemonSpec,
    KeeperReply,
    KeeperRequest,
    Role,
    decode_reply,
    encode,
)
from depalma.deploy.plan import Machine
from depalma.deploy.release_upload import RemotePython, Uploads
from depalma.deploy.ssh import ControlSockets, HostFailed, Ssh
from depalma.errors import DepalmaError, Rejected
from depalma.model import saved_text
from depalma.security.certificates import AUTHORITY_FILE

AT_ONCE = 16
LOOK_S = 90.0
#: How much longer than its own timeouts the keeper may take.
SPARE_S = 60.0

T = TypeVar("T")


class Options(Struct, frozen=True, kw_only=True):
    """Options of all operations."""

    ssh: tuple[str, ...] = ()  #: arguments for ssh, before the machine's name
    wheelhouse: Path | None = None  #: wheels of the dependencies, for machines without a package index
    offline: bool = False  #: do not use package indexes
    python: str = ""  #: interpreter to try first on the machines
    wait_s: float = 60.0  #: how long agents may take to connect
    patience_s: float = 30.0  #: how long a daemon may take to stop


class MachineOutcome(Struct, kw_only=True):
    """The state of one machine, and what was done there."""

    machine: str
    reports: list[DaemonReport] = []
    installed: bool = False
    version: str = ""
    bare_python: RemotePython | None = None  #: the machine's Python, if no release is installed there yet
    problem: str = ""

    @property
    def failed(self) -> bool:
        """Whether anything is wrong."""
        return bool(self.problem) or any(report.problem for report in self.reports)

    @property
    def changed(self) -> bool:
        """Whether anything was done."""
        return self.installed or any(report.did for report in self.reports)

    def take(self, reply: KeeperReply) -> None:
        """Replaces earlier reports on the same daemons by the keeper's new ones, but keeps what was done."""
        did = {(report.role, report.id): report.did for report in self.reports if report.did}
        kept = {(report.role, report.id): report for report in self.reports}
        for report in reply.reports:
            key = report.role, report.id
            kept[key] = report if report.did else msgspec.structs.replace(report, did=did.get(key, ""))
        self.reports = list(kept.values())
        self.version = reply.version


class Deployment:
    """One cluster file and its machines. Use it as a context: all calls within share the ssh connections.

    `tell` gets lines that report the progress. Errors: ConfigError.
    """

    def __init__(self, file: Path, options: Options, tell: Callable[[str], None]) -> None:
        self.config: ClusterConfig = cluster_file.load(file)
        self.secrets = cluster_file.secrets_folder(file, self.config)
        self.release = release_upload.release()
        self.machines = plan.machines(self.config, self.secrets, self.release)
        self._options = options
        self._tell = tell
        self.cluster_problem = ""  #: what keeps the cluster as a whole from working
        self._by_target = {machine.target: machine for machine in self.machines}
        self.outcomes = {machine.target: MachineOutcome(machine=machine.target) for machine in self.machines}

    def __enter__(self) -> Deployment:
        self._sockets = ControlSockets()
        folder = self._sockets.__enter__()
        self._ssh = {machine.target: Ssh(machine.target, folder, self._options.ssh) for machine in self.machines}
        self._pool = ThreadPoolExecutor(AT_ONCE, thread_name_prefix="ssh")
        return self

    def __exit__(self, *_: object) -> None:
        list(self._pool.map(Ssh.close, self._ssh.values()))
        self._pool.shutdown(cancel_futures=True)
        self._sockets.__exit__()

    def without_address(self) -> list[str]:
        """Returns the hosts without an address, which cannot be started from here."""
        return plan.unreachable(self.config)

    # ------------------------------------------------------------ operations

    def status(self) -> list[MachineOutcome]:
        """Returns the state of all machines; changes nothing."""
        self._each(self.machines, partial(self._ask, any_release=True))
        for outcome in self._healthy():
            if outcome.bare_python:
                outcome.problem = "nothing is installed"
            self._note_stopped(outcome)
        return self._all()

    def plan(self) -> list[MachineOutcome]:
        """Returns in `did` what `up` would do; changes nothing."""
        self._each(self.machines, self._ask)
        for outcome in self._healthy():
            daemons = {(d.role, d.id): d for d in self._by_target[outcome.machine].daemons}
            known = {(report.role, report.id): report for report in outcome.reports}
            outcome.installed = outcome.bare_python is not None
            planned = [_planned(daemon, known.get(key)) for key, daemon in daemons.items()]
            outcome.reports = planned + [report for report in outcome.reports if not report.asked_for]
        return self._all()

    def up(self) -> list[MachineOutcome]:
        """Installs and starts what the cluster file says, and waits until it works. What runs already is left alone."""
        self._each(self.machines, self._ask)
        self._install()
        running = any(report.running for outcome in self._healthy() for report in outcome.reports if _is_master(report))
        self._start_masters(joining=running)
        agents = ((machine, daemon) for machine in self._healthy_machines() for daemon in machine.only("agent"))
        if self._started() or any(self._due(*agent) == "start" for agent in agents):
            self._add_hosts()
        self._start_agents()
        if self._started():
            self._await_agents()
        return self._all()

    def down(self, action: Action = "stop") -> list[MachineOutcome]:
        """Stops all daemons of the cluster, also those that the file no longer names.

        Agents stop first, while the masters can still record how their tasks ended.
        """
        for role in ("agent", "master"):
            self._each(self._healthy_machines(), partial(self._ask, action=action, only=role, any_release=True))
        for outcome in self._healthy():
            outcome.bare_python = None  # nothing is installed, so nothing runs
        return self._all()

    # ------------------------------------------------------------ steps

    def _install(self) -> None:
        missing = [self._by_target[outcome.machine] for outcome in self._healthy() if outcome.bare_python]
        if not missing:
            return
        self._tell(f"installing {self.release} on {', '.join(machine.target for machine in missing)}")
        with Uploads(self._options.wheelhouse, offline=self._options.offline) as uploads:

            def work(machine: Machine) -> None:
                outcome = self.outcomes[machine.target]
                assert outcome.bare_python is not None
                release_upload.install(self._ssh[machine.target], outcome.bare_python, self.release, uploads)
                outcome.bare_python, outcome.installed = None, True
                self._ask(machine)

            self._each(missing, work)

    def _start_masters(self, *, joining: bool) -> None:
        """Starts masters all at once, but restarts them one at a time, each when the previous one serves again."""
        wanted = self._healthy_machines()
        restarts = {d.id for machine in wanted for d in machine.only("master") if self._due(machine, d) == "restart"}
        starts = [(m, [d for d in m.only("master") if d.id not in restarts]) for m in wanted]
        self._start([(machine, _joining(daemons, joining)) for machine, daemons in starts])
        for machine in wanted:
            for daemon in machine.only("master"):
                if daemon.id not in restarts:
                    continue
                if unwell := self._unhealthy_masters():
                    self._tell(f"{daemon.id}: not restarted, as a master on {', '.join(unwell)} does not work")
                    outcome = self.outcomes[machine.target]
                    outcome.problem = outcome.problem or f"{daemon.id} was not restarted: another master does not work"
                    continue
                self._start([(machine, [daemon])])

    def _unhealthy_masters(self) -> list[str]:
        """Returns the machines on which a master does not work, or may not."""
        with_masters = [self.outcomes[machine.target] for machine in self.machines if machine.only("master")]
        return [o.machine for o in with_masters if o.problem or any(_is_master(r) and r.problem for r in o.reports)]

    def _start_agents(self) -> None:
        self._start([(machine, machine.only("agent")) for machine in self._healthy_machines()])

    def _start(self, work: Iterable[tuple[Machine, Sequence[DaemonSpec]]]) -> None:
        """Sends `start` for the daemons that do not run, or are out of date."""
        todo = {
            machine.target: (machine, chosen)
            for machine, daemons in work
            if (chosen := [daemon for daemon in daemons if self._due(machine, daemon)])
        }
        both = [(machine, daemon) for machine, chosen in todo.values() for daemon in chosen]
        if names := [daemon.id for machine, daemon in both if self._due(machine, daemon) != "files"]:
            self._tell(f"starting {', '.join(names)}")
        self._each([machine for machine, _ in todo.values()], lambda m: self._ask(m, "start", todo[m.target][1]))

    def _due(self, machine: Machine, daemon: DaemonSpec) -> str:
        """Returns what `start` would do: start, restart, files (copy them without a restart), or nothing."""
        reports = self.outcomes[machine.target].reports
        report = next((report for report in reports if (report.role, report.id) == (daemon.role, daemon.id)), None)
        return report.differs if report is not None and report.running else "start"

    def _started(self) -> set[str]:
        """Returns the daemons that were started or restarted."""
        return {
            f"{report.role}-{report.id}"
            for outcome in self._all()
            for report in outcome.reports
            if report.did in ("started", "restarted")
        }

    # ------------------------------------------------------------ asking the masters

    def client(self) -> Client:
        """Returns a client of the cluster, with the administrator's token."""
        token = saved_text.secret_of((self.secrets / "token").read_bytes(), self.secrets / "token")
        urls = [self.config.url(master) for master in self.config.masters]
        return Client(urls, token=token, ca=self.secrets / AUTHORITY_FILE, deadline_s=self._options.wait_s)

    def _add_hosts(self) -> None:
        """Waits for a leader, and adds hosts that are new in the cluster file."""
        try:
            with self.client() as client:
                known = {host.name for host in client.hosts()}
                for host in self.config.hosts:
                    if host.name not in known:
                        _add(client, host)
                members = {master.id for master in client.masters()}
                for master in self.config.masters:
                    if master.id not in members:
                        self._tell(f"{master.id} waits to be added: depalmactl master add {master.id} -f FILE")
        except DepalmaError as error:
            self._cluster_problem(f"the cluster does not reply: {error}")

    def _await_agents(self) -> None:
        """Waits until every agent that was started has connected; one that does not has failed."""
        waiting = {name.removeprefix("agent-") for name in self._started() if name.startswith("agent-")}
        deadline = time.monotonic() + self._options.wait_s
        states: dict[str, str] = {}
        try:
            with self.client() as client:
                while waiting and time.monotonic() < deadline:
                    states = {host.name: host.state for host in client.hosts()}
                    waiting = {name for name in waiting if states.get(name) in (None, "down", "lost", "suspect")}
                    time.sleep(0.2 if waiting else 0)
        except DepalmaError as error:
            self._cluster_problem(f"the cluster does not reply: {error}")
            return
        if waiting:
            self._explain_missing(waiting, states)

    def _explain_missing(self, waiting: set[str], states: dict[str, str]) -> None:
        concerned = [m for m in self.machines if any(daemon.id in waiting for daemon in m.only("agent"))]
        self._each(concerned, self._ask)
        for outcome in self._healthy():
            for place, report in enumerate(outcome.reports):
                if report.role == "agent" and report.id in waiting and not report.problem:
                    text = f"runs, but its state in the cluster is {states.get(report.id, 'unknown')}; see its log"
                    outcome.reports[place] = msgspec.structs.replace(report, problem=text)

    def _cluster_problem(self, text: str) -> None:
        self.cluster_problem = self.cluster_problem or text

    # ------------------------------------------------------------ the machines

    def _all(self) -> list[MachineOutcome]:
        return [self.outcomes[machine.target] for machine in self.machines]

    def _healthy_machines(self) -> list[Machine]:
        return [self._by_target[outcome.machine] for outcome in self._healthy()]

    def _healthy(self) -> list[MachineOutcome]:
        return [outcome for outcome in self._all() if not outcome.problem]

    def _each(self, machines: Sequence[Machine], work: Callable[[Machine], object]) -> None:
        """Runs `work` for these machines in parallel; notes failures and continues with the others."""

        def guarded(machine: Machine) -> None:
            try:
                work(machine)
            except HostFailed as error:
                self.outcomes[machine.target].problem = str(error)
            except DepalmaError as error:
                self.outcomes[machine.target].problem = f"{type(error).__name__}: {error}"

        list(self._pool.map(guarded, machines))

    def _ask(
        self,
        machine: Machine,
        action: Action = "look",
        daemons: Sequence[DaemonSpec] | None = None,
        *,
        only: Role | None = None,
        any_release: bool = False,
    ) -> None:
        """Sends the keeper a request about these daemons, or all, and notes its reply. Errors: HostFailed."""
        outcome = self.outcomes[machine.target]
        daemons = machine.daemons if daemons is None else daemons
        if action != "start":  # secrets are sent only when they are needed
            daemons = [msgspec.structs.replace(daemon, files={}) for daemon in daemons]
        patience_s = self._options.patience_s
        request = KeeperRequest(
            action=action, cluster=self.config.cluster, daemons=tuple(daemons), patience_s=patience_s, only=only
        )
        timeout_s = LOOK_S if action == "look" else len(daemons) * (patience_s + SPARE_S) + SPARE_S
        words = (self.release, self._options.python, "any" if any_release else "")
        done = self._ssh[machine.target].run(release_upload.KEEPER, *words, stdin=encode(request), timeout_s=timeout_s)
        if done.code == release_upload.NO_PYTHON:
            raise HostFailed("found no Python 3.11 or newer with the module venv; --python names one elsewhere")
        if done.code == release_upload.ORPHANED:
            raise HostFailed("daemons were started, but the installed release is gone; `cluster up` installs it again")
        if done.code == release_upload.NOT_INSTALLED and (bare_python := RemotePython.read(done.output)):
            outcome.bare_python = bare_python
            return
        reply = decode_reply(done.output)
        if reply is None or done.code:
            raise HostFailed(f"the keeper failed: {done.last_error()}")
        outcome.take(reply)

    def _note_stopped(self, outcome: MachineOutcome) -> None:
        for place, report in enumerate(outcome.reports):
            if not report.running and not report.problem:
                outcome.reports[place] = msgspec.structs.replace(report, problem="not running")


def _is_master(report: DaemonReport) -> bool:
    return report.role == "master"


def _joining(daemons: Iterable[DaemonSpec], joining: bool) -> list[DaemonSpec]:
    """Makes masters join a running cluster: one without a state must not found another cluster."""
    return [msgspec.structs.replace(daemon, join=joining) for daemon in daemons]


def _planned(daemon: DaemonSpec, report: DaemonReport | None) -> DaemonReport:
    if report is None or not report.running:
        return DaemonReport(role=daemon.role, id=daemon.id, running=False, did="start")
    did = {"restart": "restart", "files": "update", "": ""}[report.differs]
    return msgspec.structs.replace(report, did=did, problem="")


def _add(client: Client, host: HostConfig) -> None:
    try:
        client.add_host(
            host.name,
            groups=host.groups,
            labels=host.labels,
            priority=host.priority,
            slots=host.slots,
            gpus=host.gpus,
        )
    except Rejected as error:
        if error.code != "name_taken":  # a new leader has just added the hosts of its cluster file
            raise
