"""Measures the scratch directories of running attempts: many clean up before they end."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable

from depalma.agent.attempt_listener import AttemptListener, Running
from depalma.agent.leftovers.leftover_files import disk_bytes_of
from depalma.model import AttemptRef
from depalma.model.data.working_directory import DirectoryReport

#: Younger attempts are not measured.
_YOUNG_S = 1.0
#: The share of a CPU that it may take at most.
_SHARE = 0.01
#: The scratch directory of each attempt: as the agent reaches it, and as the table of mounts would name it.
ScratchDirectories = dict[AttemptRef, tuple[str, str]]


class ScratchMeter(AttemptListener):
    """Tracks the peak size of each running attempt's scratch directory."""

    def __init__(self, running: Callable[[], ScratchDirectories]) -> None:
        self._running = running
        self.peaks: dict[AttemptRef, int] = {}

    async def sampled(self, running: list[Running]) -> None:
        """Measures the scratch directories, and then sleeps in proportion to the CPU time that this took."""
        refs = {each.attempt.ref for each in running if each.running_s >= _YOUNG_S}
        lasting = {ref: paths for ref, paths in self._running().items() if ref in refs}
        sizes, took_s = await asyncio.to_thread(_measure, lasting) if lasting else ({}, 0.0)
        peaks = {ref: max(sizes.get(ref, 0), self.peaks.get(ref, 0)) for ref in self._running()}
        self.peaks = {ref: peak for ref, peak in peaks.items() if peak}
        if took_s > _SHARE:
            await asyncio.sleep(took_s / _SHARE)

    def report(self, ref: AttemptRef, *, left_files: bool, in_submit_dir: bool = False) -> DirectoryReport | None:
        """Returns what is known of an ended attempt's scratch directory, if anything, and forgets its peak size."""
        peak = self.peaks.pop(ref, 0)
        return DirectoryReport(in_submit_dir, peak, is_due=left_files) if peak or left_files or in_submit_dir else None


def _measure(directories: ScratchDirectories) -> tuple[dict[AttemptRef, int], float]:
    begin_s = time.thread_time()
    return {ref: disk_bytes_of(*paths) for ref, paths in directories.items()}, time.thread_time() - begin_s
