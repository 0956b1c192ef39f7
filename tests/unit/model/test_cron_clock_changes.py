"""Schedules while the clocks change, against somebody who looks at the clock every minute."""

from __future__ import annotations

from datetime import datetime, timedelta
from zoneinfo import ZoneInfo

import pytest

from depalma.model.submission import cron

CHANGES = [
    ("Europe/Berlin", "2026-03-29"), ("Europe/Berlin", "2026-10-25"),
    ("Australia/Lord_Howe", "2026-04-05"), ("Australia/Lord_Howe", "2026-10-04"),  # by half an hour
    ("America/Santiago", "2022-04-03"), ("America/Santiago", "2022-09-11"),  # at midnight
]  # fmt: skip
STEPS = ["*/20 * * * *", "@hourly", "5-59/30 0-3 * * *", "0 */2 * * *", "10 0-23 * * *"]
FIXED = ["30 2 * * *", "0,15,45 1-3 * * *", "@daily", "30 23 * * *"]
MINUTE = timedelta(minutes=1)


@pytest.mark.parametrize(("name", "day"), CHANGES)
def test_steps_go_on_and_fixed_times_come_once(name, day):
    zone = ZoneInfo(name)
    start = int(datetime.fromisoformat(day).replace(tzinfo=zone).timestamp()) - 4 * 3600
    clock = {at: datetime.fromtimestamp(at, zone).replace(tzinfo=None) for at in range(start, start + 36_000, 60)}
    for text in STEPS + FIXED:
        schedule, latest, ticks = cron.parse(text), clock[start], []
        for at, shown in clock.items():
            new = [latest + MINUTE * (step + 1) for step in range((shown - latest) // MINUTE)]
            latest = max(latest, shown)
            if any(
                t.hour in schedule.hours and t.minute in schedule.minutes for t in (new if text in FIXED else [shown])
            ):
                ticks.append(at)
        for after in (*ticks[:-1], *range(start, ticks[-1], 1700)):
            assert schedule.next_after(after, zone) == min(at for at in ticks if at > after), text
        assert schedule.next_after(ticks[-1], zone) > max(clock), text


def test_what_the_state_accepts_is_as_it_was():
    with pytest.raises(cron.BadCron):
        cron.parse("0 0 * * fri-sun")
    assert cron.parse(cron.portable("0 0 * * tue,Fri-SUN")).weekdays == {2, 5, 6, 0}
    for text in ("0-0 0 * * sun-sun", "0 0 * * 0-0", "0 0 * * 1-05", "0 5-0 * * *", "@daily"):
        assert cron.portable(text) == text
