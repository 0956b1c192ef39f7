"""Says which files a task has, and where they are among those of its job (docs/adr/0063). [pure]

The files are kept in up to three parts. All paths count from the top of the task's scratch directory, and where two
parts have the same path, the newer part has the file. Clients, masters and agents all go by this module.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from enum import IntEnum
from functools import lru_cache


class Part(IntEnum):
    """Some of the files of a task. A greater part is newer."""

    CHECKPOINT = 1  #: its newest version, which may have been committed long before the task ended
    OUTPUTS = 2  #: the named files, which the cluster has stored at the task's end
    LEFT = 3  #: what differed from both at the end; only the task's host has it, and only for a while


def parts_of(*, has_checkpoint: bool, has_outputs: bool, has_left: bool, everything: bool) -> list[Part]:
    """Returns the parts of a task, the oldest first. Without `everything`, named outputs stand for the whole."""
    if has_outputs and not everything:
        return [Part.OUTPUTS]
    present = {Part.CHECKPOINT: has_checkpoint, Part.OUTPUTS: has_outputs, Part.LEFT: has_left}
    return [part for part in Part if present[part]]


def place_of(part: Part, checkpoint_directory: str) -> str:
    """Returns the directory, among the files of the task, from which the names in a part count."""
    return checkpoint_directory if part is Part.CHECKPOINT else "."


def task_directories(indices: tuple[int, ...]) -> Callable[[int], str]:
    """Returns what names the directory of each task among the files of its job. `indices` is `JobSpec.indices`."""
    return _listed_directories(indices).__getitem__ if indices else str


@lru_cache(maxsize=4)
def _listed_directories(indices: tuple[int, ...]) -> list[str]:
    """An index that runs on several hosts is listed once for each, and gets a subdirectory for each rank."""
    members = Counter(indices)
    ranks: Counter[int] = Counter()
    directories = []
    for index in indices:
        directories.append(f"{index}/{ranks[index]}" if members[index] > 1 else str(index))
        ranks[index] += 1
    return directories
