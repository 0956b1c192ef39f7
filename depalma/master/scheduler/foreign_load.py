"""Gives less work to a host that other programs keep busy. [pure]

Agents measure which share of their CPUs is used by anything but their tasks. Only how much busier a host is than the
least busy one counts, so when all are busy none gets less; and every host keeps one slot, so nothing waits for ever for
a host that is never idle. A GPU that other programs use is given to no task; a GPU of which our own tasks have a part
counts as theirs, whatever is measured there.
"""

from __future__ import annotations

from collections.abc import Iterable

from depalma.model import GpuLoad, Load

#: From this load on, a GPU without a task counts as used by another program. A desktop alone draws less.
GPU_PERCENT = 25.0
#: Differences up to this share of the CPUs are noise.
NOISE = 0.15


def foreign_share(load: Load, neighbours_percent: float = 0.0) -> float:
    """Returns the share of a host's CPUs, from 0 to 1, that programs other than tasks use.

    `neighbours_percent` is what the tasks of other agents use on the same machine, which does not count.
    """
    return min(1.0, max(0.0, load.foreign_cpu_percent - neighbours_percent) / 100)


def is_gpu_busy(load: GpuLoad) -> bool:
    """Returns whether something uses a GPU that no task has: its processors, or its memory."""
    return load.busy_percent >= GPU_PERCENT or _is_much(load.memory_used_bytes, load)


def is_gpu_filled_by_others(load: GpuLoad, unseen_share: float) -> bool:
    """Returns whether much of a GPU's memory is known to belong to other programs than tasks.

    Tasks that are not seen on it hold `unseen_share`. So much of it may be theirs.
    """
    return _is_much(load.foreign_memory_bytes - unseen_share * load.memory_total_bytes, load)


def _is_much(memory_bytes: float, load: GpuLoad) -> bool:
    return 0 < GPU_PERCENT * load.memory_total_bytes <= 100 * memory_bytes


def least(shares: Iterable[float]) -> float:
    """Returns the foreign CPU share of the least busy host, against which the other hosts are measured."""
    return min(shares, default=0.0)


def allowed(slots: int, share: float, least_share: float) -> int:
    """Returns how many of a host's slots may be used while other programs take `share` of its CPUs; at least one."""
    excess = share - least_share
    if excess <= NOISE or slots <= 1:
        return slots
    return max(1, slots - int(slots * excess))
