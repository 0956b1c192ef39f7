"""The steps of `master replace`. After an interruption at any step, the same subcommand continues the work."""

from __future__ import annotations

import time
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from depalma.client.client import Client
from depalma.client.http.connections import FAILURES, HttpConnection
from depalma.client.routes import masters as master_routes
from depalma.common import config as cluster_file
from depalma.common.config import ClusterConfig
from depalma.common.security import secret_files
from depalma.common.security.certificates import CA_FILE, CA_KEY_FILE, member_file
from depalma.common.security.trust import Trust
from depalma.deploy import secret_upkeep
from depalma.deploy.cluster import Deployment
from depalma.deploy.masters.over_ssh import install_for, order_all
from depalma.errors import ConfigError, DepalmaError, NoLeader, Rejected
from depalma.master.backup.choice import Tell
from depalma.model import MasterView

_LEADER_S = 15.0


class Replacement(NamedTuple):
    """The ids of the masters that a replacement renews, removes and adds."""

    renewed: list[str]  #: stay members, and begin with an empty log
    removed: list[str]
    added: list[str]


def plan(lost: Sequence[str], config: ClusterConfig, members: Sequence[MasterView]) -> Replacement:
    """Returns the changes that turn the current members into the masters of the cluster file.

    Only masters that the user has named as `lost` are removed or renewed, and only unreachable ones are renewed.
    Errors: Rejected.
    """
    known, wanted = {member.id: member for member in members}, {master.id: master for master in config.masters}
    removed, added = [name for name in known if name not in wanted], [name for name in wanted if name not in known]
    if (unknown := [name for name in lost if name not in known]) and not added:
        raise Rejected(f"there is no master {unknown[0]!r}; there are: {', '.join(known)}", code="unknown_master")
    if unnamed := ", ".join(name for name in removed if name not in lost):
        raise Rejected(f"the cluster file lacks {unnamed}; name it here too, or put it back", code="conflict")
    staying = [name for name in known if name in lost and name in wanted]
    for name in staying:
        if config.url(wanted[name]).partition("//")[2] != known[name].url.partition("//")[2]:
            why = "if the lost machine came back, two masters would vote under one name"
            raise Rejected(f"{name} has a new address in the cluster file; give it a new id: {why}", code="conflict")
    return Replacement([name for name in staying if known[name].role == "unreachable"], removed, added)


def issue_certificates(file: Path) -> None:
    """Makes the certificates of new masters, and brings the other secrets up to date. Errors: ConfigError."""
    config = cluster_file.load(file)
    directory = cluster_file.secrets_folder(file, config)
    if not (directory / "token").exists():
        raise ConfigError(f"{directory}/ has no token; copy the directory `secrets` of a master that is left there")
    secret_upkeep.refresh(config, directory)
    if new := {
        master.id: master.host for master in config.masters if not (directory / member_file(master.id)).exists()
    }:
        if not (directory / CA_KEY_FILE).exists():
            advice = "bring it back, or make a new CA with `depalmactl cluster rotate`"
            raise ConfigError(f"{directory / CA_KEY_FILE} is needed to certify {', '.join(new)}; {advice}")
        secret_files.renew(directory, config.cluster, new, new)


def replace_masters(deployment: Deployment, lost: Sequence[str], wait_s: float, tell: Tell) -> list[str]:
    """Replaces the lost masters over ssh, waits until the new ones have caught up, and returns the members' ids.

    Errors: Rejected, NoLeader, DepalmaError.
    """
    with deployment.client(min(wait_s, _LEADER_S)) as client:
        _require_majority(client)
        renewed, removed, added = plan(lost, deployment.config, client.masters())
        fresh = renewed + added
        if not fresh and not removed:
            tell(f"{', '.join(lost)} answers, and is left alone; for another machine, change the cluster file first")
        install_for(deployment, fresh)
        deployment.stop_masters(renewed)
        # The logs of the stopped masters may be discarded only if a majority works without them.
        _require_majority(client)
        for name in removed:
            tell(f"removing {name}")  # Removals come first, because a dead member would count against every majority.
            client.remove_master(name)
        deployment.stop_masters(added)
        for name, report in order_all(deployment, "set aside", fresh).items():
            tell(f"starting {name}" + (f"; the log there is kept in {report.moved_aside}" if report.had_state else ""))
        deployment.start_masters(fresh, joining=True)
        for master in map(deployment.config.master, added):
            client.add_master(master.id, master.host, port=master.port, raft_port=master.raft_port, timeout_s=wait_s)
        for master in deployment.config.masters:
            if master.id in (*lost, *added):
                _await_ready(deployment, deployment.config.url(master), wait_s)
        if removed:
            tell("`cluster up` brings the new cluster file to the other machines; they work without it meanwhile")
        return [member.id for member in client.masters()]


def _require_majority(client: Client) -> None:
    """Raises DepalmaError unless the masters have a leader, which proves that a majority of them works."""
    try:
        client.hosts()
    except NoLeader as error:
        advice = "if a majority is lost for good, use `master recover` or `cluster restore`"
        raise DepalmaError(f"this needs a majority of masters that works; {advice} ({error})") from error


def _await_ready(deployment: Deployment, url: str, wait_s: float) -> None:
    """Waits until the master at `url` has caught up and is ready. Errors: DepalmaError after `wait_s`."""
    trust = Trust(deployment.secrets / CA_FILE) if url.startswith("https:") else None
    deadline_s = time.monotonic() + wait_s
    while not _is_ready(url, trust):
        if time.monotonic() > deadline_s:
            raise DepalmaError(f"{url} has not caught up after {wait_s:g} s; it goes on trying, see `master ls`")
        time.sleep(0.2)


def _is_ready(url: str, trust: Trust | None) -> bool:
    connection = HttpConnection.to(url, trust, timeout_s=5.0)
    try:
        connection.request("GET", master_routes.READY_PATH)
        return connection.getresponse().status == 200
    except FAILURES:
        return False
    finally:
        connection.close()
