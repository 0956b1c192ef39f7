"""Translates the process ids that a sandbox's monitor lists into those that the agent sees."""

from __future__ import annotations

import contextlib
import os

from depalma.agent.monitor import process_tree

#: No process has this id, since Linux stays below it.
NO_PROCESS = 2**22


class OuterPids:
    """The processes that are in a sandbox now. The outer monitor's list of them may be older than the sandbox's own."""

    def __init__(self, sandbox: int) -> None:
        """`sandbox` is the id of the process around the sandbox."""
        pids = [pid for pid, _ in process_tree.descendants(sandbox)]
        level = len(process_tree.namespace_pids(os.getpid()))
        self._known = [sandbox, *pids]
        self._by_inner_pid = {pid: pid for pid in pids}  # Without a process namespace they are the same.
        for pid in pids:
            with contextlib.suppress(IndexError):
                self._by_inner_pid[process_tree.namespace_pids(pid)[level]] = pid

    def of_tree(self, inner_pids: list[int]) -> list[int]:
        """Translates the ids of a main process and those below it, and leaves out all that are not in the sandbox.

        A main process that is gone keeps the first place as `NO_PROCESS`, so that no other one is taken for it.
        """
        found = [self._by_inner_pid[pid] for pid in inner_pids if pid in self._by_inner_pid]
        lacks_main = bool(inner_pids) and inner_pids[0] not in self._by_inner_pid
        if lacks_main and not any(map(process_tree.is_hidden, self._known)):
            return [NO_PROCESS, *found]
        return found
