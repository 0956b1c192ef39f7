"""Reads the kernel's counters for the whole host, which count from boot. What a kernel does not have is zero."""

from __future__ import annotations

import os
from functools import cache

from depalma.agent.monitor.process_tree import descendants, read, stat_fields

_SECTOR_BYTES = 512  # of /proc/diskstats, whatever the disk's own are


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
