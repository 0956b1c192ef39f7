"""Upgrades running daemons to a new release, and puts back those on which that release does not come up.

Masters of two releases never share a log. So the old majority serves while a minority is upgraded, and the new one
begins when one more master is back. That master is the leader: it has the whole log, and can be asked for a snapshot
just before, so that the pause does not grow with the log. Until then all masters can go back. Afterwards none can,
since the log has entries that the old release cannot read.

A crash is easy to miss, because the supervisor restarts the daemon. So after each master, all upgraded ones must run
steadily under the same pid. Agents follow when their hosts are drained of all but the commands that can outlive an
agent, singly until the release has worked on one, and then in batches.

A rollback starts the old release with its old cluster file, since old daemons refuse new keys. It goes through the new
remote helper and not the old one, which knows nothing of newer services.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterable, Sequence

from msgspec.structs import replace

from depalma import __version__
from depalma.client.client import Client
from depalma.deploy import draining, rehearsal
from depalma.deploy.fleet import Fleet, Placed
from depalma.deploy.messages import DaemonReport, DaemonSpec, digest
from depalma.model import HostView

#: If the release fails on this many agents before it works on one, the release is at fault and not their hosts.
CANARIES = 2


class ReleaseFailed(Exception):
    """The new release does not come up; the message says where and why."""


class Upgrade:
    """One upgrade. It remembers how each daemon ran before, for a rollback."""

    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet
        self._majority = len(fleet.config.masters) // 2 + 1
        self.is_final = self.has_majority()  #: the new masters serve, so none can go back
        self._before = {placed.daemon.name: fleet.report(*placed) for placed in fleet.placed("master")}
        self._masters: list[Placed] = []  #: those that were changed, in that order
        self._failures: dict[str, str] = {}  #: by the name of a daemon, why the new release has failed there
        self._proven = False  #: some agent works with the new release, so the others may be upgraded in batches

    def has_majority(self) -> bool:
        """Returns whether a majority of the masters runs the new release."""
        return len(self._new_masters()) >= self._majority

    def _new_masters(self) -> list[Placed]:
        """Returns the masters that run the new release."""
        reports = ((master, self._fleet.report(*master)) for master in self._fleet.placed("master"))
        return [master for master, report in reports if report.running and not report.other_release]

    def verify(self) -> dict[str, str]:
        """Waits until the new masters run steadily, and serve if they are a majority. Returns the failures."""
        must_serve = self.has_majority()
        return self._unsteady([_expecting(master, must_serve) for master in self._new_masters()])

    def masters(self, outdated: Sequence[Placed], roles: Callable[[], dict[str, str]]) -> None:
        """Restarts these masters with the new release, one at a time. Errors: ReleaseFailed.

        `roles` returns the role of each master by its id, as far as it is known.
        """
        fleet, waiting = self._fleet, list(outdated)
        while waiting:
            missing = self._majority - len(self._new_masters())
            if missing > 0:
                waiting = in_upgrade_order(waiting, roles())
            master = waiting.pop(-1 if missing == 1 else 0)
            if missing == 1:
                rehearsal.shorten_log(fleet, master)
            fleet.tell(f"upgrading {master.daemon.id}")
            self._masters.append(master)
            fleet.send("start", [_expecting(master, missing <= 1)])
            if problem := fleet.problem(*master):
                failures = {master.daemon.name: problem}
            else:  # All new masters are checked again, because a master may crash only when it becomes the leader.
                self.is_final |= missing <= 1
                failures = self.verify()
            # While the new majority serves, a master that fails must not keep the hosts from their upgrade.
            if failures and not (self.is_final and self.has_majority()):
                self._failures |= failures
                raise self._failure()

    def started(self, masters: Sequence[Placed]) -> None:
        """Records stopped masters of another release that were just started with this one, so a rollback covers them.

        Errors: ReleaseFailed.
        """
        self._masters += [master for master in masters if self._before[master.daemon.name].other_release]
        self._failures |= {m.daemon.name: why for m in self._masters if (why := self._fleet.problem(*m))}
        if self._failures:
            raise self._failure()

    def agents(self, client: Client, outdated: Sequence[Placed]) -> None:
        """Drains the hosts of these agents, and restarts each agent with the new release when that ends no task.

        Agents go one at a time until the release has worked on one of them. Errors: ReleaseFailed, those of the client.
        """
        fleet = self._fleet
        by_name = {agent.daemon.id: agent for agent in outdated}
        connected = {host.name for host in client.hosts() if draining.is_connected(host)}
        self._proven = any(
            agent.daemon.id in connected and not fleet.report(*agent).other_release for agent in fleet.placed("agent")
        )
        supervised = [name for name, agent in by_name.items() if fleet.report(*agent).supervised]
        batches = draining.emptied(client, by_name, fleet.options.drain_s, fleet.tell, supervised)
        with contextlib.closing(batches):
            for batch in batches:
                ready = [by_name[name] for name, tasks in batch.items() if may_stop(fleet, by_name[name], tasks)]
                while ready:
                    at_once = len(ready) if self._proven else 1
                    self._switch(client, ready[:at_once], connected)
                    ready = ready[at_once:]
                    if not self._proven and len(self._failures) >= CANARIES:
                        raise self._failure()
        if self._failures and not self._proven:
            raise self._failure()

    def roll_back(self) -> bool:
        """Returns the masters to their former release, the failed ones first. Returns whether all are back."""
        fleet = self._fleet
        latest_first = self._masters[::-1]
        for master in sorted(latest_first, key=lambda master: master.daemon.name not in self._failures):
            if fleet.outcomes[master.machine.target].problem:
                return False  # This master may be down, and restarting another would then cost the majority.
            former = self._go_back(master)
            pid = fleet.report(*master).pid
            why = self._unsteady([former]).get(master.daemon.name)
            # A master that runs without serving may just lack a leader until the others are back, too.
            if why and not (pid and fleet.report(*master).pid == pid):
                fleet.send("start", [master])
                fleet.amend(*master, problem=f"cannot go back to its former release: {why}")
                return False
            fleet.amend(*master, did="rolled back", problem=self._failures.get(master.daemon.name, ""))
        return True

    def _switch(self, client: Client, agents: Sequence[Placed], connected: set[str]) -> None:
        """Restarts agents with the new release, and rolls back each one that does not connect.

        `connected` names the hosts that were connected before the upgrade.
        """
        fleet = self._fleet
        fleet.tell(f"upgrading {', '.join(agent.daemon.id for agent in agents)}")
        self._before |= {agent.daemon.name: fleet.report(*agent) for agent in agents}
        agents = handing_over(agents, client.hosts())
        fleet.send("start", agents)
        await_agents(fleet, client, agents)
        for agent in agents:
            if not (why := fleet.problem(*agent)):
                self._proven = True
                fleet.amend(*agent, did="restarted")
            elif fleet.healthy([agent.machine]):
                former = self._go_back(agent)
                if agent.daemon.id in connected:  # Otherwise the failure says nothing about the release.
                    self._failures[agent.daemon.name] = why
                    await_agents(fleet, client, [former])
                again = fleet.problem(*agent)
                fleet.amend(*agent, did="rolled back", problem=f"{why}; the former release: {again}" if again else why)

    def _go_back(self, placed: Placed) -> Placed:
        """Restarts a daemon with its former release, and returns the spec with which it was started."""
        self._fleet.tell(f"rolling {placed.daemon.id} back")
        former = Placed(placed.machine, as_before(placed.daemon, self._before[placed.daemon.name]))
        self._fleet.send("start", [former])
        return former

    def _unsteady(self, masters: Sequence[Placed]) -> dict[str, str]:
        """Waits until each of these masters has served for a while without a break, and returns those that have not.

        The result has the reason by the daemon's name. A crash also counts, and is written into the master's report.
        """
        fleet = self._fleet
        pids = {master.daemon.name: fleet.report(*master).pid for master in masters}
        fleet.send("verify", [master for master in masters if pids[master.daemon.name]])
        _note_crashes(fleet, masters, pids)
        return {master.daemon.name: why for master in masters if (why := fleet.problem(*master))}

    def _failure(self) -> ReleaseFailed:
        """Returns the error that names each daemon on which the new release has failed, and why."""
        return ReleaseFailed("; ".join(f"{name.replace('-', ' ', 1)}: {why}" for name, why in self._failures.items()))


def in_upgrade_order(masters: Iterable[Placed], roles: dict[str, str]) -> list[Placed]:
    """Sorts masters: first those that are not part of the working majority, then the followers, and the leader last."""
    return sorted(masters, key=lambda master: {"follower": 1, "leader": 2}.get(roles.get(master.daemon.id, ""), 0))


def _expecting(master: Placed, must_serve: bool) -> Placed:
    """Returns a master with what it takes for it to count as up."""
    return Placed(master.machine, replace(master.daemon, must_serve=must_serve))


def as_before(daemon: DaemonSpec, before: DaemonReport) -> DaemonSpec:
    """Returns the spec that runs a daemon with its former release, and with the cluster file that it had then."""
    files = {**daemon.files, "cluster.yaml": before.cluster_file} if daemon.files and before.cluster_file else {}
    return replace(
        daemon,
        python=before.python,
        fingerprint=before.fingerprint,
        config=before.config,
        files=files,
        files_digest=digest(files),
    )


def handing_over(agents: Sequence[Placed], hosts: Iterable[HostView]) -> list[Placed]:
    """Returns the agents with `hand_over` set for those whose hosts run commands that can outlive the agent."""
    busy = {host.name for host in hosts if host.outliving}
    return [Placed(machine, replace(daemon, hand_over=daemon.id in busy)) for machine, daemon in agents]


def may_stop(fleet: Fleet, agent: Placed, tasks: int) -> bool:
    """Returns whether an agent that still runs this many tasks may be stopped, which needs `--move-tasks`.

    If it may not, this writes the reason into the agent's report.
    """
    if tasks and not fleet.options.move_tasks:
        advice = "run `cluster up` again later, with a longer --drain, or with --move-tasks"
        fleet.amend(*agent, problem=f"left as it is, as it still runs {draining.count(tasks)}: {advice}")
        return False
    return True


def await_agents(fleet: Fleet, client: Client, agents: Sequence[Placed]) -> None:
    """Waits until agents that were just started have connected; the reports of the others get a problem."""
    agents = [agent for agent in agents if not fleet.problem(*agent)]
    pids = {agent.daemon.name: fleet.report(*agent).pid for agent in agents}
    deadline = time.monotonic() + fleet.options.wait_s
    while agents:
        hosts = client.hosts()
        # A host shows its last agent for a while after that has gone.
        new = {agent.daemon.id for agent in agents if not agent.daemon.python}
        current = (host for host in hosts if host.version == __version__ or host.name not in new)
        connected = {host.name for host in current if draining.is_connected(host)}
        fleet.send("look", agents)
        _note_crashes(fleet, agents, pids)
        agents = [a for a in agents if a.daemon.id not in connected and not fleet.problem(*a)]
        if time.monotonic() >= deadline:
            for agent in agents:
                state = next((host.state for host in hosts if host.name == agent.daemon.id), "unknown")
                fleet.amend(*agent, problem=f"runs, but its state in the cluster is {state}; see its log")
            return
        time.sleep(1.0 if agents else 0)


def _note_crashes(fleet: Fleet, daemons: Sequence[Placed], pids: dict[str, int]) -> None:
    """Reports a problem for each daemon whose pid differs from that in `pids`.

    The supervisor restarts a crashed daemon, so a new pid is the only sign of the crash.
    """
    for placed in daemons:
        if not fleet.problem(*placed) and fleet.report(*placed).pid != pids[placed.daemon.name]:
            fleet.amend(*placed, problem="ended soon after its start; see its log")
