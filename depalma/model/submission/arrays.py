"""The indices of an array job, as users write them: `0-99`, `1,3,7-9`, `0-99:10`, `0-99%5`. [pure]"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import NamedTuple

from depalma.model.jobs import MAX_TASKS, JobSpec

#: An array with gaps lists each of its indices in the job, which every host of it gets.
MAX_LISTED_INDICES = 10_000
_NUMBER = "[0-9]{1,18}"
#: An en dash is accepted too, because word processors turn hyphens into dashes.
_SPAN = rf"(?P<first>{_NUMBER})(?:\s*(?:[-–]|\.\.)\s*(?P<last>{_NUMBER})(?::(?P<step>{_NUMBER}))?)?"
_EXAMPLES = "such as 0-99, 1,3,7-9, or 0-99%10 for at most 10 tasks at once"
#: Most hosts of one gang. At its start, each agent has a connection to and from every other one, and may have only
#: 1,024 open files.
MAX_HOSTS = 256


class Array(NamedTuple):
    """The tasks of an array job."""

    first: int = 0
    tasks: int = 1
    max_running: int = 0  #: 0 = no limit
    #: Only if there are gaps. The tasks are then numbered from 0, and each gets one of these as its index.
    indices: tuple[int, ...] = ()


def on_hosts(array: Array, hosts: int) -> Array:
    """Returns the array with each index repeated `hosts` times, once for each member of its gang.

    Errors: ValueError.
    """
    if not hosts or array == Array():
        return Array(tasks=hosts) if hosts else array
    if array.tasks * hosts > MAX_LISTED_INDICES:
        raise ValueError(f"{array.tasks} indices on {hosts} hosts each are more than {MAX_LISTED_INDICES} tasks")
    given = array.indices or range(array.first, array.first + array.tasks)
    indices = tuple(index for index in given for _ in range(hosts))
    return Array(tasks=len(indices), max_running=array.max_running * hosts, indices=indices)


def indices_of(spec: JobSpec) -> Sequence[int]:
    """Returns the index of each task that a job is submitted with."""
    return spec.indices or range(spec.first_index, spec.first_index + spec.count)


def parse_array(text: str) -> Array:
    """Returns the array that a text describes. Errors: ValueError, which quotes the text."""
    listed, percent, limit = (part.strip() for part in text.partition("%"))
    if percent and not re.fullmatch(_NUMBER, limit):
        raise ValueError(f"{text!r} is not an array ({_EXAMPLES})")
    if re.fullmatch(_NUMBER, listed):  # It is one index in Slurm, and a number of tasks in our Python client.
        choices = f"{listed}-{listed} for this index alone, or 1-{listed} for so many tasks"
        raise ValueError(f"{text!r} is not an array; write {choices}")

    spans = [_span(part.strip(), text) for part in re.split("[,;]", listed.removesuffix(","))]
    tasks = sum(map(len, spans))
    max_running = int(limit or 0)
    if len(spans) == 1 and spans[0].step == 1:
        if tasks > MAX_TASKS:
            raise ValueError(f"{text!r} has {tasks:,} tasks, but a job may have at most {MAX_TASKS:,}")
        return Array(spans[0].start, tasks, max_running)
    if tasks > MAX_LISTED_INDICES:
        raise ValueError(f"{text!r} has {tasks:,} tasks, but an array with gaps may have {MAX_LISTED_INDICES:,}")

    indices = sorted({index for span in spans for index in span})
    # Entries that together leave no gap need no list of indices.
    if indices[-1] - indices[0] < len(indices):
        return Array(indices[0], len(indices), max_running)
    return Array(0, len(indices), max_running, tuple(indices))


def _span(part: str, text: str) -> range:
    """Returns the indices of one entry of an array, such as `7-9` or `0-99:10`. Errors quote the whole `text`."""
    match = re.fullmatch(_SPAN, part)
    if match is None:
        raise ValueError(f"{text!r} is not an array ({_EXAMPLES})")
    first = int(match["first"])
    last = int(match["last"] or first)
    step = int(match["step"] or 1)
    if last < first or step == 0:
        raise ValueError(f"{text!r}: an array rises from its first index to its last")
    return range(first, last + 1, step)
