"""Suspends and resumes the process trees of tasks. Standard library only.

A task may fork while it is being stopped, so one round of signals can miss a child. The tree is therefore walked until
a round finds nothing that runs, and checked again later. Freezing a control group would be atomic, but most machines
have none, and where there is one the monitor is in it too.

A process tree is suspended while there is any reason, its own or one of the whole host. So the owner of the machine
and the user of the job do not undo what the other one wants. What was told to end is resumed, because it has to run for
that. The lease is not affected: SIGKILL ends suspended processes like all others.

SIGSTOP does it, which needs no permission and no control group. It is exact: only what was stopped here is resumed, not
what a task has stopped itself.
"""

from __future__ import annotations

import signal
from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from depalma.agent.monitor import process_tree
from depalma.agent.monitor.spawner import FORK_SERVER, SpawnedProcess

#: Time until the next look after one that found something running, and after one that did not.
_SOON_S, _SETTLED_S = 0.1, 1.0
#: Looks at one process tree in a row: each finds what was forked before its parent stopped.
_ROUNDS = 20
#: In place of a key: a process that may belong to any task.
_ANY = 0


class _Stopped(NamedTuple):
    start: int
    key: int


class ProcessSuspender:
    """Suspends what one monitor has started."""

    def __init__(self) -> None:
        self._reasons: set[str] = set()  #: for which everything is suspended
        self._of_keys: dict[int, set[str]] = {}  #: for which single processes are
        self._stopped: dict[int, _Stopped] = {}
        self._unattributed: Mapping[int, Collection[int]] = {}  #: orphans, and the keys that they may belong to
        self._look_s = 0.0

    @property
    def _has_work(self) -> bool:
        return bool(self._reasons or self._of_keys)

    def due(self, now: float) -> bool:
        """Returns whether `look` has something to do."""
        return now >= self._look_s and self._has_work

    def wait_s(self, now: float) -> float:
        """Returns how long there is nothing to do here."""
        return max(0.0, self._look_s - now) if self._has_work else float("inf")

    @property
    def suspends_all(self) -> bool:
        """Whether everything is suspended: nothing may start."""
        return bool(self._reasons)

    def suspend(self, key: int | None, reason: str) -> None:
        """Adds a reason to suspend one process tree, or all if `key` is None. The next `look` sends the signals."""
        (self._reasons if key is None else self._of_keys.setdefault(key, set())).add(reason)
        self.look_soon()

    def look_soon(self) -> None:
        """Makes `look` due at once, as after a new process has started."""
        self._look_s = 0.0

    def resume(self, key: int | None, reason: str, living: Iterable[SpawnedProcess]) -> None:
        """Takes a reason back, and resumes what has no other one."""
        if key is None:
            self._reasons.discard(reason)
        elif key in self._of_keys:
            self._of_keys[key].discard(reason)
            if not self._of_keys[key]:
                del self._of_keys[key]
        self.resume_unsuspended(living)

    def resume_unsuspended(self, living: Iterable[SpawnedProcess]) -> None:
        """Continues the processes that were stopped here and need not be any more."""
        suspended = {process.key for process in living if self._is_suspended(process)}
        for pid, (start, key) in list(self._stopped.items()):
            candidates = self._unattributed.get(pid, ())
            if key in suspended or (key == _ANY and self._is_orphan_suspended(candidates, suspended)):
                continue
            del self._stopped[pid]
            process_tree.send_same(pid, start, signal.SIGCONT)

    def forget(self, key: int | None = None) -> None:
        """Forgets a key that has ended, or all; the reasons for suspending everything stay."""
        if key is None:
            self._of_keys.clear()
            self._stopped.clear()
        else:
            self._of_keys.pop(key, None)

    def _is_suspended(self, process: SpawnedProcess) -> bool:
        """Returns whether a process tree should be stopped now. One that is saving or ending must run."""
        if process.is_saving or process.kill_at is not None or process.cause is not None or process.status is not None:
            return False
        # Programs beside the tasks (their keys are negative) and fork servers go on.
        everything = bool(self._reasons) and process.key > 0 and process.slot != FORK_SERVER
        return everything or process.key in self._of_keys or process.exec_task in self._of_keys

    def _is_orphan_suspended(self, candidates: Collection[int], suspended: Collection[int]) -> bool:
        """Returns whether to stop an orphan of unknown origin: if all tasks that may own it are suspended."""
        return bool(self._reasons) or (bool(candidates) and all(key in suspended for key in candidates))

    # ------------------------------------------------------------ looking

    def look(self, living: Collection[SpawnedProcess], unattributed: Mapping[int, Collection[int]], now: float) -> None:
        """Stops the processes that should be suspended.

        Call it when it is `due`, after all orphans were found. `unattributed` has the orphans of unknown origin, each
        with the keys that it may belong to.
        """
        found_running = False
        self._unattributed = unattributed
        suspended = {process.key for process in living if self._is_suspended(process)}
        for process in living:
            if process.key in suspended:
                found_running |= self._stop(process.key, [process.pid, *process.orphans])
        orphans = [pid for pid, keys in unattributed.items() if self._is_orphan_suspended(keys, suspended)]
        found_running |= self._stop(_ANY, orphans)
        for pid, (start, _) in list(self._stopped.items()):
            found = process_tree.stat(pid)
            if found is None or found.start != start:
                del self._stopped[pid]
        self._look_s = now + (_SOON_S if found_running else _SETTLED_S)

    def _stop(self, key: int, tops: list[int]) -> bool:
        """Sends SIGSTOP to the process trees below `tops` until a round finds nothing new. Returns whether any ran."""
        moved = False
        seen: set[int] = set()
        for _ in range(_ROUNDS):
            fresh = False
            for pid in [p for top in tops for p in (top, *(child for child, _ in process_tree.descendants(top)))]:
                if pid in seen:
                    continue
                seen.add(pid)
                found = process_tree.stat(pid)
                if found is None or found.state in "TtZX":
                    continue  # also what the task itself has stopped: that is not ours to resume
                if found.state == "D" and self._stopped.get(pid) == (found.start, key):
                    continue  # it stops as soon as it can; after a vfork that is when its child has gone on
                if process_tree.send_same(pid, found.start, signal.SIGSTOP):
                    self._stopped[pid] = _Stopped(found.start, key)
                    fresh = moved = True
            if not fresh:
                break
        return moved
