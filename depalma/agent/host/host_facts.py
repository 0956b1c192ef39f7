"""Describes this host, and the processes of tasks, as the operating system shows them."""

from __future__ import annotations

import os
import platform
import time
from collections.abc import Iterable, Iterator
from pathlib import Path

import psutil
from msgspec.structs import replace

import depalma
from depalma.agent.monitor.cgroups import own_places
from depalma.agent.monitor.process_tree import read
from depalma.model import HostFacts, ProcessView
from depalma.model.machines.hosts import Isolation

#: What can be limited, in the order in which it is shown, and how that is done without control groups.
_LIMITED = {
    "memory": "measured",
    "processes": "measured",
    "cpu time": "measured",
    "files": "rlimit",
    "output": "measured",
    "scratch": "measured",
    "kill": "process tree",
}
_MIB = 1024 * 1024


def with_limits(known: HostFacts, by_groups: dict[str, str], isolation: Isolation) -> HostFacts:
    """Adds to a host's facts how it limits and isolates tasks. `by_groups` says what control groups do."""
    methods = {what: by_groups.get(what, other) for what, other in _LIMITED.items()}
    text = ", ".join([*(f"{what}: {method}" for what, method in methods.items()), isolation.text()])
    return replace(known, limits=text, limit_methods=methods, isolation=isolation)


def facts(slots: int, gpus: int, address: str) -> HostFacts:
    """Returns what does not change while the agent runs. If `address` is empty, each connection tells its own."""
    return HostFacts(
        slots=slots,
        cpus=allotted_cpus(),
        memory_bytes=allotted_memory_bytes(),
        gpus=gpus,
        version=depalma.__version__,
        python=python_version(),
        address=address,
    )


def python_version() -> str:
    """Returns `3.11`."""
    return ".".join(platform.python_version_tuple()[:2])


def printable(text: str) -> str:
    """Escapes the surrogates that stand for undecodable bytes: file names may contain them, but frames may not."""
    return text if text.isascii() else text.encode(errors="backslashreplace").decode()


class ProcessTable:
    """Describes processes by their ids, and remembers them to know their CPU use since the last call."""

    def __init__(self, host: str) -> None:
        self._host = host
        self._known: dict[int, psutil.Process] = {}

    def look(self, tasks: Iterable[tuple[str, list[int]]]) -> list[ProcessView]:
        """Returns one view for each process that is still there (blocks: it reads /proc)."""
        views, known = [], {}
        for task, pids in tasks:
            for pid in pids:
                try:
                    process = self._process(pid)
                    views.append(self._view(task, process))
                    known[pid] = process
                except psutil.Error:
                    continue
        self._known = known
        return views

    def _process(self, pid: int) -> psutil.Process:
        """Returns the cached object of a process, which remembers its CPU times, or a new one if the id was reused."""
        known = self._known.get(pid)
        return known if known is not None and known.is_running() else psutil.Process(pid)

    def _view(self, task: str, process: psutil.Process) -> ProcessView:
        """Describes one process. Its CPU use is that since the last call or, when first seen, since its start."""
        first = process.pid not in self._known
        with process.oneshot():
            elapsed_s = max(0.0, time.time() - process.create_time())
            percent = process.cpu_percent(interval=None)
            if first and elapsed_s > 0:
                times = process.cpu_times()
                percent = 100 * (times.user + times.system) / elapsed_s
            return ProcessView(
                task=task,
                host=self._host,
                pid=process.pid,
                ppid=process.ppid() or 0,
                user=process.username(),
                state=process.status(),
                cpu_percent=round(percent, 1),
                rss_bytes=process.memory_info().rss,
                threads=process.num_threads(),
                elapsed_s=round(elapsed_s, 2),
                command=printable(" ".join(process.cmdline())[:4096] or f"[{process.name()}]"),
            )


# ------------------------------------------------------------
# How much of the machine this agent may use inside a container, a control group or a Slurm allocation.


def allotted_cpus() -> int:
    """Returns the number of CPUs. A quota of two and a half gives two, and one of a half gives one."""
    limits = [len(os.sched_getaffinity(0)), _of_slurm("CPUS_ON_NODE")]
    for group in _groups("cpu"):
        match _numbers(group, "cpu.max", "cpu.cfs_quota_us", "cpu.cfs_period_us"):
            case [quota, period]:
                limits.append(max(1, quota // period))
    return min(filter(None, limits))


def allotted_memory_bytes() -> int:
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
