"""`Fleet`: the ssh connections to the machines of a cluster, and what each machine has last reported."""

from __future__ import annotations

import contextlib
import sys
import time
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import IO, Any, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from depalma.common.config import ClusterConfig
from depalma.deploy import joined_agents, release_upload
from depalma.deploy.messages import (
    Action,
    DaemonReport,
    DaemonSpec,
    Findings,
    HelperReply,
    HelperRequest,
    Needs,
    Role,
    decode_reply,
    encode,
)
from depalma.deploy.plan import Machine
from depalma.deploy.release_upload import RemotePython, Uploads
from depalma.deploy.ssh import ControlSockets, HostFailed, Ssh, SshResult
from depalma.errors import DepalmaError

#: All logins may pass through one jump host, whose sshd by default drops some once ten are pending (`MaxStartups`).
AT_ONCE = 8
LOOK_S = 90.0
#: How much longer than its own timeouts the remote helper may take.
SPARE_S = 60.0


class Options(Struct, frozen=True, kw_only=True):
    """Options of all operations."""

    ssh: tuple[str, ...] = ()  #: arguments for ssh, before the machine's name
    wheelhouse: Path | None = None  #: wheels of the dependencies, for machines without a package index
    offline: bool = False  #: do not use the machines' package indexes
    python: str = ""  #: the interpreter that the machines must use; empty: they keep theirs, or look for one
    wait_s: float = 60.0  #: how long a daemon may take to come up
    patience_s: float = 30.0  #: how long a daemon may take to stop
    drain_s: float = 300.0  #: how long an upgrade waits for the tasks of a host
    #: whether tasks that outlast `drain_s` are stopped and run again; otherwise their host is not upgraded
    move_tasks: bool = False
    autostart: bool = True  #: daemons start when their machine boots


class MachineOutcome(Struct, kw_only=True):
    """The state of one machine, and what was done there."""

    machine: str
    reports: list[DaemonReport] = []
    installed: bool = False
    version: str = ""
    executable: str = ""  #: the interpreter of the release that answered
    python: str = ""  #: its version, such as 3.14
    bare_python: RemotePython | None = None  #: the machine's Python, if this release is not installed there yet
    problem: str = ""
    note: str = ""  #: information that is no failure

    @property
    def failed(self) -> bool:
        """Whether anything is wrong."""
        return bool(self.problem) or any(report.problem for report in self.reports)

    @property
    def changed(self) -> bool:
        """Whether anything was done."""
        return self.installed or any(report.did for report in self.reports)

    def take(self, reports: Iterable[DaemonReport]) -> None:
        """Stores new reports in place of earlier ones on the same daemons.

        An earlier `did` or `note` is kept if the new report has none.
        """
        kept = {report.name: report for report in self.reports}
        for report in reports:
            earlier = kept.get(report.name, report)
            kept[report.name] = replace(report, did=report.did or earlier.did, note=report.note or earlier.note)
        self.reports = list(kept.values())


class Placed(NamedTuple):
    """A daemon and its machine."""

    machine: Machine
    daemon: DaemonSpec


