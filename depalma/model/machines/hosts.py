"""What is known of hosts: their properties, load, identity, problems and isolation; and where masters are. [pure]

A host with a problem is `suspect`, like a silent one, and the state keeps its problem.
"""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta, Struct

#: Said of a host whose `Isolation.refuses_personal_jobs` is set.
NO_SANDBOX = (
    "has no sandbox, and so takes no job of a personal token; "
    "allow user namespaces there, or set `allow_no_sandbox: true` in its entry of the masters' cluster file"
)
#: Said of a host whose `Isolation.cannot_seal` is set.
NO_SEAL = "cannot seal tasks with --reuse, since its kernel lacks Landlock or is older than Linux 6.2"

HostState = Literal["up", "suspect", "lost", "draining", "drained", "lagging", "kicked", "owner", "down"]

_MAX_TEXT = 300
#: The check of a silent host whose new agent is not admitted yet.
AGENT_WAITS = "agent"
#: The check of a drained host that is lost or down while data is out of reach.
DATA_LEFT = "data"
#: The check of a drained host with a checkpoint that is held after a restore.
HELD_LEFT = "held"


class Isolation(Struct, frozen=True, gc=False):
    """An agent's report of how its host isolates users."""

    method: str = ""  #: accounts, namespaces, landlock or none; empty = not known
    is_root: bool = False
    keys: tuple[str, ...] = ()  #: those that its account can read and that no agent needs
    #: what the method would be without `accounts`, if that is not `namespaces`
    weaker_method: str = ""
    #: It has no sandbox, and the cluster file does not allow that. The leader fills this in, so the facts in logs of
    #: earlier releases refuse nothing.
    refuses_personal_jobs: bool = False
    cannot_seal: bool = False  #: it runs tasks with `reuse` only in images

    @property
    def denies_namespaces(self) -> bool:
        """Whether the host is known to deny user namespaces to the agent's account."""
        return (self.weaker_method or self.method) in ("landlock", "none")

    def text(self) -> str:
        """Returns this for humans, such as `people: namespaces, account: root, keys: token ca.key`."""
        parts = {"people": self.method, "account": "root" if self.is_root else "", "keys": " ".join(self.keys)}
        parts["without accounts"] = self.weaker_method
        parts["--reuse"] = "no Landlock" if self.cannot_seal else ""
        return ", ".join(f"{name}: {value}" for name, value in parts.items() if value)


class HostIdentity(Struct, frozen=True, array_like=True, gc=False):
    """What an agent says of itself beyond its name, and what the leader adds."""

    machine: str = ""  #: equal for the agents of one machine, and never for a clone
    #: equal for agents that differ in their name only. Never shown: who knows it can take the host's place
    installation: str = ""
    key_hash: str = ""  #: of the host key, with which the agent asks for new credentials
    account: str = ""
    cluster_file: str = ""
    joined: bool = False  #: by the leader: it came with credentials of its own, not with the common token
    key_changed_at: float = 0.0  #: by the leader: when an agent with another key took over


class MasterCertificate(Struct, frozen=True):
    """The certificate of one master."""

    master: str
    expires_at: float
    renews_until: float  #: until then the master renews its certificate by itself
    authorities: tuple[str, ...]  #: SHA-256 of those that the master trusts


class TrustView(Struct, frozen=True, kw_only=True):
    """Certificates, revocations, and hosts whose identity needs attention."""

    certificates: list[MasterCertificate]  #: of the masters that answer
    revoked: list[str]  #: hosts that were revoked and not added again
    revoked_tokens: list[str]  #: SHA-256 of common tokens that were replaced
    without_key: list[str]  #: hosts that cannot fetch new credentials, as their agent is too old
    clones: dict[str, str]  #: host → address of a second agent that asks for its name
    doubled: list[list[str]]  #: hosts that each offer the whole of the same machine
    turned_away: list[str] = []  #: hosts that are not in the cluster, and whose agents have asked within a day


class HostRevoked(Struct, frozen=True, kw_only=True):
    """What a revocation did, and what is left to do."""

    host: str
    token_replaced: bool  #: it had the agents' common token
    left_behind: list[str]  #: hosts that cannot fetch the new one
    changed_lately: list[str]  #: hosts that another agent took over in the last week, which the thief could have done
    keys: list[str]  #: other secrets that its account could read
    jobs: list[int]  #: those with tasks there, whose tokens it has


class HostFacts(Struct, frozen=True, array_like=True, gc=False):
    """Properties of a host, as its agent reports them."""

    slots: int
    cpus: int
    memory_bytes: int
    gpus: int
    version: str
    python: str
    address: str
    limits: str = ""  #: how tasks are limited there, for humans: `memory: cgroup v2, …`
    lease_s: float = 0.0  #: the lease that this incarnation was given; the leader fills it in. 0 = that of the settings
    retired: bool = False  #: holds the place of a field that stored facts have
    identity: HostIdentity = HostIdentity()
    has_long_leases: bool = False  #: an attempt of this incarnation has had a lease of its own; the masters fill it in
    finds_cards: bool = False  #: it has a GPU driver, and tells its cards after each welcome
    isolation: Isolation = Isolation()
    limit_methods: dict[str, str] = {}  #: how each limit is enforced, such as `memory` by `cgroup v2`


