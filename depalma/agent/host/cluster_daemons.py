"""Measures what masters and agents of any cluster use on this machine: it is not the load of its owner.

They are recognised by their command lines. If a user gives such a name to a program of his own, that does not count
towards the owner's limit, and nothing else happens.
"""

from __future__ import annotations

import os
import time
from typing import NamedTuple

from depalma.agent.monitor.process_tree import descendants, read, stat_fields

_MODULES = (b"depalma.master", b"depalma.remote", b"chaos.small_master")
_PROGRAMS = (b"depalma-master", b"depalma-agent")
_AGENTS = (b"depalma.remote", b"depalma-agent")
_MONITOR = b"/depalma/monitor.py"
#: How often /proc is scanned for new daemons, and the largest share of one CPU that scanning may take.
_SCAN_S = 2.0
_SHARE = 0.005
#: Most scans read only the command lines of young processes. An old one may still execute another program.
_ALL_EVERY_SCANS = 10


class _Process(NamedTuple):
    pid: int
    start: bytes  #: in ticks since boot: tells apart processes that had the same id


class CpuTicks(NamedTuple):
    """What was used since the last call."""

    daemons: int  #: by masters, agents and their monitors themselves
    below: int  #: by the tasks of agents


class ClusterDaemons:
    """Finds the daemons and counts what they use."""

    def __init__(self) -> None:
        self._found: dict[_Process, bool] = {}  #: whether it is an agent
        self._used: dict[_Process, tuple[int, int]] = {}
        self._scan_s = 0.0
        self._scans = 0
        self._seen: set[str] = set()  #: the names in /proc at the last scan
        self._old: set[str] = set()  #: those that the scan before it has seen too

    def used(self, *, without: int = 0) -> CpuTicks:
        """Returns the CPU ticks that daemons and their tasks have used since the last call.

        The agent with the process id `without`, and everything below it, are left out.
        """
        self._scan()
        before, self._used = self._used, {}
        own = below = 0
        for process, is_agent in list(self._found.items()):
            words = stat_fields(f"/proc/{process.pid}/stat")
            if not words or words[19] != process.start:
                del self._found[process]  # its ticks since the last call are lost
                continue
            if without in (process.pid, int(words[1])):
                continue
            # These are the fields utime and stime of /proc/PID/stat.
            now = (int(words[11]) + int(words[12]), _below(process.pid, words) if is_agent else 0)
            then = before.get(process, now)
            self._used[process] = now
            own += max(0, now[0] - then[0])
            below += max(0, now[1] - then[1])
        return CpuTicks(own, below)

    def _scan(self) -> None:
        """Looks for new daemons in /proc, unless the last scan was too recent."""
        if time.monotonic() < self._scan_s:
            return
        began_cpu_s = time.thread_time()  # CPU time: waiting for a processor costs nothing
        names = set(os.listdir("/proc"))
        for name in names - self._old if self._scans % _ALL_EVERY_SCANS else names:
            if name.isdigit() and (kind := _kind(read(f"/proc/{name}/cmdline").split(b"\0"))):
                words = stat_fields(f"/proc/{name}/stat")
                if words:
                    self._found.setdefault(_Process(int(name), words[19]), kind == "agent")
        self._scans += 1
        self._seen, self._old = names, names & self._seen
        self._scan_s = time.monotonic() + max(_SCAN_S, (time.thread_time() - began_cpu_s) / _SHARE)


def _kind(words: list[bytes]) -> str:
    """Classifies a command line as `agent`, `master` or `monitor`; an empty string for any other program."""
    for place, word in enumerate(words[:4]):
        if word.endswith(_MONITOR):
            return "monitor"
        name = words[place + 1] if word == b"-m" and place + 1 < len(words) else word.rpartition(b"/")[2]
        if name in (_MODULES if word == b"-m" else _PROGRAMS):
            return "agent" if name in _AGENTS else "master"
    if len(words) > 2 and words[1].endswith(b"/bin/run.py") and words[2] in (b"master", b"agent"):
        return words[2].decode()
    return ""


def _below(pid: int, words: list[bytes]) -> int:
    """Returns the CPU ticks of an agent's descendants, live or reaped. `words` are the agent's `stat` fields.

    A monitor's own ticks are left out, since it is counted as a daemon.
    """
    used = int(words[13]) + int(words[14])
    for child, _ in descendants(pid):
        found = stat_fields(f"/proc/{child}/stat")
        if not found:
            continue
        used += int(found[13]) + int(found[14])
        if _kind(read(f"/proc/{child}/cmdline").split(b"\0")) != "monitor":
            used += int(found[11]) + int(found[12])
    return used
