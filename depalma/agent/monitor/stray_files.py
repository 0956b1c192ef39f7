"""Notices what a command writes above its scratch directory, as to `../results`. Standard library only.

That directory holds the scratch directories of all slots, and nothing else in it is ever collected. Such files are only
named, and not removed, since the monitor cannot know which of the running tasks has written them.
"""

from __future__ import annotations

import contextlib
import os
import re
import time
from itertools import islice

from depalma.agent.monitor import attempt_packages
from depalma.agent.monitor.image_changes import entries_of, first_names

#: CLOCK_REALTIME_COARSE, by which Linux stamps files. It is a few milliseconds behind `time.time`.
CLOCK_OF_FILES = 5
#: The slots of workers, the neighbours of any slot, such as `3.root`, and the directory of shipping/loading.py.
_OURS = re.compile(r"w\d+|w?\d+\.(packages|project|root)(\.[0-9a-f]+)?|shipped")
#: A longer search would hold up the monitor at the end of each command.
_MOST_ENTRIES = 200


class StrayFiles:
    """Is made just before a command starts. `slots` is the directory above its scratch directory."""

    def __init__(self, slots: str) -> None:
        self._slots = slots
        self._since_ns = time.clock_gettime_ns(CLOCK_OF_FILES)

    def warning(self) -> str:
        """Returns the warning for the strays that have changed since then; empty if there are none."""
        strays = (entry for entry in entries_of(self._slots) if not _is_ours(entry))
        changed = sorted(f"../{name}" for name in self._changed(list(islice(strays, _MOST_ENTRIES))))
        if not changed:
            return ""
        return (
            f"this task, or another one on its host, has written above its scratch directory: {first_names(changed)}; "
            "such files are not kept, and later tasks may find them; write below $DEPALMA_SCRATCH instead"
        )

    def _changed(self, entries: list[os.DirEntry[str]]) -> set[str]:
        """Searches breadth first. Returns the names of those entries which have changed, or have something that has."""
        changed = set()
        pending = [(entry.name, entry) for entry in entries]
        for top, entry in pending:  # The list grows meanwhile.
            with contextlib.suppress(OSError):
                if entry.stat(follow_symlinks=False).st_ctime_ns >= self._since_ns:
                    changed.add(top)
                elif entry.is_dir(follow_symlinks=False):
                    pending += ((top, below) for below in islice(entries_of(entry.path), _MOST_ENTRIES - len(pending)))
        return changed


def _is_ours(entry: os.DirEntry[str]) -> bool:
    if entry.name.isdigit():  # Unlike `../2024`, the slot of a command has this neighbour.
        return os.path.lexists(entry.path + attempt_packages.SUFFIX)
    return bool(_OURS.fullmatch(entry.name))
