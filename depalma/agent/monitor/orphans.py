"""Finds the task of each process that has lost its parent. Standard library only.

The monitor is a subreaper, so every orphan becomes its child. One whose task is found is added to
`SpawnedProcess.orphans`, and ends with that task. One of unknown origin lives only as long as a task that it may belong
to.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Mapping

from depalma.agent.monitor import process_tree
from depalma.agent.monitor.spawner import FORK_SERVER, NO_TASKS, SpawnedProcess, marker
from depalma.agent.monitor.task_limits import LimitExceeded
from depalma.agent.monitor.unkillable import UnkillableProcesses
from depalma.agent.monitor.written_files import written_below

#: The agent names a forked worker within this time. An older child of a fork server is taken for an orphan.
_ADOPT_WITHIN_S = 5.0


class Orphans:
    """The orphans of one monitor.

    It reads the monitor's own tables `by_pid` and `by_key`, so those must be changed in place and never replaced.
    `lease_over` is the cause that the monitor gives to a task whose deadline has passed.
    """

    def __init__(
        self,
        by_pid: Mapping[int, SpawnedProcess],
        by_key: Mapping[int, SpawnedProcess],
        unkillable: UnkillableProcesses,
        lease_over: LimitExceeded,
    ) -> None:
        self._by_pid = by_pid
        self._by_key = by_key
        self._unkillable = unkillable
        self._lease_over = lease_over
        self._children = process_tree.OwnChildren()
        self.unattributed: dict[int, set[int]] = {}  #: orphans without a marker, and the keys they may belong to

    def attribute_all(self) -> set[int]:
        """Finds the task of each process that has lost its parent. Returns all children of the monitor."""
        children = self._children()
        for pid in children - self._by_pid.keys() - self._unkillable.pids:
            self._attribute(pid)
        return children

    def note_what_is_left(self, command: SpawnedProcess) -> None:
        """Notes the processes that an ended command has left running, and their files, before they are killed."""
        orphans = self._children() - self._by_pid.keys() - self._unkillable.pids - {command.pid}
        if not orphans:
            command.ended_alone = not command.exec_processes
            return
        for pid in orphans:
            self._attribute(pid)
        names = {process_tree.name(pid) for pid in command.orphans if process_tree.would_go_on(pid)}
        command.left_running = tuple(sorted(names.union(command.left_running)))
        if command.kill_at is None or command.lingers_since_s:  # It has ended by itself.
            command.cut_files += written_files(command)

    def forget(self, pid: int) -> None:
        """Stops counting a process as an orphan, since it was reaped or has turned out to be a forked worker."""
        self.unattributed.pop(pid, None)
        for process in self._by_key.values():
            process.orphans.discard(pid)

    def _attribute(self, pid: int) -> None:
        """Finds the task that an orphan came from, by its process group, its session or its marker.

        One that shows none of them is kept in `unattributed` with all tasks that it may belong to, and killed when none
        of those is left.
        """
        now = process_tree.stat(pid)
        if now is None or now.state == "Z" or any(pid in process.orphans for process in self._by_key.values()):
            return
        for process in self._by_key.values():
            if process.pid in (now.pgrp, now.session):
                process.orphans.add(pid)
                return
        # This comes last: reading the environment may hang while the process maps a file on a dead server.
        mark = process_tree.environment_value(pid, process_tree.MARKER)
        for process in self._by_key.values():
            if mark == marker(process.key):
                if process.slot != FORK_SERVER:
                    process.orphans.add(pid)
                    return
                if now.session == pid and process_tree.age_s(now) < _ADOPT_WITHIN_S:
                    return  # a worker that was just forked
                mark = ""  # it may come from any worker that was forked there
        # It hid its environment: it may belong to any task that lived when it was first seen.
        tasks = {key for key, process in self._by_key.items() if process.slot not in NO_TASKS}
        candidates = self.unattributed.setdefault(pid, tasks)
        candidates &= self._by_key.keys()
        may_have_expired = any(self._by_key[key].cause == self._lease_over for key in candidates)
        if not candidates or may_have_expired or mark.startswith(marker(0)[:-1]):
            process_tree.send_to_descendants(pid, signal.SIGKILL)
            process_tree.send(pid, os.getpid(), signal.SIGKILL)


def written_files(command: SpawnedProcess) -> tuple[str, ...]:
    """Returns the files that the live processes of a command are writing, by their names in its scratch directory."""
    pids = [pid for pid in command.pids() if process_tree.would_go_on(pid)]
    names = written_below(pids, command.scratch)
    if (changes := command.image_changes) and (kept := changes.kept_directory()):  # These are moved there afterwards.
        names += (os.path.normpath(f"./{changes.project_directory()}/{name}") for name in written_below(pids, kept))
    return tuple(names)
