"""Slurm's notation of arrays, job ids, times and sizes. [pure]"""

from __future__ import annotations

import re
import textwrap
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from depalma.model import MAX_TASKS
from depalma.model.submission import slurm_task_ids
from depalma.model.submission.slurm_arrays import ARRAY_TAG, NOT_AN_ARRAY, parse_indices
from depalma.model.text.quantities import Ambiguous, parse_duration, parse_size


class Array(NamedTuple):
    """The indices of an array, ascending. With gaps, the job's tasks count from 0 and its tags keep the indices."""

    indices: Sequence[int]
    max_running: int = 0

    @property
    def has_gaps(self) -> bool:
        return self.indices[-1] - self.indices[0] >= len(self.indices)

    @property
    def step(self) -> int:
        """The distance between neighbouring indices, or 1 if the indices are an explicit list."""
        return self.indices.step if isinstance(self.indices, range) else 1

    def arguments(self) -> list[str]:
        """Returns the arguments of `submit` for this array. Indices with gaps are kept in tags of limited length."""
        first, last = self.indices[0], self.indices[-1]
        limit = f"%{self.max_running}" if self.max_running else ""
        if not self.has_gaps:  # one task alone would look like a job that is no array
            return ["--array", f"{first}-{last}{limit}", *([f"--tag={ARRAY_TAG}{first}"] if first == last else [])]
        text = f"{first}-{last}:{self.step}" if self.step > 1 else ranges(self.indices)
        parts = textwrap.wrap(text.replace(",", " "), 180, break_on_hyphens=False)
        if len(parts) > 90:
            raise ValueError("the list is too long: submit it as several arrays")
        tags = [f"--tag={ARRAY_TAG}{part.replace(' ', ',')}" for part in parts]
        return ["--array", f"0-{len(self.indices) - 1}{limit}", *tags]


def parse_array(text: str) -> Array:
    """Returns the array of `5`, `1,3,5`, `0-15:4` or `1-9,20%2`. Errors: ValueError."""
    listed, percent, limit = text.replace("[", "").replace("]", "").partition("%")
    if percent and not limit.isdecimal():
        raise ValueError(NOT_AN_ARRAY)
    return Array(parse_indices(listed, MAX_TASKS), int(limit or 0))


def ranges(numbers: Iterable[int]) -> str:
    """Returns ascending numbers as `1-3,7`."""
    spans: list[list[int]] = []
    for number in numbers:
        if spans and spans[-1][1] == number - 1:
            spans[-1][1] = number
        else:
            spans.append([number, number])
    return ",".join(f"{first}-{last}" if last > first else str(first) for first, last in spans)


class JobId(NamedTuple):
    """A job, or some tasks of an array."""

    job: int
    indices: Sequence[int] | None  #: None for the whole job
    period: int = 0  #: as in `slurm_task_ids.Task`


def parse_job_id(text: str) -> JobId:
    """Returns what `42`, `42_7`, `42_[1-3]` or a task's own id names. Errors: ValueError."""
    match = re.fullmatch(r"([1-9][0-9]{0,17})(?:_\*|_(.+))?", text)
    if not match:
        raise ValueError(f"Invalid job id {text!r} (such as 42, 42_7 or 42_[1-3])")
    task = slurm_task_ids.decode(int(match[1]))
    if task is not None:
        return JobId(task.job, [task.array_index], task.period)
    return JobId(int(match[1]), parse_array(match[2]).indices if match[2] else None)


def parse_time_s(text: str) -> float:
    """Returns a time limit, where a bare number counts minutes; 0 for none. Errors: ValueError."""
    if text.lower() in ("unlimited", "infinite", "-1"):
        return 0
    try:
        return parse_duration(text, unit_s=60)
    except Ambiguous:
        raise
    except ValueError:
        raise ValueError("not a time of Slurm (such as 30, 01:30:00 or 1-12)") from None


def parse_memory(text: str) -> int:
    """Returns bytes; a bare number counts M. Errors: ValueError."""
    return parse_size(f"{text}M" if text.replace(".", "", 1).isdecimal() else text)


def size_text(size_bytes: int, units: str = "TGMK") -> str:
    """Returns a size in the first of the units that divides it; else in the last, rounded up."""
    factors = {unit: 1024 << 10 * "KMGTP".index(unit) for unit in units}
    unit = next((unit for unit in units if size_bytes % factors[unit] == 0), units[-1])
    return f"{-(-size_bytes // factors[unit])}{unit}" if size_bytes else "0"


def clock_text(seconds: float, *, short: bool = False) -> str:
    """Returns `1-02:03:04` or `00:03:04`; `short`: `3:04`."""
    minutes, second = divmod(max(0, int(seconds)), 60)
    hours, minute = divmod(minutes, 60)
    days, hour = divmod(hours, 24)
    if days or not short:
        return f"{f'{days}-' if days else ''}{hour:02}:{minute:02}:{second:02}"
    return f"{hour}:{minute:02}:{second:02}" if hour else f"{minute}:{second:02}"
