"""The request that `depalmactl cluster` sends to the remote helper on a machine (keeper.py), and the reply."""

from __future__ import annotations

import hashlib
from typing import Literal

import msgspec
from msgspec import Struct

Role = Literal["master", "agent"]
#: verify: wait until masters serve steadily; prune: remove the releases that nothing uses.
Action = Literal["look", "start", "stop", "kill", "verify", "prune"]
#: Marks the line with the reply, as login scripts may print other lines.
REPLY_MARK = "depalma-answer "


class DaemonSpec(Struct, frozen=True, kw_only=True):
    """How one master or agent should run."""

    role: Role
    id: str
    fingerprint: str  #: a hash of all that the daemon reads only at its start, so a change requires a restart
    files: dict[str, bytes] = {}  #: for its own directory, mode 0600; only sent with `start`. Empty: they stay
    files_digest: str = ""
    url: str = ""  #: base URL of a master
    join: bool = False  #: a master that has no state yet waits to be added to the running cluster
    must_serve: bool = True  #: False: a master has come up when it answers, since its release has no majority yet
    python: str = ""  #: the interpreter of the release to run; empty: the remote helper's own
    config: str = ""  #: its cluster file, if that is not in its directory: it joined with an invitation
    autostart: bool = False  #: start it when the machine boots
    hand_over: bool = False  #: an agent that is restarted leaves its commands to the next one

    @property
    def name(self) -> str:
        """The name of the daemon's directory, such as `agent-h1`."""
        return f"{self.role}-{self.id}"

    @property
    def ready_page(self) -> str:
        """The page at which a master answers with 200 once it has come up."""
        return "readyz" if self.must_serve else "healthz"


class HelperRequest(Struct, frozen=True, kw_only=True):
    """A request to the remote helper. `stop` and `kill` also apply to daemons that the request does not name."""

    action: Action
    cluster: str
    daemons: tuple[DaemonSpec, ...] = ()
    patience_s: float = 30.0
    only: Role | None = None  #: limits the request to masters or agents
    named_only: bool = False  #: `stop` leaves other daemons alone
    hosts: tuple[str, ...] = ()  #: with `start`: the names of all hosts in the cluster file


class DaemonReport(Struct, frozen=True, kw_only=True):
    """The state of one daemon, and what was done."""

    role: Role
    id: str
    running: bool
    pid: int = 0
    did: str = ""  #: started, restarted, updated (files only), stopped, killed; empty: nothing was necessary
    differs: str = ""  #: restart: the daemon is out of date; files: only its files are
    asked_for: bool = True  #: False: it runs, but the request does not name it
    problem: str = ""
    note: str = ""  #: information that is no failure
    python: str = ""  #: the interpreter, and so the release, with which it was last started
    fingerprint: str = ""  #: the fingerprint of its last start
    #: the cluster file of a daemon of another release, kept for a rollback because that release may refuse newer keys
    cluster_file: bytes = b""
    config: str = ""  #: as in DaemonSpec
    autostart: str = ""  #: what starts it at boot: systemd, cron, or nothing
    other_release: bool = False  #: `python` is not of the release that answers
    was_stopped: bool = False  #: it has run here, and its stop has deleted the record of its release
    machine_id: str = ""  #: the same under every name by which ssh reaches this account on this machine
    supervised: bool = False  #: a supervisor starts it again when it has ended

    @property
    def name(self) -> str:
        """The name of the daemon's directory, such as `agent-h1`."""
        return f"{self.role}-{self.id}"


class HelperReply(Struct, frozen=True, kw_only=True):
    """The remote helper's reply."""

    version: str
    python: str
    reports: tuple[DaemonReport, ...] = ()
    executable: str = ""  #: the interpreter of the remote helper's release


class Rehearsal(Struct, frozen=True, kw_only=True):
    """What the new release has found when it opened the data of a master before an upgrade."""

    problem: str = ""
    has_state: bool = False
    backup: str = ""  #: its directory; empty if none was needed
    backup_lacks: tuple[str, ...] = ()
    open_s: float = 0.0  #: how long the new release takes to read a snapshot of the state
    lease_s: float = 0.0  #: the shortest lease of an agent; 0 if there is none
    busy_old_hosts: tuple[str, ...] = ()  #: they run tasks, and the new masters will refuse their agents


class Needs(Struct, frozen=True, kw_only=True):
    """What preflight.py checks on a machine."""

    now: float
    release: bool  #: whether the machine needs room to install a release
    masters: list[str]  #: the masters' names or addresses, of which one must resolve
    folders: dict[str, str]  #: the data directory of each daemon
    ports: list[tuple[str, int]]
    cluster_folders: list[str]  #: where daemons of this cluster have their files, below ~/.local/state/depalma
    hosts_without_dir: list[str] = []  #: their agents have the default directory


class Findings(Struct, kw_only=True):
    """What preflight.py has found."""

    missing: list[str]
    on_servers: dict[str, str]  #: by daemon, for directories on a network file system: `server:/path`
    has_daemons: bool  #: one of `cluster_folders` is there


def encode(value: HelperRequest | HelperReply | Needs) -> bytes:
    """Returns one line of JSON."""
    return msgspec.json.encode(value)


def decode_request(data: bytes) -> HelperRequest:
    """Returns the request. Errors: msgspec.DecodeError."""
    return msgspec.json.decode(data, type=HelperRequest)


def decode_reply[Reply: Struct](output: bytes, kind: type[Reply]) -> Reply | None:
    """Finds the reply in the output of a machine; returns None if there is none."""
    for line in reversed(output.splitlines()):
        if line.startswith(REPLY_MARK.encode()):
            return msgspec.json.decode(line.removeprefix(REPLY_MARK.encode()), type=kind)
    return None


def digest(files: dict[str, bytes]) -> str:
    """Returns the digest of the names and contents of files."""
    parts = [f"{name}\0{hashlib.sha256(files[name]).hexdigest()}\n" for name in sorted(files)]
    return hashlib.sha256("".join(parts).encode()).hexdigest()
