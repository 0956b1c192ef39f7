"""The files of users on this host that are not blobs: the homes of their sandboxes, and what their tasks have left."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Iterable
from pathlib import Path

from depalma.agent.directory.agent_directory import remove_recursively
from depalma.agent.leftovers import leftover_files
from depalma.agent.sandboxes.homes import Homes
from depalma.model.protocols.blobs import FileSizes

#: However often the leader asks, at most this share of the time is spent on measuring.
_SHARE = 0.05


class UserFiles:
    """Measures and removes these files for the leader. `output` is the directory with the output of tasks."""

    def __init__(self, output: Path, homes: Homes) -> None:
        self._homes = homes
        self.output = output
        self._left_bytes: dict[int, int] = {}
        self._good_until_s = 0.0
        self._one_at_a_time = asyncio.Lock()

    async def sizes(self) -> FileSizes:
        """Returns how much disk space the files take."""
        async with self._one_at_a_time:
            if time.monotonic() >= self._good_until_s:
                await asyncio.to_thread(self._measure_left_files)
        return FileSizes(self._left_bytes, self._homes.sizes())

    def _measure_left_files(self) -> None:
        """Measures each job's leftover files, and lets the result stand for longer the more CPU time that took."""
        began_s, left_bytes = time.thread_time(), Counter[int]()
        for directory in self.output.glob(f"*/*{leftover_files.ENDING}"):
            if directory.parent.name.isdecimal():
                left_bytes[int(directory.parent.name)] += leftover_files.disk_bytes_of(str(directory), str(directory))
        self._left_bytes = dict(left_bytes)
        self._good_until_s = time.monotonic() + (time.thread_time() - began_s) / _SHARE

    async def remove_left_files(self, jobs: Iterable[int]) -> None:
        """Deletes the files that the tasks of these jobs have left. What the tasks have printed stays."""

        def remove() -> None:
            for job in jobs:
                self._left_bytes.pop(job, None)
                for directory in list(self.output.glob(f"{job}/*{leftover_files.ENDING}")):
                    remove_recursively(directory)

        async with self._one_at_a_time:
            await asyncio.to_thread(remove)
