"""Points in time as option values: `2026-11-27T03:00`, `03:00`, `+2h`; of the past, `2d`."""

from __future__ import annotations

import time

from depalma.ctl.option_values import Parsed
from depalma.model.times import parse_moment, parse_past

MOMENT = Parsed("time", lambda text: parse_moment(text, time.time()))
PAST = Parsed("time", lambda text: parse_past(text, time.time()))
