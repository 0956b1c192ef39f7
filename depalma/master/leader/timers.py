"""Proposes what is due by the clock: the state's timers, and the ticks of schedules."""

from __future__ import annotations

import asyncio
import logging
from datetime import UTC, tzinfo
from zoneinfo import ZoneInfo

from msgspec.structs import replace

from depalma.common.event_loop import IDLE_PERIOD_S, until_multiple_s
from depalma.consensus import NotLeader, OutcomeUnknown
from depalma.errors import Rejected
from depalma.master.leader.context import LeaderContext
from depalma.master.state.commands import AnyLogCommand, PassTime, TickSchedule
from depalma.master.state.schedule import Schedule
from depalma.model.submission.cron import BadCron, parse

log = logging.getLogger(__name__)

#: A tick that is at most this late is run whatever the schedule's policy, so that a fail-over skips none.
PUNCTUAL_S = 60.0
#: Timers that follow each other more closely share a log command.
_SHORTEST_PAUSE_S = 0.05


async def keep_time(context: LeaderContext) -> None:
    """Proposes due timers and ticks of schedules, until cancelled.

    The next leader may propose the same again, which is harmless: these log commands are idempotent.
    """
    failed: dict[str, float] = {}  #: schedules whose next tick cannot be computed here, with that tick
    while True:
        await asyncio.sleep(_pause_s(context.state.timers.next_at(), context.wall()))
        wall = context.wall()
        due = context.state.timers.next_at()
        if due is not None and due <= wall:
            await _propose(context, PassTime(wall))
        for schedule in [one for one in context.state.schedules.values() if one.next_at <= wall]:
            if failed.get(schedule.name) == schedule.next_at:
                continue
            try:
                tick = tick_of(schedule, wall)
            except (BadCron, OSError, ValueError, KeyError) as error:
                failed[schedule.name] = schedule.next_at
                log.error("schedule %s stands still while this master leads: %s", schedule.name, error)
                continue
            await _propose(context, replace(tick, is_private=context.config.settings.others == "list"))


def _pause_s(due: float | None, wall: float) -> float:
    """Returns how long to sleep: until the next timer, but not beyond the next periodic wake-up.

    That wake-up notices new timers, and a jump of the wall clock.
    """
    wakeup_s = until_multiple_s(IDLE_PERIOD_S)
    return wakeup_s if due is None or due <= wall else min(wakeup_s, max(due - wall, _SHORTEST_PAUSE_S))


def tick_of(schedule: Schedule, wall: float) -> TickSchedule:
    """Returns the log command for a schedule's tick that is due; if it is late, the schedule's policy decides.

    Errors: BadCron, and what `zone_of` raises.
    """
    zone, times = zone_of(schedule.zone), parse(schedule.cron)
    following = times.next_after(schedule.next_at, zone)
    run = True
    if schedule.catch_up != "all" and following <= wall:
        # One job replaces all missed ticks, and the next tick is in the future.
        following = times.next_after(wall, zone)
    if schedule.catch_up == "none":
        run = wall - schedule.next_at <= PUNCTUAL_S
    return TickSchedule(schedule.name, schedule.next_at, following, run, wall)


def zone_of(name: str) -> tzinfo:
    """Returns a time zone such as Europe/Berlin. Errors: KeyError (ZoneInfoNotFoundError), ValueError, OSError."""
    return UTC if name in ("", "UTC") else ZoneInfo(name)


async def _propose(context: LeaderContext, command: AnyLogCommand) -> None:
    """Proposes a log command, and only logs a failure: what is still due is proposed again in the next round."""
    try:
        await context.execute(command)
    except (Rejected, NotLeader, OutcomeUnknown) as error:
        log.info("%s: %s", type(command).__name__, error)
