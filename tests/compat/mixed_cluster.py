"""A cluster whose masters and agents are processes of any release, exchanged one by one while it works."""

from __future__ import annotations

import contextlib
import json
import signal
import socket
import urllib.error
import urllib.request
from functools import partial
from pathlib import Path
from typing import Any

from chaos import waiting
from depalma import Client
from depalma.deploy.local.forked_daemons import DaemonForkServer
from depalma.model.protocols.http_headers import UPGRADER
from tests.compat.daemons import Daemon, end_daemons, start_daemon
from tests.compat.releases import Release

MASTERS, AGENTS = ("m1", "m2", "m3"), ("h1", "h2", "h3")
#: On a busy machine any process may stand still for a few seconds: no host is lost, and no leader replaced, for that.
SETTINGS = {"lease_s": 30.0, "heartbeat_s": 1.0, "election_s": [2.0, 3.0]}
ALONE = {**SETTINGS, "election_s": [0.1, 0.2]}  # a single master has nobody to wait for
EXIT_HANDED_OVER = 6  # of an agent that leaves its commands to the next one
wait_until = partial(waiting.wait_until, within_s=60.0, every_s=0.05)


def as_upgrader(client: Client) -> Client:
    """Names a client as `cluster up` names its own, since masters refuse a client of a later release."""
    client.endpoints.user_agent = UPGRADER
    return client


class MixedCluster:
    """Masters and agents on loopback; their directories and logs are below `directory`."""

    def __init__(
        self,
        directory: Path,
        release: Release,
        *,
        masters: int = 3,
        agents: int = 3,
        settings: dict | None = None,
        forks: bool = True,
    ) -> None:
        self._forks = forks
        self.directory = directory
        self.masters, self.agents = MASTERS[:masters], AGENTS[:agents]
        self.releases: dict[str, Release] = {}
        self._processes: dict[str, Daemon] = {}
        self._fork_servers: dict[Release, DaemonForkServer] = {}
        # Bound and never listening: the kernel gives these ports to nobody else, also while a master is exchanged.
        self._held = [socket.socket() for _ in range(2 * masters)]
        for held in self._held:
            held.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            held.bind(("127.0.0.1", 0))
        ports = [held.getsockname()[1] for held in self._held]
        self.ports = dict(zip(self.masters, ports[::2], strict=True))
        self.file = directory / "cluster.yaml"
        description = {
            "cluster": "mixed",
            "masters": [
                {"id": name, "host": "127.0.0.1", "port": port, "raft_port": raft, "dir": str(directory / name)}
                for name, port, raft in zip(self.masters, ports[::2], ports[1::2], strict=True)
            ],
            "hosts": [{"name": name, "slots": 3, "dir": str(directory / name)} for name in self.agents],
            "settings": settings or (SETTINGS if masters > 1 else ALONE),
        }
        self.file.write_text(json.dumps(description))  # which is YAML, too
        release.run("-m", "depalma.ctl", "cluster", "init", "-f", self.file, folder=directory)
        self.token_file = directory / "secrets" / "token"
        self.urls = [f"http://127.0.0.1:{port}" for port in self.ports.values()]
        #: With these variables, a client of any release finds the cluster.
        self.variables = {"DEPALMA_MASTERS": ",".join(self.urls), "DEPALMA_TOKEN_FILE": str(self.token_file)}
        self._client = self.client()

    def client(self, **options: Any) -> Client:
        """Returns a client of today's release, which earlier masters serve too."""
        return as_upgrader(Client(self.urls, token_file=self.token_file, **options))

    # ------------------------------------------------------------ processes

    def start(self, release: Release, *names: str, must_serve: bool = True) -> None:
        """Starts these processes, or all, as that release. Returns when they work, or at least when masters answer."""
        environment = release.environment()
        if self._forks and release not in self._fork_servers:
            self._fork_servers[release] = DaemonForkServer(environment)
        server = self._fork_servers.get(release)
        for name in names or (*self.masters, *self.agents):
            directory = self.directory / name
            directory.mkdir(mode=0o700, exist_ok=True)
            self._processes[name] = start_daemon(name, self.file, directory, environment, self._log(name), server)
            self.releases[name] = release
        for name in names or (*self.masters, *self.agents):
            if must_serve:
                self._wait_ready(name)
            elif name in MASTERS:
                wait_until(lambda name=name: self.serves(name, "healthz"), what=f"{name} answers")

    def _wait_ready(self, name: str) -> None:
        ready = self.serves if name in MASTERS else self._agent_is_up
        try:
            wait_until(lambda: ready(name), what=f"{name} ({self.releases[name].name}) is ready")
        except AssertionError as error:
            error.add_note(self.tail(name))
            raise

    def end(self, name: str, by: int = signal.SIGTERM) -> None:
        """Ends a process in order, as before an upgrade."""
        self._alive(name)
        (code,) = end_daemons([self._processes[name]], by)
        del self._processes[name]
        told = f"{name} ({self.releases[name].name}) was told to stop"
        expected = EXIT_HANDED_OVER if by == signal.SIGUSR1 else 0
        assert code == expected, f"{told}, and ended with {code}; {self.tail(name)}"

    def exchange(self, name: str, release: Release, by: int = signal.SIGTERM, *, must_serve: bool = True) -> None:
        """Ends a process and starts another release on what it has left."""
        self.end(name, by)
        if name in AGENTS:  # what is said of it from now on is said of its next life
            wait_until(lambda: self._host(name)["state"], lambda state: state != "up", what=f"{name} is away")
        self.start(release, name, must_serve=must_serve)

    def __enter__(self) -> MixedCluster:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        """Ends what runs, agents first. Unless something has failed before, all must end in order."""
        running = [name for name in (*self.agents, *self.masters) if name in self._processes]
        try:
            for name in running:
                if kind is None:
                    self.end(name)
                else:
                    with contextlib.suppress(waiting.TooLate):
                        end_daemons([self._processes[name]], signal.SIGTERM)
        finally:
            self._client.close()
            end_daemons(list(self._processes.values()), signal.SIGKILL)
            for server in self._fork_servers.values():
                server.close()
            for held in self._held:
                held.close()

    def _log(self, name: str) -> Path:
        return self.directory / f"{name}.log"

    def tail(self, name: str) -> str:
        """Returns the end of a log, for a message."""
        lines = self._log(name).read_text(errors="replace").splitlines()[-12:]
        return "\n  ".join([f"the log of {name} ends with:", *lines])

    def _alive(self, name: str) -> None:
        code = self._processes[name].poll()
        assert code is None, f"{name} ({self.releases[name].name}) ended by itself with {code}; {self.tail(name)}"

    def check_alive(self) -> None:
        """Fails with the end of its log if a process has ended by itself."""
        for name in self._processes:
            self._alive(name)

    # ------------------------------------------------------------ looking

    def serves(self, name: str, page: str = "readyz") -> bool:
        """Returns whether a master says that it is ready, or with `healthz` that it is alive."""
        self.check_alive()
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{self.ports[name]}/{page}", timeout=2) as answer:
                return bool(answer.status == 200)
        except urllib.error.HTTPError as refusal:  # 503 while it is not
            refusal.close()
            return False
        except OSError:
            return False

    def _agent_is_up(self, name: str) -> bool:
        self.check_alive()
        return bool(self._host(name)["state"] == "up")

    def _host(self, name: str) -> dict[str, Any]:
        found: dict[str, Any] = self._client.get(f"/v1/hosts/{name}")
        return found

    def leader(self) -> str:
        """Returns the id of the master that leads."""

        return wait_until(lambda: self._client.get("/v1/overview")["leader"], what="a leader")
