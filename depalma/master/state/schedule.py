"""A schedule: a job that is submitted again at each tick of a cron expression. [pure]"""

from __future__ import annotations

from msgspec import Struct

from depalma.model import JobSpec


class Schedule(Struct, array_like=True, gc=False):
    """What is submitted, and when next."""

    name: str
    spec: JobSpec
    cron: str
    zone: str
    next_at: float
    created_at: float
    by: str = ""
    catch_up: str = "one"  #: of missed ticks: one job for all of them, one for each (all), or none
    overlap: str = "run"  #: while the last job lives: run beside it, or skip the tick
    last_at: float | None = None  #: the last tick
    last_job: int = 0  #: the last job; 0 = none yet
    runs: int = 0
    skipped: int = 0  #: ticks without a job
    submitted_by: str = ""  #: as of its jobs
