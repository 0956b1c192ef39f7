"""Finds out whether an upgrade will work and cost no task, before any daemon is touched."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence

from depalma.deploy.fleet import LOOK_S, Fleet, Placed
from depalma.deploy.messages import Rehearsal, decode_reply
from depalma.deploy.plan import Machine
from depalma.errors import DepalmaError

_ON_MACHINE = "depalma.deploy.masters.before_upgrade"
#: A state may be of any size, and ssh notices a dead machine by itself.
_TIMEOUT_S = 86_400.0
#: What the pause of an upgrade takes beside the opening of the state: a stop, a start, an election and a heartbeat.
_RESTART_S = 4.0


class NotUpgraded(DepalmaError):
    """The upgrade would fail or cost tasks, so it has not begun."""


def rehearse(fleet: Fleet, master: Placed, agents: Sequence[Placed]) -> None:
    """Has the new release open a copy of a master's data, save a backup, and load its agent. Errors: NotUpgraded."""
    fleet.tell(f"opening a copy of the data of {master.daemon.id} with the new release, and saving a backup")
    found = _opened(fleet, master, "rehearse")
    if fleet.report(*master).running and not fleet.options.move_tasks and (cost := _cost(found)):
        raise NotUpgraded(f"{cost}. Stop the cluster when its tasks have ended, or add --move-tasks")
    _load_an_agent(fleet, [agent.machine for agent in agents])


def rehearse_stopped(fleet: Fleet, masters: Sequence[Placed]) -> None:
    """Opens a copy of a stopped cluster's data, and saves a backup if an earlier release has written it.

    Only the data tells that. One master that opens is enough, as it is for a start. Errors: NotUpgraded.
    """
    errors = []
    for master in masters:
        try:
            if _opened(fleet, master, "rehearse-stopped").has_state:
                return
        except NotUpgraded as error:
            errors.append(error)
    if errors:
        raise errors[0]


def _opened(fleet: Fleet, master: Placed, action: str) -> Rehearsal:
    """Runs a rehearsal on a master's machine, and says where the backup is. Errors: NotUpgraded."""
    try:
        found = _ask(fleet, master, action)
    except DepalmaError as error:
        raise NotUpgraded(
            f"this release cannot open the data of {master.daemon.id}, or save a backup: {error}"
        ) from None
    if found.backup:
        lacks = f"; it lacks {' and '.join(found.backup_lacks)}" if found.backup_lacks else ""
        fleet.tell(f"the backup before the upgrade is {found.backup} on {master.machine.target}{lacks}")
    return found


def shorten_log(fleet: Fleet, leader: Placed) -> None:
    """Has the leader write a snapshot, so that it has next to no log to replay when it starts again."""
    with contextlib.suppress(DepalmaError):  # Without a leader, no lease is being renewed that a pause could cost.
        _ask(fleet, leader, "snapshot")


def _cost(found: Rehearsal) -> str:
    """Returns why the upgrade would end running tasks; empty if it would not."""
    if found.busy_old_hosts:
        hosts = ", ".join(found.busy_old_hosts)
        return f"the agents of {hosts} run tasks, and are too old to finish them under the new masters"
    pause_s = found.open_s + _RESTART_S
    if 0 < found.lease_s < pause_s:
        return f"the masters would pause for about {pause_s:.0f} s, and tasks end after {found.lease_s:g} s (lease_s)"
    return ""


def _load_an_agent(fleet: Fleet, machines: Sequence[Machine]) -> None:
    """Checks that the new agent runs on some host, since the old agents will get no more tasks. Errors: NotUpgraded."""
    problem = ""
    for machine in machines:
        try:
            done = fleet.run_module(machine, "depalma.remote", "--help", timeout_s=LOOK_S)
            if not done.code:
                return
            problem = f"{machine.target}: {done.last_error()}"
        except DepalmaError as error:
            problem = f"{machine.target}: {error}"
    if problem:
        raise NotUpgraded(f"the new agent runs on no host; {problem}")


def _ask(fleet: Fleet, master: Placed, action: str) -> Rehearsal:
    """Runs an action of masters/before_upgrade.py on a master's machine. Errors: DepalmaError."""
    words = action, fleet.config.cluster, master.daemon.id
    done = fleet.run_module(master.machine, _ON_MACHINE, *words, timeout_s=_TIMEOUT_S)
    reply = decode_reply(done.output, Rehearsal)
    if reply is None or reply.problem:
        raise DepalmaError(reply.problem if reply else done.last_error())
    return reply
