"""Measures the load of the whole host every 1 to 5 s, in a thread of its own, and keeps the last hour.

Nothing waits for the thread: a file system that hangs delays the measurements, and nothing else.
"""

from __future__ import annotations

import logging
import os
import threading
import time
from collections.abc import Callable
from functools import cache
from typing import NamedTuple

from depalma.agent.gpus.meter import GpuMeter
from depalma.agent.host.cluster_daemons import ClusterDaemons
from depalma.agent.host.load_history import LoadRing
from depalma.agent.monitor.clock import boottime
from depalma.agent.monitor.process_tree import descendants, read, stat_fields
from depalma.model import Load, LoadHistory

log = logging.getLogger(__name__)

PERIOD_S = 1.0
#: After so many samples file systems are measured again.
_ROOM_SAMPLES = 10
#: Measuring the processes of tasks takes at most this share of one CPU; with thousands of them it is done less often.
_MEASURING_SHARE = 0.01
_SECTOR_BYTES = 512  # of /proc/diskstats, whatever the disk's own are


class _Counters(NamedTuple):
    at_s: float
    busy: int
    ticks: int
    disk: tuple[int, int]
    network: tuple[int, int]


class LoadMeter:
    """Keeps the newest sample of the host's load, and the last hour.

    `tasks_below` returns the id of the process above all tasks, or 0 if there is none.
    """

    def __init__(self, directory: str, tasks_below: Callable[[], int], gpus: GpuMeter | None = None) -> None:
        self.latest = Load()
        self.period_s = PERIOD_S
        self._directory = directory
        self._tasks_below = tasks_below
        self.gpus = gpus or GpuMeter()
        self._ring = LoadRing(boottime())
        self._lock = threading.Lock()
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, name="load-meter", daemon=True)
        self._last = _counters()
        self._tasks = _TasksCpu(self._last.busy, self._last.ticks)
        self._room = (0, 0, 0, 0)
        self._samples = 0

    def start(self) -> None:
        """Begins to measure."""
        self.gpus.start()
        self._thread.start()

    def stop(self) -> None:
        """Tells the measuring threads to stop, without waiting for them."""
        self._stop.set()
        self.gpus.stop()

    def history(self, last_s: float) -> LoadHistory:
        """Returns the load of the last seconds, an hour at most."""
        now = boottime()
        with self._lock:
            return self._ring.history(last_s, now, time.time() - now)

    def _run(self) -> None:
        """Samples the host's load until `stop`. Of a series of failures, only the first is logged."""
        works = True
        while not self._stop.is_set():
            try:
                self.sample()
                works = True
            except (OSError, ValueError) as error:
                if works:
                    log.warning("the load of this host cannot be measured: %s", error)
                works = False
            self._stop.wait(self.period_s)

    def sample(self) -> None:
        """Takes one sample (blocks: it reads the kernel's files)."""
        now = _counters()
        before, self._last = self._last, now
        seconds = max(now.at_s - before.at_s, 0.001)
        if self._samples % _ROOM_SAMPLES == 0:
            self._room = (*room_bytes(self._directory), *room_bytes("/"))
        self._samples += 1
        self._tasks.look(self._tasks_below())
        memory = memory_bytes()
        total, available = memory.get(b"MemTotal", 0), memory.get(b"MemAvailable", 0)
        swap = memory.get(b"SwapTotal", 0)
        load1, load5, load15 = os.getloadavg()
        disk = _rates(before.disk, now.disk, seconds)
        network = _rates(before.network, now.network, seconds)
        sample = Load(
            load1=round(load1, 2),
            load5=round(load5, 2),
            load15=round(load15, 2),
            cpu_percent=_percent(now.busy - before.busy, now.ticks - before.ticks),
            memory_percent=_percent(total - available, total),
            memory_used_bytes=total - available,
            tasks_cpu_percent=self._tasks.tasks_percent,
            foreign_cpu_percent=self._tasks.foreign_percent,
            memory_total_bytes=total,
            memory_available_bytes=available,
            swap_total_bytes=swap,
            swap_used_bytes=swap - memory.get(b"SwapFree", 0),
            folder_total_bytes=self._room[0],
            folder_free_bytes=self._room[1],
            root_total_bytes=self._room[2],
            root_free_bytes=self._room[3],
            disk_read_bytes_per_s=disk[0],
            disk_written_bytes_per_s=disk[1],
            network_received_bytes_per_s=network[0],
            network_sent_bytes_per_s=network[1],
            gpus=self.gpus.latest,
        )
        self.latest = sample
        if self._samples > 1:  # rates need a sample before
            with self._lock:
                self._ring.add(now.at_s, sample)


