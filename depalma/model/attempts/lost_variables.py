"""Marks the variables whose values a backup or `rm` has left out, so that their job never runs without them. [pure]"""

from __future__ import annotations

from collections.abc import Mapping

#: Stands for a value that was left out. No submitted job has it, and no process can be started with it.
LOST = "\0"
_NAMED = 3


def lost_variables_problem(env: Mapping[str, str]) -> str:
    """Returns which of a job's variables have lost their values, and the remedy; empty if none has."""
    if LOST not in env.values():
        return ""
    names = sorted(name for name, value in env.items() if value == LOST)
    which = ", ".join(names[:_NAMED]) + (f" and {len(names) - _NAMED} more" if len(names) > _NAMED else "")
    return (
        f"the job comes from a backup without secrets, which lacks the values of its variables ({which}); "
        "submit it or add its schedule anew, or copy it with --like and give each value with --env"
    )
