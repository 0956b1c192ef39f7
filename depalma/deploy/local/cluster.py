"""`LocalCluster`: masters and agents as real processes on loopback."""

from __future__ import annotations

import atexit
import contextlib
import math
import os
import signal
import sys
import tempfile
import time
import warnings
import weakref
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from depalma.client.client import Client
from depalma.client.http.connections import FAILURES, HttpConnection
from depalma.client.process import lifetime
from depalma.client.routes import masters as master_routes
from depalma.common.config import ClusterConfig, MasterConfig, load
from depalma.common.security.certificates import CA_FILE
from depalma.common.security.trust import Trust
from depalma.deploy.local import directory as cluster_directory
from depalma.deploy.local.directory import LocalClusterRecord, ProcessEntry
from depalma.deploy.local.forked_daemons import DaemonForkServer
from depalma.deploy.local.orphan_guard import remove_directory
from depalma.deploy.local.processes import (
    MARK,
    Daemon,
    OrphanGuard,
    ProcessIdentity,
    descendants,
    describe,
    dismiss_monitors,
    find,
    identify,
    marked,
    pause_s,
    send,
    stop_all,
)
from depalma.errors import ConfigError, DepalmaError, NoLeader, Rejected
from depalma.model import HostView
from depalma.model.attempts.kept_workers import EXIT_AT_AGENT_STOP_S

START_S = 30.0
STOP_S = 10.0
#: How long processes of tasks may outlive a killed agent: its monitor notices the closed pipe or the expired lease.
_LEFTOVER_S = 8.0
_TRIES = 3


def _check_numbers(masters: int, agents: int, slots: int | None) -> None:
    """Raises ConfigError unless a local cluster can have these numbers of masters, agents and slots."""
    for field, number, allowed, fits in (
        ("masters", masters, "1, 3 or 5", (1, 3, 5).__contains__),
        ("agents", agents, "0 to 1000", range(1001).__contains__),
        ("slots", slots, "1 to 100000, or None", lambda number: number is None or number in range(1, 100_001)),
    ):
        if not (fits(number) and type(number) in (int, type(None))):
            raise ConfigError(f"{field}: {number!r} given; allowed: {allowed}")


