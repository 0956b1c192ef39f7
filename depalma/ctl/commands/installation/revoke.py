"""`host revoke`, `master revoke` and `cluster rotate`: what to do when a machine or a key is gone."""

from __future__ import annotations

import socket
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

import click

from depalma.client.routes import hosts as host_routes
from depalma.client.routes import masters as master_routes
from depalma.client.routes import trust as trust_routes
from depalma.ctl.command import command
from depalma.ctl.questions import YES, confirmed_if_lossy
from depalma.ctl.render.output import show_value
from depalma.ctl.render.text_format import clean, listed
from depalma.ctl.session import CliSession
from depalma.errors import ConfigError, DepalmaError

if TYPE_CHECKING:
    from depalma.client.routes.json_types import HostRevokedJson
    from depalma.common.config import ClusterConfig

_FILE = click.option("-f", "--file", required=True, type=click.Path(exists=True, dir_okay=False, path_type=Path),
                     metavar="FILE", help="Read this cluster file.")  # fmt: skip


@command("revoke", examples=("depalmactl host revoke h9",))
@click.option("--force", is_flag=True, help="Do it even if the cluster no longer knows this name.")
@YES
@click.argument("name", metavar="HOST")
@click.pass_obj
def host_revoke(session: CliSession, name: str, force: bool, yes: bool) -> None:
    """Lock out a stolen host.

    Its connections are closed at once, and its credentials never work again. The host is removed, and its tasks run
    elsewhere when its lease has expired. If it had the agents' shared token, that token is replaced, and the other
    agents fetch the new one without stopping tasks. At a terminal, it asks first.
    """
    answer = _revoke_host(session, name, force=force, yes=yes)
    if answer["keys"]:
        advice = "replace these too; for the cluster's own, run: depalmactl cluster rotate -f FILE --secrets"
        session.warn(f"its account could read {listed(answer['keys'])}; {advice}")
    if answer["jobs"]:
        jobs = " ".join(map(str, answer["jobs"]))
        session.warn(f"its tasks have tokens that work until their jobs end; to end them now: depalmactl cancel {jobs}")
    if session.structured or session.output == "name":
        show_value(session, answer, [], key="host")


def _revoke_host(session: CliSession, name: str, *, force: bool = False, yes: bool = True) -> HostRevokedJson:
    """Revokes a host, and warns of other hosts that are locked out by it or have recently changed machines."""
    answer = confirmed_if_lossy(
        session, partial(trust_routes.revoke_host, name, force=force), f"Revoke {name}?", yes=yes
    )
    session.narrate(f"host {clean(name)}: revoked" + "; the agents' token is replaced" * answer["token_replaced"])
    _warn_left_behind(session, answer["left_behind"])
    if names := answer["changed_lately"]:
        session.warn(f"another machine took over {listed(names)} in the last week; revoke it if that was not you")
    return answer


@command("revoke", examples=("depalmactl master revoke m2 -f lab.yaml",))
@click.argument("master_id", metavar="ID")
@_FILE
@click.pass_obj
def master_revoke(session: CliSession, master_id: str, file: Path) -> None:
    """Lock out a stolen master.

    This removes it, revokes the hosts on its machine, and replaces every secret that it had. The cluster keeps working.
    Personal tokens stay valid, but users of the shared token need the new one.
    """
    from depalma.deploy import rotation, secret_upkeep

    config, directory = _load(file)
    with rotation.locked(directory):
        if unfinished := rotation.interrupted(directory, without=master_id):
            rotation.carry_out(unfinished, directory, force=True)
        urls, without_key = _connect(session, config, directory, without=master_id)
        url = urls.pop(master_id, "")
        address = urlsplit(url).hostname or config.master(master_id).host
        planned = rotation.plan(config, directory, urls, all_secrets=True)
        if url:
            session.run(master_routes.remove(master_id))
        for master in config.masters:
            if master.id == master_id:
                secret_upkeep.note_revoked(directory, master)
        hosts = _hosts_at(session, config, master_id, address)
        for name in hosts:
            _revoke_host(session, name)
        away = rotation.carry_out(planned, directory, force=True)
    session.narrate(f"master {master_id}: revoked")
    _report(session, directory, sorted(planned.last), [*away, *(name for name in without_key if name not in hosts)])
    session.narrate("Check what was done since the theft (depalmactl events --audit), and add another master.")


