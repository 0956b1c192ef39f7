"""Says which files a task has, and where they are among those of its job (docs/adr/0063). [pure]

The files are kept in up to three parts. All paths count from the top of the task's scratch directory, and where two
parts have the same path, the newer part has the file. Clients, masters and agents all go by this module.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from enum import IntEnum
from functools import lru_cache

from depalma.model.jobs import JobSpec
from depalma.model.submission.slurm_arrays import ARRAY_TAG, NODES_TAG, tagged_indices, tagged_nodes


class Part(IntEnum):
    """Some of the files of a task. A greater part is newer."""

    CHECKPOINT = 1  #: its newest version, which may have been committed long before the task ended
    OUTPUTS = 2  #: the named files, which the cluster has stored at the task's end
    LEFT = 3  #: what differed from both at the end; only the task's host has it, and only for a while


def parts_of(*, has_checkpoint: bool, has_outputs: bool, has_left: bool, everything: bool) -> list[Part]:
    """Returns the parts that hold a task's files, the oldest first.

    Without `everything`, a task that has named outputs gives only those.
    """
    if has_outputs and not everything:
        return [Part.OUTPUTS]
    return [Part.CHECKPOINT] * has_checkpoint + [Part.OUTPUTS] * has_outputs + [Part.LEFT] * has_left


def place_of(part: Part, checkpoint_directory: str) -> str:
    """Returns the directory, relative to the task's scratch directory, to which the names in a part are relative."""
    return checkpoint_directory if part is Part.CHECKPOINT else "."


def is_array(spec: JobSpec) -> bool:
    """Returns whether a job is an array or a map of commands, where even a single task has its own directory."""
    is_map = spec.kind == "command" and (spec.arguments is not None or spec.each_file is not None)
    has_indices = spec.is_array or spec.first_index > 0 or bool(spec.indices)
    return is_map or has_indices or any(tag.startswith(ARRAY_TAG) for tag in spec.tags)


def task_directories(tasks: range, indices: tuple[int, ...], tags: tuple[str, ...]) -> Callable[[int], str]:
    """Returns a function that gives the name of each task's directory among the files of a job.

    The name is the task's array index, or `INDEX/RANK` if an index runs on several hosts. `indices` and `tags` are the
    fields of `JobSpec`.
    """
    return _listed_directories(indices).__getitem__ if indices else _tagged_directories(tasks, tags)


def slurm_index(tasks: range, tags: tuple[str, ...], task: int) -> int | None:
    """Returns the index of a task in a Slurm array; None if there is none, or if each task's number is its index."""
    if not any(tag.startswith((ARRAY_TAG, NODES_TAG)) for tag in tags):
        return None
    directory_of = _tagged_directories(tasks, tags)
    if directory_of(tasks[-1]) == str(tasks[-1]):
        return None
    return int(directory_of(task).partition("/")[0])


@lru_cache(maxsize=16)
def _tagged_directories(tasks: range, tags: tuple[str, ...]) -> Callable[[int], str]:
    """Returns a function that gives the name of each task's directory, for a job without `JobSpec.indices`.

    The array of a Slurm script has its gaps and its number of nodes only in the tags.
    """
    nodes = tagged_nodes(tags, len(tasks))
    count = len(tasks) // nodes
    indices = tagged_indices(tags, count)
    if count == 1 and not indices:  # It is no array.
        return str
    if (tasks.start and count > 1) or not indices:  # With gaps, tasks count from 0, except in the copy of one.
        indices = tasks[:count]

    def directory_of(task: int) -> str:
        if task not in tasks:  # An open job may have grown.
            return str(task)
        position, rank = divmod(task - tasks.start, nodes)
        return f"{indices[position]}/{rank}" if nodes > 1 else str(indices[position])

    return directory_of


@lru_cache(maxsize=4)
def _listed_directories(indices: tuple[int, ...]) -> list[str]:
    """Returns the name of each task's directory, given the `JobSpec.indices` of an array.

    An index that runs on several hosts is listed once for each, and gets a subdirectory for each rank.
    """
    members = Counter(indices)
    ranks: Counter[int] = Counter()
    directories = []
    for index in indices:
        directories.append(f"{index}/{ranks[index]}" if members[index] > 1 else str(index))
        ranks[index] += 1
    return directories
