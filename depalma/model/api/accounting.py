"""Accounting: what each job used, and sums by user, tag, host or day. [pure]

Times are seconds of real time. Usage is what was reserved, not what was measured: a task that asks for two CPUs and
runs for a minute has used 120 slot seconds, however busy it was.
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import UTC, datetime
from typing import Literal

from msgspec import Struct

from depalma.model.task_states import DONE_STATES, STATES
from depalma.model.text.names import normalised

GroupBy = Literal["user", "tag", "host", "day"]
GROUPS: tuple[str, ...] = ("user", "tag", "host", "day")
#: The fields by which accounting counts tasks. The archive stores them in this order.
ENDS = ("succeeded", "failed", "timed_out", "cancelled", "lost")


def accounted_as(state: str) -> str:
    """Returns which of `ENDS` counts the tasks in a final state. One that was cut short counts as a success."""
    if state in DONE_STATES:
        return "succeeded"
    return state if state in ENDS else str(STATES[state].counted_as)


class HostUse(Struct, frozen=True, array_like=True, gc=False):
    """What the tasks of a job used on one host, and how many ended there in each state."""

    host: str
    attempts: int = 0
    attempt_s: float = 0.0
    succeeded: int = 0
    failed: int = 0
    timed_out: int = 0
    cancelled: int = 0
    lost: int = 0
    ways_s: tuple[float, ...] = ()  #: the part of attempt_s for each of the job's alternatives; empty = none was used
    slot_s: float = 0.0  #: this and the next are computed when a row is made, not stored
    memory_byte_s: float = 0.0
    gpu_s: float = 0.0  #: only the parts that were asked for by memory are stored


class JobUse(Struct, frozen=True, kw_only=True):
    """What one job used; the fields are the columns of the export (docs/accounting.md)."""

    job: int
    name: str
    user: str
    tags: tuple[str, ...]
    group: str
    state: str
    submitted_at: float
    started_at: float | None
    finished_at: float | None
    wait_s: float  #: from submission to the first start, or to the end if nothing started
    run_s: float  #: from the first start to the end, without the time in which it only waited for a retry
    tasks: int
    succeeded: int
    failed: int
    timed_out: int
    cancelled: int
    lost: int
    attempts: int
    attempt_s: float  #: of all attempts together
    slot_s: float  #: sum over attempts of time × slots
    memory_byte_s: float  #: sum over attempts of time × requested memory
    gpu_s: float  #: sum over attempts of time × GPUs
    hosts: tuple[HostUse, ...]
    gpu_busy_s: float = 0.0  #: sum over ended attempts of time × measured utilization of their GPUs
    gpu_busy_s_by_host: dict[str, float] = {}


class AccountingPage(Struct, frozen=True):
    """One page of accounting rows, newest job first."""

    rows: list[JobUse]
    next: int | None = None  #: what to give as `before` for the next page; None = this is the last one
    notes: list[str] = []
    master: str = ""  #: the master that answered, from its own archive


class GroupUse(Struct, kw_only=True):
    """Sums over the jobs of a group: a user, a tag, a host, or a day (UTC) on which they ended."""

    key: str
    jobs: int = 0
    wait_s: float = 0.0
    run_s: float = 0.0
    tasks: int = 0
    succeeded: int = 0
    failed: int = 0
    timed_out: int = 0
    cancelled: int = 0
    lost: int = 0
    attempts: int = 0
    attempt_s: float = 0.0
    slot_s: float = 0.0
    memory_byte_s: float = 0.0
    gpu_s: float = 0.0
    gpu_busy_s: float = 0.0


_SUMMED = tuple(name for name in GroupUse.__struct_fields__ if name not in ("key", "jobs"))


def grouped(rows: Iterable[JobUse], by: GroupBy) -> list[GroupUse]:
    """Returns the sums of each group, sorted by key. A job counts for each of its tags; without any, under "".

    By host, tasks are counted where they ended, and those that never left the queue under ""; `wait_s` and `run_s`,
    which belong to jobs, are 0.
    """
    sums: dict[str, GroupUse] = {}
    for row in rows:
        if by == "host":
            _add_hosts(sums, row)
            continue
        for key in map(normalised, _keys(row, by)):
            group = sums.setdefault(key, GroupUse(key=key))
            group.jobs += 1
            for name in _SUMMED:
                setattr(group, name, getattr(group, name) + getattr(row, name))
    return sorted(sums.values(), key=lambda group: group.key)


def _keys(row: JobUse, by: GroupBy) -> tuple[str, ...]:
    """Returns the keys of the groups that a job counts for: its user, each of its tags, or the day of its end."""
    if by == "user":
        return (row.user,)
    if by == "tag":
        return row.tags or ("",)
    return ("" if row.finished_at is None else f"{datetime.fromtimestamp(row.finished_at, UTC):%Y-%m-%d}",)


def _add_hosts(sums: dict[str, GroupUse], row: JobUse) -> None:
    """Adds a job's usage to the sums of the hosts on which it ran.

    If all attempts had the same resources, the job's totals are split by each host's share of the attempt time.
    Otherwise the figures of each host are taken.
    """
    total_s = row.attempt_s or 1.0
    mixed = any(use.ways_s for use in row.hosts)  # attempts may have had different resources
    has_gpu_times = any(use.gpu_s for use in row.hosts)  # a request by memory is another fraction of each card
    for use in row.hosts:
        group = sums.setdefault(use.host, GroupUse(key=use.host))
        group.jobs += 1
        for name in ENDS:
            number = getattr(use, name)
            group.tasks += number
            setattr(group, name, getattr(group, name) + number)
        group.attempts += use.attempts
        group.attempt_s += use.attempt_s
        share = use.attempt_s / total_s
        group.slot_s += use.slot_s if mixed else row.slot_s * share
        group.memory_byte_s += use.memory_byte_s if mixed else row.memory_byte_s * share
        group.gpu_s += use.gpu_s if has_gpu_times else row.gpu_s * share
        group.gpu_busy_s += row.gpu_busy_s_by_host.get(use.host, 0.0)