class _TasksCpu:
    """The shares of the CPUs that tasks and others use; masters and agents count as neither.

    Tasks of other agents are others here: masters know all agents, and subtract them.
    """

    def __init__(self, busy: int, ticks: int) -> None:
        self.tasks_percent = self.foreign_percent = 0.0
        #: the process above all tasks, and the CPU ticks below it, at the last measurement
        self._above = self._used = 0
        self._busy, self._ticks = busy, ticks
        self._next_s = 0.0
        self._daemons = ClusterDaemons()

    def look(self, above: int) -> None:
        """Measures everything below the process `above`, unless that would take too much CPU time now."""
        if time.monotonic() < self._next_s:
            return
        began_cpu_s = time.thread_time()
        busy, ticks = cpu_ticks()
        used = cpu_ticks_below(above) if above else 0
        all_busy = max(0, busy - self._busy)
        # A new parent process has no earlier reading to compare with. A task that dies meanwhile counts the next time.
        mine = min(max(0, used - self._used), all_busy) if above == self._above else 0
        self.tasks_percent = _percent(mine, ticks - self._ticks)
        self.foreign_percent = _percent(all_busy - mine - self._daemons.used().daemons, ticks - self._ticks)
        self._above, self._used = above, used
        # Read again: what tasks use while this thread is paused within a measurement must not count as foreign.
        self._busy, self._ticks = cpu_ticks()
        # The cost is measured in CPU time. By wall time, a stall of half a second would stop measuring for 50 s.
        self._next_s = time.monotonic() + (time.thread_time() - began_cpu_s) / _MEASURING_SHARE


def _counters() -> _Counters:
    return _Counters(boottime(), *cpu_ticks(), disk_bytes(), network_bytes())


def _percent(part: float, whole: float) -> float:
    return round(min(100.0, max(0.0, 100 * part / whole)), 1) if whole > 0 else 0.0


def _rates(before: tuple[int, int], now: tuple[int, int], seconds: float) -> tuple[float, float]:
    """Returns the rates per second of two counters. A counter that falls, as when a device is removed, gives 0."""
    first, second = (round(max(0, new - old) / seconds, 1) for old, new in zip(before, now, strict=True))
    return first, second


# ------------------------------------------------------------
# Reads the kernel's counters for the whole host, which count from boot. What a kernel does not have is zero.


def cpu_ticks() -> tuple[int, int]:
    """Returns the ticks of the CPUs on which this process may run: busy ones, and all."""
    lines = [line.split() for line in read("/proc/stat").splitlines() if line.startswith(b"cpu")]
    names = {b"cpu%d" % number for number in os.sched_getaffinity(0)}
    # The first line is the sum. It also serves in a container that lists only its own CPUs, under other numbers.
    own = [line for line in lines if line[0] in names] if len(names) < len(lines) - 1 else lines[:1]
    columns = zip(*(line[1:9] for line in own), strict=True)  # guests count as user time already
    ticks = [sum(map(int, column)) for column in columns]
    if len(ticks) < 5:
        return 0, 0
    total = sum(ticks)
    return total - ticks[3] - ticks[4], total  # idle, and idle with a disk to wait for


def cpu_ticks_below(pid: int) -> int:
    """Returns the ticks of everything below a process, the dead ones that were waited for included."""
    own = _stat_ticks(pid)
    return own[1] + sum(sum(_stat_ticks(child)) for child, _ in descendants(pid))


def _stat_ticks(pid: int) -> tuple[int, int]:
    """Returns the CPU ticks of a process itself, and those of the children that it has reaped."""
    words = stat_fields(f"/proc/{pid}/stat")[11:15]
    if len(words) < 4:
        return 0, 0
    return int(words[0]) + int(words[1]), int(words[2]) + int(words[3])


def memory_bytes() -> dict[bytes, int]:
    """Returns the amounts of /proc/meminfo."""
    found = {}
    for line in read("/proc/meminfo").splitlines():
        name, _, amount = line.partition(b":")
        words = amount.split()
        if len(words) == 2:
            found[name] = int(words[0]) * 1024
    return found


def disk_bytes() -> tuple[int, int]:
    """Returns the bytes read from and written to physical disks. Volumes are left out, or they would count twice."""
    got = put = 0
    for line in read("/proc/diskstats").splitlines():
        words = line.split()
        if len(words) > 9 and _is_hardware("/sys/block", words[2].decode()):
            got += int(words[5]) * _SECTOR_BYTES
            put += int(words[9]) * _SECTOR_BYTES
    return got, put


def network_bytes() -> tuple[int, int]:
    """Returns the bytes received and sent: by hardware if there is any, else by everything but the loopback."""
    lines = {}
    for line in read("/proc/net/dev").splitlines()[2:]:
        name, _, counts = line.decode().partition(":")
        words = counts.split()
        if len(words) > 8 and name.strip() != "lo":
            lines[name.strip()] = int(words[0]), int(words[8])
    hardware = [both for name, both in lines.items() if _is_hardware("/sys/class/net", name)]
    counted = hardware or list(lines.values())
    return sum(got for got, _ in counted), sum(put for _, put in counted)


def room_bytes(path: str) -> tuple[int, int]:
    """Returns the size of a file system, and what of it is free for us."""
    try:
        found = os.statvfs(path)
    except OSError:
        return 0, 0
    return found.f_blocks * found.f_frsize, found.f_bavail * found.f_frsize


@cache
def _is_hardware(directory: str, name: str) -> bool:
    """Returns whether a device is hardware: partitions, volumes, loop devices and bridges are not."""
    return os.path.exists(f"{directory}/{name.replace('/', '!')}/device")
