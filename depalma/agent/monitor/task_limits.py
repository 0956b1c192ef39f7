"""Applies the limits of one task: by the kernel where it can, by looking ten times a second where it cannot.

When a limit ends a task, the report has a code and words for it. Limits hold for the whole process tree, except open
files, which the kernel counts for each process. Standard library only: the monitor uses this for commands and
workers, and workers use it for isolated functions.
"""

from __future__ import annotations

import math
import os
import resource
import signal
import stat
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from depalma.agent.monitor import mounts, process_tree
from depalma.agent.monitor.cgroups import ControlGroups, TaskGroup
from depalma.agent.monitor.image_roots import ROOT_SUFFIX
from depalma.model.attempts.shell_variables import is_dropped_by_dash
from depalma.model.text.amounts import size_text

#: Time between two checks of a task.
LOOK_S = 0.1
#: Each check measures so many entries of a scratch directory, and the next one goes on: a large directory must delay
#: nothing.
_ENTRIES = 500
#: A process that grows faster than the checks notice gets no memory beyond this.
_HEADROOM_BYTES = 256 * 1024 * 1024
_SHELL, _ENV, _NICE = b"/bin/sh", b"/usr/bin/env", b"/usr/bin/nice"
#: Joins control groups, lowers limits, and becomes the command. `0` means the process that writes it.
_SHIM = (
    b'n=$1; shift; while [ "$n" -gt 0 ]; do echo 0 >"$1" || exit 126; shift; n=$((n-1)); done; '
    b'eval "$1" || exit 126; shift; exec "$@"'
)
_TICKS = os.sysconf("SC_CLK_TCK")
_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")


class LimitExceeded(NamedTuple):
    """The limit that a task has exceeded, or another reason why the monitor killed it."""

    code: str  #: one of model.ERROR_CODES
    words: str


class TaskLimits(NamedTuple):
    """What a task may use; 0 = no limit."""

    memory_bytes: int = 0
    cpu_s: float = 0.0
    processes: int = 0
    files: int = 0
    output_bytes: int = 0
    scratch_bytes: int = 0

    def exceeded(self, code: str) -> LimitExceeded:
        """Returns the reason for exceeding one of these limits."""
        words = {
            "memory_limit": f"memory limit of {size_text(self.memory_bytes)}",
            "cpu_time_limit": f"CPU time limit of {self.cpu_s:g} s",
            "process_limit": f"limit of {self.processes} processes",
            "output_limit": f"output limit of {size_text(self.output_bytes)}",
            "scratch_limit": f"scratch limit of {size_text(self.scratch_bytes)}",
        }
        return LimitExceeded(code, f"{words[code]} exceeded")


def rlimits(limits: TaskLimits, group: TaskGroup) -> list[tuple[int, tuple[int, int]]]:
    """Returns the limits that the kernel applies to each process: number, soft and hard."""
    found = []
    if limits.files:
        found.append((resource.RLIMIT_NOFILE, (limits.files, limits.files)))
    if limits.cpu_s:
        soft = math.ceil(limits.cpu_s)  # of each process; the sum is checked
        found.append((resource.RLIMIT_CPU, (soft, soft + 5)))
    if limits.memory_bytes and "memory" not in group.directories:
        most = 2 * limits.memory_bytes + _HEADROOM_BYTES
        found.append((resource.RLIMIT_DATA, (most, most)))
    return found


def shim(limits: TaskLimits, group: TaskGroup, argv: list[bytes]) -> list[bytes]:
    """Returns the command line that runs `argv` (the program by its path) in the group and with the rlimits."""
    return inside(group, rlimits(limits, group), argv)