class Fleet:
    """Sends requests to machines in parallel. Use it as a context, in which all calls share the ssh connections."""

    def __init__(self, config: ClusterConfig, release: str, options: Options, tell: Callable[[str], None]) -> None:
        self.release = release
        self.options = options
        self.tell = tell
        self.machines: dict[str, Machine] = {}  #: those that the cluster file does not name have no daemons
        self.outcomes: dict[str, MachineOutcome] = {}
        #: the machines that must not be contacted, each with the id of its revoked daemon
        self.revoked: dict[str, str] = {}
        self.config = config
        self._connections: dict[str, Ssh] = {}

    def __enter__(self) -> Fleet:
        self._stack = contextlib.ExitStack()
        self._sockets = self._stack.enter_context(ControlSockets())
        self._pool = ThreadPoolExecutor(AT_ONCE, thread_name_prefix="ssh")
        return self

    def __exit__(self, *_: object) -> None:
        """Closes the shared ssh connections in parallel, and then removes the directory of their sockets."""
        list(self._pool.map(Ssh.close, list(self._connections.values())))
        self._pool.shutdown(cancel_futures=True)
        self._stack.close()

    def add(self, machine: Machine) -> Machine:
        """Registers a machine with an empty outcome, and returns the machine."""
        self.machines[machine.target] = machine
        self.outcomes[machine.target] = MachineOutcome(machine=machine.target)
        return machine

    # ------------------------------------------------------------ what is known

    def healthy(self, machines: Iterable[Machine] | None = None) -> list[Machine]:
        """Returns the machines that have not failed, among `machines` or among all."""
        among = self.machines.values() if machines is None else machines
        return [machine for machine in among if not self.outcomes[machine.target].problem]

    def placed(self, role: Role) -> list[Placed]:
        """Returns the masters or agents of the cluster file on machines that have not failed."""
        return [Placed(machine, daemon) for machine in self.healthy() for daemon in machine.only(role)]

    def report(self, machine: Machine, daemon: DaemonSpec) -> DaemonReport:
        """Returns the last report on a daemon. A daemon without a report counts as not running."""
        found = (report for report in self.outcomes[machine.target].reports if report.name == daemon.name)
        return next(found, DaemonReport(role=daemon.role, id=daemon.id, running=False))

    def problem(self, machine: Machine, daemon: DaemonSpec) -> str:
        """Returns what is wrong with a daemon or its machine."""
        return self.outcomes[machine.target].problem or self.report(machine, daemon).problem

    def amend(self, machine: Machine, daemon: DaemonSpec, **fields: Any) -> None:
        """Changes the last report on a daemon."""
        self.outcomes[machine.target].take([replace(self.report(machine, daemon), **fields)])

    # ------------------------------------------------------------ asking

    def each(self, machines: Iterable[Machine], work: Callable[[Machine], object]) -> None:
        """Runs `work` for these machines in parallel.

        An error becomes that machine's problem, and the others continue.
        """

        def guarded(machine: Machine) -> None:
            try:
                work(machine)
            except DepalmaError as error:
                self.outcomes[machine.target].problem = str(error)

        list(self._pool.map(guarded, machines))

    def send(self, action: Action, daemons: Sequence[Placed]) -> None:
        """Applies an action to exactly these daemons, with one request for each machine."""
        machines = {machine.target: machine for machine, _ in daemons}.values()
        self.each(machines, lambda m: self.ask(m, action, [d for at, d in daemons if at is m], named_only=True))

    def ask(
        self,
        machine: Machine,
        action: Action = "look",
        daemons: Sequence[DaemonSpec] | None = None,
        *,
        only: Role | None = None,
        named_only: bool = False,
        any_release: bool = False,
    ) -> None:
        """Sends a request to the remote helper on one machine, and stores the reply in the machine's outcome.

        The request names `daemons`, by default all that the cluster file puts there. With `any_release`, the helper of
        another installed release may answer. If no helper is installed, the outcome gets the machine's Python as
        `bare_python`. Errors: HostFailed.
        """
        outcome = self.outcomes[machine.target]
        daemons = machine.daemons if daemons is None else daemons
        if action != "start":  # secrets are sent only when they are needed
            daemons = [replace(daemon, files={}) for daemon in daemons]
        patience_s = self.options.wait_s if action == "verify" else self.options.patience_s
        request = HelperRequest(
            action=action,
            cluster=self.config.cluster,
            daemons=tuple(daemons),
            patience_s=patience_s,
            only=only,
            named_only=named_only,
            hosts=tuple(host.name for host in self.config.hosts) if action == "start" else (),
        )
        timeout_s = LOOK_S if action == "look" else max(1, len(daemons)) * (patience_s + SPARE_S) + SPARE_S
        words = (self.release, self.options.python, "any" if any_release else "")
        done = self._ssh(machine).run(release_upload.KEEPER, *words, stdin=encode(request), timeout_s=timeout_s)
        if bare_python := release_upload.bare_python(done):
            outcome.bare_python = bare_python
            return
        reply = decode_reply(done.output, HelperReply)
        if reply is None or done.code:
            raise HostFailed(f"the remote helper failed: {done.last_error()}")
        outcome.version, outcome.executable = reply.version, reply.executable
        outcome.python = reply.python.rpartition(".")[0]
        in_file = {daemon.name for daemon in machine.daemons}
        outcome.take(replace(report, asked_for=report.name in in_file) for report in reply.reports)

    def run_module(
        self, machine: Machine, module: str, *arguments: str, stdin: bytes | IO[bytes] = b"", timeout_s: float
    ) -> SshResult:
        """Runs a module of this release on a prepared machine. Errors: HostFailed."""
        python = self.outcomes[machine.target].executable
        words = python, "-I", "-m", module, *arguments
        return self._ssh(machine).run('cd && exec "$@"', *words, stdin=stdin, timeout_s=timeout_s)

    def _ssh(self, machine: Machine) -> Ssh:
        """Returns the connection to a machine. Errors: HostFailed if it has a revoked daemon, and so may be stolen."""
        if name := self.revoked.get(machine.target):
            raise HostFailed(f"{name} is revoked, so this machine is not contacted: take it out of the cluster file")
        return self._connections.setdefault(machine.target, Ssh(machine.target, self._sockets, self.options.ssh))

    # ------------------------------------------------------------ checking and installing

    def look(self, machine: Machine) -> None:
        """Finds out whether this release is installed on a machine, and which daemons run there.

        If this release is missing, the remote helper of any other release is asked.
        """
        self.ask(machine)
        if self.outcomes[machine.target].bare_python:
            # The other release is gone or broken. Installing this one mends that.
            with contextlib.suppress(HostFailed):
                self.ask(machine, any_release=True)

    def prepare(self, machines: Sequence[Machine], *, dry_run: bool = False) -> None:
        """Checks these machines, and then installs this release on those that pass and lack it. Call `look` first.

        All checks come before any installation, so that the user hears of every problem at once.
        """
        with Uploads(self.options.wheelhouse, offline=self.options.offline) as uploads:
            self._check(self.healthy(machines), uploads)
            if dry_run:
                return
            for machine in machines:
                if machine.daemons and (problem := self.outcomes[machine.target].problem):
                    self.tell(f"{machine.target} is left out: {problem}")
            if bare := [machine for machine in self.healthy(machines) if self.outcomes[machine.target].bare_python]:
                self.tell(f"installing {self.release} on {', '.join(machine.target for machine in bare)}")
                self.each(bare, lambda machine: self._install(machine, uploads))

    def _check(self, machines: Sequence[Machine], uploads: Uploads) -> None:
        """Runs preflight.py on the machines, and records what each one lacks as its problem."""
        found: dict[str, Findings] = {}

        def check(machine: Machine) -> None:
            """Runs preflight.py on one machine, and notes in `found` what it lacks, including wheels for its Python."""
            outcome = self.outcomes[machine.target]
            bare = outcome.bare_python
            python = bare.python if bare else outcome.executable
            findings = release_upload.preflight(self._ssh(machine), python, self._needs(machine))
            if not machine.daemons and not findings.has_daemons:
                raise HostFailed("the account that ssh reaches has no agent of this cluster")
            found[machine.target] = findings
            if bare:
                findings.missing += uploads.lacking(bare)
            version, own = bare.version if bare else outcome.python, f"3.{sys.version_info.minor}"
            if version != own and machine.only("agent"):
                outcome.note = (
                    f"it has Python {version}, and runs functions only for clients that have it too; "
                    f"this program has {own}, and --python names another"
                )

        self.each(machines, check)
        for target, missing in with_shared_directories(found).items():
            self.outcomes[target].problem = "; ".join(missing)

    def _needs(self, machine: Machine) -> Needs:
        """Returns what preflight.py has to check on a machine: its clock, names, directories and ports."""
        config, outcome = self.config, self.outcomes[machine.target]
        masters = [config.master(daemon.id) for daemon in machine.only("master")]
        hosts = [config.host(daemon.id) for daemon in machine.only("agent")]
        ports = [(master.host, port) for master in masters for port in (master.port, master.raft_port)]
        return Needs(
            now=time.time(),
            release=outcome.bare_python is not None,
            masters=list(dict.fromkeys(master.host for master in config.masters)),
            folders={f"master {m.id}": m.dir for m in masters} | {f"host {h.name}": h.dir for h in hosts if h.dir},
            hosts_without_dir=[host.name for host in hosts if not host.dir],
            ports=ports,
            cluster_folders=[f"clusters/{config.cluster}", f"joined/{joined_agents.directory_name(config.cluster)}"],
        )

    def _install(self, machine: Machine, uploads: Uploads) -> None:
        """Installs this release on a machine, and checks that its remote helper runs. Errors: HostFailed."""
        outcome = self.outcomes[machine.target]
        assert outcome.bare_python is not None
        release_upload.install(self._ssh(machine), outcome.bare_python, self.release, uploads)
        outcome.bare_python, outcome.installed = None, True
        self.ask(machine)
        if outcome.bare_python:
            raise HostFailed(f"the installed release does not run: delete ~/.local/state/depalma/env/{self.release}-*")


def with_shared_directories(found: dict[str, Findings]) -> dict[str, list[str]]:
    """Returns the problems of each machine, adding one where two daemons would share a directory on a file server."""
    users: dict[str, list[str]] = {}
    for findings in found.values():
        for daemon, place in findings.on_servers.items():
            users.setdefault(place, []).append(daemon)
    shared = {
        place: f"{' and '.join(sorted(daemons))} would share {place}: give each its own `dir`, best on a local disk"
        for place, daemons in users.items()
        if len(daemons) > 1
    }
    return {
        target: findings.missing + [shared[place] for place in findings.on_servers.values() if place in shared]
        for target, findings in found.items()
    }
