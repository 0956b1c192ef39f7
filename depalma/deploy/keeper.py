"""Starts and stops the daemons of one machine: `python -m depalma.deploy.keeper`, a request on stdin, the reply on
stdout.

Each daemon has its own folder, `~/.local/state/depalma/clusters/CLUSTER/ROLE-ID/`, with its cluster file, only the
secrets that it needs, its log, and the record of its process. So machines can share a home folder. A process is
signalled only if pid, start time and boot match the record.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import platform
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import msgspec
from msgspec import Struct

from depalma import __version__
from depalma.client.connections import FAILURES, HttpConnection
from depalma.deploy import launch
from depalma.deploy.messages import (
    REPLY_MARK,
    DaemonReport,
    DaemonSpec,
    KeeperReply,
    KeeperRequest,
    decode_request,
    digest,
    encode,
)
from depalma.local.processes import ProcessIdentity, alive, descendants, identify, send
from depalma.security.certificates import AUTHORITY_FILE
from depalma.security.trust import Trust

#: Environment variable of every daemon and its children, with the daemon's folder: finds children that outlived it.
MARK = "DEPALMA_DEPLOYED"
#: How many of the last lines of a log are searched for the reason why a daemon ended.
_LAST_LINES = 10
RECORD, LOG, LOCK = "process.json", "log", "lock"
MASTER_START_S, AGENT_START_S = 30.0, 1.0
FORCED_S = 5.0
LOG_BYTES = 32 * 1024 * 1024
PROGRAMS = {"master": ("depalma.master", "--id"), "agent": ("depalma.remote", "--name")}


class DaemonRecord(Struct, frozen=True):
    """The record of a daemon's process, written by launch.py."""

    pid: int
    started: int
    boot: str
    fingerprint: str
    argv: list[str]


def clusters_folder() -> Path:
    """Returns the folder for all clusters of this user on this machine."""
    return Path.home() / ".local" / "state" / "depalma" / "clusters"