@command(
    "rotate",
    examples=(
        "depalmactl cluster rotate -f lab.yaml              # ca.key is lost",
        "depalmactl cluster rotate -f lab.yaml --secrets    # somebody else has the directory of secrets",
    ),
)
@_FILE
@click.option("--secrets", "all_secrets", is_flag=True, help="Also replace the tokens and the CA of hosts.")
@click.option(
    "--force", is_flag=True, help="Go on even if a master is down or agents lack a key. They will need `cluster up`."
)
@click.pass_obj
def rotate(session: CliSession, file: Path, all_secrets: bool, force: bool) -> None:
    """Replace the CA and the masters' certificates in a running cluster.

    The old key is not needed. Agents and clients switch to the new CA by themselves, even those that are turned off
    now.
    """
    from depalma.deploy import rotation

    config, directory = _load(file)
    with rotation.locked(directory):
        if unfinished := rotation.interrupted(directory):
            rotation.carry_out(unfinished, directory, force=force)
        urls, without_key = _connect(session, config, directory)
        if not all_secrets and config.scheme == "http":
            without_key = []  # they use no CA
        if without_key and not force:
            problem = f"the agents of {listed(without_key)} have no key with which to fetch new credentials"
            raise DepalmaError(f"{problem}; see `depalmactl doctor`, or add --force")
        planned = rotation.plan(config, directory, urls, all_secrets=all_secrets)
        away = rotation.carry_out(planned, directory, force=force)
    _report(session, directory, sorted(planned.last), [*away, *without_key])


def _load(file: Path) -> tuple[ClusterConfig, Path]:
    """Returns the cluster file and its directory of secrets. Errors: ConfigError if the API has no TLS."""
    from depalma.common.config import load, secrets_folder

    config = load(file)
    if config.settings.api_tls == "off":
        raise ConfigError(f"{file}: secrets are only sent by TLS; set api_tls: allow, and run: depalmactl cluster up")
    return config, secrets_folder(file, config)


def _connect(
    session: CliSession, config: ClusterConfig, directory: Path, without: str = ""
) -> tuple[dict[str, str], list[str]]:
    """Connects the session to the cluster of the file, avoiding the master `without`.

    Returns the URL of each member by its id, and the hosts whose agents have no key to fetch new credentials with.
    """
    from depalma.client.connecting.contexts import resolve
    from depalma.common.security.certificates import CA_FILE
    from depalma.deploy.secret_upkeep import read_secret

    urls = [config.url(master) for master in config.masters if master.id != without]
    if not urls:
        advice = "restore a backup elsewhere, then: depalmactl cluster rotate --secrets"
        raise ConfigError(f"{without} is the only master; {advice}")
    session.connect_to(resolve(urls, token=read_secret(directory / "token"), ca=directory / CA_FILE))
    without_key = session.run(trust_routes.trust())["without_key"]
    return {master["id"]: master["url"] for master in session.run(master_routes.masters())["masters"]}, without_key


def _hosts_at(session: CliSession, config: ClusterConfig, master_id: str, address: str) -> list[str]:
    """Returns the hosts that share the machine of a stolen master.

    They must be revoked too, because the thief could fetch the new agents' token with their keys.
    """
    places = _addresses(address) | {m.ssh.rpartition("@")[2] for m in config.masters if m.id == master_id and m.ssh}
    if any(master.host == address for master in config.masters if master.id != master_id):
        return []  # Another master has the same address, so the machine itself is not stolen.
    by_ssh = {host.name for host in config.hosts if host.ssh.rpartition("@")[2] in places}
    hosts = session.run(host_routes.hosts())
    return [host["name"] for host in hosts if host["name"] in by_ssh or _addresses(host["address"]) & places]


def _addresses(name: str) -> set[str]:
    """Returns a host name together with all IP addresses that it resolves to."""

    try:
        return {name, *(str(found[4][0]) for found in socket.getaddrinfo(name, None))} if name else set()
    except OSError, UnicodeError:
        return {name}


def _report(session: CliSession, directory: Path, files: list[str], left_behind: list[str]) -> None:
    """Prints which files of secrets were replaced, and which masters and hosts did not get them."""
    session.narrate(f"replaced on the masters and in {directory}: the masters' certificates, {', '.join(files)}")
    if "token" in files:
        session.narrate(f"Users of the shared token need the new one: {directory / 'token'}")
    _warn_left_behind(session, left_behind)
    if session.structured:
        show_value(session, {"replaced": files, "left_behind": left_behind}, [], key="replaced")


def _warn_left_behind(session: CliSession, names: list[str]) -> None:
    if names:
        session.warn(f"these are locked out until `cluster up` or a new invitation: {', '.join(names)}")
