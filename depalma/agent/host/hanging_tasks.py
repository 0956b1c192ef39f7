"""Finds tasks that wait for a file system which does not answer, without touching it."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Mapping, Sequence

from depalma.agent.attempt_listener import AttemptListener, Running
from depalma.agent.monitor import process_tree
from depalma.agent.sampler import Sampler
from depalma.model import AttemptRef

#: Looks in a row at which a task has not moved.
_STILL_LOOKS = 2
#: A task that still moves after so many looks has work to lose, and rather waits for its server.
_YOUNG_LOOKS = 3


class HangingTasks(AttemptListener):
    """Compares the processes of young attempts from look to look."""

    def __init__(self, sampler: Sampler, interval_s: float) -> None:
        self.found: tuple[AttemptRef, ...] = ()
        self._sampler = sampler
        self._interval_s = interval_s
        self._seen: dict[AttemptRef, tuple[int, int, int | None]] = {}  #: looks with and without a move, switches

    async def sampled(self, running: list[Running]) -> None:
        """Looks once in each interval of the health checks."""
        tasks = {ref: pids.own for ref, pids in (await self._sampler.processes()).items()} if running else {}
        self.found = await asyncio.to_thread(self._look, tasks) if tasks else ()
        await asyncio.sleep(self._interval_s - 1)  # The next sample comes within a second.

    def _look(self, tasks: Mapping[AttemptRef, Sequence[int]]) -> tuple[AttemptRef, ...]:
        """Takes the processes of all attempts that run; returns those that hang (blocks)."""
        before, self._seen = self._seen, {}
        for ref, pids in tasks.items():
            moves, still, last = before.get(ref, (0, 0, None))
            switches = _switches_if_blocked(pids) if moves <= _YOUNG_LOOKS else None
            is_still = switches is not None and switches == last
            self._seen[ref] = (moves, still + 1, last) if is_still else (moves + 1, 0, switches)
        return tuple(ref for ref, (_, still, _) in self._seen.items() if still >= _STILL_LOOKS)


def _switches_if_blocked(pids: Sequence[int]) -> int | None:
    """Returns how often the threads have gone to sleep, if all of them sleep and one of them for a file system."""
    threads: list[int] = []
    for pid in pids:
        with contextlib.suppress(OSError):
            threads += map(int, os.listdir(f"/proc/{pid}/task"))
    states = {found.state for thread in threads if (found := process_tree.stat(thread))}
    if not states <= {"S", "D", "Z"}:
        return None
    # FUSE lets its callers sleep as any idle process does.
    if "D" not in states and all(process_tree.read(f"/proc/{one}/wchan") != b"request_wait_answer" for one in threads):
        return None
    return sum(sum(process_tree.status_numbers(thread, b"voluntary_ctxt_switches")) for thread in threads)