class RecordedDaemon:
    """A daemon of this machine, by its folder and the record in it."""

    def __init__(self, cluster: str, name: str) -> None:
        self.folder = clusters_folder() / cluster / name
        self.role, _, self.id = name.partition("-")
        self.record = self._read()

    def _read(self) -> DaemonRecord | None:
        try:
            record = msgspec.json.decode((self.folder / RECORD).read_bytes(), type=DaemonRecord)
        except (OSError, msgspec.DecodeError):
            return None
        return record if record.boot == launch.boot_id() else None

    @property
    def identity(self) -> ProcessIdentity | None:
        """The recorded process, if it is alive."""
        found = ProcessIdentity(self.record.pid, self.record.started) if self.record else None
        return found if found and alive(found) else None

    def report(self, **fields: object) -> DaemonReport:
        """Returns the daemon's state, with further fields of the report."""
        who = self.identity
        about = {"role": self.role, "id": self.id, "running": who is not None, "pid": who.pid if who else 0}
        return msgspec.convert({**about, **fields}, DaemonReport)

    @contextlib.contextmanager
    def locked(self) -> Iterator[None]:
        """Locks the folder, so that no other keeper starts or stops the daemon."""
        self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        with (self.folder / LOCK).open("w") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            self.record = self._read()
            yield

    # ------------------------------------------------------------ files

    def files_digest(self) -> str:
        """Returns the digest of the files that `start` writes."""
        paths = [self.folder / "cluster.yaml", *(self.folder / "secrets").glob("*")]
        return digest({str(path.relative_to(self.folder)): path.read_bytes() for path in paths if path.is_file()})

    def write(self, files: dict[str, bytes]) -> None:
        """Writes changed files, and deletes secrets that are no longer needed."""
        (self.folder / "secrets").mkdir(mode=0o700, exist_ok=True)
        for path in (self.folder / "secrets").glob("*"):
            if str(path.relative_to(self.folder)) not in files:
                path.unlink()
        for name, data in files.items():
            path = self.folder / name
            if path.exists() and path.read_bytes() == data and path.stat().st_mode & 0o777 == 0o600:
                continue
            temporary = path.with_name(f".{path.name}.new")
            with os.fdopen(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
                file.write(data)
                file.flush()
                os.fsync(file.fileno())
            os.replace(temporary, path)

    # ------------------------------------------------------------ the process

    def look(self, spec: DaemonSpec) -> DaemonReport:
        """Returns the daemon's state, and in `differs` what `start` would do."""
        differs = ""
        if self.identity and self.record and self.record.fingerprint != spec.fingerprint:
            differs = "restart"
        elif self.files_digest() != spec.files_digest:
            differs = "files"
        return self.report(differs=differs, problem="" if self.identity else self._why_it_ended())

    def start(self, spec: DaemonSpec, patience_s: float) -> DaemonReport:
        """Starts the daemon, or restarts it if it is out of date; otherwise leaves it alone."""
        with self.locked():
            differs = self.look(spec).differs
            self.write(spec.files)
            if self.identity and differs != "restart":
                return self.report(did="updated" if differs else "")
            restarted = self.identity is not None
            forced = self._end(signal.SIGTERM, patience_s) if restarted else False
            process = self._launch(spec)
            problem = self._await_start(spec, process, "readyz" if restarted else "healthz")
            process.returncode = 0  # it outlives this program, so nobody waits for it
            did = "" if problem else "restarted" if restarted else "started"
            note = f"the previous process had to be killed after {patience_s:g} s" if forced else ""
            return self.report(did=did, problem=problem, note=note)

    def _launch(self, spec: DaemonSpec) -> subprocess.Popen[bytes]:
        log = self.folder / LOG
        if log.exists() and log.stat().st_size > LOG_BYTES:
            os.replace(log, self.folder / f"{LOG}.1")
        (self.folder / RECORD).unlink(missing_ok=True)
        module, option = PROGRAMS[spec.role]
        config = str(self.folder / "cluster.yaml")
        # -P: do not import a folder named depalma in the home folder.
        argv = [sys.executable, "-P", "-m", module, "--config", config, option, spec.id]
        argv += ["--join"] if spec.join else []
        environment = {name: value for name, value in os.environ.items() if not name.startswith("SSH_")}
        wrapper = [sys.executable, "-I", "-S", launch.__file__, str(self.folder / RECORD), spec.fingerprint]
        with os.fdopen(os.open(log, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600), "ab") as stream:
            return subprocess.Popen(
                [*wrapper, *argv],
                stdin=subprocess.DEVNULL,
                stdout=stream,
                stderr=stream,
                cwd=Path.home(),
                env={**environment, MARK: str(self.folder)},
                start_new_session=True,  # no SIGHUP when the ssh connection closes
            )

    def _await_start(self, spec: DaemonSpec, process: subprocess.Popen[bytes], page: str) -> str:
        """Waits until a master answers, or an agent has survived its start; returns why it failed, or nothing.

        A restarted master has to serve again before the next one is restarted.
        """
        limit_s = MASTER_START_S if spec.role == "master" else AGENT_START_S
        deadline = time.monotonic() + limit_s
        while process.poll() is None:
            self.record = self._read()
            if spec.role == "master" and self.record and self._answers(spec.url, page):
                return ""
            if time.monotonic() > deadline:
                return "" if spec.role == "agent" else f"does not serve at {spec.url}/{page} after {limit_s:g} s"
            time.sleep(0.05)
        return f"ended with exit code {process.returncode}: {self._last_line()}"

    def _answers(self, url: str, page: str) -> bool:
        trust = Trust(self.folder / "secrets" / AUTHORITY_FILE) if url.startswith("https:") else None
        connection = HttpConnection.to(url, trust, timeout_s=2.0)
        try:
            connection.request("GET", f"/{page}")
            return connection.getresponse().status == 200
        except FAILURES:
            return False
        finally:
            connection.close()

    def _last_line(self) -> str:
        try:
            lines = (self.folder / LOG).read_text(errors="replace").split("\n")
        except OSError:
            return "(no log)"
        lines = [line.strip() for line in lines if line.strip()][-_LAST_LINES:] or ["(the log is empty)"]
        grave = [line for line in lines if " ERROR " in line or " CRITICAL " in line]
        return (grave or lines)[-1][:300]

    def _why_it_ended(self) -> str:
        """Returns the last error of a daemon that should run and does not."""
        return f"not running any more: {self._last_line()}" if self.record else ""

    def stop(self, patience_s: float, *, did: str = "stopped") -> DaemonReport | None:
        """Stops the daemon and everything that it started, by force after the time; returns None if nothing ran."""
        with self.locked():
            if not self._lives():
                self._forget()
                return None
            forced = self._end(signal.SIGTERM, patience_s)
            if self._lives():
                return self.report(problem="cannot be stopped")
            self._forget()
            return self.report(did=did, note=f"had to be killed after {patience_s:g} s" if forced else "")

    def _lives(self) -> bool:
        return self.identity is not None or bool(self._survivors())

    def _forget(self) -> None:
        """Deletes the record, unless it is another machine's in a shared home folder."""
        if self.record is not None:
            (self.folder / RECORD).unlink(missing_ok=True)
            self.record = None

    def _end(self, number: int, patience_s: float) -> bool:
        """Stops the daemon, then kills what it started and what did not end; returns whether force was needed."""
        who = self.identity
        family = descendants([who]) if who else set()
        if who:
            send(who, number)
            send(who, signal.SIGCONT)  # a stopped process would not handle the signal
            _wait_for({who}, patience_s)
        forced = False
        # When an agent is gone, its supervisor kills the tasks itself and reports that to the masters.
        _wait_for(family | self._survivors(), FORCED_S if who is None or not alive(who) else 0)
        deadline = time.monotonic() + FORCED_S
        while (left := {one for one in family | self._survivors() if alive(one)}) and time.monotonic() < deadline:
            forced = True
            for one in left:
                send(one, signal.SIGKILL)
            _wait_for(left, 0.2)
        return forced

    def _survivors(self) -> set[ProcessIdentity]:
        """Returns the living processes that have this folder in their environment, or its brand."""
        brand = b" %d " % launch.brand(str(self.folder))
        mark = f"{MARK}={self.folder}".encode()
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
    deadline = time.monotonic() + timeout_s
    while any(map(alive, gone)) and time.monotonic() < deadline:
        time.sleep(0.02)


def handle(request: KeeperRequest) -> KeeperReply:
    """Carries out a request; returns a report on each daemon that it names or that was found here."""
    named = {daemon.name: daemon for daemon in request.daemons}
    folder = clusters_folder() / request.cluster
    here = sorted(path.name for path in folder.iterdir() if path.is_dir()) if folder.is_dir() else []
    reports: list[DaemonReport] = []
    names = list(dict.fromkeys((*named, *here)))
    if request.action in ("stop", "kill"):
        names.sort(key=lambda name: not name.startswith("agent-"))  # agents first: they report the end of their tasks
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
            reports.append(daemon.start(named[name], request.patience_s))
    return KeeperReply(version=__version__, python=platform.python_version(), reports=tuple(reports))


def main() -> None:
    """Reads the request from stdin and prints the reply."""
    os.umask(0o077)
    reply = handle(decode_request(sys.stdin.buffer.read()))
    sys.stdout.buffer.write(b"\n" + REPLY_MARK.encode() + encode(reply) + b"\n")
    sys.stdout.flush()


if __name__ == "__main__":
    main()