class GpuLoad(Struct, frozen=True, gc=False):
    """Measured load of one GPU."""

    name: str
    busy_percent: float
    memory_used_bytes: int = 0
    memory_total_bytes: int = 0
    uuid: str = ""
    reading_s: float = 0.0  #: how long the driver took to answer for all cards of the host
    foreign_memory_bytes: int = 0  #: what is known to be of processes that are no tasks


class Load(Struct, frozen=True, gc=False):
    """Measured load of a host, of everything that runs there. Percents of CPU are of all its CPUs together."""

    load1: float = 0.0
    load5: float = 0.0
    load15: float = 0.0
    cpu_percent: float = 0.0
    memory_percent: float = 0.0
    memory_used_bytes: int = 0
    tasks_cpu_percent: float = 0.0  #: of what the cluster runs here
    foreign_cpu_percent: float = 0.0  #: of everything else
    memory_total_bytes: int = 0
    memory_available_bytes: int = 0
    swap_total_bytes: int = 0
    swap_used_bytes: int = 0
    folder_total_bytes: int = 0  #: the file system of the agent's directory
    folder_free_bytes: int = 0
    root_total_bytes: int = 0  #: the file system `/`
    root_free_bytes: int = 0
    disk_read_bytes_per_s: float = 0.0
    disk_written_bytes_per_s: float = 0.0
    network_received_bytes_per_s: float = 0.0  #: loopback left out
    network_sent_bytes_per_s: float = 0.0
    gpus: tuple[GpuLoad, ...] = ()


class LoadFigures(Struct, frozen=True, gc=False):
    """The load figures that are kept over time. Those of GPUs are of all GPUs together."""

    load1: float = 0.0
    load5: float = 0.0
    load15: float = 0.0
    cpu_percent: float = 0.0
    tasks_cpu_percent: float = 0.0
    foreign_cpu_percent: float = 0.0
    memory_percent: float = 0.0
    memory_used_bytes: float = 0.0
    swap_used_bytes: float = 0.0
    folder_free_bytes: float = 0.0
    root_free_bytes: float = 0.0
    disk_read_bytes_per_s: float = 0.0
    disk_written_bytes_per_s: float = 0.0
    network_received_bytes_per_s: float = 0.0
    network_sent_bytes_per_s: float = 0.0
    gpu_busy_percent: float = 0.0
    gpu_memory_used_bytes: float = 0.0


class LoadPoint(Struct, frozen=True, gc=False):
    """The load over one step: the mean and the highest of its samples, about one a second."""

    at: float  #: begin of the step, seconds since the epoch
    samples: int
    mean: LoadFigures
    max: LoadFigures


class LoadHistory(Struct, frozen=True, gc=False):
    """The load of a host over time, oldest first. Steps without a point: the host slept, or its agent was not there."""

    began_at: float  #: start of the agent's measurements
    step_s: float
    points: tuple[LoadPoint, ...]


class MasterAddress(Struct, frozen=True, array_like=True, gc=False):
    """The addresses of a master."""

    id: str
    host: str
    port: int  #: API, agents, web UI, metrics
    raft_port: int

    @property
    def url(self) -> str:
        """The base URL of the master's API."""
        return f"http://{host_and_port(self.host, self.port)}"


def host_and_port(host: str, port: int) -> str:
    """Returns `HOST:PORT` for a URL, with an IPv6 address in brackets."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


class HostProblem(Struct, frozen=True, gc=False):
    """One thing that is wrong with a host. Everybody may read it, so it quotes nothing of a task."""

    #: disk, python, mount, gpu, groups, clock, script, tasks, job, agent, data or held
    check: Annotated[str, Meta(pattern="^[a-z]{1,20}$")]
    text: str
    quarantine_s: int = 0  #: of the check `tasks`: after so long the host is tried again

    @property
    def reason(self) -> str:
        """The `reason` of a host that gets no work because of this problem."""
        return f"unhealthy ({self.check}): {self.text[:_MAX_TEXT]}"


class HealthReport(Struct, frozen=True, array_like=True, gc=False):
    """What an agent knows of its host's health."""

    at: float  #: its wall clock
    problems: tuple[HostProblem, ...] = ()
    hanging: tuple[tuple[int, int, int], ...] = ()  #: attempts that have waited for a file system since their start


class Revocations(Struct, frozen=True, array_like=True, gc=False):
    """What was revoked: only names and hashes, never a secret.

    Replaced as a whole at each change. Nothing is ever taken out, also if a name is used again.
    """

    hosts: tuple[str, ...] = ()  #: a name for each revocation
    keys: tuple[str, ...] = ()  #: hashes of host keys
    tokens: tuple[str, ...] = ()  #: hashes of the agents' common tokens

    def generation(self, host: str) -> int:
        """Returns how often the name was revoked; a host's own token depends on it."""
        return self.hosts.count(host)
