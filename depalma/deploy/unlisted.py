"""The daemons that the cluster file does not name: joined with an invitation, renamed, moved, or taken out of it.

A file among the secrets remembers on which machine each daemon was seen. Nothing else has this record. A machine that
is deleted from the cluster file may still run a daemon, and the masters do not know the names for ssh and cannot be
asked while they are down.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from depalma.client.client import Client
from depalma.common.config import ClusterConfig
from depalma.common.files.durable import replace_file
from depalma.deploy import draining, plan
from depalma.deploy.fleet import Fleet, MachineOutcome, Placed
from depalma.deploy.messages import DaemonReport, DaemonSpec, Role
from depalma.deploy.plan import Machine
from depalma.deploy.upgrade import may_stop
from depalma.errors import ConfigError, Rejected
from depalma.model import HostView

INVENTORY_FILE = "machines.json"


class Unlisted:
    """Finds the daemons that the cluster file does not list, and retires those that were replaced.

    Its sources are the machines' reports, the inventory, and the masters' list of hosts. Errors: ConfigError.
    """

    def __init__(self, fleet: Fleet, config: ClusterConfig, secrets: Path) -> None:
        self._fleet = fleet
        self._secrets = secrets
        self._seen = read_inventory(secrets)
        self._names_in_file = {host.name for host in config.hosts}
        self._listed = {d.name: Placed(machine, d) for machine in fleet.machines.values() for d in machine.daemons}
        self._autostart = any(daemon.autostart for _, daemon in self._listed.values())
        self._renamed: list[Placed] = []  #: stopped agents whose names have left the file
        self.hosts: Sequence[HostView] | None = None  #: as the masters list them; None: they do not answer

    def find_machines(self) -> list[Machine]:
        """Adds to the fleet, and returns, the other machines on which a daemon of this cluster may run."""
        targets = [seen.machine for seen in self._seen if seen.role == "master" or self._is_member(seen.id)]
        remembered = {seen.id for seen in self._seen if seen.role == "agent"}
        for host in self._unreported():
            # The address of a host that is away may be another machine's by now.
            if host.name not in remembered and draining.is_connected(host) and plan.is_remote(host.address):
                targets.append(plan.login(host.account, host.address))
        return [self._fleet.add(Machine(t, ())) for t in dict.fromkeys(targets) if t not in self._fleet.machines]

    def agents(self) -> list[Placed]:
        """Returns the unlisted agents that run, each with a spec that runs this release and keeps its current files."""
        found = [(m, report) for m, report in self._reports() if report.role == "agent" and report.running]
        return [self._placed(machine, report.id, report.config) for machine, report in found]

    def stopped_by_down(self) -> list[Placed]:
        """Returns the joined agents that `cluster down` has stopped, and that `cluster up` has to start again."""
        away = {host.name for host in self.hosts or () if not draining.is_connected(host)}
        stopped = [s for s in self._seen if s.config and s.id in away and f"agent-{s.id}" not in self._listed]
        found = [self._placed(self._fleet.machines[s.machine], s.id, s.config, s.python) for s in stopped]
        return [agent for agent in found if not (self._fleet.problem(*agent) or self._fleet.report(*agent).running)]

    def replaced(self) -> list[Placed]:
        """Returns the running agents that the cluster file has replaced.

        Either their host has moved to another machine, or their machine has a host of another name in the file.
        """
        found = []
        for machine, daemon in self.agents():
            if listed := self._listed.get(daemon.name):
                has_successor = any(not self._fleet.report(machine, new).running for new in machine.only("agent"))
                if self._fleet.healthy([listed.machine]) or (has_successor and not daemon.config):
                    found.append(Placed(machine, daemon))
            elif not daemon.config and self._is_renamed(machine, daemon.id):
                found.append(Placed(machine, daemon))
        return found

    def retire(self, client: Client) -> None:
        """Drains and stops the replaced agents, and notes the renamed hosts for `remove_former_names`."""
        fleet = self._fleet
        by_name = {agent.daemon.id: agent for agent in self.replaced()}
        with contextlib.closing(draining.emptied(client, by_name, fleet.options.drain_s, fleet.tell)) as batches:
            for batch in batches:
                fleet.send("stop", [by_name[n] for n, tasks in batch.items() if may_stop(fleet, by_name[n], tasks)])
        away = {host.name for host in self.hosts or () if not draining.is_connected(host)}
        idle = [seen for seen in self._seen if seen.role == "agent" and seen.id in away and not seen.joined]
        former = {seen.id: self._placed(fleet.machines[seen.machine], seen.id) for seen in idle} | by_name
        for name, agent in former.items():
            if self._is_renamed(agent.machine, name) and not (fleet.problem(*agent) or fleet.report(*agent).running):
                if name not in by_name:
                    fleet.send("stop", [agent])  # Otherwise the agent would start at the next boot.
                self._renamed.append(agent)

    def remove_former_names(self, client: Client) -> None:
        """Removes the old names of renamed hosts from the cluster.

        Call it only after the new agents have connected. Before that, the data of a removed host would count as lost.
        """
        fleet = self._fleet
        for machine, former in self._renamed:
            if not any(fleet.problem(machine, successor) for successor in machine.only("agent")):
                _remove(client, former.id)
                fleet.amend(machine, former, did="removed")

    def remember(self) -> None:
        """Updates the inventory with the daemons that were found running, and the joined agents that were stopped.

        A daemon that has left the cluster is dropped, unless it is known to run.
        """
        fleet = self._fleet
        kept = {(seen.machine, seen.role, seen.id): seen for seen in self._seen if self._still_matters(seen)}
        listed = [(machine, fleet.report(machine, daemon)) for machine, daemon in self._listed.values()]
        for machine, report in (*listed, *self._reports()):
            key = machine.target, report.role, report.id
            if report.running:
                kept[key] = Seen(*key, joined=bool(report.config))
            elif report.config and report.did in ("stopped", "killed"):
                kept[key] = Seen(*key, True, report.config, "" if plan.RELEASES in report.python else report.python)
        if set(kept.values()) != set(self._seen):
            try:
                _write_inventory(self._secrets, kept.values())
            except OSError as error:
                fleet.tell(f"{self._secrets / INVENTORY_FILE} cannot be written: {error.strerror}")

    def outcomes(self, advice: str) -> list[MachineOutcome]:
        """Returns the outcomes of all machines for display, with each host exactly once.

        Hosts that ssh does not reach are shown as the masters see them, with `advice` if they run.
        """
        fleet = self._fleet
        shown = {t: replace(o, reports=[r for r in o.reports if r.asked_for]) for t, o in fleet.outcomes.items()}
        for machine, report in self._reports(failed_too=True):
            shown[machine.target].reports.append(report)
        for target, outcome in shown.items():
            machine = fleet.machines[target]
            is_expected = machine.only("master") or (machine.daemons and target not in fleet.revoked)
            # Trouble with an unlisted or revoked machine is only a note, and does not fail the operation.
            if outcome.problem and not is_expected and not outcome.changed:
                outcome.problem, outcome.note = "", outcome.problem
        remembered = {seen.id: seen.machine for seen in self._seen if seen.role == "agent"}
        for host in self._unreported():
            target = remembered.get(host.name) or (
                plan.login(host.account, host.address) if host.address else host.name
            )
            outcome = shown.setdefault(target, MachineOutcome(machine=target))
            outcome.version = outcome.version or host.version
            runs = draining.is_connected(host)
            note = f"{host.state}, say the masters" + (f"; {advice}" if runs and advice else "")
            in_file = host.name in self._names_in_file
            outcome.reports.append(DaemonReport(role="agent", id=host.name, running=runs, asked_for=in_file, note=note))
        in_file_targets = {machine.target for machine, _ in self._listed.values()}
        return [o for target, o in shown.items() if target in in_file_targets or o.reports or o.note]

    def _reports(self, *, failed_too: bool = False) -> Iterator[tuple[Machine, DaemonReport]]:
        """Yields the report on each unlisted daemon once, even if ssh reaches its machine under several names."""
        fleet = self._fleet
        known = {(r.name, r.machine_id) for outcome in fleet.outcomes.values() for r in outcome.reports if r.asked_for}
        machines = fleet.machines.values() if failed_too else fleet.healthy()
        for machine in sorted(machines, key=lambda machine: not machine.only("agent")):
            for report in fleet.outcomes[machine.target].reports:
                if not report.asked_for and (report.name, report.machine_id) not in known:
                    known.add((report.name, report.machine_id))
                    yield machine, report

    def _unreported(self) -> list[HostView]:
        """Returns the masters' hosts that no machine has reported, and that the cluster file does not start."""
        reported = {report.name for outcome in self._fleet.outcomes.values() for report in outcome.reports}
        reported.update(self._listed)
        return [host for host in self.hosts or () if f"agent-{host.name}" not in reported]

    def _is_renamed(self, machine: Machine, host: str) -> bool:
        """Returns whether a host has left the cluster file while its machine has another agent in that file."""
        return bool(machine.only("agent")) and host not in self._names_in_file

    def _still_matters(self, seen: Seen) -> bool:
        """Returns whether an entry of the inventory must be kept, because its daemon may still run on that machine."""
        if listed := self._listed.get(f"{seen.role}-{seen.id}"):
            return not self._fleet.report(*listed).running
        return self._is_member(seen.id) if seen.role == "agent" else self.hosts is None

    def _is_member(self, name: str) -> bool:
        """Returns whether a host may belong to the cluster. If the masters do not answer, any host may."""
        return self.hosts is None or any(host.name == name for host in self.hosts)

    def _placed(self, machine: Machine, host: str, config: str = "", python: str = "") -> Placed:
        """Returns an agent that the cluster file does not list, with its machine and a spec to start or stop it.

        The spec has no files, so those on the machine stay as they are. `config` is the cluster file of a joined agent,
        and `python` its interpreter if that is not of a release that `cluster up` has installed.
        """
        fingerprint = python or self._fleet.release
        daemon = DaemonSpec(role="agent", id=host, fingerprint=fingerprint, config=config, python=python)
        return Placed(machine, replace(daemon, autostart=self._autostart))


