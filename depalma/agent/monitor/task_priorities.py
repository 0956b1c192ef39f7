"""Runs tasks at the lowest priority, for the owner of the machine or because it is crowded. Standard library only.

The kernel gives an agent no more of a core than any task. Beside 500 busy ones that is 2 ms a second, in which it can
neither renew a lease nor kill in time. Without root nobody can raise a priority, so that of the tasks is lowered.
"""

from __future__ import annotations

import contextlib
import math
import os
import signal
from collections.abc import Collection

from depalma.agent.monitor import process_tree
from depalma.agent.monitor.namespaces import call
from depalma.agent.monitor.spawner import NO_TASKS, SpawnedProcess

#: With more threads for each core ready to run, a machine is crowded. An agent keeps up with 3 % of a core.
CROWD_PER_CORE = 32
#: The kernel lets those without CAP_SYS_ADMIN change one autogroup in this time.
_AUTOGROUP_S = 0.1
_LOOK_S = 1.0
#: So few sessions leave the agent enough time, and are not stopped for a crowd that may be on other cores.
_HARMLESS = 4
_LOWEST = 19
#: Numbers of the system call `ioprio_set`, which the C library lacks; elsewhere the I/O priority stays as it is.
_IOPRIO_SET = {"x86_64": 251, "aarch64": 30, "riscv64": 30, "ppc64le": 273}.get(os.uname().machine, -1)
_IO_IDLE, _IO_DEFAULT = 3 << 13, 0


def is_crowded() -> bool:
    """Returns whether the machine has too many threads ready to run for the cores that this process may use."""
    fields = process_tree.read("/proc/loadavg").split()  # The fourth is READY/ALL.
    return bool(fields) and int(fields[3].partition(b"/")[0]) > CROWD_PER_CORE * len(os.sched_getaffinity(0))


