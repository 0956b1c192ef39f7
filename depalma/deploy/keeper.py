"""The remote helper, which starts and stops the daemons of one machine.

`python -m depalma.deploy.keeper` reads one request from stdin and prints the reply.

The helper lives for one ssh call, so it has to find daemons that an earlier call started, and must never signal a
stranger's process. Pids are reused, machines may share a home directory, and a task may outlive its daemon.

Each daemon therefore has its own directory, `~/.local/state/depalma/clusters/CLUSTER/ROLE-ID/`, with its cluster file,
only the secrets that it needs, its log, its service (service/), and the record of its process. The process
writes that record itself before it becomes the daemon, so no daemon runs without one. A daemon is signalled only if
pid, start time and boot id match the record. The processes that it leaves behind are found by a mark that they inherit.

A plain pid file would not do, since its pid may be another process's after a reboot or on another machine. Neither
would a search by name, which cannot tell whose a process is.
"""

from __future__ import annotations

import contextlib
import dataclasses
import os
import platform
import signal
import sys
import time
from collections.abc import Collection, Iterator
from pathlib import Path

import msgspec
from msgspec import Struct

from depalma import __version__
from depalma.client.http.connections import FAILURES, HttpConnection
from depalma.common.security.certificates import CA_FILE
from depalma.common.security.trust import Trust
from depalma.common.service import autostart, control, installation, launch, status
from depalma.common.service.directory import MARK, Definition, Ending, ServiceDirectory, write
from depalma.common.service.directory import clusters_directory as clusters_directory
from depalma.common.service.supervisor import LONGEST_PAUSE_S, describe
from depalma.deploy import agent_data, used_directories
from depalma.deploy.local.processes import ProcessIdentity, alive, descendants, dismiss_monitors, identify, send
from depalma.deploy.messages import (
    REPLY_MARK,
    DaemonReport,
    DaemonSpec,
    HelperReply,
    HelperRequest,
    decode_request,
    digest,
    encode,
)
from depalma.errors import ConfigError

MASTER_START_S, AGENT_START_S = 30.0, 1.0
FORCED_S = 5.0
PROGRAMS = {"master": ("depalma.master", "--id"), "agent": ("depalma.remote", "--name")}


class DaemonRecord(Struct, frozen=True):
    """The record of a daemon's process, written by launch.py."""

    pid: int
    started: int
    boot: str
    fingerprint: str
    argv: list[str]

    def is_of(self, spec: DaemonSpec) -> bool:
        """Returns whether the process was started with the fingerprint and in the environment that `spec` asks for."""
        environment = Path(spec.python or sys.executable).parent
        return self.fingerprint == spec.fingerprint and Path(self.argv[0]).parent == environment


_Planned = tuple["RecordedDaemon", DaemonSpec]


