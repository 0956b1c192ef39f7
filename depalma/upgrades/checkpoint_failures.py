"""How releases before 0.7 chose between the two versions of a checkpoint, for the replay of their logs. [pure]"""

from __future__ import annotations

from depalma.master.state.jobs import Attempt, Job
from depalma.master.state.queue.gangs import committing_members, gang_of
from depalma.model import Report

_FAILURES_PER_VERSION = 2


def note_failure(job: Job, attempt: Attempt, report: Report) -> None:
    """Counts a failed attempt against the version that it began with. After two failures, the other one is tried."""
    has_ended_gang = bool(job.gangs) and bool(job.gangs[gang_of(job, report.task)].ending)
    if report.error_code not in ("", "bad_inputs", "host_mismatch") or has_ended_gang:
        return
    for member in committing_members(job, report.task):
        kept = job.ensure_resumption().checkpoints.get(member)
        if kept is None or kept.current is None or kept.other is None or kept.current.fence == attempt.fence:
            continue
        kept.failures += 1
        if kept.failures >= _FAILURES_PER_VERSION:
            kept.current, kept.other, kept.failures = kept.other, kept.current, 0
