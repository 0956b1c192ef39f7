"""The directory of a local cluster: secrets, cluster file, logs, and `cluster.json`, which lists the daemons."""

from __future__ import annotations

import errno
import os
import random
import socket
import sys
import tempfile
from collections import deque
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from depalma.common.config import ClusterConfig, HostConfig, MasterConfig, Settings, load, resolved
from depalma.common.security import secret_files
from depalma.deploy.local import processes
from depalma.errors import ConfigError

LOOPBACK = "127.0.0.1"
CLUSTER_FILE = "cluster.yaml"
RECORD_FILE = "cluster.json"
#: At each start, certificates of masters that expire within this time are renewed.
RENEW_WITHIN_DAYS = 60
#: Shorter than the defaults, to see failures handled quickly, but long enough for a busy machine.
SETTINGS: dict[str, Any] = {"lease_s": 3.0, "heartbeat_s": 0.5}
#: How many selected ports stay reserved; earlier ones are in use by now.
_MAX_RESERVED = 64
_reserved: deque[int] = deque()


class ProcessEntry(Struct, kw_only=True, omit_defaults=True):
    """One daemon in `cluster.json`. Running `argv` again restarts it with its state."""

    role: str  #: master or agent
    id: str
    pid: int | None  #: None while it does not run
    argv: list[str]
    dir: str
    started: int = 0  #: start time in kernel ticks, to recognise a reused pid
    url: str = ""
    raft: str = ""  #: host:port


class LocalClusterRecord(Struct, kw_only=True):
    """The contents of `cluster.json`."""

    processes: list[ProcessEntry]
    masters: list[str]
    token_file: str
    ca: str = ""


def make(
    directory: Path, *, masters: int, agents: int, slots: int, settings: dict[str, Any] | None = None
) -> ClusterConfig:
    """Writes missing secrets and the cluster file; returns the configuration.

    A directory that held a cluster before continues with its state, and so must have the same number of masters.
    Errors: ConfigError; nothing is changed then.
    """
    chosen = _settings(settings or {})
    earlier = load(directory / CLUSTER_FILE) if (directory / CLUSTER_FILE).exists() else ClusterConfig(masters=())
    known = _known_masters(directory, earlier, masters)
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    (directory / "log").mkdir(mode=0o700, exist_ok=True)
    while len(known) < masters:
        known.append(new_master(directory, [master.id for master in known]))
    config = ClusterConfig(
        cluster="local",
        masters=tuple(known),
        hosts=tuple(
            HostConfig(
                name=name,
                host=LOOPBACK,
                slots=slots,
                dir=str(directory / name),
                allow_no_sandbox=earlier.host(name).allow_no_sandbox,  # Only an edit of the file can set it.
            )
            for name in (f"h{n + 1}" for n in range(agents))
        ),
        secrets=str(directory / "secrets"),
        settings=chosen,
    )
    save(directory, config)
    return resolved(config, directory / CLUSTER_FILE)


def save(directory: Path, config: ClusterConfig) -> None:
    """Writes the cluster file, and the secrets that are missing for it. Errors: ConfigError."""
    ids = [master.id for master in config.masters]
    secret_files.prepare(directory / "secrets", config.cluster, ids, renew_within_days=RENEW_WITHIN_DAYS,
                        addresses={master.id: master.host for master in config.masters})  # fmt: skip
    write(directory / CLUSTER_FILE, msgspec.yaml.encode(_without_defaults(config)))


def new_master(directory: Path, taken: Iterable[str]) -> MasterConfig:
    """Returns a master with a new id, on free ports."""
    numbers = [int(name[1:]) for name in taken if name[0] == "m" and name[1:].isdigit()]
    name = f"m{max(numbers, default=0) + 1}"
    return on_free_ports(MasterConfig(id=name, host=LOOPBACK, dir=str(directory / name)))


def _known_masters(directory: Path, earlier: ClusterConfig, count: int) -> list[MasterConfig]:
    """Returns the masters of the cluster that the directory held before, if any. Errors: ConfigError.

    A single master gets other ports if another program has taken its own. Several masters know each other by the
    addresses in their log, which only a majority can change, so a majority must be able to start on its old ports.
    """
    if not earlier.masters:
        return []
    known = [replace(one, dir=str(directory / one.id)) for one in earlier.masters]
    if len(known) != count:
        raise ConfigError(f"{directory} holds the state of {len(known)} masters, not {count}; take another directory")
    taken = displaced(known)
    if count == 1:
        return [on_free_ports(known[0])] if taken else known
    if len(taken) > count // 2:
        users = [f"port {port} by {_user_of(port)}" for one in taken for port in _ports(one) if not _is_free(port)]
        raise ConfigError(f"{directory}: ports of most of its masters are in use: {'; '.join(users)}. Stop that first")
    return known


def displaced(masters: Iterable[MasterConfig]) -> list[MasterConfig]:
    """Returns the masters that cannot start, as another program uses one of their ports."""
    return [master for master in masters if not all(map(_is_free, _ports(master)))]


