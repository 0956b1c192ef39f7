"""Starts, finds and signals processes by `/proc`, so that a reused pid is never signalled."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterable, Mapping
from pathlib import Path

from msgspec import Struct

from depalma.deploy.local.forked_daemons import DaemonForkServer, ForkedDaemon

#: Environment variable of everything that a local cluster starts: finds processes that left the process tree.
MARK = "DEPALMA_LOCAL_CLUSTER"


class ProcessIdentity(Struct, frozen=True):
    """Identifies a process by pid and start time, as a pid is reused."""

    pid: int
    started: int


class Stat(Struct, frozen=True):
    """Fields of `/proc/PID/stat`."""

    parent: int
    started: int
    state: str


def stat(pid: int) -> Stat | None:
    """Returns parent, start time and state of a process; None if there is none."""
    try:
        text = Path(f"/proc/{pid}/stat").read_text()
    except OSError, ValueError:
        return None
    fields = text[text.rindex(")") + 2 :].split()  # the name may contain brackets
    return Stat(parent=int(fields[1]), started=int(fields[19]), state=fields[0])


def identify(pid: int) -> ProcessIdentity | None:
    """Returns the process that has this pid now."""
    found = stat(pid)
    return ProcessIdentity(pid, found.started) if found else None


def alive(identity: ProcessIdentity) -> bool:
    """Returns whether exactly this process runs (not a zombie)."""
    found = stat(identity.pid)
    return found is not None and found.started == identity.started and found.state not in "ZX"


def send(identity: ProcessIdentity, number: int) -> bool:
    """Signals exactly this process; returns False if it is gone."""
    if not alive(identity):
        return False
    with contextlib.suppress(ProcessLookupError):
        os.kill(identity.pid, number)
        return True
    return False


def describe(identity: ProcessIdentity) -> str:
    """Returns the pid and the command line of a process, for messages."""
    try:
        words = Path(f"/proc/{identity.pid}/cmdline").read_bytes().replace(b"\0", b" ").decode("utf-8", "replace")
    except OSError:
        words = "(ended)"
    return f"{identity.pid} {words.strip()[:200]}"


def dismiss_monitors(processes: Iterable[ProcessIdentity]) -> None:
    """Tells the monitors among these processes to end their commands instead of waiting for a new agent.

    A monitor whose agent is alive ignores the signal.
    """
    for identity in processes:
        with contextlib.suppress(OSError):
            if b"depalma/monitor.py\0" in Path(f"/proc/{identity.pid}/cmdline").read_bytes():
                send(identity, signal.SIGTERM)


def _pids() -> Iterable[int]:
    return (int(name) for name in os.listdir("/proc") if name.isdigit())


def descendants(roots: Iterable[ProcessIdentity]) -> set[ProcessIdentity]:
    """Returns the living descendants of `roots`, with `roots` themselves."""
    children: dict[int, list[ProcessIdentity]] = {}
    for pid in _pids():
        found = stat(pid)
        if found is not None and found.state not in "ZX":
            children.setdefault(found.parent, []).append(ProcessIdentity(pid, found.started))
    below = {root for root in roots if alive(root)}
    todo = list(below)
    while todo:
        for child in children.get(todo.pop().pid, ()):
            if child not in below:
                below.add(child)
                todo.append(child)
    return below


def marked(mark: str, directory: Path) -> set[ProcessIdentity]:
    """Returns the other living processes that have the cluster's MARK, or work in its directory."""
    needle = f"{MARK}={mark}".encode()
    found = set()
    for pid in _pids():
        if pid == os.getpid():
            continue
        try:
            belongs = needle in Path(f"/proc/{pid}/environ").read_bytes().split(b"\0")
            belongs = belongs or Path(os.readlink(f"/proc/{pid}/cwd")).is_relative_to(directory)
        except OSError:  # it ended, or belongs to another user
            continue
        identity = identify(pid)
        if belongs and identity is not None and alive(identity):
            found.add(identity)
    return found


def find(argv: list[str]) -> ProcessIdentity | None:
    """Returns a living process that was started with these arguments."""
    wanted = [word.encode() for word in argv[1:]]
    for pid in _pids():
        try:
            words = Path(f"/proc/{pid}/cmdline").read_bytes().rstrip(b"\0").split(b"\0")[1:]
        except OSError:
            continue
        identity = identify(pid) if words == wanted else None
        if identity is not None and alive(identity):
            return identity
    return None


def listening(port: int) -> ProcessIdentity | None:
    """Returns the process that listens on a TCP port; None if there is none, or it is another user's."""
    sockets = set()
    for table in ("/proc/net/tcp", "/proc/net/tcp6"):
        with contextlib.suppress(OSError):
            rows = [line.split() for line in Path(table).read_text().splitlines()[1:]]
            sockets |= {f"socket:[{row[9]}]" for row in rows if row[3] == "0A" and int(row[1][-4:], 16) == port}
    for pid in _pids():
        with contextlib.suppress(OSError):
            if any(os.readlink(f"/proc/{pid}/fd/{name}") in sockets for name in os.listdir(f"/proc/{pid}/fd")):
                return identify(pid)
    return None


