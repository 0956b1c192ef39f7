"""What is known of hosts: their properties, their load over time, and the addresses of masters. [pure]"""

from __future__ import annotations

from typing import Literal

from msgspec import Struct

from depalma.model.identity import HostIdentity
from depalma.model.isolation import Isolation

HostState = Literal["up", "suspect", "lost", "draining", "drained", "lagging", "kicked", "owner", "down"]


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
