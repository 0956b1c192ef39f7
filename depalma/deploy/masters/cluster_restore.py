"""The steps of `cluster restore`, from a checked backup to masters that have a leader.

The danger is that tasks run twice. The restored state calls all hosts lost and has not seen their tasks end, while
agents or even masters of the old cluster may still be running.

So the restore refuses to begin while a master has a state or a former master still listens, unless it is forced. It
stops every daemon that it can reach, and starts the new masters only when the leases of unreachable agents have
expired. It does not wait for long tasks, which may outlive a lease, and tells the user to switch their hosts off
instead.
"""

from __future__ import annotations

import dataclasses
import socket
import time

from depalma.common import config as cluster_file
from depalma.common.config import ClusterConfig, MasterConfig
from depalma.deploy.cluster import Deployment
from depalma.deploy.masters.over_ssh import install_for, order_all
from depalma.errors import ConfigError, DepalmaError, Rejected
from depalma.master.backup.choice import Choice, Tell
from depalma.master.backup.master_directories import RestoreResult
from depalma.master.backup.used_numbers import note_restore, noted_restores


def restore_cluster(deployment: Deployment, choice: Choice, tell: Tell, *, force: bool) -> RestoreResult:
    """Stops what is left of the cluster, and starts the masters of the cluster file with the backup's state.

    Errors: Rejected (nothing was changed), DepalmaError, OSError.
    """
    config = deployment.config
    former, ids = _former(choice, config), [master.id for master in config.masters]
    addresses = {(master.host, master.port) for master in config.masters}
    elsewhere = [master for master in former.masters if (master.host, master.port) not in addresses]
    used = [choice.above, *noted_restores(deployment.secrets).values()]
    install_for(deployment, ids)
    if not force:
        _refuse_survivors(deployment, elsewhere)
    tell("stopping what is left of the cluster")
    deployment.down()
    deployment.stop_masters(ids)
    # Agents out of reach may still run tasks, which the restored masters would start again at once.
    safe_s = time.monotonic() + max(each.settings.lease_times.move_s for each in (config, former))
    tell(f"sending the backup to {', '.join(ids)}")
    try:
        for report in order_all(deployment, "find last job", ids).values():
            used.append(report.last_job)
            for line in report.warnings:
                tell(line)
        reports = order_all(deployment, "restore", ids, dataclasses.replace(choice, above=max(used)))
    except (DepalmaError, OSError) as error:
        raise DepalmaError(f"{error}. Start no master; mend this, then restore again with --force") from error
    done = reports[ids[0]].restored
    assert done is not None
    note_restore(deployment.secrets, ids, done.next_job, tell)
    for name, report in reports.items():
        for line in (*report.warnings, *([f"{name}: its state is kept in {report.moved_aside}"] * report.had_state)):
            tell(line)
    longest_s = max(each.settings.survive_max_s for each in (config, former))
    tell(
        f"on hosts that are out of reach, long tasks may go on for {longest_s / 60:g} minutes (or their --survive), "
        "and would run twice: switch such hosts off"
    )
    if (left_s := safe_s - time.monotonic()) > 0:
        tell(f"waiting {left_s:.0f} s, until agents that are out of reach have ended their short tasks")
        time.sleep(left_s)
    deployment.start_masters(ids, joining=False)
    with deployment.client() as client:
        # This request returns only when the restored masters have elected a leader.
        client.hosts()
    if elsewhere:
        tell(f"never start the former {_named(elsewhere)} again: a majority of them would be a second cluster")
    if len(elsewhere) == len(former.masters):
        tell("all addresses are new: users need a new context, hosts that joined by string a new `host invite`")
    return done


def _former(choice: Choice, config: ClusterConfig) -> ClusterConfig:
    """Returns the cluster file of the backup, or the current `config` if the backup has none that can be read."""
    try:
        return cluster_file.parse(choice.cluster_file.read_bytes().decode()) if choice.cluster_file else config
    except ConfigError:
        return config


def _refuse_survivors(deployment: Deployment, elsewhere: list[MasterConfig]) -> None:
    """Raises Rejected if a master still has a state, or if a former master at another address still listens."""
    reports = order_all(deployment, "look", [master.id for master in deployment.config.masters])
    if left := [name for name, report in reports.items() if report.had_state]:
        is_majority = 2 * len(left) > len(reports)
        better = "`cluster up` and `master replace` lose nothing" if is_majority else "`master recover` keeps it"
        problem = f"there is still a state on {', '.join(left)}, which may be newer than the backup: {better}"
        raise Rejected(f"{problem}; --force moves it aside. No master was changed", code="needs_force")
    if alive := list(filter(_listens, elsewhere)):
        problem = f"the former {_named(alive)} may still run, and both clusters would run the same tasks"
        raise Rejected(f"{problem}; stop it, or give --force. No master was changed", code="needs_force")


def _listens(master: MasterConfig) -> bool:
    try:
        socket.create_connection((master.host, master.port), timeout=2.0).close()
    except OSError:
        return False
    return True


def _named(masters: list[MasterConfig]) -> str:
    return ", ".join(f"{master.id} at {master.host}" for master in masters)