def inside(group: TaskGroup, pairs: list[tuple[int, tuple[int, int]]], argv: list[bytes]) -> list[bytes]:
    """Returns the command line that runs `argv` in the group, with the given rlimits as (number, (soft, hard))."""
    letters = {resource.RLIMIT_NOFILE: ("n", 1), resource.RLIMIT_CPU: ("t", 1), resource.RLIMIT_DATA: ("d", 1024)}
    orders = []
    for number, (soft, hard) in pairs:
        letter, unit = letters[number]
        orders += [f"ulimit -S -{letter} {soft // unit}", f"ulimit -H -{letter} {hard // unit}"]
    procs = [os.fsencode(path) for path in group.procs]
    text = " && ".join(orders) or ":"
    return [_SHELL, b"-c", _SHIM, b"depalma-limits", b"%d" % len(procs), *procs, text.encode(), *argv]


def with_dropped_variables(argv: list[bytes], variables: dict[bytes, bytes]) -> list[bytes]:
    """Returns a command line that gets back the variables which the shim's shell may drop. It needs no fork."""
    dropped = [b"%s=%s" % (name, value) for name, value in variables.items() if is_dropped_by_dash(os.fsdecode(name))]
    if not dropped:
        return argv
    # `env` would take a program with `=` in its path for a variable.
    return [_ENV, b"--", *dropped, *([_NICE, b"-n", b"0"] if b"=" in argv[0] else []), *argv]


class LimitWatch:
    """Checks one task with limits. `outputs`: files that it writes, each with its size before."""

    def __init__(self, limits: TaskLimits, group: TaskGroup, scratch: str, outputs: list[tuple[str, int]]) -> None:
        self.limits = limits
        self.group = group
        self._scratch = scratch
        self._outputs = outputs
        self._walk: Iterator[int] | None = None
        self._walked_bytes = 0
        self._earlier_cpu_s = 0.0

    def count_cpu_anew(self, pids: Callable[[], list[int]]) -> None:
        """Leaves out the CPU time that was used so far. In a worker, that limit is for each call."""
        used = self.group.cpu_s()
        self._earlier_cpu_s = sum(map(cpu_time_of, pids())) if used is None else used

    def _is_over_cpu_limit(self, used_s: float | None) -> bool:
        return used_s is not None and used_s - self._earlier_cpu_s > self.limits.cpu_s

    def look(self, pids: Callable[[], list[int]]) -> LimitExceeded | None:
        """Returns the limit that the task exceeds now, if any; `pids` returns all processes of the task."""
        limits, group = self.limits, self.group
        if limits.output_bytes and self._written() > limits.output_bytes:
            return limits.exceeded("output_limit")
        if limits.memory_bytes and group.out_of_memory():
            return limits.exceeded("memory_limit")
        if limits.processes and group.forks_refused():
            return limits.exceeded("process_limit")
        if limits.cpu_s and self._is_over_cpu_limit(group.cpu_s()):
            return limits.exceeded("cpu_time_limit")
        return self._measured(pids) or (self._scratch_look() if limits.scratch_bytes else None)

    def _measured(self, pids: Callable[[], list[int]]) -> LimitExceeded | None:
        """Checks the limits that no control group applies."""
        limits, directories = self.limits, self.group.directories
        memory = bool(limits.memory_bytes) and "memory" not in directories
        processes = bool(limits.processes) and "pids" not in directories
        cpu = bool(limits.cpu_s) and "cpu" not in directories
        if not (memory or processes or cpu):
            return None
        living = pids()
        if processes and len(living) > limits.processes:
            return limits.exceeded("process_limit")
        if memory and sum(map(resident_bytes_of, living)) > limits.memory_bytes:
            return limits.exceeded("memory_limit")
        if cpu and self._is_over_cpu_limit(sum(map(cpu_time_of, living))):
            return limits.exceeded("cpu_time_limit")
        return None

    def at_end(self, status: int, peak_bytes: int) -> LimitExceeded | None:
        """Returns the limit that an ended task has exceeded, if any.

        `peak_bytes` is the peak memory of its main process.
        """
        limits, group = self.limits, self.group
        number = os.WTERMSIG(status) if os.WIFSIGNALED(status) else 0
        if limits.cpu_s and number == signal.SIGXCPU:
            return limits.exceeded("cpu_time_limit")
        if limits.cpu_s and self._is_over_cpu_limit(group.cpu_s()):
            return limits.exceeded("cpu_time_limit")
        if limits.memory_bytes and (group.out_of_memory() or (status and peak_bytes > limits.memory_bytes)):
            return limits.exceeded("memory_limit")
        if limits.processes and group.forks_refused():
            return limits.exceeded("process_limit")
        if limits.output_bytes and self._written() > limits.output_bytes:
            return limits.exceeded("output_limit")
        return None

    def _written(self) -> int:
        """Returns by how many bytes the task's output files have grown since its start."""
        total = 0
        for path, before in self._outputs:
            try:
                total += max(0, os.stat(path).st_size - before)
            except OSError:
                continue
        return total

    def _scratch_look(self) -> LimitExceeded | None:
        """Checks the scratch limit.

        Each call continues the walk for a few entries, so a large directory delays nothing.
        """
        if self._walk is None:
            self._walk, self._walked_bytes = _sizes(self._scratch, self._scratch + ROOT_SUFFIX), 0
        for _ in range(_ENTRIES):
            size = next(self._walk, None)
            if size is None:
                self._walk = None
                break
            self._walked_bytes += size
        return self.limits.exceeded("scratch_limit") if self._walked_bytes > self.limits.scratch_bytes else None


