"""A cluster of real processes, each in its own network namespace, that can be killed, frozen and disconnected."""

from __future__ import annotations

import http.client
import os
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import msgspec

from chaos.network import Network
from chaos.small_master import FIELDS, NAMESPACE
from chaos.waiting import wait_until
from depalma.client.client import Client
from depalma.deploy.local.forked_daemons import DaemonForkServer
from depalma.deploy.local.processes import Daemon, stop_all
from depalma.master.api.schemas import MasterStatus
from depalma.master.blobs.service import master_token
from depalma.model import MasterView
from depalma.model.machines.hosts import host_and_port
from tests.support.certificates import throwaway_secrets

PORT, RAFT_PORT = 7070, 7071
#: short leases and frequent snapshots, so that a short run has many of them
SETTINGS: dict[str, Any] = {"lease_s": 3.0, "heartbeat_s": 0.5, "snapshot_every_entries": 200}
#: small journal segments, so that a short run has many of them
SIZES = {"segment_bytes": 256 * 1024, "keep_entries": 50}
START_S = 90.0
_MASTER = "chaos.small_master"


class ChaosCluster:
    """Masters m1, m2, … and agents h1, h2, …, with their directories in `directory`.

    `forks`: masters start without their imports. That saves much work, but no time of a restart is true then.
    """

    def __init__(
        self,
        network: Network,
        directory: Path,
        *,
        masters: int = 3,
        agents: int = 2,
        settings: dict[str, Any] | None = None,
        sizes: dict[str, int] | None = None,
        forks: bool = False,
    ) -> None:
        self.network = network
        self.directory = directory
        self.masters = [f"m{i}" for i in range(1, masters + 1)]
        self.agents = [f"h{i}" for i in range(1, agents + 1)]
        self.config = directory / "cluster.yaml"
        #: started processes by name
        self.daemons: dict[str, Daemon] = {}
        self.environ: dict[str, dict[str, str]] = {}
        #: the cluster file of each daemon that does not use the common one
        self.configs: dict[str, Path] = {}
        #: a prefix for the command of a daemon, by name
        self.wrappers: dict[str, list[str]] = {}
        self._forks = forks
        self._fork_server: DaemonForkServer | None = None
        self._sizes = {FIELDS[name]: str(value) for name, value in {**SIZES, **(sizes or {})}.items()}
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        (directory / "log").mkdir(exist_ok=True)
        throwaway_secrets(directory / "secrets", self.masters, cluster="chaos")
        self._settings = {**SETTINGS, **(settings or {})}
        self.config.write_bytes(msgspec.yaml.encode(self._describe(self._settings)))
        secret = (directory / "secrets" / "raft.secret").read_text().strip()
        self._master_token = master_token(secret.encode())

    def _describe(self, settings: dict[str, Any]) -> dict[str, Any]:
        address = self.network.address
        return {
            "cluster": "chaos",
            "masters": [
                {
                    "id": name,
                    "host": address(name),
                    "port": PORT,
                    "raft_port": RAFT_PORT,
                    "dir": str(self.folder(name)),
                }
                for name in self.masters
            ],
            "hosts": [
                {"name": name, "host": address(name), "slots": 4, "dir": str(self.folder(name))} for name in self.agents
            ],
            "secrets": str(self.directory / "secrets"),
            "settings": settings,
        }

    def differ(self, name: str, **settings: Any) -> None:
        """Gives a daemon its own cluster file with other values for these settings."""
        self.configs[name] = self.directory / f"cluster-{name}.yaml"
        self.configs[name].write_bytes(msgspec.yaml.encode(self._describe({**self._settings, **settings})))

    # ------------------------------------------------------------ processes

    def folder(self, name: str) -> Path:
        """Returns the directory of a process."""
        return self.directory / name

    def raft_directory(self, name: str) -> Path:
        """Returns the directory with a master's journal and snapshots."""
        return self.folder(name) / "raft"

    def start(self, *names: str) -> None:
        """Starts these processes, or all; returns at once."""
        for name in names or (*self.masters, *self.agents):
            daemon = self.daemons.setdefault(name, Daemon(name, self.directory / "log" / f"{name}.log"))
            environ = {**os.environ, **self._sizes, **self.environ.get(name, {})}
            if name in self.masters:
                if self._forks and self._fork_server is None:
                    self._fork_server = DaemonForkServer(os.environ, (_MASTER,))
                environ[NAMESPACE] = str(self.network.path(name))  # it enters by itself: a fork has no `nsenter`
                daemon.start(self.command(name), self.folder(name), environ, self._fork_server)
            else:
                daemon.start(self.network.inside(name, *self.command(name)), self.folder(name), environ)

    @contextmanager
    def started(self) -> Iterator[Client]:
        """Runs all processes meanwhile, and yields a patient client."""
        try:
            self.start()
            self.wait_ready()
            with self.client(deadline_s=60.0) as client:
                yield client
        finally:
            self.stop()

    def command(self, name: str) -> list[str]:
        """Returns the command line of a process."""
        if name in self.masters:
            argv = [sys.executable, "-m", _MASTER, "--id", name]
        else:
            argv = [sys.executable, "-m", "depalma.remote", "--name", name]
        return [*self.wrappers.get(name, ()), *argv, "--config", str(self.configs.get(name, self.config))]

    def signal(self, number: int, *names: str) -> None:
        """Signals processes at nearly the same time."""
        for name in names:
            self.daemons[name].signal(number)

    def kill(self, *names: str) -> None:
        """Kills processes by SIGKILL; returns when they have ended."""
        self.signal(signal.SIGKILL, *names)
        for name in names:
            wait_until(lambda at=name: not self.running(at), within_s=30, what=f"{name} gone after SIGKILL")  # type: ignore[misc]

    def pid(self, name: str) -> int:
        """Returns the pid of a process that was started."""
        pid = self.daemons[name].pid
        assert pid is not None
        return pid

    def running(self, name: str) -> bool:
        """Returns whether a process runs or is frozen."""
        return name in self.daemons and self.daemons[name].running()

    def log(self, name: str) -> str:
        """Returns a process's log since its first start."""
        return self.daemons[name].log.read_text(errors="replace")

    def stop(self) -> list[str]:
        """Stops all processes, also frozen ones; returns the names of those that had to be killed."""
        forced: list[str] = []
        for names in (self.agents, self.masters):
            forced += stop_all([self.daemons[name] for name in names if name in self.daemons], 5.0)
        if self._fork_server is not None:
            self._fork_server.close()
            self._fork_server = None
        return forced

    # ------------------------------------------------------------ state

    @property
    def urls(self) -> list[str]:
        """The masters' base URLs."""
        return [f"http://{host_and_port(self.network.address(name), PORT)}" for name in self.masters]

    @property
    def token_file(self) -> Path:
        """The file with the users' token."""
        return self.directory / "secrets" / "token"

    def client(self, **options: Any) -> Client:
        """Returns a client for all masters."""
        return Client(self.urls, token_file=self.token_file, **options)

    def connection(self, name: str, timeout_s: float) -> http.client.HTTPConnection:
        """Returns a connection to one master, which opens with its first request."""
        return http.client.HTTPConnection(self.network.address(name), PORT, timeout=timeout_s)

    def get(self, name: str, path: str, *, token: str = "", timeout_s: float = 0.5) -> tuple[int, bytes]:
        """Sends a GET to one master; returns status and body, or status 0 without an answer in time."""
        connection = self.connection(name, timeout_s)
        headers = {"Authorization": f"Bearer {token or self.token_file.read_text().strip()}"}
        try:
            connection.request("GET", path, headers=headers)
            answer = connection.getresponse()
            return answer.status, answer.read()
        except OSError, http.client.HTTPException:
            return 0, b""
        finally:
            connection.close()

    def status(self, name: str) -> MasterView | None:
        """Returns a master's view of itself; None if it does not answer within half a second."""
        if not self.running(name):
            return None
        status, body = self.get(name, "/internal/status", token=self._master_token)
        return msgspec.json.decode(body, type=MasterStatus).view if status == 200 else None

    def statuses(self) -> list[MasterView]:
        """Returns the views of the masters that answer."""
        return [view for view in map(self.status, self.masters) if view is not None]

    def leader(self, *, within_s: float = 60.0, among: list[str] | None = None) -> str:
        """Waits for a leader and returns the newest one. Errors: TooLate."""

        def look() -> str:
            leaders = [view for view in self.statuses() if view.role == "leader" and view.id in (among or self.masters)]
            return max(leaders, key=lambda view: view.term).id if leaders else ""

        return wait_until(look, within_s=within_s, what="a leader")

    def followers(self) -> list[str]:
        """Returns the masters that do not lead."""
        leader = self.leader()
        return [name for name in self.masters if name != leader]

    def wait_ready(self, within_s: float = START_S) -> None:
        """Returns when all masters follow or lead, and all running agents are up. Errors: TooLate."""
        wait_until(self._not_ready, lambda missing: not missing, within_s=within_s, what="ready", every_s=0.05)

    def _not_ready(self) -> list[str]:
        for name, daemon in self.daemons.items():
            assert daemon.running(), f"{name} ended with {daemon.exit_code}: {daemon.last_lines()}"
        views = self.statuses()
        missing = sorted(set(self.masters) - {view.id for view in views if view.role in ("leader", "follower")})
        if missing or not [view for view in views if view.role == "leader"]:
            return missing or ["a leader"]
        with self.client(deadline_s=START_S) as client:
            up = {host.name for host in client.hosts() if host.state == "up"}
        return [name for name in self.agents if self.running(name) and name not in up]

    def no_one_missing(self) -> bool:
        """Returns whether every master follows or leads."""
        return sum(view.role in ("leader", "follower") for view in self.statuses()) == len(self.masters)

    def wait_same(self, within_s: float) -> None:
        """Returns when all masters have the same state, while nothing is submitted. Errors: TooLate."""
        wait_until(
            lambda: [(view.id, view.applied_index, view.state_hash) for view in self.statuses()],
            lambda seen: len(seen) == len(self.masters) and len({one[1:] for one in seen}) == 1,
            within_s=within_s,
            what="all masters the same",
            every_s=0.05,
        )