class RecordedDaemon:
    """A daemon on this machine, known by its directory and by the record of its process in there."""

    def __init__(self, cluster: str, name: str) -> None:
        self.directory = clusters_directory() / cluster / name
        self._service = ServiceDirectory(self.directory)
        self.role, _, self.id = name.partition("-")
        self.record = self._read()

    def _read(self) -> DaemonRecord | None:
        """Returns the record of the daemon's process, or None if there is none from this boot of this machine."""
        try:
            record = msgspec.json.decode(self._service.record_file.read_bytes(), type=DaemonRecord)
        except OSError, msgspec.DecodeError:
            return None
        return record if record.boot == launch.boot_id() else None

    @property
    def identity(self) -> ProcessIdentity | None:
        """The recorded process, if it is alive."""
        found = ProcessIdentity(self.record.pid, self.record.started) if self.record else None
        return found if found and alive(found) else None

    def report(self, **fields: object) -> DaemonReport:
        """Returns a report on the daemon's current state. `fields` are further fields of `DaemonReport`."""
        who = self.identity
        about = {"role": self.role, "id": self.id, "running": who is not None, "pid": who.pid if who else 0}
        about["autostart"] = next((way for way, is_set_up in self._ways().items() if is_set_up), "")
        about["supervised"] = bool(self._service.supervisor_pid())
        return msgspec.convert({**about, **fields}, DaemonReport)

    def _ways(self) -> dict[str, bool]:
        """Returns the mechanisms that should start the daemon at boot, each with whether it is set up."""
        definition = self._service.definition()
        if definition and definition.autostart and definition.is_for_this_machine:
            return autostart.ways(definition.unit, self._service.script)
        return {}

    @contextlib.contextmanager
    def locked(self) -> Iterator[None]:
        """Locks the daemon's directory against other remote helpers, and rereads the record under that lock."""
        with self._service.locked():
            self.record = self._read()
            yield

    # ------------------------------------------------------------ files

    def files_digest(self) -> str:
        """Returns the digest of the files that `start` writes."""
        paths = [self.directory / "cluster.yaml", *(self.directory / "secrets").glob("*")]
        return digest({str(path.relative_to(self.directory)): path.read_bytes() for path in paths if path.is_file()})

    def write(self, files: dict[str, bytes]) -> None:
        """Writes changed files, and deletes secrets that are no longer needed."""
        (self.directory / "secrets").mkdir(mode=0o700, exist_ok=True)
        for path in (self.directory / "secrets").glob("*"):
            if str(path.relative_to(self.directory)) not in files:
                path.unlink()
        for name, data in files.items():
            write(self.directory / name, data)

    # ------------------------------------------------------------ the process

    def look(self, spec: DaemonSpec) -> DaemonReport:
        """Returns the daemon's state, and in `differs` what `start` would do."""
        if not self.identity:
            return self.report(differs=self._differs(spec), problem=status.why_down(self._service))
        ending = self._service.ending()
        note = self._note(f"was started again after it {describe(ending.code)}" if ending else "")
        return self.report(differs=self._differs(spec), note=note)

    def _differs(self, spec: DaemonSpec) -> str:
        """Returns what the daemon needs to match `spec`: "restart", "files", or "" if it is up to date.

        It needs a restart if it runs with another Python or another fingerprint, which is the hash of all that it
        reads only at its start. "files" means that its files, its supervisor or its start at boot have to be set up.
        """
        if self.identity and self.record and not self.record.is_of(spec):
            return "restart"
        definition = self._service.definition()
        is_kept = definition and definition.autostart == spec.autostart and self._service.supervisor_pid()
        has_files = not spec.files_digest or self.files_digest() == spec.files_digest
        return "" if is_kept and has_files and all(self._ways().values()) else "files"

    def _note(self, text: str = "") -> str:
        """Returns `text`, followed by the reason why the daemon will not start at boot, if there is one."""
        definition = self._service.definition()
        obstacle = definition.obstacle if definition else ""
        return "; ".join(filter(None, (text, obstacle))) if obstacle and not any(self._ways().values()) else text

    def start(self, spec: DaemonSpec, patience_s: float, others: Collection[_Planned] = ()) -> DaemonReport:
        """Starts the daemon, or restarts it if it is out of date. If only its files differ, it updates those.

        Before an agent starts, it takes over the blobs in this machine's former agent directories, except those that
        the `others` of the request or a running agent use.
        """
        with self.locked():
            differs = self._differs(spec)
            former_data = self._data_directory(spec) if spec.hand_over else None
            self.note_earlier_directory()
            if spec.files:
                self.write(spec.files)
            self.note_directory()
            if self.identity and self.record and differs != "restart":
                if differs:
                    definition = dataclasses.replace(self._definition(spec), argv=self.record.argv)
                    control.start(self._service, installation.install(self._service, definition))
                return self.report(did="updated" if differs else "", note=self._note())
            restarted = self.identity is not None
            if self.role == "agent":
                installation.remove_plain_unit(self.id, self._config(spec))
            # The service is installed before the old process is stopped, so that a full disk leaves that process
            # running.
            definition = installation.install(self._service, self._definition(spec))
            if spec.hand_over and self._service.supervisor_pid() and self._data_directory(spec) == former_data:
                problem = self._hand_over(spec, patience_s)
                return self.report(did="" if problem else "restarted", problem=problem, note=self._note())
            forced = self._end(patience_s) if restarted or self._service.supervisor_pid() else False
            notes = [f"the previous process had to be killed after {patience_s:g} s" if forced else ""]
            if directory := self.agent_directory():
                in_use = {other.agent_directory() for other, _ in others}
                in_use |= {other.agent_directory(planned.files.get("cluster.yaml")) for other, planned in others}
                former = [one for one in used_directories.of_this_machine(self.directory.parent) if one not in in_use]
                notes.append(agent_data.take_over(former, directory))
            control.start(self._service, definition)
            # A restarted master must be ready before the next one restarts. A master that was down only has to be
            # alive, since it may have no majority yet.
            problem = self._await_start(spec, spec.ready_page if restarted else "healthz")
            # A new master has made its directory by now.
            self._service.define(dataclasses.replace(definition, state=self._definition(spec).state))
            if problem:
                did = ""
            elif restarted:
                did = "restarted"
            else:
                did = "started"
            return self.report(did=did, problem=problem, note=self._note("; ".join(filter(None, notes))))

    def _hand_over(self, spec: DaemonSpec, patience_s: float) -> str:
        """Replaces the agent without ending its commands. Returns why that failed, or "".

        On SIGUSR1 the agent exits, and its supervisor starts the new one. The service is not stopped, not even after a
        failure, because that would end the commands that run in it.
        """

        def has_started() -> bool:
            """Returns whether the recorded process is the new agent."""
            record = self._read()
            return record is not None and record.is_of(spec)

        former = self.identity
        if former is not None:
            send(former, signal.SIGUSR1)
            if not control.wait(lambda: not alive(former), patience_s):
                return f"has not handed its commands over after {patience_s:g} s; it may still be uploading results"
        control.wait(has_started, LONGEST_PAUSE_S)
        self._service.ending_file.unlink(missing_ok=True)
        return self._await_start(spec, "")

    def _config(self, spec: DaemonSpec) -> Path:
        """Returns the daemon's cluster file: the one that a joined agent has of its own, or that in its directory."""
        return Path(spec.config) if spec.config else self.directory / "cluster.yaml"

    def _definition(self, spec: DaemonSpec) -> Definition:
        """Returns the definition of the service that runs the daemon as `spec` says."""
        module, option = PROGRAMS[spec.role]
        # -P: do not import a directory named depalma in the home directory.
        argv = [spec.python or sys.executable, "-P", "-m", module, "--config", str(self._config(spec)), option, spec.id]
        data = self._data_directory(spec)
        # The service records the master's log directory, because a master that restarted without its log would have
        # forgotten its votes, or would found a new cluster.
        journal = Path.home() / os.path.expanduser(data) / "raft"
        return Definition(
            argv=argv + (["--join"] if spec.join else []),
            unit=f"depalma-{self.directory.parent.name}-{self.directory.name}.service",
            fingerprint=spec.fingerprint,
            environment={k: v for k, v in os.environ.items() if not k.startswith(("SSH_", "XDG_SESSION_"))},
            state=str(journal) if spec.role == "master" and os.path.isdir(journal) else "",
            mount=installation.mount_of(data),
            autostart=spec.autostart,
        )

    def _data_directory(self, spec: DaemonSpec) -> str:
        """Returns the daemon's `dir` as its cluster file states it, or "" if that file is unusable."""
        from depalma.common import config as cluster_file  # slow to import, and needed only for a start

        try:
            config = cluster_file.load(self._config(spec))
            return config.master(spec.id).dir if spec.role == "master" else config.host(spec.id).dir
        except ConfigError:  # The daemon reports the bad file when it starts.
            return ""

    def agent_directory(self, new_file: bytes | None = None) -> Path | None:
        """Returns the agent's data directory according to its current cluster file, or to `new_file` if that is given.

        Returns None for a master, and if the directory is not known.
        """
        from depalma.common import config as cluster_file

        # These errors mean that the agent has not run here, has joined with a file of its own, or has a `dir` such as
        # `~nobody/x`.
        with contextlib.suppress(ConfigError, RuntimeError):
            if self.role == "agent":
                own_file = self.directory / "cluster.yaml"
                config = cluster_file.parse(new_file.decode()) if new_file else cluster_file.load(own_file)
                return Path.home() / config.host(self.id).directory
        return None

    def note_directory(self) -> None:
        """Records that this machine uses the agent's data directory, so that a later agent can take over its blobs."""
        if directory := self.agent_directory():
            used_directories.note(self.directory.parent, directory)

    def note_earlier_directory(self) -> None:
        """Records the agent's data directory as this machine's if it exists and no machine has recorded it.

        Releases before 0.6 kept no such records.
        """
        directory = self.agent_directory()
        if directory and os.path.isdir(directory) and not used_directories.is_noted(directory):
            self.note_directory()

    def _await_start(self, spec: DaemonSpec, page: str) -> str:
        """Waits until a master answers at `page`, or an agent has survived its start. Returns why it failed, or "".

        A restarted master has to serve again before the next one is restarted. If the daemon exits during this wait,
        the user is told, and its supervisor is stopped instead of retrying, except during a hand-over.
        """
        control.wait(lambda: self._service.daemon_pid() or self._service.ending(), MASTER_START_S)
        limit_s = MASTER_START_S if spec.role == "master" else AGENT_START_S
        deadline = time.monotonic() + limit_s
        while (ending := self._service.ending()) is None:
            self.record = self._read()
            if spec.role == "master" and self.identity and self._answers(spec.url, page):
                return ""
            if time.monotonic() > deadline:
                if not self.identity:
                    return status.why_down(self._service)
                return "" if spec.role == "agent" else f"does not serve at {spec.url}/{page} after {limit_s:g} s"
            time.sleep(0.05)
        problem = status.how_it_ended(self._service, ending)
        if not spec.hand_over:
            self._end(FORCED_S)
            self._service.note_ending(Ending(ending.code, final=True))
        return problem

    def _answers(self, url: str, page: str) -> bool:
        """Returns whether the master answers `GET /page` with status 200."""
        trust = Trust(self.directory / "secrets" / CA_FILE) if url.startswith("https:") else None
        connection = HttpConnection.to(url, trust, timeout_s=2.0)
        try:
            connection.request("GET", f"/{page}")
            return connection.getresponse().status == 200
        except FAILURES:
            return False
        finally:
            connection.close()

    def stop(self, patience_s: float, *, did: str = "stopped") -> DaemonReport | None:
        """Stops the daemon and all that it started, with SIGKILL after `patience_s`, and disables its start at boot.

        Returns None if nothing ran.
        """
        with self.locked():
            ran = self._lives()
            forced = ran and self._end(patience_s)
            was_ours = installation.uninstall(self._service)
            if ran and self._lives():
                return self.report(problem="cannot be stopped")
            # Otherwise the record belongs to another machine that shares the home directory, and must stay.
            if was_ours or self._service.ran_since_boot():
                self._service.record_file.unlink(missing_ok=True)
                self.note_earlier_directory()
            note = f"had to be killed after {patience_s:g} s" if forced else ""
            return self.report(did=did, note=note) if ran else None

    def _lives(self) -> bool:
        """Returns whether the daemon, its supervisor, or any process that it started still runs."""
        return bool(self.identity or self._service.supervisor_pid() or self._survivors())

    def _end(self, patience_s: float) -> bool:
        """Stops the daemon, then kills what it started and what did not end; returns whether force was needed."""
        who = self.identity
        family = descendants([who]) if who else set()
        forced = control.stop(self._service, patience_s)
        # When an agent is gone, its monitor kills the tasks itself and reports that to the masters.
        dismiss_monitors(self._survivors())
        _wait_for(family | self._survivors(), 0 if forced else FORCED_S)
        deadline = time.monotonic() + FORCED_S
        while (left := {one for one in family | self._survivors() if alive(one)}) and time.monotonic() < deadline:
            forced = True
            for one in left:
                send(one, signal.SIGKILL)
            _wait_for(left, 0.2)
        return forced

    def _survivors(self) -> set[ProcessIdentity]:
        """Returns the live processes that this daemon has started, even those that have left its process tree.

        They inherit two marks: an environment variable, and the value of an unused resource limit (`launch.brand`),
        which survives a cleared environment.
        """
        brand = b" %d " % launch.brand(str(self.directory))
        mark = f"{MARK}={self.directory}".encode()
        found = set()
        for pid in (int(name) for name in os.listdir("/proc") if name.isdigit()):
            try:
                environ = Path(f"/proc/{pid}/environ").read_bytes().split(b"\0")
                is_marked = mark in environ or brand in Path(f"/proc/{pid}/limits").read_bytes()
            except OSError:  # it ended, or belongs to another user
                continue
            if pid != os.getpid() and is_marked:
                identity = identify(pid)
                if identity and alive(identity):
                    found.add(identity)
        return found


