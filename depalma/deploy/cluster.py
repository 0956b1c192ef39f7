"""`Deployment`: `cluster up`, `down` and `status`, on all machines of a cluster at once.

A machine that fails is reported with the reason, and the others continue.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import IO

from msgspec.structs import replace

from depalma.client.client import Client
from depalma.common import config as cluster_file
from depalma.common.config import ClusterConfig, HostConfig
from depalma.common.files import whole_files
from depalma.common.security.certificates import CA_FILE
from depalma.deploy import draining, plan, release_upload, secret_upkeep
from depalma.deploy.fleet import Fleet, MachineOutcome, Options, Placed
from depalma.deploy.messages import Action
from depalma.deploy.plan import Machine
from depalma.deploy.rehearsal import NotUpgraded, rehearse, rehearse_stopped
from depalma.deploy.ssh import HostFailed, SshResult
from depalma.deploy.unlisted import Unlisted
from depalma.deploy.upgrade import ReleaseFailed, Upgrade, await_agents, handing_over, in_upgrade_order
from depalma.errors import DepalmaError, Rejected
from depalma.model.machines.hosts import AGENT_WAITS
from depalma.model.machines.releases import RELEASE, is_served, release_of
from depalma.model.protocols.http_headers import UPGRADER
from depalma.model.text import saved_text

__all__ = ["Deployment", "MachineOutcome", "Options"]

#: The timeout for requests to the masters whose answer is not essential.
BRIEFLY_S = 10.0
_UPGRADE_THERE = "it is not reached over ssh, so it has to be upgraded there"


class Deployment:
    """One cluster file and its machines. Use it as a context: all calls within share the ssh connections.

    `tell` gets lines that report the progress. Errors: ConfigError.
    """

    def __init__(self, file: Path, options: Options, tell: Callable[[str], None]) -> None:
        self.config: ClusterConfig = cluster_file.load(file)
        self.secrets = cluster_file.secrets_folder(file, self.config)
        self.release = release_upload.release()
        self.cluster_problem = ""  #: what keeps the cluster as a whole from working
        self.fleet = Fleet(self.config, self.release, options, tell)
        self.outcomes = self.fleet.outcomes
        self._tell = tell
        self._refreshed = False
        self._read_secrets()

    def _read_secrets(self) -> None:
        """Plans the daemons and files of every machine from the cluster file and the current secrets."""
        fleet = self.fleet
        planned = plan.machines(self.config, self.secrets, self.release, autostart=fleet.options.autostart)
        self.machines = [fleet.add(machine) for machine in planned]
        self._revoked = secret_upkeep.revoked(self.config, self.secrets)
        fleet.revoked = {m.target: d.id for m in planned for d in m.daemons if (d.role, d.id) in self._revoked}
        self._masters = {d.id: Placed(machine, d) for machine in planned for d in machine.only("master")}
        self._unlisted = Unlisted(fleet, self.config, self.secrets)

    def _refresh_secrets(self) -> None:
        """Updates the local secrets from the cluster, once.

        This must happen before secrets are sent, because the cluster may have replaced a token or revoked a machine.
        """
        if not self._refreshed:
            secret_upkeep.refresh(self.config, self.secrets)
            self._read_secrets()
            self._refreshed = True

    def __enter__(self) -> Deployment:
        self.fleet.__enter__()
        return self

    def __exit__(self, *_: object) -> None:
        self.fleet.__exit__()

    def without_address(self) -> list[str]:
        """Returns the hosts without an address, which cannot be started from here."""
        return plan.unreachable(self.config)

    # ------------------------------------------------------------ operations

    def status(self) -> list[MachineOutcome]:
        """Returns the state of all machines; changes nothing."""
        fleet = self.fleet
        self._survey(partial(fleet.ask, any_release=True))
        for placed in (*fleet.placed("master"), *fleet.placed("agent")):
            if (outcome := self.outcomes[placed.machine.target]).bare_python:
                outcome.problem = "nothing is installed"
            elif not (fleet.report(*placed).running or fleet.problem(*placed)):
                fleet.amend(*placed, problem="not running")
        hosts = self._unlisted.hosts or ()
        advice = {host.name: each.text for host in hosts for each in host.problems if each.check == AGENT_WAITS}
        for placed in fleet.placed("agent"):
            if placed.daemon.id in advice:
                fleet.amend(*placed, note=advice[placed.daemon.id])
        return self._unlisted.outcomes("")

    def plan(self) -> list[MachineOutcome]:
        """Returns what `up` would do, in the field `did` of each daemon's report. It changes nothing."""
        fleet = self.fleet
        fleet.prepare(self._survey(fleet.look), dry_run=True)
        for machine in fleet.healthy():
            self.outcomes[machine.target].installed = self.outcomes[machine.target].bare_python is not None
        for placed in (*fleet.placed("master"), *fleet.placed("agent"), *self._unlisted.stopped_by_down()):
            fleet.amend(*placed, did=self._due(placed).replace("upgrade", "restart"), problem="")
        for agent in self._unlisted.agents():
            if self._due(agent) == "upgrade" or self.outcomes[agent.machine.target].installed:
                fleet.amend(*agent, did="restart")
        for agent in self._unlisted.replaced():
            fleet.amend(*agent, did="stop")
        return self._unlisted.outcomes(_UPGRADE_THERE)

    def up(self) -> list[MachineOutcome]:
        """Installs and starts what the cluster file says, and waits until it works.

        Daemons that are up to date are left alone. An upgrade is rehearsed first. If it fails before the new
        masters serve, it is rolled back.
        """
        fleet = self.fleet
        self._refresh_secrets()
        fleet.prepare(self._survey(fleet.look))
        upgrade, drains = Upgrade(fleet), contextlib.ExitStack()
        try:
            self._rehearse(upgrade)
            drains.enter_context(self._one_host_free(upgrade))
            self._start_masters(upgrade)
            drains.close()
            self._start_agents(upgrade)
        except NotUpgraded as error:
            self.cluster_problem = f"nothing was changed: {error}"
        except ReleaseFailed as error:
            self._tell(f"release {self.release} does not come up: {error}")
            if upgrade.is_final:
                result = (
                    "is incomplete: hosts get new tasks only once their agents run it; mend that, and run this again"
                )
            else:
                result = "failed and " + ("was rolled back" if upgrade.roll_back() else "could not be rolled back")
            self.cluster_problem = f"the upgrade to {self.release} {result}"
        finally:
            self._unlisted.remember()
            drains.close()  # Before a rollback, there may be no leader that could undrain a host.
        if not self.cluster_problem:
            changed = [machine for machine in fleet.healthy() if self.outcomes[machine.target].changed]
            fleet.each(changed, partial(fleet.ask, action="prune"))
        return self._unlisted.outcomes(_UPGRADE_THERE)

    def down(self, action: Action = "stop") -> list[MachineOutcome]:
        """Stops all daemons of the cluster, also those that the file does not name.

        Agents stop first, while the masters can still record how their tasks ended.
        """
        fleet = self.fleet
        stop = partial(fleet.ask, action=action, any_release=True)
        fleet.each(self.machines, partial(stop, only="agent"))
        with_masters = [machine for machine in fleet.healthy() if machine.only("master")]
        fleet.each(with_masters, partial(fleet.ask, only="master", any_release=True))
        others = self._other_machines()
        fleet.each(others, partial(stop, only="agent"))
        if bare := [machine for machine in fleet.healthy(others) if self.outcomes[machine.target].bare_python]:
            # These agents joined from an installation of their own, so the remote helper is missing.
            fleet.prepare(bare)
            fleet.each(fleet.healthy(bare), partial(stop, only="agent"))
        self._unlisted.remember()
        fleet.each(fleet.healthy(), partial(stop, only="master"))
        return self._unlisted.outcomes("it is not reached over ssh: its tasks end with its lease; stop its agent there")

    # ------------------------------------------------------------ single masters

    def install_for(self, master_ids: Iterable[str]) -> None:
        """Checks the machines of these masters and installs this release there. Errors: HostFailed."""
        self._refresh_secrets()
        by_target = {self._masters[name].machine.target: self._masters[name].machine for name in master_ids}
        self.fleet.each(by_target.values(), self.fleet.look)
        self.fleet.prepare(list(by_target.values()))
        _insist((target, self.outcomes[target].problem) for target in by_target)

    def stop_masters(self, master_ids: Iterable[str]) -> None:
        """Stops these masters, if they run. Call `install_for` first. Errors: HostFailed."""
        self._send("stop", [self._masters[name] for name in master_ids])

    def start_masters(self, master_ids: Iterable[str], joining: bool) -> None:
        """Starts these masters, without waiting for a leader. Call `install_for` first. Errors: HostFailed."""
        self._send("start", _joining([self._masters[name] for name in master_ids], joining))

    def run_for(self, master_id: str, module: str, stdin: bytes | IO[bytes], timeout_s: float) -> SshResult:
        """Runs a module of this release on a master's machine. Call `install_for` first. Errors: HostFailed."""
        machine = self._masters[master_id].machine
        try:
            return self.fleet.run_module(machine, module, stdin=stdin, timeout_s=timeout_s)
        except HostFailed as error:
            raise HostFailed(f"{machine.target}: {error}") from None

    def _send(self, action: Action, daemons: Sequence[Placed]) -> None:
        """Sends an action to these daemons. Errors: HostFailed if any of them has a problem afterwards."""
        self.fleet.send(action, daemons)
        _insist((placed.machine.target, self.fleet.problem(*placed)) for placed in daemons)

    # ------------------------------------------------------------ steps

    def _survey(self, look: Callable[[Machine], None]) -> list[Machine]:
        """Calls `look` for the machines of the cluster file, and then for the cluster's other machines. Returns all."""
        self.fleet.each(self.machines, look)
        self.fleet.each(self._other_machines(), look)
        return list(self.fleet.machines.values())

    def _other_machines(self) -> list[Machine]:
        """Returns the machines outside the cluster file on which daemons of this cluster may run.

        The masters are asked for their hosts only if a majority of them may be running, since no leader could answer
        otherwise.
        """
        stopped = [master for master in self.fleet.placed("master") if not self.fleet.report(*master).running]
        if self._a_master_runs() and 2 * len(stopped) < len(self._masters):
            try:
                with self.client(BRIEFLY_S) as client:
                    self._unlisted.hosts = client.hosts()
            except DepalmaError as error:
                self._tell(f"hosts that are not in the file may be missing here, as the masters do not reply: {error}")
        return self._unlisted.find_machines()

    def _a_master_runs(self) -> bool:
        return any(r.running and r.role == "master" for outcome in self.outcomes.values() for r in outcome.reports)

    def _rehearse(self, upgrade: Upgrade) -> None:
        """Rehearses the upgrade on the leader, if there is one to do and it can still go back. Errors: NotUpgraded."""
        fleet = self.fleet
        old = [master for master in fleet.placed("master") if fleet.report(*master).other_release]
        # A master that only changes its Python has nothing to rehearse, and keeps the backup of the last upgrade.
        old = [master for master in old if f"{plan.RELEASES}{self.release}-" not in fleet.report(*master).python]
        if old and not upgrade.is_final:
            running = [master for master in old if fleet.report(*master).running]
            master = in_upgrade_order(running, self._roles())[-1] if running else old[0]
            rehearse(fleet, master, self._outdated_agents())
        elif not self._a_master_runs():
            rehearse_stopped(fleet, [master for master in fleet.placed("master") if fleet.report(*master).was_stopped])

    def _outdated_agents(self) -> list[Placed]:
        return self._those([*self.fleet.placed("agent"), *self._unlisted.agents()], "upgrade")

    @contextlib.contextmanager
    def _one_host_free(self, upgrade: Upgrade) -> Iterator[None]:
        """Keeps a host free of tasks that would delay its upgrade, while the masters are replaced. Errors: NotUpgraded.

        The new masters give tasks only to new agents. If every agent had to wait for its functions, no task could
        start, and a function that waits for its own calls would never end.
        """
        fleet, agents = self.fleet, self._outdated_agents()
        outdated = {agent.daemon.id for agent in agents if not fleet.problem(*agent)}
        hosts = (host for host in self._unlisted.hosts or () if host.name in outdated)
        names = [host.name for host in hosts if is_served(host.version) and release_of(host.version) < RELEASE]
        with contextlib.ExitStack() as stack:
            if names and not upgrade.is_final and not fleet.options.move_tasks:
                client = stack.enter_context(self.client(BRIEFLY_S))
                supervised = [agent.daemon.id for agent in agents if fleet.report(*agent).supervised]
                emptying = draining.one_emptied(client, names, fleet.options.drain_s, self._tell, supervised)
                try:
                    is_free = stack.enter_context(emptying)
                except DepalmaError as error:
                    raise NotUpgraded(f"no host could be drained: {error}") from None
                if not is_free:
                    advice = "run this again later, with a longer --drain, or with --move-tasks"
                    raise NotUpgraded(f"no host has finished its tasks, so none could take new ones; {advice}")
            yield

    def _start_masters(self, upgrade: Upgrade) -> None:
        """Starts the stopped masters all at once, and then restarts or upgrades the outdated ones.

        Restarts go one at a time, each when the previous master has come up again.
        """
        fleet = self.fleet
        masters = fleet.placed("master")
        restarts, outdated = self._those(masters, "restart"), self._those(masters, "upgrade")
        starts = _joining(self._those(masters, "start", "update"), self._a_master_runs())
        self._start(starts)
        upgrade.started(starts)
        for master in restarts:
            if self._may_restart([master]):
                self._start([master])
        if outdated:
            if not upgrade.verify():
                upgrade.is_final = upgrade.has_majority()
            if upgrade.is_final or self._may_restart(outdated):
                upgrade.masters(outdated, self._roles)

    def _may_restart(self, masters: Sequence[Placed]) -> bool:
        """Returns whether these masters may be restarted, which could cost the majority while any master has a problem.

        If they may not, it writes the reason into the report on each of them.
        """
        unwell = [name for name, master in self._masters.items() if self.fleet.problem(*master)]
        for master in masters if unwell else ():
            self.fleet.amend(*master, problem=f"was not restarted: another master does not work ({', '.join(unwell)})")
        return not unwell

    def _roles(self) -> dict[str, str]:
        """Returns the role of each master by its id; nothing if the masters do not answer."""
        with contextlib.suppress(DepalmaError), self.client(BRIEFLY_S) as client:
            return {master.id: master.role for master in client.masters()}
        return {}

    def _start_agents(self, upgrade: Upgrade) -> None:
        """Brings the agents in line with the cluster file.

        It retires replaced agents, adds new hosts, starts the agents that are due, and then upgrades those of another
        release. No agent is upgraded before a majority of the masters is.
        """
        fleet, unlisted = self.fleet, self._unlisted
        due = self._those(fleet.placed("agent"), "start", "restart", "update")
        if not self._a_master_runs() and not due:
            return  # No master runs that could answer.
        if due or unlisted.hosts is not None or any(outcome.changed for outcome in self.outcomes.values()):
            with self._asking() as client:
                unlisted.hosts = client.hosts()
                draining.undrain(client, unlisted.hosts)  # A killed `cluster up` may have left hosts drained.
                unlisted.retire(client)
                self._add_hosts(client)
        starts = [agent for agent in due if not self._waits(agent)] + unlisted.stopped_by_down()
        self._start(handing_over(starts, unlisted.hosts or ()))
        awaited = [agent for agent in starts if fleet.report(*agent).did in ("started", "restarted")]
        outdated = [agent for agent in self._outdated_agents() if not fleet.problem(*agent)]
        upgrade.is_final = upgrade.has_majority()
        if not upgrade.is_final:
            for agent in outdated:
                fleet.amend(*agent, problem="keeps its release until a majority of the masters runs the new one")
            outdated = []
        if not self.cluster_problem:
            with self._asking() as client:
                await_agents(fleet, client, awaited)
                unlisted.remove_former_names(client)
                if outdated:
                    upgrade.agents(client, outdated)
        elif fleet.options.move_tasks:
            self._start(outdated)

    def _waits(self, agent: Placed) -> bool:
        """Returns whether an agent must not start yet, because the agent that it replaces still runs.

        If so, it also writes that as a problem into the agent's report.
        """
        for machine, daemon in self._unlisted.replaced() if self._due(agent) == "start" else ():
            if machine is agent.machine or daemon.id == agent.daemon.id:
                self.fleet.amend(*agent, problem=f"not started while {daemon.id} runs on {machine.target}")
                return True
        return False

    def _start(self, daemons: Sequence[Placed]) -> None:
        """Has the machines start, restart or update these daemons, and tells the user of those that get started."""
        if names := [placed.daemon.id for placed in daemons if self._due(placed) != "update"]:
            self._tell(f"starting {', '.join(names)}")
        self.fleet.send("start", daemons)

    def _those(self, daemons: Iterable[Placed], *due: str) -> list[Placed]:
        """Returns the daemons that need one of the actions in `due`, as `_due` names them."""
        return [placed for placed in daemons if self._due(placed) in due]

    def _due(self, placed: Placed) -> str:
        """Returns what a daemon needs according to its last report: `start`, `upgrade`, `restart` or `update`.

        `update` replaces files without a restart. The result is empty if the daemon is up to date.
        """
        report = self.fleet.report(*placed)
        if not report.running:
            return "start"
        return "upgrade" if report.other_release else report.differs.replace("files", "update")

    # ------------------------------------------------------------ asking the masters

    def client(self, deadline_s: float | None = None) -> Client:
        """Returns a client of the cluster, with the administrator's token."""
        token = saved_text.secret_of(whole_files.read(self.secrets / "token"), self.secrets / "token")
        urls = [self.config.url(master) for master in self.config.masters]
        deadline_s = deadline_s or self.fleet.options.wait_s
        client = Client(urls, token=token, ca=self.secrets / CA_FILE, deadline_s=deadline_s)
        client.endpoints.user_agent = UPGRADER
        return client

    @contextlib.contextmanager
    def _asking(self) -> Iterator[Client]:
        """Yields a client. An error in the block is recorded as `cluster_problem`, and is not raised."""
        with self.client() as client:
            try:
                yield client
            except DepalmaError as error:
                self.cluster_problem = self.cluster_problem or f"the cluster does not reply: {error}"

    def _add_hosts(self, client: Client) -> None:
        """Adds the hosts that are new in the cluster file, and names the masters that the user still has to add."""
        known = {host.name for host in client.hosts()}
        known.update(agent.daemon.id for agent in self.fleet.placed("agent") if self._waits(agent))
        for host in self.config.hosts:
            if host.name not in known and ("agent", host.name) not in self._revoked:
                _add(client, host)
        members = {master.id for master in client.masters()}
        for master in self.config.masters:
            if master.id not in members:
                self._tell(f"{master.id} waits to be added: depalmactl master add {master.id} -f FILE")


def _joining(masters: Iterable[Placed], joining: bool) -> list[Placed]:
    """Returns the masters with their flag `join` set to `joining`.

    While a cluster runs, a master without a state must join it, or it would found a second cluster.
    """
    return [Placed(machine, replace(daemon, join=joining)) for machine, daemon in masters]


def _insist(problems: Iterable[tuple[str, str]]) -> None:
    """Raises HostFailed if any of these pairs of machine and problem has a problem."""
    if found := [f"{target}: {problem}" for target, problem in problems if problem]:
        raise HostFailed("; ".join(found))


def _add(client: Client, host: HostConfig) -> None:
    """Adds a host of the cluster file to the cluster, unless it exists already."""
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
