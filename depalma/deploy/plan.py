"""Derives from the cluster file and the secrets which daemons each machine runs, and with which files."""

from __future__ import annotations

import hashlib
import ipaddress
import re
from pathlib import Path

import msgspec
from msgspec import Struct

from depalma.common.config import ClusterConfig, HostConfig, MasterConfig
from depalma.common.files import whole_files
from depalma.common.security.certificates import CA_FILE, HOSTS_FILE, HOSTS_KEY_FILE, member_file
from depalma.deploy.messages import DaemonSpec, digest
from depalma.errors import ConfigError
from depalma.model.machines.owner_policy import OwnerPolicy

#: In the path of every release that `cluster up` has installed.
RELEASES = "/.local/state/depalma/env/"
_NAME = re.compile(r"^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$")
_TARGET = re.compile(r"^[^\s-]\S*$")
_MASTER_SECRETS = ("token", "agent.token", "raft.secret", CA_FILE)
_HOSTS = (HOSTS_FILE, HOSTS_KEY_FILE)
#: Read only when a master starts; certificates are reloaded while it runs.
_READ_AT_START = ("token", "agent.token", "raft.secret")


class Machine(Struct, frozen=True):
    """One machine and its daemons."""

    target: str  #: the name for `ssh`
    daemons: tuple[DaemonSpec, ...]

    def only(self, role: str) -> tuple[DaemonSpec, ...]:
        """Returns the machine's daemons of one role."""
        return tuple(daemon for daemon in self.daemons if daemon.role == role)


def machines(config: ClusterConfig, secrets: Path, release: str, *, autostart: bool = False) -> list[Machine]:
    """Returns the machines in the order of the file; hosts without an address are left out. Errors: ConfigError."""
    if not _NAME.match(config.cluster):  # it becomes the name of a directory
        raise ConfigError(
            f"cluster: {config.cluster!r} given; allowed here: letters, digits, '.', '_', '-', at most 63"
        )
    found: dict[str, list[DaemonSpec]] = {}
    for master in config.masters:
        found.setdefault(_target(master, f"masters.{master.id}"), []).append(_master(config, master, secrets, release))
    for host in config.hosts:
        if host.ssh or host.host:
            found.setdefault(_target(host, f"hosts.{host.name}"), []).append(_agent(config, host, secrets, release))
    # A cluster on loopback is only a trial, and is not started at boot.
    autostart = autostart and any(is_remote(master.host) for master in config.masters)
    return [
        Machine(target, tuple(msgspec.structs.replace(daemon, autostart=autostart) for daemon in daemons))
        for target, daemons in found.items()
    ]


def is_remote(address: str) -> bool:
    """Returns whether `address` is a well-formed host name or IP address that is not loopback."""
    try:
        return not ipaddress.ip_address(address).is_loopback and "%" not in address
    except ValueError:
        return address != "localhost" and all(map(_NAME.fullmatch, address.split(".")))


def login(account: str, address: str) -> str:
    """Returns the ssh target for the account and address that a host has reported. A malformed account is left out."""
    return f"{account}@{address}" if _NAME.fullmatch(account) else address


def unreachable(config: ClusterConfig) -> list[str]:
    """Returns the hosts without an address, which cannot be started from here."""
    return [host.name for host in config.hosts if not (host.ssh or host.host)]


def _target(entry: MasterConfig | HostConfig, where: str) -> str:
    """Returns the ssh target of a master or host. Errors: ConfigError, also if ssh would take it for an option."""
    target = entry.ssh or entry.host
    if not _TARGET.match(target):
        raise ConfigError(f"{where}.ssh: {target!r} given; allowed: what `ssh` takes, without spaces or a leading '-'")
    return target


def _master(config: ClusterConfig, master: MasterConfig, secrets: Path, release: str) -> DaemonSpec:
    """Returns how a master should run: its files, and a fingerprint of all whose change requires a restart."""
    names = (*_MASTER_SECRETS, member_file(master.id))
    files = {f"secrets/{name}": _read(secrets / name) for name in names}
    # Older clusters have no CA for hosts until `cluster init` creates one.
    files |= {f"secrets/{name}": _read(secrets / name) for name in _HOSTS if (secrets / name).exists()}
    start = [files[f"secrets/{name}"] for name in _READ_AT_START]
    files["cluster.yaml"] = _config_file(config)
    # Other masters and hosts are in the replicated state: a change of them needs no restart.
    own = msgspec.structs.replace(master, ssh="")
    unsandboxed = sorted(host.name for host in config.hosts if host.allow_no_sandbox)  # Only the file has these.
    return DaemonSpec(
        role="master",
        id=master.id,
        fingerprint=_fingerprint(release, config.cluster, own, config.settings.stated(), unsandboxed, *start),
        files=files,
        files_digest=digest(files),
        url=config.url(master),
    )


def _agent(config: ClusterConfig, host: HostConfig, secrets: Path, release: str) -> DaemonSpec:
    """Returns how an agent should run: its files, and a fingerprint of all whose change requires a restart.

    The agent gets a cluster file that lists only its own host, and none of the masters' secrets.
    """
    own = msgspec.structs.replace(host, ssh="")
    token = _read(secrets / "agent.token")
    alone = msgspec.structs.replace(config, hosts=(host,))
    files = {"secrets/agent.token": token, "cluster.yaml": _config_file(alone)}
    if config.settings.api_tls != "off":
        files[f"secrets/{CA_FILE}"] = _read(secrets / CA_FILE)
    # Only masters use what is left out here, so a change of it must not restart the agent and its tasks.
    # Agents learn from the masters while they run whether to use https, and a new token.
    settings = msgspec.structs.asdict(config.settings)
    settings = {name: value for name, value in settings.items() if not name.startswith(("api_tls", "backup_", "smtp"))}
    reads = msgspec.structs.replace(own, groups=(), labels={}, priority=0, owner=OwnerPolicy(), allow_no_sandbox=False)
    return DaemonSpec(
        role="agent",
        id=host.name,
        fingerprint=_fingerprint(release, config.cluster, reads, settings),
        files=files,
        files_digest=digest(files),
    )


def _config_file(config: ClusterConfig) -> bytes:
    """Returns the cluster file for a daemon's directory, which has the secrets in `./secrets`."""
    return msgspec.yaml.encode(
        msgspec.to_builtins(config) | {"secrets": "./secrets", "settings": config.settings.stated()}
    )


def _fingerprint(*parts: object) -> str:
    """Returns a hash of all that a daemon reads only at its start. If it changes, the daemon is restarted."""
    return hashlib.sha256(msgspec.json.encode(parts)).hexdigest()


def _read(file: Path) -> bytes:
    try:
        return whole_files.read(file, whole_files.YAML_BYTES)
    except OSError as error:
        raise ConfigError(f"{file}: cannot be read: {error.strerror}; make it with: depalmactl cluster init") from error
