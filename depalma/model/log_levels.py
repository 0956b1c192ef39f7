"""The levels of a caller's loggers, as a variable of its job: `root=20,study.io=10`. [pure]

They are no field of the spec, so that masters and agents of every release accept the job.
"""

from __future__ import annotations

LOG_LEVELS = "DEPALMA_LOG_LEVELS"
_MOST_LOGGERS = 100


def format_levels(levels: dict[str, int]) -> str:
    """Returns the value of DEPALMA_LOG_LEVELS. Loggers with a comma or an unprintable name are left out."""
    entries = [f"{name}={level:d}" for name, level in levels.items() if name.isprintable() and "," not in name]
    return ",".join(entries[:_MOST_LOGGERS])


def parse_levels(text: str) -> dict[str, int]:
    """Parses a value of DEPALMA_LOG_LEVELS into levels by the names of their loggers. Errors: ValueError."""
    levels = {}
    for entry in filter(None, text.split(",")):
        name, _, level = entry.rpartition("=")
        if not level.removeprefix("-").isdecimal():
            raise ValueError(f"{LOG_LEVELS}: {entry!r} given; allowed: a logger and a number, like root=20")
        levels[name] = int(level)
    return levels
