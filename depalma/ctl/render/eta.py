"""How far a job is and when it may end: as numbers, as a bar, and as the lines of `--eta`."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, NamedTuple, TypeGuard

import click

from depalma.ctl.render.text_format import count, duration
from depalma.model.task_states import FAILURE_COUNTS
from depalma.model.text.amounts import percent_done

if TYPE_CHECKING:
    from depalma.client.routes.json_types import AttemptViewJson, JobViewJson, RankedTaskJson, TaskViewJson

    JobOrTask = JobViewJson | TaskViewJson | RankedTaskJson


_EVERY_S = 2.0
_EIGHTHS = " ▏▎▍▌▋▊▉█"


def is_job(view: JobOrTask | AttemptViewJson) -> TypeGuard[JobViewJson]:
    """Tells a job from a task or an attempt: only a job has counts of tasks."""
    return "tasks" in view


def tasks_over(view: JobViewJson) -> int:
    """Returns how many tasks of a job have ended."""
    tasks = view["tasks"]
    return tasks["total"] - tasks["queued"] - tasks["running"]


def tasks_failed(view: JobViewJson) -> int:
    """Returns how many tasks of a job have ended in a failure of any sort."""
    return sum(view["tasks"][count] for count in FAILURE_COUNTS)


def calls_text(view: JobViewJson) -> str:
    """Returns `1,200 calls, 3 failed` for a job whose tasks hold workers; empty for any other."""
    if not (calls := view.get("calls")):
        return ""
    failed = calls["failed"]
    return count(calls["succeeded"] + failed + calls["cancelled"], "call") + (f", {failed:,} failed" if failed else "")


def tasks_text(view: JobViewJson, number_format: str = "") -> str:
    """Returns `12/100` for the tasks that have ended, or `8 workers` if the job's tasks hold workers."""
    tasks = view["tasks"]
    if view.get("calls"):
        return count(tasks["running"], "worker") if view["finished_at"] is None else "-"
    return f"{tasks_over(view):{number_format}}/{tasks['total']:{number_format}}"


class Estimate(NamedTuple):
    """How much of a job or task is done (0 to 1), and how long the rest may take."""

    fraction: float
    left_s: float | None

    def text(self) -> str:
        """Returns `40% 3m20s left`."""
        percent = f"{percent_done(self.fraction):2}%"
        return percent if self.left_s is None else f"{percent} {duration(self.left_s)} left"


def estimate(view: JobOrTask, now: float) -> Estimate | None:
    """Estimates the progress of a job or task from what it has reported, or else from how many tasks have ended.

    Returns None if neither is known. Open jobs and jobs that wait for storage get no remaining time from their counts.
    """
    is_running = view["state"] in ("running", "assigned")
    reported = view.get("progress") or {}
    if (fraction := reported.get("fraction")) is not None:
        ends_at = reported.get("ends_at")
        return Estimate(fraction, ends_at - now if is_running and ends_at is not None and ends_at > now else None)
    if not is_job(view) or view["tasks"]["total"] < 2 or view["started_at"] is None or view.get("calls"):
        return None
    fraction = tasks_over(view) / view["tasks"]["total"]
    if not is_running or not fraction or view["open"] or view["waits_for_storage"]:
        return Estimate(fraction, None)
    return Estimate(fraction, (now - view["started_at"]) * (1 - fraction) / fraction)


def filled_part(fraction: float, width: int) -> str:
    """Returns the filled part of a bar. Anything above 0 is visible."""
    eighths = max(int(min(1.0, fraction) * width * 8 + 0.5), 1 if fraction > 0 else 0)
    full, part = divmod(eighths, 8)
    return "█" * full + _EIGHTHS[part].strip()


def progress_bar(view: JobOrTask, width: int = 6) -> str:
    """Returns `██▍··· 40% 3m20s left`, or an empty text if the progress is unknown."""
    ahead = estimate(view, time.time())
    return f"{filled_part(ahead.fraction, width):·<{width}} {ahead.text()}" if ahead else ""


def time_left(view: JobViewJson) -> str:
    """Returns `ETA: 3m20s`."""
    if view["finished_at"]:
        return f"ETA: {duration(0)}"
    ahead = estimate(view, time.time())
    return "ETA: unknown" if ahead is None or ahead.left_s is None else f"ETA: {duration(ahead.left_s)}"


class EtaLines:
    """Is called with each view of a job, and prints a line when more tasks have ended, at most every _EVERY_S."""

    def __init__(self) -> None:
        self._done = 0
        self._quiet_until = 0.0

    def __call__(self, view: JobViewJson) -> None:
        """Prints the time left and the counts if more tasks have ended: at most every `_EVERY_S`, and at the end."""
        done, tasks = tasks_over(view), view["tasks"]
        if done != self._done and (time.monotonic() >= self._quiet_until or view["finished_at"]):
            self._done, self._quiet_until = done, time.monotonic() + _EVERY_S
            click.echo(f"{time_left(view)}  {done}/{tasks['total']} done, {tasks['failed']} failed", err=True)