def on_free_ports(master: MasterConfig) -> MasterConfig:
    """Returns a copy of the master's configuration with two free ports."""
    port, raft_port = free_ports(2)
    return replace(master, port=port, raft_port=raft_port)


def _ports(master: MasterConfig) -> tuple[int, int]:
    return master.port, master.raft_port


def _user_of(port: int) -> str:
    """Describes the process that listens on a port, for an error message."""
    found = processes.listening(port)
    return f"process {processes.describe(found)}" if found is not None else "a process of another user"


def _settings(chosen: dict[str, Any]) -> Settings:
    """Returns the settings of a local cluster: `SETTINGS`, overridden by the user's. Errors: ConfigError."""
    try:
        return msgspec.convert({**SETTINGS, **chosen}, Settings)
    except msgspec.ValidationError as error:
        raise ConfigError(f"settings: {error}") from error


def _without_defaults(config: ClusterConfig) -> dict[str, Any]:
    """Returns the configuration as plain values for YAML, without the hosts' fields that have their defaults."""
    raw: dict[str, Any] = msgspec.to_builtins(config)
    raw["settings"] = config.settings.stated()
    return raw


def write(file: Path, data: bytes) -> None:
    """Replaces a file atomically, with mode 0600."""
    descriptor, temporary = tempfile.mkstemp(dir=file.parent, prefix=f".{file.name}-")
    try:
        with os.fdopen(descriptor, "wb") as stream:
            stream.write(data)
        os.replace(temporary, file)
    except BaseException:
        Path(temporary).unlink(missing_ok=True)
        raise


def free_ports(count: int) -> list[int]:
    """Returns free ports of loopback, and reserves them against other processes that call this function.

    They are below the range of outgoing connections, so that a port stays free until its dead process is restarted.
    """
    low = _ephemeral_begin()
    candidates = range(10_000, low) if low > 11_000 else range(20_000, 32_000)
    chooser = random.SystemRandom()
    found: list[int] = []
    for _ in range(50 * count + 100):
        if len(found) == count:
            return found
        port = chooser.choice(candidates)
        if port not in found and _is_free(port) and _reserve(port):
            found.append(port)
    raise ConfigError(f"no {count} free ports on {LOOPBACK}")


def _ephemeral_begin() -> int:
    """Returns the lowest port that the kernel assigns to outgoing connections."""
    try:
        return int(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()[0])
    except OSError, ValueError:
        return 32_768


def _is_free(port: int) -> bool:
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((LOOPBACK, port))
        except OSError:
            return False
        return True


def _reserve(port: int) -> bool:
    """Reserves a port; returns False if another process has reserved it.

    Until a master listens on its port, it looks free: two clusters that start at the same time would both take it. The
    reservation is an abstract socket name, which the kernel frees when this process ends.
    """
    reservation = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    try:
        reservation.bind(f"\0depalma-port-{port}")
    except OSError as error:
        reservation.close()
        return error.errno != errno.EADDRINUSE  # other errors: such names are not available, so there is no check
    _reserved.append(reservation.detach())
    while len(_reserved) > _MAX_RESERVED:
        os.close(_reserved.popleft())
    return True


def entries(config: ClusterConfig, directory: Path) -> list[ProcessEntry]:
    """Returns entries for the daemons of a cluster file, masters first, not started."""
    file = str(directory / CLUSTER_FILE)
    made = [master_entry(master, config.url(master), directory) for master in config.masters]
    made += [
        ProcessEntry(
            role="agent",
            id=host.name,
            pid=None,
            argv=[sys.executable, "-m", "depalma.remote", "--config", file, "--name", host.name],
            dir=host.dir,
        )
        for host in config.hosts
    ]
    for entry in made[len(config.masters) + 1 :]:  # Otherwise each host would give the same card to a task.
        entry.argv.append("--no-cards")
    return made


def master_entry(master: MasterConfig, url: str, directory: Path) -> ProcessEntry:
    """Returns the entry for a master, not started."""
    file = str(directory / CLUSTER_FILE)
    return ProcessEntry(
        role="master",
        id=master.id,
        pid=None,
        argv=[sys.executable, "-m", "depalma.master", "--config", file, "--id", master.id],
        dir=master.dir,
        url=url,
        raft=f"{master.host}:{master.raft_port}",
    )


def save_record(directory: Path, state: LocalClusterRecord) -> None:
    """Writes `cluster.json`."""
    write(directory / RECORD_FILE, msgspec.json.format(msgspec.json.encode(state), indent=2))


def load_record(directory: Path) -> LocalClusterRecord:
    """Reads `cluster.json`. Errors: ConfigError."""
    file = directory / RECORD_FILE
    try:
        return msgspec.json.decode(file.read_bytes(), type=LocalClusterRecord)
    except OSError as error:
        raise ConfigError(f"{file}: cannot be read: {error.strerror}; is {directory} a local cluster?") from error
    except msgspec.DecodeError as error:
        raise ConfigError(f"{file}: {error}") from error