def _remove(client: Client, host: str) -> None:
    """Removes a host from the cluster by force. A host that is already gone is no error."""
    try:
        client.remove_host(host, force=True)
    except Rejected as error:
        if error.code != "unknown_host":
            raise


class Seen(Struct, frozen=True, order=True, omit_defaults=True):
    """A daemon on a machine."""

    machine: str  #: the name for `ssh`
    role: Role
    id: str
    joined: bool = False  #: whether the agent joined with an invitation
    config: str = ""  #: the cluster file of a joined agent that `down` has stopped, and that `up` starts again
    python: str = ""  #: the interpreter of that agent, if it runs from somebody's own installation


def read_inventory(secrets: Path) -> list[Seen]:
    """Returns the recorded daemons, or none if there is no inventory yet. Errors: ConfigError."""
    try:
        return msgspec.json.decode((secrets / INVENTORY_FILE).read_bytes(), type=list[Seen])
    except FileNotFoundError:
        return []
    except (OSError, msgspec.DecodeError) as error:
        raise ConfigError(f"{secrets / INVENTORY_FILE}: {error}; delete it, and `cluster up` writes it anew") from error


def _write_inventory(secrets: Path, seen: Iterable[Seen]) -> None:
    """Replaces the inventory atomically. Errors: OSError."""
    replace_file(secrets / INVENTORY_FILE, msgspec.json.format(msgspec.json.encode(sorted(seen))) + b"\n")
