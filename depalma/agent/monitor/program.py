"""Where the monitor's program is. It is started by its path, so that Python loads no site packages for it."""

from __future__ import annotations

from pathlib import Path

MONITOR_PROGRAM = str(Path(__file__).parents[2] / "monitor.py")
