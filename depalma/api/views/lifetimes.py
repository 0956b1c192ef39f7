"""Says how long each thing of an ended job stays, in the words that `show` and the web UI print."""

from __future__ import annotations

import time

from depalma.config import Settings
from depalma.model.storage import Lifetime
from depalma.state.jobs import Job
from depalma.state.queries.lasting_jobs import (
    DAY_S,
    MAX_KEPT_TASKS,
    MAX_OLD_TASKS,
    has_checkpoint,
    has_outputs,
    has_results,
)


def lifetimes_of(job: Job, settings: Settings, now: float) -> tuple[Lifetime, ...]:
    """Returns how long a job's stored data, left files and logs are kept; nothing until the job has ended."""
    if job.finished_at is None:
        return ()
    in_store = {
        "outputs": has_outputs(job),
        "checkpoint": has_checkpoint(job),
        "returned values": job.spec.kind == "function",
        "large arguments": job.spec.kind == "function" and job.keeps_arguments,
        "code": job.spec.project is not None and job.spec.project.source is not None,
        "inputs": job.spec.inputs is not None,
    }
    old_at = job.finished_at + settings.history_days * DAY_S
    lifetimes = []
    if not job.removed and (any(in_store.values()) or job.spec.keep):
        things = ", ".join(name for name, is_there in in_store.items() if is_there) or "the job"
        lifetimes.append(Lifetime(things, _in_store(job, settings, old_at, now)))
    if job.spec.kind == "function" and not job.removed and job.spec.keep and not job.keeps_arguments:
        lifetimes.append(Lifetime("large arguments", "only until their calls have succeeded, since --keep came later"))
    if job.started_at is not None:
        of_tags = [days for tag, days in settings.output_keep_tag_days.items() if tag in job.spec.tags]
        until = job.finished_at + max(of_tags, default=settings.output_keep_days) * DAY_S
        outlasts_history = (job.spec.keep and not job.removed) or _stays_while_room(job, settings)
        if not outlasts_history and now < old_at:
            until = min(until, old_at)  # Nothing of an archived job can be fetched from its hosts.
        has_left_files = not job.removed and job.done.has_left_files()
        how_long = f"until {_day(until)}, if their hosts have room"
        if until < now:
            how_long = f"expired on {_day(until)}, except for the end of each log"
        lifetimes.append(Lifetime("left files, logs" if has_left_files else "logs", how_long))
    return tuple(lifetimes)


def _stays_while_room(job: Job, settings: Settings) -> bool:
    """Returns whether a job's results outlast `history_days` for as long as the store has room."""
    return settings.results_last and has_results(job) and job.total <= MAX_OLD_TASKS


def _in_store(job: Job, settings: Settings, old_at: float, now: float) -> str:
    """Returns the words for how long a job's data stays in the store. `old_at` is when `history_days` runs out."""
    if job.spec.keep:
        return "until you remove the job (--keep)"
    if _stays_while_room(job, settings):
        how_long = "while the store has room" if old_at < now else f"until {_day(old_at)}, then while there is room"
    else:
        how_long = "only while another job needs them" if old_at < now else f"until {_day(old_at)}"
    if job.total > MAX_KEPT_TASKS:
        return f"{how_long}; it has too many tasks to be kept for good"
    return f"{how_long}; for good with: depalmactl set {job.id} --keep"


def _day(at: float) -> str:
    return time.strftime("%Y-%m-%d", time.gmtime(at))