class TaskPriorities:
    """The priorities of what one monitor has started. `living` is a view of the monitor's own table of processes."""

    def __init__(self, living: Collection[SpawnedProcess]) -> None:
        self._living = living
        self.are_lowered = False
        #: Tasks whose process group and session have yet to be lowered, and whether each is stopped until then.
        self._waiting: dict[SpawnedProcess, bool] = {}
        self._nice: dict[int, tuple[int, int]] = {}  #: lowered processes: when each started, and its niceness before
        self._sessions: dict[int, tuple[int, int]] = {}  #: leaders: when each started, and the niceness that is due
        self._look_s = 0.0

    def wait_s(self, now: float) -> float:
        """Returns how long there is nothing to do here."""
        look_s = max(0.0, self._look_s - now) if self.are_lowered else math.inf
        return min(look_s, _AUTOGROUP_S if self._waiting or self._sessions else math.inf)

    def lower(self) -> None:
        """Runs all tasks at the lowest priority, from the next `look` on."""
        self.are_lowered = True

    def lower_if_crowded(self) -> bool:
        """Begins to lower all tasks by `lower_groups` if the machine has become crowded. Returns whether it has."""
        if self.are_lowered or not any(map(_is_task, self._living)) or not is_crowded():
            return False
        self.lower()
        self._waiting = dict.fromkeys(filter(_is_task, self._living), False)
        return True

    def note_start(self, process: SpawnedProcess) -> None:
        """Has a new process lowered by the next `lower_groups`, if all are to be."""
        if self.are_lowered and _is_task(process):
            self._waiting[process] = False

    def restore(self) -> None:
        """Gives all processes their former priority.

        Without the permission to raise a priority it stays low, which costs nothing on an idle machine.
        """
        if not self.are_lowered:
            return
        for process, is_held in self._waiting.items():
            if is_held and process.status is None:
                _signal_group(process, signal.SIGCONT)
        self.are_lowered, self._look_s = False, 0.0
        own = os.getpriority(os.PRIO_PROCESS, 0)
        for pid in self._pids():
            found = process_tree.stat(pid)
            if found is not None and _nice_of(pid) == _LOWEST:
                start, nice = self._nice.get(pid, (found.start, own))
                self._renice(pid, found, nice if start == found.start else own, _IO_DEFAULT)
        self.forget()

    def forget(self) -> None:
        """Forgets all processes."""
        self._waiting.clear()
        self._nice.clear()

    def lower_groups(self) -> bool:
        """Lowers the process groups and sessions of the tasks that wait for it, by a few system calls each.

        That has to be so cheap, since a monitor in a crowd gets little time until it is done. Sessions can be lowered
        only one by one, and count in full until then. So in a crowd, where it would hardly run anyway, a task is
        stopped until its turn has come. Returns whether one was continued.
        """
        is_refused = has_continued = False
        holds = len(self._waiting) > _HARMLESS and is_crowded()
        for process, is_held in list(self._waiting.items()):
            if process.status is not None:
                del self._waiting[process]
                continue
            if (is_held and is_refused) or os.getsid(process.pid) != process.pid:
                continue  # A process that has just been forked is still in the monitor's session.
            is_refused = is_refused or not _renice_session(process.pid, _LOWEST)
            if is_refused and holds:
                self._waiting[process] = is_held or _signal_group(process, signal.SIGSTOP)
                continue
            with contextlib.suppress(OSError):  # `sudo` has made it another user's
                os.setpriority(os.PRIO_PGRP, process.pid, _LOWEST)
            if not is_refused:
                del self._waiting[process]
                has_continued |= is_held and _signal_group(process, signal.SIGCONT)
        return has_continued

    def look(self, now: float) -> None:
        """Lowers every process below the tasks once a second, also those outside of their groups and sessions."""
        if self.are_lowered and now >= self._look_s:
            self._look_s = now + _LOOK_S
            self._lower_all()
        for pid, (start, nice) in list(self._sessions.items()) if not self._waiting else ():
            found = process_tree.stat(pid)
            if found is not None and found.start == start and not _renice_session(pid, nice):
                return
            del self._sessions[pid]

    def _pids(self) -> list[int]:
        """Returns all processes but those of sandboxes, which have their own monitors, and the fork servers, which
        would pass a low priority on to later workers.
        """
        spared = {process.pid for process in self._living if process.slot in NO_TASKS}
        return [pid for pid, _ in process_tree.descendants(os.getpid(), without=spared)]

    def _lower_all(self) -> None:
        """Gives all processes the lowest priority, and notes their former niceness."""
        before, self._nice = self._nice, {}
        for pid in self._pids():
            nice = _nice_of(pid)
            # A process whose priority could not be restored last time still has niceness 19, but its session must be
            # lowered again.
            if nice == _LOWEST and pid in before:
                self._nice[pid] = before[pid]
            elif (found := process_tree.stat(pid)) is not None and found.state != "Z":
                self._nice[pid] = found.start, nice if nice != _LOWEST else os.getpriority(os.PRIO_PROCESS, 0)
                self._renice(pid, found, _LOWEST, _IO_IDLE)

    def _renice(self, pid: int, found: process_tree.ProcessStat, nice: int, io: int) -> None:
        """Sets the CPU and I/O priority of every thread of a process, and has `look` set that of its session."""
        if found.session == pid:
            self._sessions[pid] = found.start, nice
        for thread in map(int, process_tree.threads(pid)):
            with contextlib.suppress(OSError):  # it has ended, or we may not raise it
                os.setpriority(os.PRIO_PROCESS, thread, nice)
            if _IOPRIO_SET > 0:
                with contextlib.suppress(OSError):
                    call("syscall", _IOPRIO_SET, 1, thread, io)


def _is_task(process: SpawnedProcess) -> bool:
    return process.slot not in NO_TASKS


def _renice_session(pid: int, nice: int) -> bool:
    """Sets the niceness of a session's autogroup, since a process's own niceness counts only within that.

    Returns False if the kernel wants it to be tried again later.
    """
    try:
        with open(f"/proc/{pid}/autogroup", "r+b", buffering=0) as file:
            if not file.read(100).endswith(b" %d\n" % nice):
                os.write(file.fileno(), b"%d" % nice)  # The method would hide the refusal.
    except BlockingIOError:
        return False
    except OSError:
        pass  # it has ended, or the kernel has no autogroups
    return True


def _signal_group(process: SpawnedProcess, number: int) -> bool:
    """Signals the process group of a task that is not reaped yet. Returns whether that was possible."""
    try:
        os.killpg(process.pid, number)
    except OSError:
        return False
    return True


def _nice_of(pid: int) -> int:
    """Returns the niceness of a process; the lowest priority if it is gone: then there is nothing to do."""
    try:
        return os.getpriority(os.PRIO_PROCESS, pid)
    except OSError:
        return _LOWEST
