"""Jobs that are submitted at times of day. [pure]"""

from __future__ import annotations

from depalma.master.state.commands.base import LogCommand
from depalma.model import JobSpec


class AddSchedule(LogCommand, frozen=True, tag="schedule.add"):
    """A job of this spec is to be submitted at each tick of `cron` in the time zone `zone`, first at `first_at` (which
    the proposer computes: the state knows no time zones). Refused if the name is taken. See `schedule.Schedule`."""

    request: str
    name: str
    spec: JobSpec
    cron: str
    zone: str
    first_at: float
    at: float
    catch_up: str = "one"
    overlap: str = "run"
    by: str = ""


class RemoveSchedule(LogCommand, frozen=True, tag="schedule.remove"):
    """Removes a schedule. The jobs that it has submitted stay."""

    request: str
    name: str
    at: float


class TickSchedule(LogCommand, frozen=True, tag="schedule.tick"):
    """The tick `tick_at` of a schedule has come, and the next one is `next_at`. Refused unless `tick_at` is the one
    that is awaited, so each tick happens once. `run`: whether it makes a job. Answers Applied(job id, or None)."""

    name: str
    tick_at: float
    next_at: float
    run: bool
    at: float
    #: the leader's setting `others` is `list`, so a data set is only for its owner and its readers
    is_private: bool = False