def _wait_for(gone: set[ProcessIdentity], timeout_s: float) -> None:
    """Waits until these processes have exited, at most `timeout_s`."""
    deadline = time.monotonic() + timeout_s
    while any(map(alive, gone)) and time.monotonic() < deadline:
        time.sleep(0.02)


def handle(request: HelperRequest) -> HelperReply:
    """Carries out a request; returns a report on each daemon that it names or that was found here."""
    named = {daemon.name: daemon for daemon in request.daemons}
    directory = clusters_directory() / request.cluster
    here = sorted(path.name for path in directory.iterdir() if path.is_dir()) if directory.is_dir() else []
    reports: list[DaemonReport] = []
    names = list(dict.fromkeys(named if request.named_only else (*named, *here)))
    if request.action in ("stop", "kill"):
        names.sort(key=lambda name: not name.startswith("agent-"))  # agents first: they report the end of their tasks
    if request.action == "start":
        for name in here:
            # A host that is still in the file may be another machine's.
            if name.removeprefix("agent-") not in request.hosts:
                RecordedDaemon(request.cluster, name).note_earlier_directory()
    for name in names:
        daemon = RecordedDaemon(request.cluster, name)
        if request.only not in (None, daemon.role):
            continue
        if request.action in ("stop", "kill"):
            report = daemon.stop(request.patience_s, did="stopped" if request.action == "stop" else "killed")
            if report or name in named:
                reports.append(report or daemon.report())
        elif name not in named:
            if daemon.identity and request.action == "look":
                reports.append(daemon.report(asked_for=False))
        elif request.action == "look":
            reports.append(daemon.look(named[name]))
        else:
            others = [(RecordedDaemon(request.cluster, other), spec) for other, spec in named.items() if other != name]
            reports.append(daemon.start(named[name], request.patience_s, others))
    return HelperReply(version=__version__, python=platform.python_version(), reports=tuple(reports))


def main() -> None:
    """Reads the request from stdin and prints the reply."""
    os.umask(0o077)
    reply = handle(decode_request(sys.stdin.buffer.read()))
    sys.stdout.buffer.write(b"\n" + REPLY_MARK.encode() + encode(reply) + b"\n")
    sys.stdout.flush()


if __name__ == "__main__":
    main()
