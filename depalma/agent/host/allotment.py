"""How much of the machine this agent may use inside a container, a control group or a Slurm allocation."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import psutil

from depalma.agent.monitor.cgroups import own_places
from depalma.agent.monitor.process_tree import read

_MIB = 1024 * 1024


def cpus() -> int:
    """Returns the number of CPUs. A quota of two and a half gives two, and one of a half gives one."""
    limits = [len(os.sched_getaffinity(0)), _of_slurm("CPUS_ON_NODE")]
    for group in _groups("cpu"):
        match _numbers(group, "cpu.max", "cpu.cfs_quota_us", "cpu.cfs_period_us"):
            case [quota, period]:
                limits.append(max(1, quota // period))
    return min(filter(None, limits))


def memory_bytes() -> int:
    """Returns the lowest limit of memory, or all that the machine has."""
    of_slurm = _of_slurm("MEM_PER_NODE") or _of_slurm("MEM_PER_CPU") * _of_slurm("CPUS_ON_NODE")
    limits = [psutil.virtual_memory().total, of_slurm * _MIB]
    for group in _groups("memory"):
        limits += _numbers(group, "memory.max", "memory.high", "memory.limit_in_bytes")
    return min(filter(None, limits))


def _of_slurm(name: str) -> int:
    """Returns the number in `SLURM_<name>`, or 0. Not every site enforces its allocations by control groups."""
    text = os.environ.get(f"SLURM_{name}", "")
    return int(text) if text.isdecimal() else 0


def _groups(controller: str) -> Iterator[Path]:
    """Yields this process's control group and those above it, since the limits of all of them apply."""
    places = own_places()
    if own := places.get(controller) or places.get("v2"):
        yield from (group for group in (Path(own), *Path(own).parents) if os.path.exists(group / "cgroup.procs"))


def _numbers(group: Path, *files: str) -> list[int]:
    """Returns the numbers in those of the files that exist, without `max` and `-1`, which mean no limit."""
    return [int(word) for file in files for word in read(str(group / file)).split() if word.isdigit()]
