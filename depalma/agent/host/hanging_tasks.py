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

#: A task hangs if it has been blocked, without a context switch, in so many checks in a row.
_STILL_LOOKS = 2
#: A task that still makes progress after so many checks has work to lose, so it is left to wait for its server.
_YOUNG_LOOKS = 3


class HangingTasks(AttemptListener):
    """Finds young attempts whose processes stay blocked on a file system from one check to the next."""

    def __init__(self, sampler: Sampler, interval_s: float) -> None:
        self.found: tuple[AttemptRef, ...] = ()
        self._sampler = sampler
        self._interval_s = interval_s
        #: (checks with progress, checks in a row without, context switches)
        self._seen: dict[AttemptRef, tuple[int, int, int | None]] = {}

    async def sampled(self, running: list[Running]) -> None:
        """Updates `found`, and then sleeps so that this happens once in each interval of the health checks."""
        tasks = {ref: pids.own for ref, pids in (await self._sampler.processes()).items()} if running else {}
        self.found = await asyncio.to_thread(self._look, tasks) if tasks else ()
        await asyncio.sleep(self._interval_s - 1)  # The next sample comes within a second.

    def _look(self, tasks: Mapping[AttemptRef, Sequence[int]]) -> tuple[AttemptRef, ...]:
        """Returns the attempts that hang, given the process ids of all running ones. Blocks."""
        before, self._seen = self._seen, {}
        for ref, pids in tasks.items():
            moves, still, last = before.get(ref, (0, 0, None))
            switches = _switches_if_blocked(pids) if moves <= _YOUNG_LOOKS else None
            is_still = switches is not None and switches == last
            self._seen[ref] = (moves, still + 1, last) if is_still else (moves + 1, 0, switches)
        return tuple(ref for ref, (_, still, _) in self._seen.items() if still >= _STILL_LOOKS)


def _switches_if_blocked(pids: Sequence[int]) -> int | None:
    """Returns the threads' voluntary context switches, if all sleep and one waits for a file system; else None.

    If the number is the same at the next check, no thread has woken up in between.
    """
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
