"""`--eta` in lines on stderr, where no bar can be drawn."""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import Any

import click

from depalma.ctl.render.text_format import duration

_EVERY_S = 2.0


def tasks_over(view: Mapping[str, Any]) -> int:
    """Returns how many tasks of a job have ended."""
    return sum(view["tasks"][state] for state in ("succeeded", "failed", "cancelled", "lost"))


def time_left(view: Mapping[str, Any]) -> str:
    """Returns `ETA: 3m20s`, by the job's pace since its start."""
    done = tasks_over(view)
    if not done or view["started_at"] is None:
        return "ETA: unknown"
    return f"ETA: {duration((time.time() - view['started_at']) * (view['tasks']['total'] - done) / done)}"


class EtaLines:
    """Call it with each view of the job; it prints a line when further tasks have ended."""

    def __init__(self) -> None:
        self._done = 0
        self._quiet_until = 0.0

    def __call__(self, view: Mapping[str, Any]) -> None:
        done, tasks = tasks_over(view), view["tasks"]
        if done != self._done and (time.monotonic() >= self._quiet_until or view["finished_at"]):
            self._done, self._quiet_until = done, time.monotonic() + _EVERY_S
            click.echo(f"{time_left(view)}  {done}/{tasks['total']} done, {tasks['failed']} failed", err=True)