class LocalCluster:
    """A cluster of `masters` (1, 3 or 5) and `agents` on loopback, ready when the constructor returns.

    Its files are in `directory`, which can be used again later and keeps the cluster's state; by default it is a
    temporary directory that is deleted at the end. `slots` of each agent default to the CPUs divided by the agents. All
    daemons inherit the environment of this process. Leaving the context, `stop`, or the end of the program stops
    everything.
    Errors: ConfigError, DepalmaError if it is not ready within `start_s` seconds (with the end of the log).
    """

    def __init__(
        self,
        masters: int = 3,
        agents: int = 2,
        *,
        slots: int | None = None,
        directory: str | os.PathLike[str] | None = None,
        settings: dict[str, Any] | None = None,
        start_s: float = START_S,
    ) -> None:
        if sys.platform != "linux":
            raise ConfigError("masters and agents need Linux; use a cluster elsewhere: `depalmactl context add`")
        _check_numbers(masters, agents, slots)
        self._temporary = directory is None
        self.directory = Path(directory or tempfile.mkdtemp(prefix="depalma-")).resolve()
        self.leftovers: list[str] = []  #: processes that had to be killed at the end; there should be none
        self._daemons: dict[str, Daemon] = {}
        self._started_s: dict[str, float] = {}  #: when each daemon was last started, by the monotonic clock
        self._detached = False
        self._stopped = False
        if not self._temporary:
            _refuse_running(self.directory)
        self._fork_server: DaemonForkServer | None = DaemonForkServer(self._environ())
        self._orphan_guard: OrphanGuard | None = OrphanGuard(remove=str(self.directory) if self._temporary else "")
        per_agent = slots or max(1, (os.cpu_count() or 1) // max(1, agents))
        try:
            self._launch(masters, agents, per_agent, settings, start_s)
        except BaseException:
            self.stop(timeout_s=2.0)
            raise
        _running.add(self)

    # ------------------------------------------------------------ starting

    def _launch(self, masters: int, agents: int, slots: int, settings: dict[str, Any] | None, start_s: float) -> None:
        """Starts all daemons and waits until they are ready. It retries if another program takes one of the ports.

        A minority of masters whose old ports are in use is moved to free ports once the others are up.
        """
        for attempt in range(_TRIES):
            config = cluster_directory.make(
                self.directory, masters=masters, agents=agents, slots=slots, settings=settings
            )
            displaced = cluster_directory.displaced(config.masters)
            # The ports were taken just now. These masters fail with PortTaken, which leads to a retry.
            if len(displaced) > masters // 2:
                displaced = []
            self._record = LocalClusterRecord(
                processes=cluster_directory.entries(config, self.directory),
                masters=[config.url(master) for master in config.masters if master not in displaced],
                token_file=str(self.directory / "secrets" / "token"),
                ca=str(self.directory / "secrets" / CA_FILE),
            )
            for entry in self._record.processes:
                if entry.id not in {master.id for master in displaced}:
                    self._start(entry)
            self._save()
            try:
                self.wait_ready(start_s)
                if masters == 1:
                    self._tell_address(config.masters[0])
                for master in displaced:
                    config = self._move(config, master, start_s)
                return
            except PortTaken:
                stop_all(self._daemons.values(), 2.0)
                if attempt == _TRIES - 1:
                    raise

    def _move(self, config: ClusterConfig, master: MasterConfig, start_s: float) -> ClusterConfig:
        """Starts a master on free ports, and returns the updated configuration.

        The other masters must learn the new ports first, or they would forward requests to the old ones if it were
        elected.
        """
        moved = cluster_directory.on_free_ports(master)
        self._tell_address(moved)
        place = config.masters.index(master)
        config = replace(config, masters=(*config.masters[:place], moved, *config.masters[place + 1 :]))
        cluster_directory.save(self.directory, config)
        self._record.masters.insert(place, config.url(moved))
        self._record.processes[place] = cluster_directory.master_entry(moved, config.url(moved), self.directory)
        self._start(self._record.processes[place])
        self._save()
        self.wait_ready(start_s)
        return config

    def _tell_address(self, master: MasterConfig) -> None:
        """Records a master's current address in the replicated state."""
        with self.client() as client:
            client._run(master_routes.move(master.id, master.host, master.port, master.raft_port))

    def _start(self, entry: ProcessEntry) -> None:
        """Starts the daemon of an entry, records its pid there, and has the orphan guard watch it."""
        daemon = self._daemons.get(entry.id) or Daemon(entry.id, self.directory / "log" / f"{entry.id}.log")
        self._daemons[entry.id] = daemon
        daemon.start(entry.argv, Path(entry.dir), self._environ(), self._fork_server)
        self._started_s[entry.id] = time.monotonic()
        entry.pid = daemon.pid
        entry.started = daemon.identity.started if daemon.identity else 0
        if self._orphan_guard is not None and daemon.identity is not None:
            self._orphan_guard.watch(entry.role, daemon.identity)

    def _environ(self) -> dict[str, str]:
        """Returns the environment for daemons: this process's, with the mark by which leftover processes are found."""
        return {**os.environ, MARK: str(self.directory)}

    def _save(self) -> None:
        """Writes `cluster.json`, by which other programs find the daemons and addresses of this cluster."""
        cluster_directory.save_record(self.directory, self._record)

    def wait_ready(self, timeout_s: float = START_S) -> None:
        """Returns when every running master is ready and every running agent is up. Errors: DepalmaError."""
        began_s = time.monotonic()
        with self.client(deadline_s=0.5) as client:
            while True:
                missing = self._not_ready(client)
                if not missing:
                    return
                self._check_alive()
                if time.monotonic() > began_s + timeout_s:
                    worst = self._daemons[missing[0]]
                    raise DepalmaError(
                        f"the local cluster is not ready after {timeout_s:g} s; missing: {', '.join(missing)}. "
                        f"End of {worst.log.name}:\n{worst.last_lines()}"
                    )
                time.sleep(pause_s(began_s, 0.02, 0.25))

    def _not_ready(self, client: Client) -> list[str]:
        """Returns the ids of the daemons that are not ready."""
        wanted = self._started()
        missing = [entry.id for entry in wanted if entry.role == "master" and not self._answers(entry.url)]
        if missing:
            return missing
        try:
            # A lagging host is connected: a command in the code log may fail there for ever.
            there = ("up", "lagging", "kicked", "draining", "drained", "owner")
            up = {
                host.name for host in client.hosts() if (host.state in there or host.problems) and self._is_heard(host)
            }
        except NoLeader, Rejected:
            return [entry.id for entry in wanted]
        return [entry.id for entry in wanted if entry.role == "agent" and entry.id not in up]

    def _is_heard(self, host: HostView) -> bool:
        """Returns whether the leader has heard from the host's agent since its last start, not only before."""
        life_s = time.monotonic() - self._started_s.get(host.name, -math.inf)
        return host.last_seen_s is not None and host.last_seen_s <= life_s

    def _answers(self, url: str) -> bool:
        """Returns whether the master at `url` says that it is ready."""
        trust = Trust(self._record.ca) if url.startswith("https:") else None
        connection = HttpConnection.to(url, trust, timeout_s=1.0)
        try:
            connection.request("GET", master_routes.READY_PATH)
            return connection.getresponse().status == 200
        except FAILURES:
            return False
        finally:
            connection.close()

    def _started(self) -> list[ProcessEntry]:
        """Returns the daemons that should run: those that nobody has killed."""
        return [entry for entry in self._record.processes if entry.pid is not None]

    def _check_alive(self) -> None:
        """Raises an error with the end of its log if a daemon has exited: PortTaken if its port was in use."""
        for entry in self._started():
            daemon = self._daemons[entry.id]
            if not daemon.running():
                lines = daemon.last_lines()
                kind = PortTaken if "address already in use" in lines.lower() else DepalmaError
                what = f"{entry.role} {entry.id} ended with exit code {daemon.exit_code}"
                raise kind(f"{what}; end of {daemon.log.name}:\n{lines}")

    # ------------------------------------------------------------ using

    def client(self, **options: Any) -> Client:
        """Returns a new client of this cluster; see Client for the options."""
        return Client(self._record.masters, token_file=self._record.token_file, ca=self._record.ca, **options)

    @property
    def masters(self) -> list[str]:
        """The base URLs of the masters."""
        return list(self._record.masters)

    @property
    def token_file(self) -> str:
        """The file with the users' token."""
        return self._record.token_file

    @property
    def ca(self) -> str:
        """The file with the certificate of the cluster's CA, which clients need for https."""
        return self._record.ca

    @property
    def processes(self) -> list[ProcessEntry]:
        """The daemons; `pid` is None for one that was killed."""
        return list(self._record.processes)

    def leader(self, timeout_s: float = 10.0) -> str:
        """Returns the id of the master that leads. Errors: NoLeader."""
        began_s = time.monotonic()
        with self.client(deadline_s=timeout_s) as client:
            while True:
                leaders = [master for master in client.masters() if master.role == "leader"]
                if leaders:
                    return max(leaders, key=lambda master: master.term).id
                if time.monotonic() > began_s + timeout_s:
                    raise NoLeader(f"no master leads after {timeout_s:g} s")
                time.sleep(pause_s(began_s, 0.02))

    def kill(self, name: str, number: int = 9, *, timeout_s: float = STOP_S) -> None:
        """Sends a master or an agent a signal that ends it (SIGKILL), and waits for its end. Errors: DepalmaError."""
        daemon = self._daemon(name)
        daemon.signal(number)
        if number != signal.SIGKILL:
            daemon.signal(signal.SIGCONT)
        if not daemon.wait(timeout_s):
            raise DepalmaError(f"{name} still runs {timeout_s:g} s after signal {number}")
        self._entry(name).pid = None
        self._save()

    def restart(self, name: str, *, wait_s: float = START_S) -> None:
        """Restarts a master or an agent with its present state, and waits until it is ready. Commands go on."""
        daemon = self._daemon(name)
        if daemon.running():
            self.kill(name, signal.SIGUSR1 if self._entry(name).role == "agent" else signal.SIGTERM)
        self._start(self._entry(name))
        self._save()
        if wait_s:
            self.wait_ready(wait_s)

    def resize(self, masters: int) -> list[str]:
        """Adds or removes masters until there are so many (1, 3 or 5), while the cluster runs; returns the ids of all.

        Errors: ConfigError, Rejected, DepalmaError.
        """
        config = load(self.directory / cluster_directory.CLUSTER_FILE)
        kept = list(config.masters[:masters])
        new: list[MasterConfig] = []
        while len(kept) + len(new) < masters:
            new.append(cluster_directory.new_master(self.directory, [*self._daemons, *(master.id for master in new)]))
        self._change_masters(replace(config, masters=(*kept, *new)), config.masters[masters:])
        return [master.id for master in (*kept, *new)]

    def replace_master(self, name: str) -> str:
        """Replaces a master that is lost for good by a new one; returns the new one's id.
        Errors: ConfigError, Rejected, DepalmaError.
        """
        config = load(self.directory / cluster_directory.CLUSTER_FILE)
        old, new = config.master(name), cluster_directory.new_master(self.directory, self._daemons)
        if self._daemon(name).running():
            raise DepalmaError(f"{name} runs; kill it first")
        self._change_masters(
            replace(config, masters=tuple(new if one == old else one for one in config.masters)), (old,)
        )
        return new.id

    def _change_masters(self, config: ClusterConfig, leaving: Iterable[MasterConfig]) -> None:
        """Removes masters first, as dead ones count against the majority; then adds new ones, one at a time."""
        cluster_directory.save(self.directory, config)
        with self.client() as client:
            for old in leaving:
                client.remove_master(old.id)
                self._forget(old, config.url(old))
            for new in config.masters:
                if new.id in self._daemons:
                    continue
                url = config.url(new)
                entry = cluster_directory.master_entry(new, url, self.directory)
                entry.argv.append("--join")
                self._record.processes.append(entry)
                self._start(entry)
                client.add_master(new.id, new.host, port=new.port, raft_port=new.raft_port)
                self._record.masters.append(url)
                self._save()
        self.wait_ready()

    def _forget(self, master: MasterConfig, url: str) -> None:
        """Waits for a removed master to exit, stops it if it does not, and deletes it from `cluster.json`."""
        daemon = self._daemons.pop(master.id)
        if daemon.running() and not daemon.wait(STOP_S):  # a removed master ends by itself
            self.leftovers += [f"{name} did not end when it was removed" for name in stop_all([daemon], STOP_S)]
        self._record.processes = [entry for entry in self._record.processes if entry.id != master.id]
        self._record.masters.remove(url)
        self._save()

    def pause(self, name: str) -> None:
        """Freezes a process (SIGSTOP)."""
        self._daemon(name).signal(signal.SIGSTOP)

    def resume(self, name: str) -> None:
        """Continues a paused process (SIGCONT)."""
        self._daemon(name).signal(signal.SIGCONT)

    def log(self, name: str) -> str:
        """Returns the log of a process."""
        return self._daemon(name).log.read_text(errors="replace")

    def _daemon(self, name: str) -> Daemon:
        if name not in self._daemons:
            raise ConfigError(f"no process {name!r} in this cluster; there are: {', '.join(self._daemons)}")
        return self._daemons[name]

    def _entry(self, name: str) -> ProcessEntry:
        return next(entry for entry in self._record.processes if entry.id == name)

    # ------------------------------------------------------------ stopping

    def stop(self, *, timeout_s: float = STOP_S) -> list[str]:
        """Stops the agents, then the masters, and everything that they started, by force after `timeout_s`.

        Returns the processes that had to be killed although they should have ended by themselves.
        """
        if self._stopped or self._detached:
            return self.leftovers
        self._stopped = True
        if self._daemons:  # Otherwise the start failed before the cluster had addresses.
            lifetime.cluster_stopped(self.masters)
        _running.discard(self)
        try:
            if self._daemons:
                lifetime.wait_for_workers(self.masters)
            self._stop_in_order(timeout_s)
        finally:  # also when a second Ctrl-C interrupts the above
            for daemon in self._daemons.values():
                daemon.signal(signal.SIGKILL)
                daemon.wait(2.0)
            self._close_fork_server()
            self._dismiss_orphan_guard()
            if self._temporary:
                remove_directory(self.directory)
            else:
                (self.directory / cluster_directory.RECORD_FILE).unlink(missing_ok=True)
        return self.leftovers

    def _prepare_hand_over(self) -> float:
        """Prepares for stopping the agents, and returns the extra seconds that they may need for that.

        A stopping agent hands its durable blobs over to the masters, because the next start may have fewer agents. In a
        temporary cluster, whose data is about to be deleted, this writes a marker file that makes the agents skip that.
        """
        from depalma.model.protocols.blobs import DISPOSABLE_MARK, HAND_OVER_S

        caches = [cache for cache in self.directory.glob("*/blobs/cache") if any(cache.glob("*.kept"))]
        if not self._temporary:
            return HAND_OVER_S if caches else 0.0
        for cache in caches:
            with contextlib.suppress(OSError):
                (cache / DISPOSABLE_MARK).touch()
        return 0.0

    def _stop_in_order(self, timeout_s: float) -> None:
        """Stops the agents and then the masters, and kills and reports any process of the cluster that is left."""
        for entry in self._entries():  # A user may have restarted a daemon by hand, with its argv.
            daemon = self._daemons.get(entry.id)
            found = None if daemon is None or daemon.running() else find(entry.argv)
            if daemon is not None and found is not None:
                daemon.adopt(found)
        known = descendants(daemon.identity for daemon in self._daemons.values() if daemon.identity)
        for role in ("agent", "master"):
            wanted = [self._daemons[e.id] for e in self._entries() if e.role == role and e.id in self._daemons]
            if role == "agent" and not all(daemon.running() for daemon in wanted):
                # The monitors of dead agents must end their commands while they can still report to the masters.
                dismiss_monitors(marked(str(self.directory), self.directory))
            allowed_s = timeout_s + (EXIT_AT_AGENT_STOP_S + self._prepare_hand_over() if role == "agent" else 0.0)
            self.leftovers += [f"{name} did not stop within {allowed_s:g} s" for name in stop_all(wanted, allowed_s)]
        self._close_fork_server()
        rest = self._wait_for_leftovers(known)
        self.leftovers += [describe(identity) for identity in rest]
        for identity in rest:
            send(identity, signal.SIGKILL)
        if self.leftovers:
            warnings.warn("local cluster: had to kill: " + "; ".join(self.leftovers), ResourceWarning, stacklevel=4)

    def _entries(self) -> list[ProcessEntry]:
        """Returns the records of the cluster's daemons; none if the start has failed before they were made."""
        state = getattr(self, "_record", None)  # stop() also cleans up after a start that failed early
        return state.processes if state is not None else []

    def _wait_for_leftovers(self, known: set[ProcessIdentity]) -> set[ProcessIdentity]:
        """Waits for the processes of the cluster to end; returns those that are left after _LEFTOVER_S."""
        deadline = time.monotonic() + _LEFTOVER_S
        while True:
            rest = descendants(known) | marked(str(self.directory), self.directory)
            if not rest or time.monotonic() > deadline:
                return rest
            dismiss_monitors(rest)
            time.sleep(0.02)

    def _close_fork_server(self) -> None:
        """Ends the process from which daemons are forked, unless it was ended before. The daemons keep running."""
        server, self._fork_server = self._fork_server, None
        if server is not None:
            server.close()

    def _dismiss_orphan_guard(self) -> None:
        """Ends the process that would stop the daemons if this program were killed. It does not stop them."""
        guard, self._orphan_guard = self._orphan_guard, None
        if guard is not None:
            guard.dismiss()

    def detach(self) -> None:
        """Leaves the cluster running when this program ends; `attach` finds it again."""
        self._detached = True
        _running.discard(self)
        self._dismiss_orphan_guard()
        for daemon in self._daemons.values():
            daemon.let_go()
        self._close_fork_server()

    @classmethod
    def attach(cls, directory: str | os.PathLike[str]) -> LocalCluster:
        """Returns the running cluster of a directory; leaving its context stops it, too. Errors: ConfigError."""
        self = cls.__new__(cls)
        self.directory = Path(directory).resolve()
        self._record = cluster_directory.load_record(self.directory)
        self._temporary = self._detached = self._stopped = False
        self.leftovers = []
        self._orphan_guard = None
        self._fork_server = None
        self._daemons = {}
        self._started_s = {}
        for entry in self._record.processes:
            daemon = Daemon(entry.id, self.directory / "log" / f"{entry.id}.log")
            if entry.pid is not None:
                daemon.adopt(ProcessIdentity(entry.pid, entry.started))
            self._daemons[entry.id] = daemon
        return self

    def __enter__(self) -> LocalCluster:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def __repr__(self) -> str:
        return f"<LocalCluster {self.directory}>"


class PortTaken(DepalmaError):
    """Another process took a port between its selection and its use."""


def _refuse_running(directory: Path) -> None:
    """Raises DepalmaError if a daemon of an earlier cluster in this directory still runs."""
    with contextlib.suppress(ConfigError):
        for entry in cluster_directory.load_record(directory).processes:
            now = identify(entry.pid) if entry.pid else None
            if now is not None and now.started == entry.started:
                raise DepalmaError(
                    f"{directory}: a local cluster runs there already (process {entry.pid}); "
                    f"stop it with: depalmactl dev --stop --dir {directory}"
                )


_running: weakref.WeakSet[LocalCluster] = weakref.WeakSet()


@atexit.register
def _stop_all() -> None:
    """Stops, when the program exits, each local cluster that was neither stopped nor detached."""
    for cluster in list(_running):
        cluster.stop()
