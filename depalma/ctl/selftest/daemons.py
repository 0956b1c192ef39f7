"""Kills a daemon in such a way that it is restarted. The API cannot do that, so it needs a login on the machine."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Protocol

from depalma.client.connecting import context_file
from depalma.common.config import ClusterConfig
from depalma.ctl.selftest.context import Failed
from depalma.ctl.session import CliSession
from depalma.deploy.local import LocalCluster
from depalma.deploy.ssh import ControlSockets, HostFailed, Ssh
from depalma.errors import ConfigError

_NO_SERVICE = 90
_SERVICE = f'S="$HOME/.local/state/depalma/clusters/$1/service"; [ -f "$S" ] || exit {_NO_SERVICE}; sh "$S" $2 >&2'


class Daemons(Protocol):
    """The masters and agents of a cluster."""

    def check(self, role: str, name: str) -> None:
        """Checks that the daemon can be reached and would be restarted after a crash. Errors: Failed."""

    def crash(self, role: str, name: str) -> None:
        """Sends the daemon SIGKILL, and does not wait for it to work again. Errors: Failed."""


class SupervisedDaemons:
    """The daemons that `cluster up` has started. Their supervisors restart them, even if this program dies."""

    def __init__(self, config: ClusterConfig, sockets: Path, options: tuple[str, ...]) -> None:
        self._cluster = config.cluster
        targets = {f"master-{master.id}": master.ssh or master.host for master in config.masters}
        targets |= {f"agent-{host.name}": host.ssh or host.host for host in config.hosts}
        self._ssh = {daemon: Ssh(target, sockets, options) for daemon, target in targets.items() if target}
        self._used: set[Ssh] = set()

    def check(self, role: str, name: str) -> None:
        """Checks over ssh that the daemon has a service which would restart it. Errors: Failed."""
        self._ask(role, name, "status")

    def crash(self, role: str, name: str) -> None:
        """Kills the daemon over ssh, through its service script. Errors: Failed."""
        self._ask(role, name, "crash")

    def close(self) -> None:
        """Closes the ssh connections that were used."""
        for ssh in self._used:
            ssh.close()

    def _ask(self, role: str, name: str, verb: str) -> None:
        """Runs the daemon's service script with `verb` on its machine. Errors: Failed."""
        if (ssh := self._ssh.get(f"{role}-{name}")) is None:
            raise Failed(f"the cluster file has no address of {name}")
        self._used.add(ssh)
        try:
            done = ssh.run(_SERVICE, f"{self._cluster}/{role}-{name}", verb)
        except HostFailed as error:
            raise Failed(f"{ssh.target}: {error}") from error
        if done.code:
            why = f"nothing would start {name} again" if done.code == _NO_SERVICE else done.last_error()
            raise Failed(f"{ssh.target}: {why}; run: depalmactl cluster up")


class LocalDaemons:
    """The daemons of `depalmactl dev`. They have no supervisor, so this program restarts them itself."""

    def __init__(self, cluster: LocalCluster) -> None:
        self._cluster = cluster

    def check(self, role: str, name: str) -> None:
        """Checks that the daemon runs in the local cluster. Errors: Failed."""
        if not any((entry.role, entry.id) == (role, name) and entry.pid for entry in self._cluster.processes):
            raise Failed(f"{name} is not a running {role} of {self._cluster.directory}")

    def crash(self, role: str, name: str) -> None:
        """Kills the daemon and starts it again, detached so that it outlives this program."""
        try:
            self._cluster.kill(name)
        finally:
            self._cluster.restart(name, wait_s=0)
            self._cluster.detach()


@contextlib.contextmanager
def over_ssh(config: ClusterConfig, ssh_config: Path | None) -> Iterator[Daemons]:
    """Yields the daemons of a cluster file."""
    options = ("-F", str(ssh_config)) if ssh_config else ()
    with ControlSockets() as sockets, contextlib.closing(SupervisedDaemons(config, sockets, options)) as daemons:
        yield daemons


def on_this_machine(session: CliSession, file: Path | None) -> Daemons | None:
    """Returns the daemons of the session's cluster if that is a local cluster, and otherwise None.

    A local cluster keeps its cluster file and its token in its directory, so the directories above each known such file
    are tried.
    """
    files = [file, session.token_file, os.environ.get("DEPALMA_TOKEN_FILE")]
    files += [context.token_file for context in context_file.load().contexts.values()]
    for directory in (parent for one in files if one for parent in Path(one).absolute().parents[:2]):
        with contextlib.suppress(ConfigError):
            cluster = LocalCluster.attach(directory)
            if set(session.connection.masters) <= set(cluster.masters):
                return LocalDaemons(cluster)
    return None
