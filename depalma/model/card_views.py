"""Which GPUs are free, and who has the others, as the API shows it. [pure]"""

from __future__ import annotations

from typing import Literal

from msgspec import Struct

#: `shared`: a part is still free. `busy`: other programs use it. `kept`: it is not offered. `away`: it or its host
#: takes no work now.
GpuState = Literal["free", "shared", "taken", "busy", "kept", "away"]


class GpuHolder(Struct, frozen=True, kw_only=True):
    """A task that has a GPU or a part of it. Figures are None until they are measured."""

    task: str  #: `42.7`; empty for a worker that keeps the GPU between calls
    job: int
    name: str
    user: str
    share: float  #: 1 = all of it
    since: float
    busy_percent: float | None = None
    memory_bytes: int | None = None
    idle_s: float = 0.0  #: for how long it has used none of its GPUs


class GpuView(Struct, frozen=True, kw_only=True):
    """One GPU of a host. Model, UUID and memory are empty if the host has only a number of GPUs."""

    host: str
    number: int
    uuid: str
    model: str
    memory_bytes: int
    state: GpuState
    reason: str  #: why no task gets it
    free_share: float  #: what a task can get of it now, from 0 to 1
    busy_percent: float | None  #: of all programs together, as is the memory
    memory_used_bytes: int | None
    holders: tuple[GpuHolder, ...]


class GpuPage(Struct, frozen=True, kw_only=True):
    """Some GPUs, by host and number."""

    gpus: list[GpuView]
    total: int
    offset: int
    states: dict[str, int]  #: how many match, before the filter by state
    hides_gpus: bool  #: tasks that ask for no GPU see none