def _sizes(*directories: str) -> Iterator[int]:
    """Yields the disk space of each entry below those directories that exist; links are not followed."""
    pending = list(directories)
    seen: set[tuple[int, int]] = set()
    while pending:
        try:
            entries = os.scandir(pending.pop())
        except OSError:
            continue
        with entries:
            for entry in entries:
                if mounts.begins_at(entry.path):
                    continue
                try:
                    found = entry.stat(follow_symlinks=False)
                except OSError:
                    continue
                if stat.S_ISDIR(found.st_mode):
                    pending.append(entry.path)
                if found.st_nlink > 1 and not stat.S_ISDIR(found.st_mode):
                    if (found.st_dev, found.st_ino) in seen:
                        continue
                    seen.add((found.st_dev, found.st_ino))
                yield found.st_blocks * 512


def resident_bytes_of(pid: int) -> int:
    """Returns the resident memory of a process; 0 if it is gone."""
    words = process_tree.read(f"/proc/{pid}/statm").split()
    return int(words[1]) * _PAGE_BYTES if len(words) > 1 else 0


def cpu_time_of(pid: int) -> float:
    """Returns the CPU time of a process, and of its children that it has reaped."""
    return sum(map(int, process_tree.stat_fields(f"/proc/{pid}/stat")[11:15])) / _TICKS


def rlimits_of(pid: int) -> list[tuple[int, tuple[int, int]]]:
    """Returns the rlimits on files, CPU time and data in which `pid` differs from the caller. Errors: OSError."""
    numbers = resource.RLIMIT_NOFILE, resource.RLIMIT_CPU, resource.RLIMIT_DATA
    found = [(number, resource.prlimit(pid, number)) for number in numbers]
    return [(number, pair) for number, pair in found if pair != resource.getrlimit(number)]


NOTHING = TaskLimits()


def watched(
    groups: ControlGroups, key: str, limits: TaskLimits, scratch: str, outputs: list[tuple[str, int]]
) -> LimitWatch:
    """Returns the watch for a task that is about to start, with control groups if there are any."""
    group = groups.group(key, memory_bytes=limits.memory_bytes, processes=limits.processes, cpu_s=limits.cpu_s)
    return LimitWatch(limits, group, scratch, outputs)


def encode(limits: TaskLimits) -> tuple[Any, ...]:
    """Returns the limits as the monitor is told them: empty if there are none."""
    return () if limits == NOTHING else tuple(limits)