def launch(
    argv: list[str], directory: Path, environ: Mapping[str, str], log: Path, fork_server: DaemonForkServer | None
) -> subprocess.Popen[bytes] | ForkedDaemon:
    """Starts a daemon through the fork server if possible, and otherwise as a new process.

    The daemon gets its own session, so that Ctrl-C in our terminal does not reach it.
    """
    if fork_server is not None and (forked := fork_server.start(argv, directory, environ, log)):
        return forked
    with log.open("ab") as output:
        return subprocess.Popen(
            argv,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            cwd=directory,
            env=dict(environ),
            start_new_session=True,
        )


class Daemon:
    """One daemon of the cluster, started here or found by its entry in `cluster.json`."""

    def __init__(self, name: str, log: Path) -> None:
        self.name = name
        self.log = log
        self.identity: ProcessIdentity | None = None
        self._popen: subprocess.Popen[bytes] | ForkedDaemon | None = None

    def start(
        self, argv: list[str], directory: Path, environ: Mapping[str, str], fork_server: DaemonForkServer | None = None
    ) -> None:
        """Starts the daemon in `directory`, which is created if necessary."""
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._popen = launch(argv, directory, environ, self.log, fork_server)
        self.identity = identify(self._popen.pid)

    def adopt(self, identity: ProcessIdentity) -> None:
        """Takes over a process that another program started."""
        self.identity, self._popen = identity, None

    @property
    def pid(self) -> int | None:
        """The pid of the daemon's last start."""
        return self.identity.pid if self.identity else None

    def running(self) -> bool:
        """Returns whether the daemon runs. If it is our child and has exited, it is reaped."""
        if self._popen is not None:
            # /proc is not used here, because a killed process looks like a zombie while its other threads still hold
            # its files.
            return self._popen.poll() is None
        return self.identity is not None and alive(self.identity)

    @property
    def exit_code(self) -> int | None:
        """The daemon's exit code, if it was our child and has exited."""
        return self._popen.poll() if self._popen is not None else None

    def signal(self, number: int) -> bool:
        """Sends a signal; returns False if the process is gone."""
        return self.running() and self.identity is not None and send(self.identity, number)

    def wait(self, timeout_s: float) -> bool:
        """Waits for the daemon to exit, and returns whether it did within `timeout_s`."""
        deadline = time.monotonic() + timeout_s
        while self.running():
            if time.monotonic() >= deadline:
                return False
            time.sleep(0.01)
        return True

    def let_go(self) -> None:
        """Gives up the child process, so that the daemon keeps running when this process ends."""
        if self._popen is not None:
            self._popen.returncode = 0  # This keeps Popen from warning that the process still runs.
            self._popen = None

    def last_lines(self, count: int = 15) -> str:
        """Returns the end of the daemon's log."""
        try:
            lines = self.log.read_text(errors="replace").splitlines()
        except OSError:
            return "(no log)"
        return "\n".join(lines[-count:]) or "(the log is empty)"


def stop_all(daemons: Iterable[Daemon], timeout_s: float) -> list[str]:
    """Sends daemons SIGTERM, and SIGKILL after `timeout_s`. Returns the names of those that had to be killed."""
    stopping = [daemon for daemon in daemons if daemon.running()]
    for daemon in stopping:
        daemon.signal(signal.SIGTERM)
        daemon.signal(signal.SIGCONT)  # a paused process would not handle the signal
    deadline = time.monotonic() + timeout_s
    forced = []
    for daemon in stopping:
        if not daemon.wait(max(0.0, deadline - time.monotonic())):
            daemon.signal(signal.SIGKILL)
            daemon.wait(5.0)
            forced.append(daemon.name)
    return forced


class OrphanGuard:
    """A small process that stops the daemons if this program is killed (see orphan_guard.py)."""

    def __init__(self, remove: str) -> None:
        """Starts the guard. If this program is killed, the guard also deletes the directory `remove`, if given."""
        script = Path(__file__).with_name("orphan_guard.py")
        self._popen = subprocess.Popen(
            [sys.executable, "-I", "-S", str(script)],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            cwd="/",
            start_new_session=True,
            text=True,
        )
        if remove:
            self._say(f"remove {remove}")

    def watch(self, role: str, identity: ProcessIdentity) -> None:
        """Adds an agent or a master to the processes that the guard stops."""
        self._say(f"{role} {identity.pid} {identity.started}")

    def dismiss(self) -> None:
        """Ends the guard without stopping the daemons."""
        self._say("done")
        if self._popen.stdin is not None:
            with contextlib.suppress(BrokenPipeError):
                self._popen.stdin.close()
        self._popen.wait()

    def _say(self, line: str) -> None:
        """Sends one line of instructions to the guard's stdin, unless the guard has been dismissed."""
        if self._popen.stdin is None or self._popen.stdin.closed:
            return
        with contextlib.suppress(BrokenPipeError):  # it was killed; the cluster works without it
            self._popen.stdin.write(line + "\n")
            self._popen.stdin.flush()


def pause_s(began_s: float, first_s: float = 0.005, longest_s: float = 0.1) -> float:
    """Returns the pause before the next poll: a tenth of the time since `began_s` (monotonic), within the bounds.

    A slow event is thus noticed at most a tenth late, and polling takes little CPU from the processes that are awaited.
    """
    return max(first_s, min(longest_s, (time.monotonic() - began_s) / 10))
