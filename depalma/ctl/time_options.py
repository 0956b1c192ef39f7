"""Points in time as option values: `2026-11-27T03:00`, `03:00`, `+2h`, or `2d` for two days ago."""

from __future__ import annotations

import time

from depalma.ctl.option_values import Parsed


def _moment(text: str) -> float:
    """Parses a time such as `03:00` or `+2h`, which is taken to lie ahead, into seconds since the epoch."""
    from depalma.model.times import parse_moment  # it imports datetime, and few calls name a time

    return parse_moment(text, time.time())


def _past(text: str) -> float:
    """Parses a time such as `03:00` or `2d` (ago), which is taken to lie in the past, into seconds since the epoch."""
    from depalma.model.times import parse_past

    return parse_past(text, time.time())


MOMENT = Parsed("time", _moment)
PAST = Parsed("time", _past)
